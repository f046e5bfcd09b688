"""A database in memory with the semantics of `coord._backends.postgres.schema`, and a connection to it."""

import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import NamedTuple

from coord._backends.postgres.link import Fetch, Fetched, Page, Part, Read, Row, RowId, Save
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord.errors import ConfigurationError, ErrorKind, with_kind
from coord.testing.timeline import Timeline

#: The Unix time at virtual time 0, which is the start of a minute.
UNIX_START = 1_800_000_000
#: The `lock_timeout` of an append, and the age after which no append takes an offer.
_LOCK_SECONDS, _OFFER_SECONDS = 2.0, 60


class Offer(NamedTuple):
    #: The server's clock when the request arrived.
    arrival: int
    body: bytes
    #: For the checkers: the last row that the writer had seen.
    after: RowId


@dataclass(frozen=True)
class Tables:
    log: tuple[Row, ...] = ()
    snapshot: tuple[Part, ...] = ()
    offers: tuple[Offer, ...] = ()
    #: For the checkers: every row that led to these tables, including those that were compacted.
    lineage: tuple[RowId, ...] = ()


class Database:
    def __init__(self, timeline: Timeline, page_rows: int) -> None:
        self.timeline, self.page_rows = timeline, page_rows
        self.tables = Tables()
        #: The tables after each commit, with its time.
        self._commits = [(0.0, self.tables)]
        self.links: list[MemoryLink] = []
        self.is_up, self.has_recovered, self.is_intact, self.is_restoring = True, False, False, False
        self.clock_offset, self.clock_rate = 0.0, 1.0
        #: The probability that storing a part of a snapshot fails.
        self.save_failures = 0.0
        self.has_schema = True
        #: An append keeps the group's lock for this many seconds.
        self.sync_seconds = 0.0
        self.locked_until = 0.0
        self.restarts = 0
        #: For the checkers: called with each new row, and the last row that its writer had seen.
        self.on_row: Callable[[Row, RowId], None] = lambda row, after: None
        #: How many rows were appended from offers.
        self.shared_rows = 0

    def wall(self) -> int:
        seconds = self.clock_offset + self.timeline.now * self.clock_rate
        return UNIX_START * NANOSECONDS + int(seconds * 1e6) * 1000

    def contains(self, row: RowId) -> bool:
        """Return whether `row` is in the log, or has been compacted."""
        return self.tables.lineage[row.position - 1 : row.position] == (row,)

    # -- the functions of the schema

    def offer(self, after: RowId, body: bytes) -> None:
        if self.timeline.now < self.locked_until and self._id_at(after.position) == after:
            self._commit(offers=(*self.tables.offers, Offer(self.wall(), body, after)))

    def append(self, after: RowId, body: bytes, begins_epoch: bool = False, arrival: int | None = None) -> int:
        """Append a row, once the lock is free. `arrival` is the server's clock when the request began to wait."""
        log = self.tables.log
        locked = self.wall()
        arrival = locked if arrival is None else arrival
        for row in () if begins_epoch else log:
            if row.body == body and row.id.position > after.position and row.id.wall >= arrival:
                return row.id.position
        head = log[-1].id if log else RowId()
        if not log:
            is_allowed = begins_epoch and not after.position
        elif head.position == after.position:
            is_allowed = head == after and (self.is_intact or begins_epoch)
        else:
            is_allowed = self.is_intact and self._id_at(after.position) == after
        if not is_allowed:
            return 0
        oldest = locked - _OFFER_SECONDS * NANOSECONDS
        offers = tuple(offer for offer in self.tables.offers if not begins_epoch or offer.arrival < oldest)
        taken = sorted(offer for offer in offers if max(arrival, oldest) <= offer.arrival <= locked)
        batch = [Offer(arrival, body, after), *(offer for offer in taken if offer.body != body)]
        rows = [Row(RowId(head.position + number, locked), one.body) for number, one in enumerate(batch, 1)]
        self.is_intact = True
        self.locked_until = max(self.locked_until, self.timeline.now + self.sync_seconds)
        self.shared_rows += len(rows) - 1
        self._commit(
            log=(*log, *rows),
            offers=tuple(offer for offer in offers if offer.arrival < arrival),
            lineage=(*self.tables.lineage, *(row.id for row in rows)),
        )
        for row, one in zip(rows, batch, strict=True):
            self.on_row(row, one.after)
        return head.position + 1

    def read(self, after: RowId, appended: int) -> Page:
        log = self.tables.log
        head, is_intact = log[-1].id if log else RowId(), bool(log) and self.is_intact
        if after.position >= head.position:
            return Page(appended, head.position, is_intact, after == head, [])
        found = self._id_at(max(after.position, 1))
        is_known = None if found is None else not after.position or found == after
        rows = log[after.position + 1 - log[0].id.position :][: self.page_rows] if is_known else ()
        return Page(appended, head.position, is_intact, is_known, rows)

    def save(self, step: Save) -> None:
        part, log, snapshot = step.part, self.tables.log, self.tables.snapshot
        stored = [other.number for other in snapshot if other.row.position == part.row.position]
        if self._id_at(part.row.position) != part.row or (not part.number and step.parts > len(stored)):
            return
        offers = self.tables.offers
        if part.number not in stored:
            snapshot = (*snapshot, part)
        if not part.number:
            snapshot = tuple(other for other in snapshot if other.row.position >= part.row.position)
            log = tuple(row for row in log if row.id.position >= step.keep_from)
            offers = tuple(offer for offer in offers if offer.arrival >= self.wall() - _OFFER_SECONDS * NANOSECONDS)
        self._commit(log=log, snapshot=snapshot, offers=offers)

    def fetch(self, request: Fetch) -> Fetched:
        parts = [part for part in self.tables.snapshot if part.number == request.number]
        if request.number:
            parts = [part for part in parts if part.row.position == request.position]
        return Fetched(max(parts, default=None))

    def _id_at(self, position: int) -> RowId | None:
        log = self.tables.log
        return log[position - log[0].id.position].id if log and 0 <= position - log[0].id.position < len(log) else None

    def _commit(self, **tables: tuple) -> None:
        self.tables = replace(self.tables, **tables)
        # A copy from the middle of a restore lacks a table, so no worker could start on it.
        if not self.is_restoring:
            self._commits.append((self.timeline.now, self.tables))

    # -- faults

    def fail_over(self, lost: float = 0.0, down: float = 0.0, *, hidden: bool = False) -> None:
        """Restart without the commits of the last `lost` seconds. A pooler keeps connections open if `hidden`."""
        self.tables, self.is_intact, self.has_recovered = self._rewind(lost), False, True
        self.restarts += 1
        if not hidden:
            self.is_up = False
            self.timeline.after(down, setattr, self, "is_up", True)
            for link in list(self.links):
                link.drop("the server closed the connection")

    def restore(self, age: float, seconds: float, *, log_first: bool = True) -> None:
        """Empty the tables, and fill them one after the other with a copy from `age` seconds ago."""
        copy = self._rewind(age)
        self.tables, self.is_intact, self.is_restoring = Tables(), False, True
        self.timeline.after(seconds / 2, self._load, copy, "log" if log_first else "snapshot")
        self.timeline.after(seconds, self._load, copy, "snapshot" if log_first else "log")
        self.timeline.after(seconds, self._finish_restore)

    def drop_schema(self) -> None:
        """Delete the tables, and restart cleanly. The next new process creates an empty group."""
        self.tables = Tables()
        self._commits = [(self.timeline.now, self.tables)]
        self.has_schema = False
        self.has_recovered = False

    def _load(self, copy: Tables, table: str) -> None:
        if table == "log":
            self.tables, self.is_intact = replace(self.tables, log=copy.log, lineage=copy.lineage), False
        else:
            snapshot = tuple(sorted({*self.tables.snapshot, *copy.snapshot}))
            self.tables = replace(self.tables, snapshot=snapshot, offers=(*self.tables.offers, *copy.offers))

    def _finish_restore(self) -> None:
        self.is_restoring = False
        self._commit()

    def _rewind(self, seconds: float) -> Tables:
        # The group's first row is always kept, because running processes wait for an operator if the log is empty.
        while len(self._commits) > 2 and self._commits[-1][0] > self.timeline.now - seconds:
            self._commits.pop()
        return self._commits[-1][1]


