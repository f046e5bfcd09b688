"""The `coord` command: finds the subcommand, runs it, and turns whatever goes wrong into one line and an exit code.

A subcommand's module is imported only when it is called, so that each starts quickly. What must not live here: what any
subcommand does.
"""

from __future__ import annotations

import argparse
import importlib
import io
import os
import sys
from collections.abc import Sequence

from coord._version import __version__
from coord.cli.output import EXIT_CODES, INTERRUPTED, complain
from coord.cli.parser import Parser
from coord.control.errors import FAILED, USAGE, CommandError, exit_code
from coord.errors import CoordError
from coord.system.platforms import check_platform

#: The module of each subcommand. Its `add_parser` adds all subcommands of the module, each with a `func` that takes the
#: parsed arguments and returns the exit code.
COMMANDS = {
    "demo": "coord.cli.demo",
    "node": "coord.cli.node",
    "status": "coord.cli.status",
    "members": "coord.cli.group",
    "member": "coord.cli.member",
    "leader": "coord.cli.group",
    "history": "coord.cli.group",
    "transfer": "coord.cli.group",
    "get": "coord.cli.config",
    "put": "coord.cli.config",
    "delete": "coord.cli.config",
    "ls": "coord.cli.config",
    "watch": "coord.cli.config",
    "register": "coord.cli.register",
    "lock": "coord.cli.lock",
    "session": "coord.cli.session",
    "txn": "coord.cli.txn",
    "run-if-leader": "coord.cli.run",
    "once": "coord.cli.once",
    "snapshot": "coord.cli.snapshot",
    "recover": "coord.cli.recover",
    "move": "coord.cli.move",
    "hash": "coord.cli.hash",
    "bench": "coord.cli.bench",
    "doctor": "coord.cli.doctor",
    "keygen": "coord.cli.keygen",
    "monitoring": "coord.cli.monitoring",
    "completion": "coord.cli.completion",
    "wal": "coord.cli.wal",
}
#: What `coord --help` says of them, as their parsers do: to show that, none of their modules is needed.
_ABOUT = {
    "demo": "three members on this machine; the leader is killed while you watch",
    "node": "run a member of a group until SIGTERM or Ctrl-C",
    "status": "the group as one or more running nodes see it",
    "members": "names and addresses of all members",
    "leader": "the leader's name; exit code 3 while none is known",
    "history": "who has led the group, since when and why",
    "transfer": "have the leader hand leadership over; ask the leader",
    "member": "add, promote, demote, remove or replace a member of a running group",
    "get": "print a key's value; exit code 1 if it is absent",
    "put": "set a key; prints the revision",
    "delete": "delete a key; exit code 1 if it was absent",
    "ls": "list the keys, and with --values what they hold",
    "watch": "print what is there, then every change, until Ctrl-C",
    "register": "read, set or list the registers; forget a decision",
    "lock": "list locks, or run a command that holds one",
    "session": "list the sessions with what they hold, or end one",
    "txn": "list the transactions in doubt, or resolve one",
    "run-if-leader": "run a command while this host leads an election",
    "once": "run a command once in each period, or list such jobs",
    "snapshot": "save a group's state to a file, look into one, restore one",
    "recover": "make a new group out of the one member that is left of another",
    "move": "close the group and take its keys to an etcd cluster",
    "hash": "compare the members' states by their hashes",
    "bench": "measure how fast the group is, and whether that is enough",
    "doctor": "check the place where a member runs, or is to run",
    "keygen": "make a key, with which members and clients encrypt, and recognise each other",
    "monitoring": "alert rules and a scrape configuration for Prometheus, a dashboard for Grafana",
    "completion": "print a script with which bash or zsh complete this command",
    "wal": "look into a member's log",
}


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line; returns the exit code. Wrong usage and `--help` end in SystemExit, as argparse has it."""
    arguments = sys.argv[1:] if arguments is None else arguments
    # Our parent may have closed stdout or stderr. Then the output is dropped, and no other file can get their
    # descriptors.
    sys.stdout = sys.stdout or os.fdopen(os.open(os.devnull, os.O_WRONLY), "w")
    sys.stderr = sys.stderr or os.fdopen(os.open(os.devnull, os.O_WRONLY), "w")
    if isinstance(sys.stdout, io.TextIOWrapper):
        # As on stderr: a name that the locale cannot encode must not end the command.
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        return _run(arguments)
    except KeyboardInterrupt:
        return INTERRUPTED
    except CommandError as error:
        complain(error)
        return error.code
    except CoordError as error:
        complain(error)
        return exit_code(error)
    except UnicodeEncodeError as error:  # Python keeps invalid bytes of arguments and variables as lone surrogates
        complain(f"{error.object.strip()!r} is not valid UTF-8. Check the encoding of the terminal or script.")
        return USAGE
    except OSError as error:  # last, as some of the errors above are OSErrors too
        # Python flushes stdout once more at exit, which must not fail again.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        # A reader that stops early, as in `coord ls | head`, is no reason to complain.
        if not isinstance(error, BrokenPipeError):
            complain(error)
        return FAILED


def _run(arguments: Sequence[str]) -> int:
    try:
        parser = parser_of(arguments) if arguments and arguments[0] in COMMANDS else overview()
        if not arguments:
            parser.print_help(sys.stderr)
            return USAGE
        if arguments[0].startswith("-") and not arguments[0].startswith(("-h", "--h", "--v")):
            parser.error(f"{arguments[0]!r} comes before the command. Write 'coord COMMAND [options]'.")
        args = parser.parse(arguments)
        code: int = args.func(args)
        return code
    finally:
        # Flush here, not at exit: only here can we handle a reader that has gone, or a full disk.
        sys.stdout.flush()


def parser_of(arguments: Sequence[str]) -> Parser:
    """The parser. If `arguments` begin with a subcommand, only that subcommand's module is imported, else all are."""
    check_platform()
    parser, subparsers = _parser()
    first = arguments[0] if arguments else ""
    modules = [COMMANDS[first]] if first in COMMANDS else dict.fromkeys(COMMANDS.values())
    for module in modules:
        importlib.import_module(module).add_parser(subparsers)
    return parser


def overview() -> Parser:
    """A parser that knows the subcommands by name alone, for arguments that begin with none."""
    parser, subparsers = _parser()
    for name, text in _ABOUT.items():
        subparsers.add_parser(name, help=text)
    return parser


def _parser() -> tuple[Parser, argparse._SubParsersAction[Parser]]:
    parser = Parser(
        prog="coord",
        description="Locks, elections and a config map, replicated inside Python processes: try it, run a member, "
        "ask one.",
        epilog=EXIT_CODES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--version", action="version", version=f"coord {__version__}")
    return parser, parser.add_subparsers(title="commands", metavar="COMMAND", required=True)


if __name__ == "__main__":
    sys.exit(main())
