"""The argument parser of all commands: argparse, with consistent handling of `--` and `~`."""

import argparse
import re
from collections.abc import Callable, Sequence
from typing import Any, NoReturn

lazy from coord._backends.stores import POSTGRES_SCHEME
lazy from coord._settings.paths import expand_path
lazy from coord._text.strings import printable

#: Arguments with these metavars are paths.
_PATHS = ("FILE", "DIR")
#: Replaces a `--` that is data while argparse runs, because argparse drops some of them, and which ones depends on the
#: Python version. A real argument cannot contain NUL.
_MASK = "\0--"


class Parser(argparse.ArgumentParser):
    """An argument parser that treats only the first `--` as a separator, and expands `~` in paths.

    Subparsers use this class too.
    """

    def parse(self, arguments: Sequence[str]) -> argparse.Namespace:
        """Parse a whole command line. Raises SystemExit for a usage error, and ConfigurationError for a bad path."""
        split = arguments.index("--") if "--" in arguments else len(arguments)
        before, separator, after = arguments[:split], arguments[split : split + 1], list(arguments[split + 1 :])
        masked = [word[:-2] + _MASK if word.endswith("=--") else word for word in before]
        masked += [*separator, *(_MASK if word == "--" else word for word in after)]
        args = self.parse_args(masked)
        for name in vars(args):
            _convert(args, name, _unmask)
        if separator and "command" in args:
            args.command = self._command(args.command, after, args.operands)
        return args

    def _command(self, parsed: list[str], after_separator: list[str], operands: int) -> list[str]:
        """Return the command to run. `operands` is the number of positional arguments that precede it.

        argparse fills positional arguments from both sides of `--`, so its result could be a different command than
        the user intended.
        """
        if parsed == after_separator:
            return parsed
        if len(parsed) > len(after_separator):
            self.error(f"unexpected argument {parsed[0]!r} before '--'. Put '--' before the whole command.")
        # `-- NAME command` is the POSIX form, and the only way to pass a name that starts with a dash.
        if parsed[0] == "--" and len(parsed) > 1:
            return parsed[1:]
        if parsed[0] == "--" or len(after_separator) - len(parsed) < operands:
            self.error("an argument is missing before '--'. Everything after '--' is the command to run.")
        return parsed

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> tuple[Any, list[str]]:
        parsed, rest = super().parse_known_args(args, namespace)
        positionals = [action.dest for action in actions_of(self) if not action.option_strings]
        if "command" in positionals:
            parsed.operands = positionals.index("command")
        for action in actions_of(self):
            if action.metavar in _PATHS:
                if action.required and getattr(parsed, action.dest) == "":
                    self.error(f"{action.metavar} is empty. Pass a path.")
                _convert(parsed, action.dest, expand_path)
        return parsed, rest

    def error(self, message: str) -> NoReturn:
        # argparse quotes the arguments that it rejects, and a database URL may contain a password.
        message = re.sub(rf"(?is)({POSTGRES_SCHEME.pattern}).*", r"\1...", message)
        super().error(printable(message).replace(printable(_MASK), "--"))


def actions_of(parser: argparse.ArgumentParser) -> list[argparse.Action]:
    """Return the arguments of `parser`. argparse has no public API to list them."""
    if not hasattr(parser, "_actions"):  # paths would stay unexpanded, so a command could use the wrong directory
        raise SystemExit("coord: cannot parse arguments with this Python's argparse. Nothing was done. Upgrade coord.")
    return parser._actions


def _unmask(word: str) -> str:
    return word.replace(_MASK, "--")


def _convert(args: argparse.Namespace, name: str, convert: Callable[[str], str]) -> None:
    """Apply `convert` to an argument that is a string or a list of strings."""
    value = getattr(args, name)
    if isinstance(value, str):
        setattr(args, name, convert(value))
    elif isinstance(value, list):
        setattr(args, name, [convert(each) if isinstance(each, str) else each for each in value])
