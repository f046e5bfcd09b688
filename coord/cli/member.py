"""`coord member add`, `promote`, `demote`, `remove` and `replace`: change who the members of a running group are.

What must not live here: which changes are refused (`coord.raft.membership_changes`), how a node is asked
(`coord.control.protocol`).
"""

from __future__ import annotations

import argparse

from coord.cli.control import add_node_arguments, add_timeout, client_of
from coord.cli.output import print_json
from coord.control.errors import OK

_ADD = """Any node of the group may be asked. Then, or before, start the new member with an empty data directory:

  coord node --name NAME --bind ADDRESS --data-dir DIR --join --peers LIST

where the list names the present members and itself. It votes as soon as it has caught up."""
_REMOVE = """A leader first hands over. The removed member stops by itself when it hears of it; its data
directory cannot be used again."""
_REPLACE = """For a member whose disk is lost, or was emptied: it comes back under its name with an empty data
directory, gets the group's data, and votes as soon as it has caught up. Until then the group needs as
many of the others as before."""
_FORCE = "even if too few voters that answer would be left; a majority has to agree all the same (see coord recover)"


def add_parser(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = subparsers.add_parser("member", help="add, promote, demote, remove or replace a member of a running group")
    changes = parser.add_subparsers(title="changes", metavar="CHANGE", required=True)

    add = _parser(changes, "add", "take in a new member", _ADD)
    add.add_argument("address", metavar="ADDRESS", help="what the others dial: tcp://ADDRESS:PORT or ipc://PATH")
    add.add_argument(
        "--learner", action="store_true", help="add it without a vote, for reading only, until you promote it"
    )
    _parser(changes, "promote", "let a learner vote, as soon as it has caught up")
    _parser(changes, "demote", "make a voter a learner, if three voters are left")
    remove = _parser(changes, "remove", "let a member go", _REMOVE)
    remove.add_argument("--force", action="store_true", help=_FORCE)
    replace = _parser(changes, "replace", "give the place of a member whose disk is lost to a new one", _REPLACE)
    replace.add_argument("address", metavar="ADDRESS", help="what the others dial from now on")
    replace.add_argument("--force", action="store_true", help=_FORCE)


def _parser(
    changes: argparse._SubParsersAction[argparse.ArgumentParser], change: str, text: str, more: str = ""
) -> argparse.ArgumentParser:
    parser = changes.add_parser(
        change,
        help=text,
        description=f"{text[0].upper()}{text[1:]}.",
        epilog=more,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("name", metavar="NAME", help="name of the member")
    add_node_arguments(parser)
    add_timeout(parser)
    parser.set_defaults(func=member, change=change)
    return parser


def member(args: argparse.Namespace) -> int:
    with client_of(args) as client:
        client.call(
            "member",
            args.timeout,
            change=args.change,
            name=args.name,
            address=getattr(args, "address", None),
            learner=getattr(args, "learner", False),
            force=getattr(args, "force", False),
        )
    if args.output == "json":
        print_json({"change": args.change, "name": args.name})
    else:
        print(f"{args.change} {args.name}: done")
    return OK
