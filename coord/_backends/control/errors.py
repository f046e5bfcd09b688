"""The exit codes of `coord` commands, and the exception that carries an exit code."""

from __future__ import annotations

import re

from coord.errors import (
    AuthenticationError,
    ConfigurationError,
    CoordError,
    ErrorKind,
    OutcomeUnknown,
    Unavailable,
    UnstorableValue,
)

OK, FAILED, USAGE, NO_QUORUM, NOT_LEADER, TIMEOUT = range(6)


class CommandError(Exception):
    """An error that ends a command. It carries a one-line message for stderr and an exit code."""

    def __init__(self, text: str, code: int = FAILED, kind: str | None = None) -> None:
        super().__init__(text)
        self.code = code
        #: The `ErrorKind` of the member's error, if it has one.
        self.kind = kind


def kind_from_old_member(text: str) -> str | None:
    """Return the kind of an error from a member of 0.6.0 or older, which sends only the message.

    The patterns are the messages of those releases, so do not update them when you reword an error.
    """
    if re.match(r"member '[^']*' has been stopped|'[^']*' was stopped before the write was applied", text):
        return ErrorKind.CLOSED
    if text.startswith("comparison failed"):
        return ErrorKind.COMPARISON_FAILED
    if "then watch from its revision" in text:
        return ErrorKind.COMPACTED
    return None


def exit_code(error: CoordError | CommandError) -> int:
    """Return the exit code for an error."""
    if isinstance(error, CommandError):
        return error.code
    if isinstance(error, ConfigurationError | UnstorableValue):
        return USAGE
    if isinstance(error, Unavailable) and not isinstance(error, AuthenticationError):
        return NO_QUORUM
    return TIMEOUT if isinstance(error, OutcomeUnknown) else FAILED
