"""`coord recover --force-new-cluster`: makes a new group from one member that is left of another group.

What must not live here: how the new group takes over the state (`coord.backup.new_group`).
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Iterable, Iterator

from coord.backup.new_group import NewGroup, force_new_group, mint, next_epoch
from coord.backup.survey import Survey, survey
from coord.cli.control import data_dir_variable
from coord.cli.output import print_json, printable
from coord.control.errors import OK, USAGE, CommandError
from coord.machine.commands import set_epoch
from coord.storage.offline import Stopped, open_stopped

_DESCRIPTION = """\
For a group whose majority is lost for good, disks and all. Turns the data directory of a member that is left, and
does not run, into that of a new group with this one member, which goes on with the data. What the lost members knew and
this one did not is gone, and nobody can say what that was. If a majority can be started again, start it: nothing is
lost then. If several members are left, take the one with the last entry of the highest term, and of these the one with
the most entries: ask each with --dry-run."""


def add_parser(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = subparsers.add_parser(
        "recover",
        help="make a new group out of the one member that is left of another",
        description=_DESCRIPTION,
        epilog="exit code: 0 done; 1 the data is damaged, or in use; 2 there is no member's data, or not confirmed",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--force-new-cluster", action="store_true", help="confirm that you want a new group, with this member alone"
    )
    parser.add_argument(
        "-d", "--data-dir", metavar="DIR", help="the data directory of the stopped member (COORD_DATA_DIR)"
    )
    parser.add_argument(
        "--yes-i-know", metavar="GROUP", help="the name of the group, where there is no terminal to type it in"
    )
    parser.add_argument("--dry-run", action="store_true", help="only say what there is")
    backup = parser.add_mutually_exclusive_group()
    backup.add_argument("--backup", metavar="DIR", help="where to keep a copy; default: beside it, named after it")
    backup.add_argument("--no-backup", action="store_true", help="keep no copy of the directory as it was")
    parser.add_argument("-o", "--output", choices=("table", "json"), default="table", help="default: table")
    parser.set_defaults(func=recover)


def recover(args: argparse.Namespace) -> int:
    path = args.data_dir or data_dir_variable()
    if not path:
        raise CommandError("which member? give --data-dir DIR, or set COORD_DATA_DIR", USAGE)
    if not (args.force_new_cluster or args.dry_run):
        raise CommandError("say --force-new-cluster; or --dry-run, to see first what there is", USAGE)
    stopped = open_stopped(path, mint=mint)
    try:
        found = survey(stopped)
        _say(args, _survey_lines(found), _survey_row(found))
        if not args.dry_run:
            _confirm(found.group, args.yes_i_know)
            copy = "" if args.no_backup else _keep_copy(stopped, args.backup)
            done = force_new_group(stopped, found, mint(), set_epoch(next_epoch(found.replayed.machine.epoch)))
            _say(args, _result_lines(done, copy), {**_result_row(done), "copy": copy or None})
    finally:
        stopped.close()
    return OK


def _say(args: argparse.Namespace, lines: Iterable[str], row: dict[str, object]) -> None:
    if args.output == "json":
        print_json(row)
    else:
        print("\n".join(lines), flush=True)


def _confirm(group: str, given: str | None) -> None:
    """Have the user type the group's name, so that nobody does this to the wrong group by mistake."""
    if given is None:
        if not sys.stdin.isatty():
            raise CommandError(
                f"nothing was changed: without a terminal, confirm with --yes-i-know and the group's name, {group!r}",
                USAGE,
            )
        print(f"Type the name of the group, {printable(group)}, to go on: ", end="", flush=True)
        given = sys.stdin.readline().rstrip("\n")
    if given != group:
        raise CommandError(f"nothing was changed: the group is {group!r}, not {given!r}", USAGE)


def _keep_copy(stopped: Stopped, path: str | None) -> str:
    if path is None:
        path, number = f"{stopped.path}.before-recovery", 1
        while os.path.lexists(path):
            number += 1
            path = f"{stopped.path}.before-recovery-{number}"
    stopped.copy_to(path)
    return path


def _survey_lines(found: Survey) -> list[str]:
    machine, index = found.replayed.machine, found.replayed.index
    lines = [
        f"{printable(found.path)}: member {found.name} of group {printable(found.group)}",
        f"its log ends with entry {index} of term {found.replayed.term}",
    ]
    if found.commit < index:
        lines.append(
            f"entries {found.commit + 1} to {index} it did not know to be committed: they are kept, as most likely "
            "they were; a write whose caller was told that its outcome is unknown may turn out to have happened"
        )
    lines += [
        f"whatever the lost members had beyond entry {index} is gone, acknowledged or not",
        f"it has {len(machine.store)} keys, {len(machine.sessions)} sessions, {len(machine.locks.copy().holds)} "
        "holds of locks; sessions and holds are to end, and ephemeral keys with them",
    ]
    if found.has_registers:
        lines.append(
            "registers and decisions are kept as this member has them: writes that it missed are gone, "
            "and a learner has none"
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
    yield f"done: {done.name} is a group of one, with a new group number; tokens begin with epoch {done.epoch}"
    yield f"revisions go on above {done.meta.index}"
    if copy:
        yield f"the directory as it was is in {printable(copy)}; remove it once all is well"
    yield (
        "start the member as before; whatever comes back of the old group is refused: empty its directories, and "
        "add its members anew"
    )
