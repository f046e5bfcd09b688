"""A client's view of its own session: whether it is open, which locks it holds, and which requests are waiting.

This module implements the parts of the `coord._consensus.machine` interface that `coord._client.session` and
`coord._client.lock_requests` use. The attached member sends the full state when the client attaches, and each change
after that. Indexes refer to the group's log, so updates from different members are comparable.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from coord._consensus.machine import sessions
from coord._consensus.machine.lock_table import CHANGED, LockEvent
from coord._consensus.machine.lock_table import GONE as LOCK_GONE
from coord._consensus.wire.client_messages import CACHED, GONE, HELD, REVOKED, LockRow

_GRANTED = HELD, CACHED, REVOKED


class Holding(NamedTuple):
    """A lock that this client holds."""

    token: int
    slot: int
    shared: bool
    state: str = HELD


class ClientLocks:
    """The locks that this client holds or is waiting for.

    Implements part of the interface of `coord._consensus.machine.lock_table.LockTable`.
    """

    #: Unknown, because a client is not told about the epoch.
    epoch = -1

    def __init__(self) -> None:
        self._session = 0
        self._held: dict[int, Holding] = {}
        self._waiting: set[int] = set()
        #: Requests that ended before the reply to their acquire came.
        self._gone: set[int] = set()

    def hold(self, session: int, request: int) -> Holding | None:
        return self._held.get(request) if session == self._session else None

    def waiting(self, session: int, request: int) -> bool | None:
        """Return True if the request is waiting for its lock, and None otherwise.

        It returns None instead of False to match `LockTable`.
        """
        return True if session == self._session and request in self._waiting else None

    def is_reusable(self, session: int, request: int) -> bool:
        hold = self.hold(session, request)
        return hold is not None and hold.state == CACHED

    def is_revoked(self, session: int, request: int) -> bool:
        hold = self.hold(session, request)
        return hold is not None and hold.state == REVOKED

    def is_known(self, request: int) -> bool:
        return request in self._held or request in self._waiting or request in self._gone

    def begin(self, session: int) -> None:
        """Switch to `session`, and discard the state of the previous session."""
        self._session = session
        self._held, self._waiting, self._gone = {}, set(), set()

    def become(self, rows: Sequence[LockRow], open_sequences: Iterable[int]) -> None:
        """Rebuild this client's held locks and waiting requests from `rows`.

        `open_sequences` contains the sequence numbers of the commands that have no reply yet.
        """
        self._held = {row[0]: Holding(*row[2:], row[1]) for row in rows if row[1] in _GRANTED}
        self._waiting = {row[0] for row in rows if row[0] not in self._held}
        self._gone.intersection_update(open_sequences)

    def change(self, rows: Iterable[LockRow]) -> list[LockEvent]:
        events = []
        for request, state, token, slot, shared in rows:
            self._waiting.discard(request)
            if state in _GRANTED:
                self._held[request] = Holding(token, slot, shared, state)
            else:
                self._held.pop(request, None)
                if state == GONE:
                    self._gone.add(request)
                else:
                    self._waiting.add(request)
            events.append(LockEvent(LOCK_GONE if state == GONE else CHANGED, "", self._session, request))
        return events

    def waits(self, request: int) -> None:
        """Record a WAITING reply to a lock request, unless the state of the request is already known."""
        if not self.is_known(request):
            self._waiting.add(request)

    def granted(self, request: int, holding: Holding) -> None:
        """Record a grant that only its reply has reported."""
        self._held[request] = holding

    def released(self, request: int) -> None:
        """Record the reply to a release or cancellation, which may have come without a lock update."""
        self._held.pop(request, None)

    def answered(self, request: int) -> None:
        """Drop the record of a finished request, now that the reply to its acquire command has arrived."""
        self._gone.discard(request)


class SessionState:
    """The state of the client's session.

    `opened_at` is the log index at which the session was opened, or 0 if the session is not known to be open.
    """

    def __init__(self) -> None:
        self.locks = ClientLocks()
        self.session = 0
        self.opened_at = 0
        #: Lock updates are complete up to this log index. Only replies report that a request is waiting.
        self.updates_index = 0
        #: The log indexes of the last full list of holds and waiters (`complete`) and of the latest update (`newest`).
        self.complete = self.newest = 0
        self._events: list[tuple[int, str]] = []

    def begin(self, session: int) -> None:
        """Reset the state for a new session that is about to be opened."""
        self.session, self.opened_at = session, 0
        self.locks.begin(session)

    def record_update(self, index: int) -> None:
        """Record that the member sent a lock update or a reply as of log index `index`."""
        self.newest = max(self.newest, index)

    def replace_locks(self, rows: Sequence[LockRow], index: int, open_sequences: Iterable[int]) -> bool:
        """Replace the client's held locks and waiting requests with `rows`.

        If a newer update has already arrived, this changes nothing and returns False.
        """
        if index < self.newest:
            return False
        self.updates_index = self.complete = self.newest = index
        self.locks.become(rows, open_sequences)
        return True

    def opened(self, index: int) -> None:
        if not self.opened_at:
            self.opened_at = index
            self._events.append((self.session, sessions.OPENED))

    def ended(self) -> None:
        if self.opened_at:
            self.opened_at = 0
            self._events.append((self.session, sessions.ENDED))

    # -- the state machine interface

    def has_session(self, session: int) -> bool:
        return session == self.session and self.opened_at > 0

    def session_of(self, owner: str) -> int:
        """Return 0, because a client's owner name is unique, so there is no older session to replace."""
        return 0

    def take_session_events(self) -> Sequence[tuple[int, str]]:
        events, self._events = self._events, []
        return events
