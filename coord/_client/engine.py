"""Defines `Engine`, the interface of a member or client. `coord._client.loop` drives it on the background thread."""

from collections.abc import Callable, Sequence, Sized
from typing import Protocol

from coord._client.context import Context
from coord._client.lock_requests import LockRequests
from coord._client.proposals import Proposal
from coord._client.reads import Read
from coord._client.session import OwnSession
from coord.errors import CoordError
from coord.transports.base import Arrival, PeerEvent


class LocalState(Protocol):
    """The part of an engine that most handles need: this process's lock requests and session, and the failure."""

    #: The error that stopped the engine permanently, or None.
    failure: CoordError | None

    @property
    def requests(self) -> LockRequests: ...

    @property
    def own(self) -> OwnSession: ...


class Engine(LocalState, Context, Protocol):
    """The interface that a member or client provides to its event loop."""

    #: The time of the next heartbeat, if this engine is a group's only member and is idle. Otherwise None.
    idle_until: float | None

    @property
    def watches(self) -> Sized: ...

    @property
    def unanswered(self) -> int:
        """The number of unanswered writes from this process."""
        ...

    @property
    def in_flight(self) -> int:
        """The number of in-flight operations that a local or remote caller is waiting for."""
        ...

    @property
    def reads_until(self) -> float:
        """The time until which local reads are linearizable without contacting the group."""
        ...

    def iterate(
        self,
        now: float,
        frames: Sequence[Arrival] = (),
        events: Sequence[PeerEvent] = (),
        proposals: Sequence[Proposal] = (),
        reads: Sequence[Read] = (),
    ) -> float:
        """Process all input received by `now`. Return the deadline for the next loop iteration."""
        ...

    def enqueue(self, proposals: Sequence[Proposal]) -> None:
        """Queue the callers' proposals. Each proposal is sent before any later request from the same caller."""
        ...

    def disk_progressed(self) -> bool:
        """Return whether a completed disk write needs processing by the loop. Any thread may call this method."""
        ...

    def may_decide(self) -> bool:
        """Return whether an answer from the group can be expected soon."""
        ...

    def check_outage(self, lapsed_at: float, done: Callable[[bool], None]) -> None:
        """Find out whether the whole group was unavailable when this process's lease ran out at the time `lapsed_at`.

        Call this after contact has returned. `done` receives False only if the group is known to have been available,
        and nothing shows that another host is still away.
        """
        ...

    def close_session(self) -> bool:
        """Close the session without opening a new one, and return True while it is still closing.

        As long as the result is True, the caller must run a loop iteration and call this method again.
        """
        ...

    def hand_over(self) -> bool:
        """Start a leadership transfer. Return False if this member is not the leader, or no member can take over."""
        ...

    def handed_over(self) -> str | None:
        """Return "" if the transfer succeeded, the reason if it failed, and None while it is in progress."""
        ...

    def end(self, error: CoordError) -> None:
        """Stop the engine permanently. Waiting callers get `error`, or OutcomeUnknown if their command was sent."""
        ...

    def close(self, timeout: float = 0.0) -> None:
        """Release the resources that remain after `end`.

        Spend up to `timeout` seconds on work that speeds up the next start.
        """
        ...
