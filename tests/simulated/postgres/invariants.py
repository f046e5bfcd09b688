"""Checkers that see every process and the database. A violation's message starts with the name of the rule."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from coord._backends.postgres.link import Row, RowId
from coord._backends.postgres.state import LogState
from coord._client.lock_request import LockRequest
from coord._consensus.machine.records import KeyChange
from simulated.postgres.memory_database import Database

if TYPE_CHECKING:
    from simulated.postgres.virtual_worker import Worker


class Violation(AssertionError):
    pass


def require(condition: object, rule: str, details: object = "") -> None:
    if not condition:
        raise Violation(f"{rule}: {details}")


class Acknowledged(NamedTuple):
    revision: int
    #: A row at or after the write.
    row: RowId


class Invariants:
    def __init__(self, database: Database) -> None:
        self._database, self._timeline = database, database.timeline
        #: The holds that were granted and not released. Those of killed processes stay, as if they were frozen.
        self.holds: dict[LockRequest, Worker] = {}
        self.grants = 0
        self._tokens: dict[str, int] = {}
        #: By key.
        self.acknowledged: dict[str, Acknowledged] = {}
        #: By key, the earliest time at which it may expire. Clock steps may expire keys early, so they clear this.
        self.key_expiries: dict[str, float] = {}
        self._applied: dict[bytes, tuple[RowId, int]] = {}
        self._states: dict[RowId, tuple[int, bytes]] = {}
        self._rows: dict[bytes, RowId] = {}
        #: The state machine ignores their commands, so only the random runs reject them.
        self.repeated_rows: list[RowId] = []
        database.on_row = self._appended

    def _appended(self, row: Row, after: RowId) -> None:
        """Check that an offer has no other effect than its request could have had by arriving late."""
        database = self._database
        require(not after.position or database.contains(after), "foreign row", (row.id, after))
        first = self._rows.get(row.body)
        if first not in (None, row.id) and database.contains(first):
            self.repeated_rows.append(row.id)
        self._rows[row.body] = row.id

    def granted(self, worker: Worker, request: LockRequest) -> None:
        self.holds[request] = worker
        self.grants += 1
        self.check_holders()
        before = self._tokens.get(request.name, 0)
        is_rising = request.token > before or (request.shared and request.token == before)
        require(is_rising, "falling token", f"{worker.name} got {request.token:x} after {before:x}")
        self._tokens[request.name] = request.token

    def check_holders(self) -> None:
        """Check mutual exclusion. Call this after each iteration, because a renewal can make a hold valid again."""
        holders: dict[str, LockRequest] = {}
        for request, worker in self.holds.items():
            if worker.is_valid(request):
                other = holders.setdefault(request.name, request)
                if other is not request and not (other.shared and request.shared):
                    raise Violation(f"two holders: {self.holds[other].name} and {worker.name} hold {request.name}")

    def changed(self, row: RowId, change: KeyChange) -> None:
        if change.record is None:
            early = self.key_expiries.get(change.key, 0.0) - self._timeline.now
            require(early <= 0, "early expiry", f"{change.key}, by {early:.3f} s")
        elif self._database.contains(row):
            first = self._applied.get(change.record.value)
            is_repeated = first and first != (row, change.revision) and self._database.contains(first[0])
            require(not is_repeated, "duplicated write", change)
            self._applied[change.record.value] = row, change.revision

    def check_read(self, worker: Worker, acknowledged: dict[str, Acknowledged]) -> None:
        """Check that a linearizable read includes the writes that were acknowledged before it started."""
        for key, write in acknowledged.items():
            if self._database.contains(write.row):
                record = worker.engine.machine.store.get(key)
                require(record and record.revision >= write.revision, "lost write", (worker.name, key, write, record))

    def check_state(self, worker: Worker, state: LogState) -> None:
        summary = state.machine.state_hash, state.header()
        require(self._states.setdefault(state.last, summary) == summary, "different states", (worker.name, state.last))
