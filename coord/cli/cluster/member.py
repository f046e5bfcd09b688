"""`coord member`: changes the membership of a running group, or checks whether a member can be stopped."""

import argparse

from coord.cli.flags import add_node_arguments, add_timeout, seconds
from coord.cli.output import report
from coord.cli.subparsers import Subparsers
lazy from coord._consensus.advice import how_to_start_replacement
lazy from coord.cli.cluster.ok_to_stop import ok_to_stop
lazy from coord.cli.connection.selection import selected

_ADD = """Run this on the machine of any current member, not on the new machine. Before or afterwards, start the new
member with an empty directory:

  coord node --name NAME --bind ADDRESS --data-dir DIR --join --peers LIST

LIST contains the current members and the new member. The new member becomes a voter once it has caught up."""
_REMOVE = """The Raft leader hands over before it is removed. The member stops when it learns of its removal,
and its data directory cannot be reused."""
_REPLACE = """Use this if a member's disk was lost or erased. The member rejoins under the same name with an empty data
directory, receives the group's data, and becomes a voter once it has caught up. Until then, the same number of other
members is still needed for a quorum."""
_OK_TO_STOP = """You can run this on any machine of the group. It changes nothing, and does not reserve the right to
stop, so restart one machine at a time. It does not check your application.

If the member is the Raft leader, the remaining voters must elect a successor, so the command also probes the links
between them. It lists members without a probe result in a line "not checked:", and in the JSON key unchecked_links.

exit codes: 0 enough other voters have just answered and can store entries, 1 they have not or that is unknown,
2 there is no such member"""
_FORCE = (
    "proceed even if too few responsive voters would remain; the change still needs a majority (if there is none, see "
    "coord recover)"
)


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser("member", help="add, promote, demote, remove or replace a member of a running group")
    changes = parser.add_subparsers(title="changes", metavar="CHANGE", required=True)

    add = _parser(changes, "add", "add a new member", _ADD)
    add.add_argument("address", metavar="ADDRESS", help="the member's address: tcp://HOST:PORT or ipc://PATH")
    add.add_argument(
        "--learner", action="store_true", help="add the member as a non-voting replica until you promote it"
    )
    _parser(changes, "promote", "promote a learner to voter once it has caught up")
    _parser(changes, "demote", "demote a voter to learner, provided that at least three voters remain")
    remove = _parser(changes, "remove", "remove a member", _REMOVE)
    remove.add_argument("--force", action="store_true", help=_FORCE)
    replace = _parser(changes, "replace", "replace a member whose disk was lost", _REPLACE)
    replace.add_argument("address", metavar="ADDRESS", help="the replacement's address: tcp://HOST:PORT or ipc://PATH")
    replace.add_argument("--force", action="store_true", help=_FORCE)
    check = _parser(changes, "ok-to-stop", "check that the group can commit without a member", _OK_TO_STOP)
    check.add_argument(
        "--wait", type=seconds, default=0.0, metavar="DURATION", help="keep checking for this long; default: check once"
    )
    check.set_defaults(func=ok_to_stop)


def _parser(changes: Subparsers, change: str, text: str, more: str = "") -> argparse.ArgumentParser:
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
    with selected(args).connect() as client:
        client.call(
            "member",
            args.timeout,
            change=args.change,
            name=args.name,
            address=getattr(args, "address", None),
            learner=getattr(args, "learner", False),
            force=getattr(args, "force", False),
        )
    lines = [f"{args.change} {args.name}: done"]
    if args.change == "replace":
        lines.append(how_to_start_replacement(args.name))
    return report(args, {"change": args.change, "name": args.name}, lines)
