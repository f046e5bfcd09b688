"""Remembers the elections of a group, because an election without a candidate leaves no trace in the state.

After a restart, a host's member finds such an election in its metrics files. A process on PostgreSQL finds it in the
log since the last compaction, if one of its terms lasted at least 10 s.
"""

from collections.abc import Callable, Iterable, Mapping

from coord._consensus.machine.state_machine import Machine
from coord._consensus.names import NameKind, election_lock, parse_election

#: Seconds after its last leader or candidate until an election is assumed to have been removed on purpose.
RETIRED_SECONDS = 3600.0
REMEMBERED_MAX = 200

#: Returns the seconds since the last change of each election in the recent log.
type ElectionAges = Callable[[], Mapping[str, float]]


class Vacancies:
    """Tracks the elections in one copy of the state. Only the loop's thread may use it."""

    def __init__(self, machine: Machine, clock: Callable[[], float], ages: ElectionAges = dict) -> None:
        self._machine = machine
        self._ages = ages
        self._clock = clock
        #: By election: when it is retired, and since when it is known to be vacant.
        self._retired_at: dict[str, float] = {}
        self._vacant_since: dict[str, float] = {}

    def remember(self, name: str, active_at: float) -> None:
        # A shard set without a planner is reported through its unowned items.
        if parse_election(name).kind is NameKind.ELECTION:
            self._retired_at[name] = min(active_at, self._clock()) + RETIRED_SECONDS

    def update(self, names: Iterable[str]) -> dict[str, float]:
        """Remember the elections `names`. Return the seconds for which each vacant election has had no candidate."""
        now = self._clock()
        for name, age in self._ages().items():
            self.remember(name, now - age)
            self._vacant_since[name] = now - age
        for name in filter(self._has_candidate, [*self._retired_at, *names]):
            self.remember(name, now)
        latest = sorted(self._retired_at.items(), key=lambda item: item[1])[-REMEMBERED_MAX:]
        self._retired_at = {name: at for name, at in latest if now < at}
        vacant = (name for name in self._retired_at if not self._has_candidate(name))
        self._vacant_since = {name: self._vacant_since.get(name, now) for name in vacant}
        return {name: now - since for name, since in self._vacant_since.items()}

    def _has_candidate(self, name: str) -> bool:
        lock = self._machine.locks.record(election_lock(name))
        return lock is not None and bool(lock.holders or lock.queue)
