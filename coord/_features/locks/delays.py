"""The lock-delay of locks, elections, jobs and shards: its limits and its default."""

from datetime import timedelta

from coord._client.loop import Loop
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._durations import in_seconds
from coord._features.usage.arguments import FOREVER
from coord.errors import ConfigurationError
from coord.options import Options

DELAY_SECONDS_MAX = 60.0


def check_delay(lock_delay: float | timedelta | None) -> float | None:
    """Validate a lock-delay, and return it in seconds."""
    if lock_delay is None:
        return None
    lock_delay = in_seconds(lock_delay, "lock_delay")
    if (
        not isinstance(lock_delay, int | float)
        or isinstance(lock_delay, bool)
        or not 0 <= lock_delay <= DELAY_SECONDS_MAX
    ):
        raise ConfigurationError(
            f"lock_delay={lock_delay!r} is invalid. Pass a number of seconds from 0 to {DELAY_SECONDS_MAX:g}, or None "
            "to use session_ttl."
        )
    return lock_delay


def lock_delay(given: float | None, fenced: bool, loop: Loop, ttl: float | None = None) -> int:
    """Return the lock-delay in nanoseconds, using the default if `given` is None."""
    if given is None:
        given = 0.0 if fenced else default_delay(loop.engine.options, ttl)
    return int(given * NANOSECONDS)


def default_delay(options: Options, ttl: float | None) -> float:
    """Return the default lock-delay in seconds."""
    return min(options.session_ttl, ttl or FOREVER, DELAY_SECONDS_MAX)
