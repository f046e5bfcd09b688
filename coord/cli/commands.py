"""The parser of the `coord` command, with all its subcommands."""

from __future__ import annotations

import argparse

from coord._version import __version__
from coord.cli import (
    bench,
    completion,
    config,
    doctor,
    group,
    hash,
    keygen,
    lock,
    member,
    monitoring,
    move,
    node,
    once,
    recover,
    register,
    run,
    session,
    shards,
    snapshot,
    status,
    txn,
    wal,
)
from coord.cli.demo import command as demo
from coord.cli.output import EXIT_CODES
from coord.cli.parser import Parser

#: In the order of `coord --help`. Each module's `add_parser` adds its subcommands, each with a `func` that takes the
#: parsed arguments and returns the exit code.
_MODULES = (
    demo,
    node,
    status,
    group,
    member,
    config,
    register,
    lock,
    session,
    txn,
    run,
    once,
    shards,
    snapshot,
    recover,
    move,
    hash,
    bench,
    doctor,
    keygen,
    monitoring,
    completion,
    wal,
)


def build_parser() -> Parser:
    """Build the top-level argument parser, including all subcommands."""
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
    for module in _MODULES:
        module.add_parser(subparsers)
    return parser
