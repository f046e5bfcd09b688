"""`coord recover --force-new-cluster`: creates a new group from a surviving member of an old one."""

import argparse
import os
import sys
from collections.abc import Iterable, Iterator

from coord._backends.control.errors import OK, USAGE, CommandError
from coord.cli.flags import add_output
from coord.cli.output import print_json, printable
from coord.cli.subparsers import Subparsers
from coord.errors import ConfigurationError
lazy from coord._backends.backup.new_group import NewGroup, force_new_group, mint, raise_tokens
lazy from coord._backends.backup.survey import Survey, survey
lazy from coord._consensus.storage.offline import StoppedDirectory, open_stopped
lazy from coord.cli.connection.selection import local_defaults

_DESCRIPTION = """\
Use this only if a majority of the members and their disks are permanently lost. It converts the data directory of a
stopped, surviving member into a new single-member group with the same data. Writes that this member had not received
are lost, and cannot be identified. If you can restart a majority, do that instead, because it loses nothing.

If several members survive, run --dry-run on each. Choose the member whose last entry has the highest term, and break
ties by the highest last index."""


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser(
        "recover",
        help="create a new group from a surviving member",
        description=_DESCRIPTION,
        epilog="exit codes: 0 success; 1 the data is damaged or in use; 2 no member data was found, or the recovery "
        "was not confirmed",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--force-new-cluster", action="store_true", help="confirm that you want a new group with only this member"
    )
    parser.add_argument(
        "-d", "--data-dir", metavar="DIR", help="the data directory of the stopped member (COORD_DATA_DIR)"
    )
    parser.add_argument(
        "--yes-i-know", metavar="GROUP", help="confirm with the group name instead of typing it at the prompt"
    )
    parser.add_argument("--dry-run", action="store_true", help="report the member's state without changing anything")
    backup = parser.add_mutually_exclusive_group()
    backup.add_argument("--backup", metavar="DIR", help="where to back up the data directory; default: next to it")
    backup.add_argument("--no-backup", action="store_true", help="do not back up the data directory first")
    add_output(parser)
    parser.set_defaults(func=recover)


def recover(args: argparse.Namespace) -> int:
    path = args.data_dir or local_defaults()[1]
    if not path:
        raise CommandError("No member was specified. Pass --data-dir DIR, or set COORD_DATA_DIR.", USAGE)
    if not (args.force_new_cluster or args.dry_run):
        raise CommandError("Pass --force-new-cluster to recover, or --dry-run to inspect the member first.", USAGE)
    stopped = open_stopped(path, mint=mint)
    try:
        found = survey(stopped)
        _print(args, _survey_lines(found), _survey_row(found))
        if not args.dry_run:
            _confirm(found.group, args.yes_i_know)
            copy = "" if args.no_backup else _keep_copy(stopped, args.backup)
            done = force_new_group(stopped, found, mint(), raise_tokens(found.replayed.machine))
            _print(args, _result_lines(done, copy), {**_result_row(done), "copy": copy or None})
    finally:
        stopped.close()
    return OK


def _print(args: argparse.Namespace, lines: Iterable[str], row: dict[str, object]) -> None:
    if args.output == "json":
        print_json(row)
    else:
        print("\n".join(lines), flush=True)


def _confirm(group: str, given: str | None) -> None:
    """Require the user to type the group's name, to prevent recovering the wrong group by mistake."""
    if given is None:
        if not sys.stdin.isatty():
            raise CommandError(
                f"Cannot prompt without a terminal, so nothing was changed. Confirm with --yes-i-know {group!r}.",
                USAGE,
            )
        print(f"Type the name of the group ({printable(group)}) to continue: ", end="", flush=True)
        given = sys.stdin.readline().rstrip("\n")
    if given != group:
        raise CommandError(f"The group is named {group!r}, not {given!r}, so nothing was changed.", USAGE)


def _keep_copy(stopped: StoppedDirectory, path: str | None) -> str:
    if path is None:
        path, number = f"{stopped.path}.before-recovery", 1
        while os.path.lexists(path):
            number += 1
            path = f"{stopped.path}.before-recovery-{number}"
    try:
        stopped.copy_to(path)
    except ConfigurationError as error:
        if not isinstance(cause := error.__cause__, OSError):
            raise
        raise CommandError(
            f"Cannot create the backup directory {path!r}: {cause.strerror or cause}. Nothing was changed. Pass "
            "--backup DIR with a new or empty directory that this user can write, outside the data directory.",
            USAGE,
        ) from error
    return path


def _survey_lines(found: Survey) -> list[str]:
    machine, index = found.replayed.machine, found.replayed.index
    lines = [
        f"{printable(found.path)}: member {found.name} of group {printable(found.group)}",
        f"the member's log ends with entry {index} of term {found.replayed.term}",
    ]
    if found.commit < index:
        lines.append(
            f"entries {found.commit + 1} to {index} are not known to be committed, but probably were, so they are "
            "kept; a write that was reported with an unknown outcome may therefore take effect"
        )
    lines += [
        f"any entries that the lost members had after entry {index} are lost, even if they were acknowledged",
        f"the member has {len(machine.store)} keys, {len(machine.sessions)} sessions and "
        f"{len(machine.locks.copy().holds)} held locks; recovery ends all sessions, releases their locks and deletes "
        "their ephemeral keys",
    ]
    if found.has_registers:
        lines.append(
            "registers and decisions are kept as this member stored them, so any writes that it missed are lost; "
            "a learner stores no registers or decisions"
        )
    return lines


def _survey_row(found: Survey) -> dict[str, object]:
    machine = found.replayed.machine
    return {
        "data_dir": found.path,
        "group": found.group,
        "name": found.name,
        "last_index": found.replayed.index,
        "last_term": found.replayed.term,
        "known_committed": found.commit,
        "keys": len(machine.store),
        "sessions": len(machine.sessions),
        "holds": len(machine.locks.copy().holds),
    }


def _result_row(done: NewGroup) -> dict[str, object]:
    return {"recovered": done.name, "index": done.meta.index, "epoch": done.epoch, "last_index": done.before}


def _result_lines(done: NewGroup, copy: str) -> Iterator[str]:
    yield f"done: {done.name} is a single-member group with a new group number; tokens start at epoch {done.epoch}"
    yield f"revisions continue above {done.meta.index}"
    if copy:
        yield f"the original directory is backed up in {printable(copy)}; remove it once the new group works"
    yield (
        "start the member as usual; members of the old group will be rejected, so empty their directories and "
        "add them again"
    )
