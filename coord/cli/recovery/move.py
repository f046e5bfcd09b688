"""`coord move`: migrates a group to etcd or PostgreSQL, or undoes an incomplete move.

The steps are: claim the group's name at the destination, close the group, wait for its holds to end, copy the data,
hand over, and open the new group. The command keeps no state, and each step is conditional on the attempt in which it
started. Before the handover, the group's log arbitrates between a move and an undo, so an undo does not need the
destination. After the handover, the claim arbitrates.

`coord._consensus.machine.move` implements the closed group, and `coord.cli.recovery.move_target` describes the
destination.
"""

import argparse
import os
import re
import time
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from typing import Any

from coord._backends.control.errors import TIMEOUT, USAGE, CommandError, exit_code
from coord.cli.flags import add_node_arguments, add_timeout, seconds
from coord.cli.output import complain, printable, report
from coord.cli.subparsers import Subparsers
from coord.errors import ConfigurationError, CoordError
lazy from coord._backends.extras import loading
lazy from coord._backends.settings import merge
lazy from coord._backends.stores import is_postgres_url
lazy from coord._consensus.machine.commands import CLOSED, HANDED_OVER, OPEN
lazy from coord._consensus.machine.move import MoveProgress
lazy from coord._consensus.names import is_shard_lock, shown_lock
lazy from coord._consensus.storage.directory import is_locked
lazy from coord._platform.clock import clock
lazy from coord.cli.connection.selection import selected
lazy from coord.cli.connection.standby import start_stopped
lazy from coord.cli.connection.stopped import read_directory
lazy from coord.cli.recovery.move_target import NamespaceClaim, Target
lazy from coord.cli.recovery.register_use import may_have_registers

#: Seconds between checks for remaining holds.
_POLL_SECONDS = 0.5
#: The most locks that a message names.
_NAMED_MAX = 10
_WHO_STOPS = (
    "Leader functions and shard functions are asked to stop, and jobs finish their runs. A leader is not asked if it "
    "refuses transfers, as in lead(), or if its process or its member runs coord 0.12.0. Stop the process of such a "
    "leader, and of any other holder that keeps its lock"
)


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser(
        "move",
        help="close the group and migrate its data to PostgreSQL or etcd",
        description="Close the group to writes and lock grants, ask its leader functions and shard functions to stop, "
        "wait until all locks are released, and copy its data to PostgreSQL or etcd. An interrupted move can be "
        "repeated or undone.",
        epilog="With -o json, the output has `group` and `to`, which is null after an undo.",
    )
    parser.add_argument(
        "--to",
        metavar="ADDRESS",
        help="env:NAME to read the address from a variable, or a postgresql:// URL or etcd://HOST:PORT,... without a "
        "password; the address is shown to clients without its credentials",
    )
    parser.add_argument("--undo", action="store_true", help="reopen the group, unless the move is complete")
    parser.add_argument(
        "--without-registers", action="store_true", help="move the group without its registers and decisions"
    )
    parser.add_argument(
        "--wait", type=seconds, default=300.0, metavar="DURATION", help="how long to wait for held locks; default: 300"
    )
    add_timeout(parser)
    add_node_arguments(parser)
    parser.set_defaults(func=run, keeps_running=True)


def run(args: argparse.Namespace) -> int:
    if not (args.to or args.undo):
        raise CommandError("Pass --to with a postgresql:// or etcd:// address, or pass --undo.", USAGE)
    address = args.to and _address_of(args.to)
    with _running_member(args):
        mover, to = _Mover(args, address), None
        if args.undo:
            mover.undo()
        else:
            to = mover.move()
    state = f"has moved to {printable(to)}" if to else "is open"
    return report(args, {"group": mover.group, "to": to}, [f"group {mover.group!r} {state}"])


