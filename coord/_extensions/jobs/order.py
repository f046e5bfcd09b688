"""The order of a schedule's workers, and how long each of them lets the others go first. No I/O and no clocks.

The order may delay a run, but must not cost it: every delay ends within the *window*, the time that is left to start
the run. A worker cannot know how many of the workers before it are frozen.
"""

from typing import NamedTuple

#: Workers are ordered by their *penalty*, and then by a hash. A failed run gives its worker a penalty above all others,
#: so the worker whose failure is oldest is the first to try again.
NO_PENALTY = 0
RECYCLING_PENALTY = 1

#: The seconds for which the first backup waits for the preferred worker, unless the window is short.
_STEP_SECONDS = 1.0
#: Each further backup waits this many times as long, so that few workers compete if the preferred worker is slow.
_BACKUP_FACTOR = 3.0
_RANK_MAX = 30


class Place(NamedTuple):
    """A worker's position in the order of one schedule."""

    #: 0 for the preferred worker.
    rank: int
    #: The number of workers in the order, and of those without a penalty.
    workers: int
    unpenalized: int

    def delay(self, window: float) -> float:
        """Return how many of the `window` seconds this worker waits for the workers before it."""
        if not self.rank:
            return 0.0
        # Backups wait even if the window is short. Otherwise the load of their checks makes every worker miss it.
        latest = window / 2
        if self.rank >= self.unpenalized:
            # These workers keep their order even then, because a broken worker that wins a race can cost the run.
            share = (self.rank - self.unpenalized + 1) / (self.workers - self.unpenalized)
            latest += share * window / 4
        return min(_STEP_SECONDS * _BACKUP_FACTOR ** (min(self.rank, _RANK_MAX) - 1), latest)
