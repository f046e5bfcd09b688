"""What runs on the background thread: a member, or a client.

What must not live here: how it runs (`coord.engine.loop`).
"""

from __future__ import annotations

from collections.abc import Sequence, Sized
from typing import Protocol

from coord.engine.context import Context
from coord.engine.lock_requests import Requests
from coord.engine.proposals import Proposal
from coord.engine.reads import Read
from coord.engine.session import OwnSession
from coord.errors import CoordError
from coord.transports.base import Arrival, PeerEvent


class Engine(Context, Protocol):
    """What a `Loop` drives, turn by turn, and what handles ask of it."""

    #: Why it stopped for good.
    failure: CoordError | None

    @property
    def requests(self) -> Requests: ...

    @property
    def own(self) -> OwnSession: ...

    @property
    def watches(self) -> Sized: ...

    @property
    def unanswered(self) -> int:
        """How many writes of this process have no answer yet."""
        ...

    @property
    def under_way(self) -> int:
        """How much is expected soon that somebody waits for, here or elsewhere."""
        ...

    @property
    def reads_until(self) -> float:
        """Until when a read of the local state is linearizable without a question to the group."""
        ...

    def turn(
        self,
        now: float,
        frames: Sequence[Arrival] = (),
        events: Sequence[PeerEvent] = (),
        proposals: Sequence[Proposal] = (),
        reads: Sequence[Read] = (),
    ) -> float:
        """Do all that follows from what arrived by `now`. Returns when the next turn is due at the latest."""
        ...

    def enqueue(self, proposals: Sequence[Proposal]) -> None:
        """Take the proposals that callers began, before anything that these callers asked for later."""
        ...

    def disk_progressed(self) -> bool:
        """Whether a turn is due because the disk has made progress. Any thread may ask."""
        ...

    def may_decide(self) -> bool:
        """Whether an answer from the group can be expected soon."""
        ...

    def close_session(self) -> bool:
        """End the session, and open no other. True while that is under way: call it again after a `turn`."""
        ...

    def hand_over(self) -> bool:
        """Begin to hand leadership over. False: this member does not lead, or no other member can take over."""
        ...

    def handed_over(self) -> str | None:
        """How the transfer ended: "" if it worked, else the reason why not; None while it is under way."""
        ...

    def end(self, error: CoordError) -> None:
        """No more turns. Callers that wait get `error`, or OutcomeUnknown if their command was sent."""
        ...

    def close(self, patience: float = 0.0) -> None:
        """After `end`: close what is still open. `patience`: seconds for what makes the next start quicker."""
        ...