def _address_of(argument: str) -> str:
    """Return the address that --to specifies. No error quotes the argument, which may contain a password."""
    if not argument.startswith("env:"):
        if _has_password(argument):
            raise CommandError(
                "--to contains a password, which every user of this machine can see in the process list. Nothing was "
                "changed. Put the address into a variable, and pass its name, as in --to env:DATABASE_URL.",
                USAGE,
            )
        return argument
    name = argument.removeprefix("env:")
    if not re.fullmatch(r"[A-Za-z_][A-Za-z0-9_]*", name):
        raise CommandError("--to env: needs the name of a variable, without a $, as in --to env:DATABASE_URL.", USAGE)
    if not (address := os.environ.get(name, "").strip()):
        raise CommandError(f"The variable {name} is unset or empty. Export the destination's address in it.", USAGE)
    return address


def _has_password(address: str) -> bool:
    """Return whether the address contains a secret. Raises ConfigurationError if it is invalid."""
    if is_postgres_url(address):
        with loading("PostgreSQL"):
            from coord._backends.postgres.address import parse as parse_postgres

        try:
            return parse_postgres(address).has_secret
        except ConfigurationError as error:
            raise CommandError(f"--to: {error}", USAGE) from None
    with loading("etcd"):
        from coord._backends.etcd.address import parse as parse_etcd

    return bool(parse_etcd(address).inline_password)


def _running_member(args: argparse.Namespace) -> AbstractContextManager[object]:
    """Run the group's only member in this process if the application is stopped."""
    path = selected(args).data_dir
    if path is None or is_locked(path) or (stored := read_directory(path)) is None:
        return nullcontext()
    return start_stopped(stored, args.timeout)