class MemoryLink:
    """Implements `Link`. The steps of a request are separate transactions, so other events can come between them."""

    def __init__(self, database: Database, rng: random.Random, wake: Callable[[], None], listens: bool) -> None:
        self._database, self._timeline, self._rng, self._wake = database, database.timeline, rng, wake
        self.problem, self.refusal, self.listens = "this process has not connected yet", None, listens
        self.notified = self.has_recovered = self.is_open = False
        self.is_schema_missing = False
        self.progress = self.requests = 0
        #: The password in the process's file, and the one that the server expects.
        self.password = "old"
        self.accepted_password = "old"
        self._sent_password = "old"
        #: The probability that a message is delayed by up to several seconds.
        self.delays = 0.0
        #: Messages in both directions are held back until this time.
        self.blocked_until = 0.0
        self._connection, self._is_busy = 0, False
        self._channels: set[int] = set()
        self._response: Page | Fetched | None = None

    def dial(self, may_install: bool) -> Callable[[], None]:
        self._database.has_schema |= may_install
        self._sent_password = self.password
        return self._adopt

    def has_new_password(self) -> bool:
        return self.password != self._sent_password

    def _adopt(self) -> None:
        self.is_schema_missing = not self._database.has_schema
        self.refusal = None
        if self._sent_password != self.accepted_password:
            self.problem = "wrong password"
            self.refusal = with_kind(ErrorKind.PASSWORD_REFUSED, ConfigurationError(self.problem))
        elif self.is_schema_missing:
            self.problem = "the schema coord is missing"
        elif self._database.is_up and self._timeline.now >= self.blocked_until:
            self.is_open, self.has_recovered = True, self._database.has_recovered
            self._database.links.append(self)
        else:
            self.problem = "connection refused"

    def send(self, request: Read | Fetch) -> None:
        assert self.is_open, "a request was sent without a connection"
        assert not self._is_busy, "two requests are in flight"
        self._is_busy, self.notified = True, False
        self.requests += 1
        self._transmit(self._execute, self._connection, request)

    def take(self) -> Page | Fetched | None:
        response, self._response = self._response, None
        self._is_busy &= response is None
        return response

    def drop(self, problem: str) -> None:
        if self.is_open:
            self._database.links.remove(self)
        self.is_open, self.problem, self._is_busy, self._response, self._channels = False, problem, False, None, set()
        self._connection += 1
        self._wake()

    def _transmit(self, action: Callable[..., None], *arguments: object) -> None:
        rng = self._rng
        delay = rng.expovariate(0.7) if rng.random() < self.delays else rng.uniform(0.0002, 0.004)
        self._timeline.at(max(self._timeline.now, self.blocked_until) + delay, action, *arguments)

    def _execute(self, connection: int, request: Read | Fetch) -> None:
        database = self._database
        if not database.is_up:
            return
        if not database.has_schema:
            self.is_schema_missing = True
            self.drop("the schema coord is missing")
            return
        if isinstance(request, Fetch):
            self._transmit(self._deliver, connection, database.fetch(request))
            return
        if request.listen and connection == self._connection:
            self._channels = set(request.listen)
        for link in database.links if request.notify else ():
            if link is not self and not link._channels.isdisjoint(request.notify):
                link._transmit(link._notify, link._connection)
        if not request.body:
            self._transmit(self._finish, connection, request, 0)
            return
        if request.may_offer:
            database.offer(request.after, request.body)
        self._append(connection, request, database.wall(), database.restarts, self._timeline.now + _LOCK_SECONDS)

    def _append(self, connection: int, request: Read, arrival: int, restarts: int, deadline: float) -> None:
        """Wait for the group's lock. If that fails, the request's offer stays behind."""
        database = self._database
        if database.restarts != restarts or self._timeline.now >= deadline:
            if connection == self._connection:
                self.drop("the wait for the group's lock was cancelled")
        elif self._timeline.now < database.locked_until:
            due = min(database.locked_until, deadline)
            self._timeline.at(due, self._append, connection, request, arrival, restarts, deadline)
        else:
            appended = database.append(request.after, request.body, request.begins_epoch, arrival)
            self._transmit(self._finish, connection, request, appended)

    def _finish(self, connection: int, request: Read, appended: int) -> None:
        database = self._database
        if not database.is_up:
            return
        if request.save and self._rng.random() < database.save_failures:
            if connection == self._connection:
                self.drop("the disk is full")
            return
        if request.save:
            database.save(request.save)
        self._transmit(self._deliver, connection, database.read(request.after, appended))

    def _deliver(self, connection: int, response: Page | Fetched) -> None:
        if connection == self._connection:
            self._response = response
            self.progress += 1
            self._wake()

    def _notify(self, connection: int) -> None:
        if connection == self._connection:
            self.notified = True
            self._wake()
