"""Interfaces that give the session and its lock requests access to the member or client."""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from coord._client.counters import Counters
from coord._client.lease import Lease
from coord._client.lock_cache import LockCache
from coord._client.lock_request import LockRequest
from coord._client.proposals import Maker, Numbering
from coord._consensus.wire.frame import Identity
from coord.errors import CoordError
from coord.options import Options


class Granted(Protocol):
    """A granted lock request."""

    @property
    def token(self) -> int: ...

    @property
    def slot(self) -> int: ...

    @property
    def shared(self) -> bool: ...


class LockLookup(Protocol):
    """Looks up the current state of a session's lock requests."""

    @property
    def epoch(self) -> int:
        """0 until a new group's first leader has set the epoch. Requests that arrive earlier are queued."""

    def hold(self, session: int, request: int) -> Granted | None: ...

    def waiting(self, session: int, request: int) -> object | None: ...

    def is_reusable(self, session: int, request: int) -> bool: ...

    def is_revoked(self, session: int, request: int) -> bool: ...


class SessionView(Protocol):
    """A local view of the replicated state, limited to the parts that this process's session needs."""

    @property
    def locks(self) -> LockLookup: ...

    def has_session(self, session: int) -> bool: ...

    def session_of(self, owner: str) -> int: ...

    def take_session_events(self) -> Sequence[tuple[int, str]]: ...


class SessionRequests(Protocol):
    """The lock requests of a session. They are notified when the session changes state."""

    cache: LockCache

    @property
    def has_grants(self) -> bool: ...

    def in_use(self) -> list[LockRequest]: ...

    def lease_state(self, state: str) -> None: ...

    def session_over(self, lease: Lease) -> None: ...

    def end(self, error: CoordError) -> None: ...


class Context(Protocol):
    """The member or client, as seen by its session and lock requests. Use it only on the loop thread."""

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
        """Whether commands and renewals can be sent. A member needs a known leader, and a client must be attached."""
        ...

    @property
    def is_sole_voter(self) -> bool:
        """Whether this engine is a member that is the only voter in its group."""
        ...

    @property
    def protocol_version(self) -> int: ...

    @property
    def machine(self) -> SessionView: ...

    @property
    def lease(self) -> Lease: ...

    @property
    def requests(self) -> SessionRequests: ...

    def submit(self, maker: Maker, arguments: tuple[Any, ...], done: Callable[[Any], None]) -> bool:
        """Queue a command that never expires. Return False if the queue is full."""
        ...

    def defer(self, function: Callable[..., Any], *arguments: Any) -> None:
        """Call `function` at the end of this loop iteration."""
        ...

    def restart_outbox(self) -> None:
        """Resend all unanswered commands, after a change of leader or session."""
        ...

    def send_renewal(self, session: int, number: int) -> None:
        """Send a keepalive for `session` to the leader. The response is passed to `OwnSession.answered`."""
        ...