class _Mover:
    """Runs a move or an undo. Each step reconnects, because the member closes idle connections during a long copy."""

    def __init__(self, args: argparse.Namespace, address: str | None) -> None:
        self._args = args
        self._address = address
        self._seen = self._query()
        self._attempt = self._seen.attempt
        with selected(args).connect() as client:
            status = client.call("status")
        self.group: str = status["group"]
        self._source: str = status["cluster_id"]

    def move(self) -> str:
        """Run the move. Return the address to which the old group now redirects its clients."""
        with closing(self._target()) as target:
            if self._seen.stage == OPEN:
                self._close(target)
            claim = target.find(self._seen.claim)
            self._check_attempt(claim)
            try:
                if self._seen.stage == CLOSED:
                    self._hand_over(target, claim)
                if self._seen.stage == HANDED_OVER and self._seen.attempt == self._attempt:
                    target.open(claim)
            except (CommandError, CoordError) as error:
                remedy = "The group stays closed. Repeat the move, or pass --undo."
                raise CommandError(f"{str(error).rstrip('.')}. {remedy}", exit_code(error)) from error
            claim = target.find(claim.id)
            self._check_attempt(claim)
            if not claim.opened:
                raise CommandError(f"The move is incomplete: its marker in {target.address} changed. Repeat it.")
        return self._seen.to

    def _close(self, target: Target) -> None:
        self._check_registers()
        # Claim before closing: callers switch once the group is closed, while others may still hold locks here.
        claim = target.claim(self._source, self._attempt)
        self._check_attempt(claim)
        if claim.opened and self._query().stage == OPEN:
            raise CommandError(f"{target.address} has data from a copy of this group. Nothing was changed.")
        self._step(CLOSED, target.address, claim.id)
        self._check_attempt(claim)

    def _hand_over(self, target: Target, claim: NamespaceClaim) -> None:
        self._await_holds()
        if (self._seen.attempt, self._seen.stage) == (self._attempt, CLOSED):
            self._check_registers()
            if target.copy(claim, self._seen):
                self._step(HANDED_OVER, self._seen.to, claim.id)

    def _await_holds(self) -> None:
        deadline, reported = clock() + self._args.wait, ""
        while self._seen.attempt == self._attempt and (awaited := self._awaited()):
            if clock() >= deadline:
                raise CommandError(
                    f"Timed out after {self._args.wait:g} s waiting for {awaited}. {_WHO_STOPS}", TIMEOUT
                )
            if awaited != reported:
                complain(f"the group is closed; waiting for {awaited}{'' if reported else f'. {_WHO_STOPS}.'}")
                reported = awaited
            time.sleep(_POLL_SECONDS)
            self._seen = self._query()

    def _awaited(self) -> str:
        """Return a description of the locks and transactions that delay the copy, or "" if there are none."""
        parts = []
        if self._seen.locks:
            parts.append(self._named_locks() or f"{self._seen.locks} of the group's locks (coord lock ls)")
        if self._seen.transactions:
            parts.append(f"{self._seen.transactions} of the group's transactions (coord txn ls)")
        return " and ".join(parts)

    def _named_locks(self) -> str:
        """Return the locks with their holders, or "" if they have just been released or cannot be listed."""
        locks = []
        with suppress(CommandError), selected(self._args).connect() as client:
            locks = client.rows("locks", prefix="")
        # A few workers can have hundreds of shard items, which must not hide the other holders.
        locks.sort(key=lambda lock: is_shard_lock(lock["name"]))
        more = f" and {len(locks) - _NAMED_MAX} more (coord lock ls)" if len(locks) > _NAMED_MAX else ""
        return printable(", ".join(map(_describe, locks[:_NAMED_MAX]))) + more

    def undo(self) -> None:
        while self._seen.attempt == self._attempt:
            if self._seen.stage == HANDED_OVER:
                with closing(self._target()) as target:
                    if target.reset_claim(target.find(self._seen.claim), self._source, self._attempt + 1).opened:
                        raise CommandError(f"The move is complete and cannot be undone. Use {target.address}.")
            # Do this even if the group is open, because another `coord move` may be about to close it.
            self._step(OPEN)
        if self._seen.stage != OPEN:
            raise CommandError(
                "The move was undone, but another coord move has since closed the group. Find out who ran that command."
            )
        if self._address or self._seen.to:
            self._delete_copy()

    def _delete_copy(self) -> None:
        try:
            with closing(self._target()) as target:
                claim = target.read_claim()
                if claim is not None and (claim.id == self._seen.claim or claim.source == self._source):
                    target.reset_claim(claim, self._source, self._attempt + 1)
        except (CommandError, CoordError) as error:
            complain(f"Copied data may remain until the next move, or until you run --undo with --to: {error}")

    def _check_attempt(self, claim: NamespaceClaim) -> None:
        if self._seen.attempt != self._attempt:
            raise CommandError("The move was undone while this command was running. To move the group, run it again.")
        if claim.attempt != self._attempt:
            raise CommandError("This move was undone only at its destination. Run `coord move --undo` again.")

    def _check_registers(self) -> None:
        if not self._seen.roster_epoch or self._args.without_registers:
            return
        with selected(self._args).connect() as client:
            if may_have_registers(client, self._args.timeout):
                raise CommandError(
                    "The group has used registers or decisions, which cannot be moved. "
                    "Pass --without-registers to leave them behind."
                )

    def _step(self, after: str, to: str = "", claim: str = "") -> None:
        """Advance the move to the stage `after`.

        Does nothing if another process has changed the stage in the meantime.
        """
        self._seen = self._query(self._attempt, self._seen.stage, after, to, claim)

    def _query(self, *step: int | str) -> MoveProgress:
        with selected(self._args).connect() as client:
            return MoveProgress(*client.call("move", self._args.timeout, step=step))

    def _target(self) -> Target:
        # Each destination needs an extra, which other commands must work without.
        address = self._address or self._seen.to
        if is_postgres_url(address):
            with loading("PostgreSQL"):
                from coord.cli.recovery.move_postgres import PostgresTarget

            return PostgresTarget(merge({"endpoints": address, "group": self.group}, {"endpoints": "--to"}), self._args)
        with loading("etcd"):
            from coord.cli.recovery.move_etcd import EtcdTarget

        return EtcdTarget(address, self.group, self._args)


def _describe(lock: dict[str, Any]) -> str:
    owners = ", ".join(dict.fromkeys(holder["owner"] for holder in lock["holders"]))
    state = f"held by {owners}" if owners else "in its lock-delay" if lock["delayed_s"] else "without a holder"
    return f"lock {shown_lock(lock['name'])} ({state})"
