"""`coord members`, `leader`, `history` and `transfer`: query a group's members and leader, or transfer leadership."""

import argparse
from typing import Any

from coord._backends.control.errors import NO_QUORUM, USAGE, CommandError
from coord.cli.flags import add_node_arguments, add_timeout
from coord.cli.output import local_time, report, table
from coord.cli.subparsers import Subparsers
lazy from coord._backends.control.client import ControlClient
lazy from coord.cli.cluster.status_output import UNKNOWN, for_json
lazy from coord.cli.connection.selection import selected


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser("members", help="list the names and addresses of all members")
    add_node_arguments(parser)
    parser.set_defaults(func=members)

    parser = subparsers.add_parser(
        "leader", help="print the Raft leader, or exit with 3; for your own elections, use `election ls`"
    )
    add_node_arguments(parser)
    parser.set_defaults(func=leader)

    parser = subparsers.add_parser(
        "history",
        help="list the Raft leader changes with their times and reasons",
        description="List the Raft leaders that this member has a record of, oldest first. The start time is unknown "
        "for Raft leaders that were elected before this member started.",
    )
    add_node_arguments(parser)
    parser.set_defaults(func=history)

    parser = subparsers.add_parser(
        "transfer", help="transfer Raft leadership to another member; must be run on the Raft leader"
    )
    parser.add_argument(
        "to", metavar="NAME", nargs="?", help="the new Raft leader; default: the most up-to-date member"
    )
    add_node_arguments(parser)
    add_timeout(parser)
    parser.set_defaults(func=transfer)


def _group_status(client: ControlClient) -> dict[str, Any]:
    """Return the node's status. Raises CommandError if the node has not joined its elastic group."""
    reply: dict[str, Any] = client.call("status")
    if reply.get("spare"):
        raise CommandError(reply["waiting"], USAGE)
    if reply.get("waiting"):
        raise CommandError(f"{reply['name']!r} has not joined its group: {reply['waiting']}", NO_QUORUM)
    return reply


def members(args: argparse.Namespace) -> int:
    with selected(args).read() as client:
        reply = _group_status(client)
    rows = [
        [member["name"], "yes" if member["voter"] else "no", member["address"] or UNKNOWN]
        for member in reply["members"]
    ]
    return report(args, for_json(reply)["members"], table(("NAME", "VOTES", "ADDRESS"), rows))


def leader(args: argparse.Namespace) -> int:
    with selected(args).connect() as client:
        reply = _group_status(client)
    name = reply["leader"]
    if name is None:
        raise CommandError(
            f"{reply['name']!r} does not know of a Raft leader. The group has no quorum, or an election is in "
            "progress. See coord status.",
            NO_QUORUM,
        )
    return report(args, {"leader": name, "term": reply["term"]}, [name])


def history(args: argparse.Namespace) -> int:
    with selected(args).connect() as client:
        changes = client.call("history")
    rows = [
        [_moment(change["at"]), str(change["term"]), change["leader"], change["reason"] or UNKNOWN]
        for change in changes
    ]
    return report(args, changes, table(("SINCE", "TERM", "LEADER", "WHY"), rows, frozenset(("TERM",))))


def _moment(at: float | None) -> str:
    return UNKNOWN if at is None else local_time(at)


def transfer(args: argparse.Namespace) -> int:
    with selected(args).connect() as client:
        name = client.call("transfer", args.timeout, to=args.to)
    return report(args, {"leader": name}, [f"{name} is the Raft leader" if name else "Raft leadership was transferred"])
