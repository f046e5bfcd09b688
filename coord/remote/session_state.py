"""What a client knows of its own session in the group: whether it is open, what it holds, what waits in it.

It answers the calls of `coord.machine` that `coord.engine.session` and `coord.engine.lock_requests` make, from what the
home tells: everything when the client attaches, and each change after that. Indexes are those of the group's log, so
news from different homes can be compared.

What must not live here: messages and when to ask for them (`coord.remote.engine`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from coord.machine import sessions
from coord.machine.lock_table import CHANGED, LockEvent
from coord.machine.lock_table import GONE as LOCK_GONE
from coord.machine.replies import Reply
from coord.wire.client_messages import GONE, HELD, LockRow


class Holding(NamedTuple):
    """What a client knows of one of its own holds."""

    token: int
    slot: int
    shared: bool


class Locks:
    """The part of `coord.machine.lock_table.LockTable` that is this client's."""

    def __init__(self) -> None:
        self._session = 0
        self._held: dict[int, Holding] = {}
        self._waiting: set[int] = set()
        #: Requests that ended before the reply to their acquire came.
        self._gone: set[int] = set()

    def hold(self, session: int, request: int) -> Holding | None:
        return self._held.get(request) if session == self._session else None

    def waiting(self, session: int, request: int) -> bool | None:
        """True or None, not False, as in the lock table."""
        return True if session == self._session and request in self._waiting else None

    def is_known(self, request: int) -> bool:
        return request in self._held or request in self._waiting or request in self._gone

    def begin(self, session: int) -> None:
        """Begin another session: nothing is left of the one before."""
        self._session = session
        self._held, self._waiting, self._gone = {}, set(), set()

    def become(self, rows: Sequence[LockRow], open_sequences: Iterable[int]) -> None:
        """Replace everything: exactly these hold and wait. `open_sequences`: commands that have no reply yet."""
        self._held = {row[0]: Holding(row[2], row[3], row[4]) for row in rows if row[1] == HELD}
        self._waiting = {row[0] for row in rows if row[1] != HELD}
        self._gone.intersection_update(open_sequences)

    def change(self, rows: Iterable[LockRow]) -> list[LockEvent]:
        events = []
        for request, state, token, slot, shared in rows:
            self._waiting.discard(request)
            if state == HELD:
                self._held[request] = Holding(token, slot, shared)
            else:
                self._held.pop(request, None)
                if state == GONE:
                    self._gone.add(request)
                else:
                    self._waiting.add(request)
            events.append(LockEvent(LOCK_GONE if state == GONE else CHANGED, "", self._session, request))
        return events

    def waits(self, request: int) -> None:
        """The reply to an acquire says that the request waits. It counts only if nothing else is known of it."""
        if not self.is_known(request):
            self._waiting.add(request)

    def answered(self, request: int) -> None:
        """The acquire has its reply, so it need not be remembered any more that the request is gone."""
        self._gone.discard(request)


class SessionState:
    """Invariant: `opened_at` is the log index that opened the present session, 0 while that is not known to be open."""

    def __init__(self) -> None:
        self.locks = Locks()
        self.session = 0
        self.opened_at = 0
        #: The home's news of requests is complete up to this log index. Only replies tell that a request waits.
        self.news = 0
        #: `complete`: log index of the last full list of holds and waiting requests. `newest`: of the newest news.
        self.complete = self.newest = 0
        self._events: list[tuple[int, str]] = []

    def begin(self, session: int) -> None:
        """Another session is to be opened."""
        self.session, self.opened_at = session, 0
        self.locks.begin(session)

    def told(self, index: int) -> None:
        """The home told something about requests, as of that log index."""
        self.newest = max(self.newest, index)

    def told_all(self, rows: Sequence[LockRow], index: int, open_sequences: Iterable[int]) -> bool:
        """The home told everything that holds and waits. False: something newer came before, so this is of no use."""
        if index < self.newest:
            return False
        self.news = self.complete = self.newest = index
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

    # -- as the machine answers

    def has_session(self, session: int) -> bool:
        return session == self.session and self.opened_at > 0

    def session_of(self, owner: str) -> int:
        """Always 0: a client's owner name is its own alone, so no older session has to be replaced."""
        return 0

    def take_session_events(self) -> Sequence[tuple[int, str]]:
        events, self._events = self._events, []
        return events

    def remembered_reply(self, session: int, sequence: int) -> Reply | None:
        """Always None: the home sends these replies by itself."""
        return None
