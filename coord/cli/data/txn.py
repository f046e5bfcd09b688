"""`coord txn ls`, `show` and `resolve`: inspect and resolve in-doubt two-phase commits."""

import argparse
from typing import Any

from coord._backends.control.errors import FAILED, OK, CommandError
from coord.cli.flags import add_node_arguments, add_timeout
from coord.cli.output import print_json, printable, report, table
from coord.cli.subparsers import Subparsers
lazy from coord._backends.control.client import MARGIN_SECONDS
lazy from coord.cli.connection.selection import selected

_RESOLVE_HELP = """\
Without options, this command is always safe. Use the options only if no worker can reach a database any more, or if
the group cannot know the outcome, for example after a restore. Incorrect values break atomicity."""
_FOREIGN = (
    "This transaction began in another group or before a restore, and may have committed. "
    "Compare the data in your databases before you roll it back."
)


def add_parser(subparsers: Subparsers) -> None:
    parser = subparsers.add_parser("txn", help="list, inspect or resolve in-doubt transactions")
    commands = parser.add_subparsers(title="commands", metavar="COMMAND", required=True)
    for func, about in (
        (ls, "list unfinished transactions, oldest first"),
        (show, "show the status of a transaction"),
        (resolve, "abort a transaction unless it is already decided; exits with 1 if it remains unfinished"),
    ):
        parser = commands.add_parser(func.__name__, help=about, description=f"{about.capitalize()}.")
        if func is not ls:
            parser.add_argument("id", metavar="ID", help="a transaction id from coord txn ls or an error message")
        add_node_arguments(parser)
        add_timeout(parser)
        parser.set_defaults(func=func)
    parser.epilog = _RESOLVE_HELP
    parser.add_argument(
        "--outcome", choices=("committed", "aborted"), help="set the outcome if the state is 'intent' or 'in doubt'"
    )
    parser.add_argument(
        "--finished",
        metavar="NAME",
        action="append",
        default=[],
        help="record that you have manually finished the transaction on this resource",
    )


def ls(args: argparse.Namespace) -> int:
    with selected(args).connect() as client:
        found = list(client.stream("transactions", reply_timeout=args.timeout + MARGIN_SECONDS, timeout=args.timeout))
    rows = [[one["id"], one["state"], f"{one['age']:.0f}s", one["owner"], _awaited(one)] for one in found]
    return report(args, found, table(("ID", "STATE", "AGE", "OWNER", "WAITS FOR"), rows, frozenset(("AGE",))))


def show(args: argparse.Namespace) -> int:
    with selected(args).connect() as client:
        _print(args, client.call("transaction", args.timeout, id=args.id))
    return OK


def resolve(args: argparse.Namespace) -> int:
    with selected(args).connect() as client:
        status = client.call("resolve", args.timeout, id=args.id, outcome=args.outcome, finished=args.finished)
    _print(args, status)
    if status["state"] == "in doubt" and status["pending"]:
        raise CommandError(
            "The group cannot determine the outcome. Compare the data in your databases, then pass --outcome.", FAILED
        )
    if awaited := _awaited(status):
        remedy = "Any running worker that has registered the resource will finish the transaction within seconds."
        if status["state"] == "intent":
            remedy += " If it was restored from a backup and stays unresolved, compare the data and pass --outcome."
        raise CommandError(f"The transaction is waiting for {awaited}. {remedy}", FAILED)
    return OK


def _awaited(status: dict[str, Any]) -> str:
    return str(status["marker"]) if status["state"] == "intent" else ", ".join(status["pending"])


def _print(args: argparse.Namespace, status: dict[str, Any]) -> None:
    if args.output == "json":
        print_json(status)
        return
    print(printable(f"{status['id']}: {status['state']}"))
    owner = status["owner"] and f"{status['owner']}, {status['age']:.0f} s ago"
    held = {"keys": ", ".join(status["keys"]), "locks": ", ".join(status["locks"])}
    for name, text in {"owner": owner, "waits for": _awaited(status), **held}.items():
        if text:
            print(f"{name}: {printable(text)}")
    if status["foreign"] and status["state"] == "no longer known":
        print(_FOREIGN)
