"""Backoff and attempt limits for the retry loops of the etcd backend.

A loop that waits for etcd to come back sleeps for `backoff(failures)`, and ends at its deadline or when the client
stops. A loop that repeats a step which etcd answered, such as a transaction whose compare failed, uses
`ConflictRetries`.
"""

import math
import random
from collections.abc import Callable

from coord._platform.clock import clock
from coord.errors import Unavailable

#: With the delays below, a step that never succeeds fails after about 8 s.
ATTEMPTS_MAX = 50
_CONFLICT_FIRST, _CONFLICT_LONGEST = 0.002, 0.25


def backoff(failures: int, first: float = 0.05, longest: float = 0.5) -> float:
    """Return the number of seconds to wait after `failures` consecutive failures.

    The upper limit starts at `first` and doubles up to `longest`. The result is a random value between half of that
    limit and the limit, so that clients do not all retry at the same time.
    """
    if failures <= 0:
        return 0.0
    # SystemRandom, because forked workers would share the state of any other generator.
    return min(longest, first * (1 << min(failures - 1, 30))) * random.SystemRandom().uniform(0.5, 1.0)


class ConflictRetries:
    """Applies backoff and an attempt limit to a loop whose failed attempts have no effect. See `Gateway.retries`."""

    def __init__(self, sleep: Callable[[float], None], action: str, deadline: float = math.inf) -> None:
        self._sleep, self._action, self._deadline = sleep, action, deadline
        self._failures = 0

    def failed(self) -> None:
        """Record a failed attempt, and sleep before the next attempt. Raises Unavailable after `ATTEMPTS_MAX` attempts,
        or at the deadline."""
        self._failures += 1
        left = self._deadline - clock()
        if self._failures >= ATTEMPTS_MAX or left <= 0:
            raise Unavailable(
                f"Could not {self._action}: etcd's state changed during each of {self._failures} attempts. "
                "Nothing was changed. Try again."
            )
        # The first retry is immediate: many first attempts are guesses that save a read.
        self._sleep(min(left, backoff(self._failures - 1, _CONFLICT_FIRST, _CONFLICT_LONGEST)))
