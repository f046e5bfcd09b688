"""Finds elections in the log's rows, so that a new process knows those that a rollout has just dropped."""

from collections.abc import Iterable

from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.lock_table import NEW_HOLD, LockEvent
from coord._consensus.names import ELECTION, election_of_lock
from coord._reporting.vacancies import REMEMBERED_MAX

#: An election whose terms were all shorter probably guarded a one-off task, and needs no candidate afterwards.
_BRIEF_TERM_SECONDS = 10.0


class ElectionHistory:
    """The time of each lasting election's last change, on the server's clock. Snapshots do not include it."""

    def __init__(self) -> None:
        #: By lock, oldest first.
        self._changed_at: dict[str, int] = {}
        self._granted_at: dict[str, int] = {}

    def record(self, events: Iterable[LockEvent], wall: int) -> None:
        for event in events:
            lock = event.name
            if not lock.startswith(ELECTION):
                continue
            if event.kind == NEW_HOLD:
                _store_bounded(self._granted_at, lock, wall)
            # If the grant's time is unknown, the grant preceded the snapshot. The term then counts as not brief.
            term = wall - self._granted_at.get(lock, 0)
            if lock in self._changed_at or term >= _BRIEF_TERM_SECONDS * NANOSECONDS:
                _store_bounded(self._changed_at, lock, wall)

    def ages(self, wall: int) -> dict[str, float]:
        return {election_of_lock(lock): max(0, wall - at) / NANOSECONDS for lock, at in self._changed_at.items()}


def _store_bounded(times: dict[str, int], lock: str, wall: int) -> None:
    times.pop(lock, None)
    times[lock] = wall
    if len(times) > REMEMBERED_MAX:
        del times[next(iter(times))]
