"""Recognizes a past outage of a Raft group, and logs a current one: its start, each new cause, and its end."""

import re
from collections.abc import Sequence
from typing import Any

from coord._logs.logs import Log
from coord._text.remedies import split_remedy

_log = Log("coord.net")

#: The most causes that are logged for one outage. Causes that contain changing names would otherwise flood the log.
_CAUSES_MAX = 20


def kind_of(cause: str) -> str:
    """Return `cause` without its durations and PIDs, which differ between attempts."""
    return re.sub(r"[\d.]+", "", cause)


class Outage:
    """The causes that have been logged since the group was last available."""

    def __init__(self, subject: str = "its group") -> None:
        self._subject = subject
        self._causes: set[str] = set()
        #: A read has used up its time while the group was down. Any thread may set this.
        self.has_failed_read = False

    @property
    def is_known(self) -> bool:
        """Whether reads need not wait to find out about the outage. It may have just ended."""
        return self.has_failed_read or bool(self._causes)

    @property
    def has_started(self) -> bool:
        return bool(self._causes)

    def explains(self, message: str) -> bool:
        """Return whether `message` quotes a cause that has been logged. Any thread may call this."""
        return any(cause and cause in kind_of(message) for cause in self._causes.copy())

    def is_new(self, cause: str) -> bool:
        """Record `cause`, and return whether the caller should log it."""
        cause = kind_of(cause)
        if cause in self._causes or len(self._causes) >= _CAUSES_MAX:
            return False
        self._causes.add(cause)
        return True

    def report(self, name: str, cause: str) -> None:
        is_first = not self._causes
        if not self.is_new(cause):
            return
        cause, remedy = split_remedy(cause)
        cause, advice = cause.rstrip(".?"), remedy and f" {remedy}"
        if is_first:
            message = "%s: cannot use %s: %s. Locks, writes and jobs wait. Retrying.%s"
        else:
            message = "%s: still cannot use %s: %s.%s"
        _log.warning(message, name, self._subject, cause, advice)

    def end(self, name: str) -> None:
        """Log the recovery if a cause was logged. It is a warning, so that one log level shows both."""
        self.has_failed_read = False
        if self._causes:
            self._causes.clear()
            _log.warning("%s: %s is available again.", name, self._subject)


def may_have_had_outage(members: Sequence[Sequence[Any]], leader_age: float | None, seconds_ago: float) -> bool:
    """Return False if a Raft group is known to have been available `seconds_ago`, and all its members respond now.

    A leader steps down when it loses its majority, so the group has been available since its leader's election. A sole
    voter is the exception, because it keeps its term through a pause. A silent member may be left from an outage that
    ended just before that time.

    members: the rows of the query "members".
    leader_age: the seconds since that election, or None if they are unknown.
    """
    voters = sum(is_voter for _, _, is_voter, *_ in members)
    if voters < 2 or not all(is_alive for _, _, _, is_alive, *_ in members):
        return True
    return leader_age is None or leader_age < seconds_ago
