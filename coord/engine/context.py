"""What the parts that members and clients share, the session and the lock requests, may use of their member or client.

What must not live here: anything that runs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from coord.engine.counters import Counters
from coord.engine.lease import Lease
from coord.engine.proposals import Maker, Numbering
from coord.errors import CoordError
from coord.options import Options
from coord.wire.frame import Identity


class Granted(Protocol):
    """What a request holds."""

    @property
    def token(self) -> int: ...

    @property
    def slot(self) -> int: ...

    @property
    def shared(self) -> bool: ...


class Locks(Protocol):
    """What became of the requests of a session."""

    def hold(self, session: int, request: int) -> Granted | None: ...

    def waiting(self, session: int, request: int) -> object | None: ...


class State(Protocol):
    """The part of the replicated state that concerns this process's own session, as far as it is known here."""

    @property
    def locks(self) -> Locks: ...

    def has_session(self, session: int) -> bool: ...

    def session_of(self, owner: str) -> int: ...

    def take_session_events(self) -> Sequence[tuple[int, str]]: ...


class InSession(Protocol):
    """The requests made in a session. They are told what becomes of it."""

    def lease_state(self, state: str) -> None: ...

    def session_over(self, lease: Lease) -> None: ...

    def end(self, error: CoordError) -> None: ...


class Context(Protocol):
    """What the session, and the requests in it, may use of their member or client. On the loop's thread."""

    now: float

    @property
    def options(self) -> Options: ...

    @property
    def identity(self) -> Identity: ...

    @property
    def counters(self) -> Counters: ...

    @property
    def numbering(self) -> Numbering: ...

    @property
    def can_send(self) -> bool:
        """Whether commands and renewals have a recipient: a member knows its leader, or a client is attached."""
        ...

    @property
    def is_lone(self) -> bool:
        """Whether this is a member and the group's only voter."""
        ...

    @property
    def machine(self) -> State: ...

    @property
    def lease(self) -> Lease: ...

    @property
    def requests(self) -> InSession: ...

    def submit(self, maker: Maker, arguments: tuple[Any, ...], done: Callable[[Any], None]) -> bool:
        """Put a command on its way. False: there is no room now. It never expires."""
        ...

    def defer(self, function: Callable[..., Any], *arguments: Any) -> None:
        """Call it at the end of this turn."""
        ...

    def restart_outbox(self) -> None:
        """Send all that is unanswered again: to another leader, or in another session."""
        ...

    def send_renewal(self, session: int, number: int) -> None:
        """Tell the leader that the owner of `session` lives. The answer goes to `OwnSession.answered`."""
        ...
