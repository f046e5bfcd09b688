"""The parser of the `coord` command, with all its subcommands."""

from __future__ import annotations

import argparse
from importlib import import_module

from coord._version import __version__
from coord.cli.output import EXIT_CODES
from coord.cli.parser import Parser

#: The module of each command, in the order of `coord --help`. A module's `add_parser` adds its commands, each with a
#: `func` that takes the parsed arguments and returns the exit code.
MODULES = {
    "demo": "demo.command",
    "node": "node",
    "status": "status",
    **dict.fromkeys(("members", "leader", "history", "transfer"), "group"),
    "member": "member",
    **dict.fromkeys(("get", "put", "delete", "ls", "watch"), "config"),
    **{name: name for name in ("register", "lock", "session", "txn")},
    "run-if-leader": "run",
    **{name: name for name in ("once", "shards", "snapshot", "recover", "move", "hash", "bench", "doctor")},
    **{name: name for name in ("keygen", "monitoring", "completion", "wal")},
}
#: These commands may run a member, which must survive the replacement of the package.
_RUN_A_MEMBER = ("demo", "node", "once", "bench")


def build_parser(command: str = "") -> Parser:
    """Build the argument parser. If `command` is known, load only the module that implements it."""
    parser = Parser(
        prog="coord",
        description="Run, inspect and manage a coord group, which provides distributed locks, leader elections\n"
        "and a replicated config map to Python processes.",
        epilog=EXIT_CODES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--version", action="version", version=f"coord {__version__}")
    parser.set_defaults(parser=parser)  # for `coord completion`
    subparsers = parser.add_subparsers(title="commands", metavar="COMMAND", required=True)
    if command in _RUN_A_MEMBER:
        import_module("coord.public")
    needs_all = command not in MODULES or command == "completion"
    for module in dict.fromkeys(MODULES.values()) if needs_all else [MODULES[command]]:
        import_module(f"coord.cli.{module}").add_parser(subparsers)
    return parser
