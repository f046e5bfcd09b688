"""Finds elections in the log's rows, so that a new process knows those that a rollout has just dropped."""

from __future__ import annotations

from collections.abc import Iterable

from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.lock_table import LockEvent
from coord._records.names import ELECTION, election_of_lock
from coord._reporting.vacancies import REMEMBERED_MAX


class ElectionHistory:
    """The time of each election's last change, on the server's clock. Snapshots do not include it."""

    def __init__(self) -> None:
        #: By lock, oldest first.
        self._changed_at: dict[str, int] = {}

    def record(self, events: Iterable[LockEvent], wall: int) -> None:
        for event in events:
            if event.name.startswith(ELECTION):
                self._changed_at.pop(event.name, None)
                self._changed_at[event.name] = wall
                if len(self._changed_at) > REMEMBERED_MAX:
                    del self._changed_at[next(iter(self._changed_at))]

    def ages(self, wall: int) -> dict[str, float]:
        return {election_of_lock(lock): max(0, wall - at) / NANOSECONDS for lock, at in self._changed_at.items()}
