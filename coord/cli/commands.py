"""The parser of the `coord` command, with all its subcommands."""

import argparse
import re
from collections.abc import Callable
from typing import Any

from coord._version import __version__
from coord.cli.loading import load_everything, resolve_lazy_imports
from coord.cli.output import EXIT_CODES, complain
from coord.cli.parser import Parser
lazy from coord._settings import setting_warnings
lazy from coord.cli.connection.selection import check_applies

#: The commands under each heading of `coord --help`.
_GROUPS = {
    "Getting started": "demo",
    "Everyday use": "status job worker once lock election run-if-leader session get put delete ls watch export import "
    "shards",
    "Operating a group": "members leader history transfer node member doctor hash bench snapshot recover wal keygen "
    "schema monitoring completion",
    "Advanced": "txn register move",
}
COMMANDS = tuple(" ".join(_GROUPS.values()).split())


class _MainParser(Parser):
    def format_help(self, formatter: argparse.HelpFormatter | None = None) -> str:
        """Add the headings, because argparse cannot group subcommands. The list stays one indented block."""
        text = super().format_help(formatter)
        for heading, names in _GROUPS.items():
            # argparse may start the name with a colour code.
            first = rf"(?m)^(?=    (?:\x1b\[[\d;]*m)?{names.split()[0]}\b)"
            text = re.sub(first, f"    --- {heading} ---\n", text, count=1)
        return text


def build_parser(command: str = "") -> Parser:
    """Build the argument parser. If `command` is known, load only the module that implements it."""
    parser = _MainParser(
        prog="coord",
        description="Run, inspect and manage a coord group, which provides scheduled jobs, locks,\n"
        "leader election and a replicated config map to Python processes.",
        epilog=EXIT_CODES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--version", action="version", version=f"coord {__version__}")
    parser.set_defaults(parser=parser)  # for `coord completion`
    # A command sets this if it runs a member, an application or a program, or if it watches.
    parser.set_defaults(keeps_running=False)
    subparsers = parser.add_subparsers(title="commands", metavar="COMMAND", required=True, parser_class=Parser)
    needs_all = command not in COMMANDS or command == "completion"
    for add_parser in dict.fromkeys(map(_load, COMMANDS if needs_all else [command])):
        add_parser(subparsers)
    return parser


def prepare(command: str, args: argparse.Namespace) -> None:
    """Load the modules of a parsed command, and check its settings. Raises CommandError if it cannot run."""
    if command == "completion":
        return  # it reads only the parsers, and every new shell waits for it
    if args.keeps_running or (command == "status" and args.watch):
        load_everything()
    resolve_lazy_imports()
    for warning in _warnings_for(command):
        complain(warning)
    check_applies(command, args)


def _warnings_for(command: str) -> list[str]:
    """Return the warnings about the environment variables that `command` uses."""
    if command == "worker":
        return []  # the application's `from_env` reports them
    if command == "demo":
        return []  # it ignores all variables
    return [*setting_warnings.misspellings(), *setting_warnings.unprocessed_values({})]


def _load(command: str) -> Callable[[Any], None]:
    """Import a command, with a statement that tools such as PyInstaller can find.

    The result adds the commands of that module to a parser, each with a `func` that takes the parsed arguments and
    returns the exit code.
    """
    match command:
        case "demo":
            from coord.cli.demo.command import add_parser
        case "node":
            from coord.cli.cluster.node import add_parser
        case "status":
            from coord.cli.cluster.status import add_parser
        case "members" | "leader" | "history" | "transfer":
            from coord.cli.cluster.group import add_parser
        case "member":
            from coord.cli.cluster.member import add_parser
        case "get" | "put" | "delete" | "ls" | "watch":
            from coord.cli.data.config import add_parser
        case "export" | "import":
            from coord.cli.data.export import add_parser
        case "register":
            from coord.cli.data.register import add_parser
        case "lock":
            from coord.cli.locks.lock import add_parser
        case "election":
            from coord.cli.locks.election import add_parser
        case "session":
            from coord.cli.locks.session import add_parser
        case "txn":
            from coord.cli.data.txn import add_parser
        case "run-if-leader":
            from coord.cli.locks.run import add_parser
        case "job":
            from coord.cli.jobs.job import add_parser
        case "worker":
            from coord.cli.jobs.worker import add_parser
        case "once":
            from coord.cli.jobs.once import add_parser
        case "shards":
            from coord.cli.jobs.shards import add_parser
        case "snapshot":
            from coord.cli.recovery.snapshot import add_parser
        case "recover":
            from coord.cli.recovery.recover import add_parser
        case "move":
            from coord.cli.recovery.move import add_parser
        case "hash":
            from coord.cli.diagnostics.hash import add_parser
        case "bench":
            from coord.cli.diagnostics.bench import add_parser
        case "doctor":
            from coord.cli.diagnostics.doctor import add_parser
        case "keygen":
            from coord.cli.cluster.keygen import add_parser
        case "schema":
            from coord.cli.cluster.schema import add_parser
        case "monitoring":
            from coord.cli.diagnostics.monitoring import add_parser
        case "completion":
            from coord.cli.completion import add_parser
        case "wal":
            from coord.cli.diagnostics.wal import add_parser
    return add_parser
