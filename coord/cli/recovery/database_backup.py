"""`coord snapshot save` and `restore` for a group in PostgreSQL."""

import argparse
from contextlib import closing
from dataclasses import replace

from coord._backends.control.errors import OK, CommandError
from coord._backends.control.state_export import BackupMetadata
from coord._backends.postgres.state import TERM
from coord._backends.settings import Settings
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.commands import OPEN
from coord._consensus.machine.state_snapshot import MachineState, StateCapture
from coord._consensus.raft.membership import membership_of
from coord._consensus.wire import version as protocol
from coord._consensus.wire.frame import fingerprint
from coord._platform.clock import timestamp
from coord.cli.connection.database import no_group, open_database
from coord.cli.output import print_json, printable

#: The file format needs a member.
MEMBER = "postgresql"


def capture(settings: Settings) -> tuple[BackupMetadata, StateCapture]:
    """Return the group's committed state. The code that writes the file must fill in the size and sha256."""
    with closing(open_database(settings)) as database:
        state, _ = database.load()
    if not state.last.position:
        raise CommandError(no_group(database))
    cut = state.machine.capture()
    saved = BackupMetadata(
        group=settings.group,
        cluster_id=f"{fingerprint(settings.group, ()):016x}{state.group_number:016x}",
        member=MEMBER,
        index=cut.index,
        term=TERM,
        time=cut.time,
        membership=replace(membership_of({MEMBER: ""}), protocol=state.machine.protocol),
        membership_index=cut.index,
        size=0,
        sha256=b"",
        state_hash=cut.state_hash,
    )
    return saved, cut


def restore(args: argparse.Namespace, settings: Settings, saved: BackupMetadata, backup: MachineState) -> int:
    protocol.check(saved.membership.protocol)
    _check_supported(backup, args.without_registers)
    if args.group is None and "group" not in settings.sources:
        settings = replace(settings, group=saved.group)
    with closing(open_database(settings, may_install=True)) as database:
        from coord._backends.postgres.restore import restore  # needs the driver, which `open_database` has checked

        machine = restore(database, backup, timestamp()).machine
    shown, delay = database.address.shown, machine.locks.gate.remaining(machine.time) / NANOSECONDS
    if args.output == "json":
        result = {"index": machine.applied_index, "epoch": machine.epoch, "state_hash": f"{machine.state_hash:016x}"}
        print_json({"database": shown, "group": settings.group, **result, "grants_delayed_s": delay})
        return OK
    print(printable(f"restored group {settings.group} in {shown}, with the state at entry {saved.index}"))
    print(f"lock grants begin in about {delay:.0f} s; until then, jobs and calls that take a lock wait")
    print("if the old group still exists elsewhere, make sure that no process uses it, or jobs run in both groups")
    return OK


def _check_supported(backup: MachineState, without_registers: bool) -> None:
    if backup.move.stage != OPEN:
        raise CommandError(
            "The backup is of a group that `coord move` has closed. Nothing was restored. Run `coord move --undo` on "
            "the old group, and save it again."
        )
    if count := len(backup.transactions.unfinished()):
        raise CommandError(
            f"The backup has unfinished two-phase commits ({count}), which PostgreSQL groups do not support. Nothing "
            "was restored. Finish them in the old group (see `coord txn ls`), and save it again."
        )
    if backup.roster.epoch and not without_registers:
        raise CommandError(
            "The old group has used registers or decisions, which PostgreSQL groups do not support. Nothing was "
            "restored. Pass --without-registers if the application no longer needs them."
        )
