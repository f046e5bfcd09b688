"""The PostgreSQL operations of `coord move`. One transaction replaces the claim with the old group's whole state."""

import argparse

from coord._backends.control.errors import USAGE, CommandError
from coord._backends.postgres import restore
from coord._backends.settings import Settings
from coord._consensus.machine.move import MoveProgress
from coord._consensus.machine.state_snapshot import read_state
from coord._consensus.wire import version as protocol
from coord._platform.clock import timestamp
from coord.cli.connection.database import open_database
from coord.cli.connection.selection import selected
from coord.cli.recovery.move_target import NamespaceClaim, Target, decode_claim
from coord.cli.recovery.snapshot import request_state


class PostgresTarget(Target):
    def __init__(self, settings: Settings, args: argparse.Namespace) -> None:
        if selected(args).endpoints:
            raise CommandError(
                "A move to PostgreSQL needs a member on this machine. Nothing was changed. Run the command on a "
                "member's machine, with --data-dir DIR.",
                USAGE,
            )
        self._args, self._database = args, open_database(settings, may_install=True)
        self.address = self._database.address.shown

    def close(self) -> None:
        self._database.close()

    def read_claim(self) -> NamespaceClaim | None:
        if (pending := restore.read_claim(self._database)) is not None:
            return decode_claim(pending, opened=False)
        state, _ = self._database.load()
        return decode_claim(state.machine.move.claim.encode(), opened=True)

    def copy(self, claim: NamespaceClaim, seen: MoveProgress) -> bool:
        return True  # `open` stores everything

    def open(self, claim: NamespaceClaim) -> None:
        if not claim.opened:
            with selected(self._args).connect() as client:
                saved, chunks = request_state(client, self._args.timeout)
                protocol.check(saved.membership.protocol)
                state = read_state(chunks)
            restore.finish_move(self._database, state, timestamp(), claim.encode())

    def _create(self, claim: NamespaceClaim) -> None:
        restore.store_claim(self._database, claim.encode())

    def _supersede(self, old: NamespaceClaim, new: NamespaceClaim) -> None:
        restore.store_claim(self._database, new.encode(), old.encode())

    def _in_use(self) -> str:
        return restore.in_use(self._database, "Nothing was changed. Use another database")
