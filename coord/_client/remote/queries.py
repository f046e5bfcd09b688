"""Tracks a client's queries until they are answered, even if the client switches to another member in the meantime.

Most queries are read-only, so they can be retried on any member. Queries that change the membership or the leader are
sent at most once, and the caller learns whether the query was sent. All code in this module runs on the loop thread.
"""

from collections import deque
from collections.abc import Callable
from itertools import count
from typing import Any

from coord._consensus.wire.client_codec import ARGUMENT_BYTES_MAX
from coord._consensus.wire.client_messages import (
    LATE,
    QUERY_TIMEOUT_MS_MAX,
    LongQueryRequest,
    QueryRequest,
    QueryResponse,
)
from coord.errors import CoordError, OutcomeUnknown

#: The maximum number of queries in flight. Further queries wait in a local queue.
WINDOW = 64


class Query:
    """A query that is waiting for a member's response."""

    __slots__ = ("abandoned", "arguments", "done", "expires_at", "linearizable", "min_index", "number", "once", "sent")

    def __init__(
        self,
        name: str,
        arguments: tuple[Any, ...],
        done: Callable[[Any], None],
        *,
        linearizable: bool = False,
        min_index: int = 0,
        expires_at: float = float("inf"),
        once: bool = False,
    ) -> None:
        """Create a query. `done` is called once, on the loop thread, with a `QueryResponse` or an exception. If `once`
        is set, the query is never retried."""
        self.number = 0
        self.arguments = (name, arguments)
        self.done = done
        self.linearizable = linearizable
        self.min_index = min_index
        self.expires_at = expires_at
        self.once = once
        #: When it was last sent, or None.
        self.sent: float | None = None
        self.abandoned = False

    def message(self, now: float) -> QueryRequest:
        name, arguments = self.arguments
        timeout_ms = min(QUERY_TIMEOUT_MS_MAX, max(1, int(1000 * min(self.expires_at - now, QUERY_TIMEOUT_MS_MAX))))
        kind = (
            LongQueryRequest
            if any(type(one) is bytes and len(one) > ARGUMENT_BYTES_MAX for one in arguments)
            else QueryRequest
        )
        return kind(self.number, name, arguments, self.linearizable, self.min_index, timeout_ms)


class Queries:
    """A client's pending queries. Each query is either queued or in flight."""

    def __init__(self, retry_after: float, most: int) -> None:
        self._retry_after = retry_after
        self._most = most
        #: Query numbers. Any thread may allocate one.
        self.numbers = count(1)
        self._waiting: deque[Query] = deque()
        self._in_flight: dict[int, Query] = {}
        self._not_before = 0.0
        #: The attached member is about to restart, so queries that cannot be retried wait in `_held` for the next one.
        self.member_is_draining = False
        #: The member to which the client is about to switch. Queries that cannot be retried wait for the switch.
        self._destination: str | None = None
        self._held: list[Query] = []
        self._error: CoordError | None = None

    def __len__(self) -> int:
        return len(self._waiting) + len(self._held) + len(self._in_flight)

    def add(self, query: Query) -> None:
        if self._error is not None:
            query.done(self._error)
            return
        query.number = next(self.numbers)
        self._waiting.append(query)

    @property
    def full(self) -> bool:
        """Whether the limit on pending queries has been reached."""
        return len(self) >= self._most

    @property
    def cannot_move(self) -> bool:
        """Whether any in-flight query cannot safely be retried on another member."""
        return any(query.once for query in self._in_flight.values())

    def prepare_move(self, name: str) -> None:
        """Send no more queries that cannot be retried, until `take_destination` has returned the member `name`."""
        self._destination = name

    def take_destination(self) -> str | None:
        """Return the member that was passed to `prepare_move`, as soon as leaving would lose no query's outcome."""
        name = self._destination
        if name is None or self.cannot_move:
            return None
        self._release_held()
        return name

    def _release_held(self) -> None:
        self._destination = None
        self._waiting.extendleft(reversed(self._held))
        self._held.clear()

    def to_send(self, now: float) -> list[Query]:
        """Return the queries to send to the attached member now."""
        if now < self._not_before:
            return []
        found = [
            query
            for query in self._in_flight.values()
            if query.sent is not None and now >= query.sent + self._retry_after and not query.once
        ]
        while self._waiting and len(self._in_flight) < WINDOW:
            query = self._waiting.popleft()
            if query.once and (self.member_is_draining or self._destination is not None):
                query.sent = None  # the member may have rejected it
                self._held.append(query)
                continue
            # Set `sent` first, because a caller that gives up sets `abandoned` and then reads `sent`.
            query.sent = now
            if query.abandoned:
                query.sent = None
                continue
            self._in_flight[query.number] = query
            found.append(query)
        for query in found:
            query.sent = now
        return found

    def answered(self, answer: QueryResponse, now: float) -> Query | None:
        """Return the query that `answer` belongs to, or None if the query was abandoned or will be retried."""
        query = self._in_flight.get(answer.number)
        if query is None:
            return None
        if answer.status == LATE and not query.abandoned and now < query.expires_at and not query.once:
            self._again(query)
            return None
        del self._in_flight[answer.number]
        return None if query.abandoned else query

    def shed(self, number: int, until: float) -> None:
        """Requeue a query that the member rejected, and send no queries before `until`."""
        self._not_before = until
        query = self._in_flight.get(number)
        if query is not None:
            self._again(query)

    def member_lost(self) -> None:
        """Requeue in-flight queries for the next member. Queries that cannot be retried fail with OutcomeUnknown."""
        self._not_before = 0.0
        self.member_is_draining = False
        self._release_held()
        in_flight, self._in_flight = self._in_flight, {}
        for query in reversed(in_flight.values()):
            if query.once:
                if not query.abandoned:
                    query.done(
                        OutcomeUnknown(
                            "The connection to the member was lost. "
                            "Check whether the request took effect before retrying."
                        )
                    )
            else:
                self._waiting.appendleft(query)

    def forget_indexes(self) -> None:
        """Clear the minimum log index of queued queries after a change of group. Call this after `member_lost`."""
        for query in self._waiting:
            query.min_index = 0

    def expire(self, now: float) -> None:
        """Discard abandoned and expired queries. Called periodically."""
        self._waiting = deque(each for each in self._waiting if not each.abandoned and now < each.expires_at)
        for number in [each.number for each in self._in_flight.values() if each.abandoned or now >= each.expires_at]:
            del self._in_flight[number]

    def end(self, error: CoordError) -> list[Query]:
        """Reject further queries, and return all unanswered queries."""
        self._error = error
        left = [*self._in_flight.values(), *self._held, *self._waiting]
        self._held.clear()
        self._in_flight.clear()
        self._waiting.clear()
        return [query for query in left if not query.abandoned]

    def deadline(self) -> float:
        """Return when the next query is due to be sent or retried."""
        due = min(
            (
                each.sent + self._retry_after
                for each in self._in_flight.values()
                if each.sent is not None and not each.once
            ),
            default=float("inf"),
        )
        if self._waiting and len(self._in_flight) < WINDOW:
            due = 0.0
        return max(due, self._not_before)

    def _again(self, query: Query) -> None:
        del self._in_flight[query.number]
        self._waiting.appendleft(query)
