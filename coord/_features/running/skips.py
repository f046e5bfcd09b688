"""Records whether a decorator has skipped its function, so that a job above it does not count that as a success."""

import math

from coord._features.running.recording import record_guard
from coord._features.running.seen import RunLosses, next_moment


class Skipper:
    """The `leader_only` or `locked` decorator of one function."""

    def __init__(self, reason: str) -> None:
        #: Why the decorator skips a call, as a clause for messages.
        self.reason = reason
        self._called_at = -math.inf
        self._skipped_at = -math.inf

    def record(self, *, has_passed: bool) -> None:
        """Record that the decorator is about to call its function, or has skipped it."""
        record_guard(self, has_passed=has_passed)
        if has_passed:
            self._called_at = next_moment()
        else:
            self._skipped_at = next_moment()

    def has_skipped(self, run: RunLosses) -> bool:
        """Return whether the decorator, which is below that of the run's job, has kept the body from running."""
        if (has_passed := run.guards[id(self)]) is not None:
            return not has_passed
        # A decorator in between may have made the call on another thread, without the run's context.
        return run.started_before(self._skipped_at) and not run.started_before(self._called_at)
