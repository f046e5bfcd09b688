"""The base class of the member, client and etcd engines. It queues, expires and answers proposals.

Each engine handles its own messages and timers: `coord._member.replica`, `coord._client.remote.engine`,
`coord._backends.etcd.engine`.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from coord._client.lease import Lease
from coord._client.proposals import EXPIRED, WITHDRAWN, Maker, Numbering, Proposal
from coord._client.session import OwnSession
from coord.errors import CoordError
from coord.options import Options

#: If a loop iteration is this many heartbeats late, the engine's view of its session may be out of date.
LATE_HEARTBEATS = 5

#: (done, reply): `done(reply)` is called at the end of the loop iteration, after its messages were sent.
type Answers = list[tuple[Callable[[Any], None], Any]]


class SendQueue(Protocol):
    """Holds proposals until the engine sends them."""

    def add(self, proposal: Proposal) -> None:
        """Append `proposal` and mark it as queued."""
        ...


class EngineBase(ABC):
    """All methods run on the loop thread."""

    #: See `Engine.idle_until`.
    idle_until: float | None = None
    options: Options
    numbering: Numbering
    outbox: SendQueue
    own: OwnSession
    now: float
    #: The error that stopped this member or client permanently, or None.
    failure: CoordError | None
    #: Parts of an engine may append to this list, so it is never replaced.
    _answers: Answers
    #: A callback submitted a command, so this loop iteration has more to send.
    _submitted: bool

    @property
    def lease(self) -> Lease:
        return self.own.lease

    @property
    def session_open(self) -> bool:
        return self.own.is_open

    @property
    def protocol_version(self) -> int:
        """The cluster protocol version, or 0 on etcd. Any thread may read this."""
        return 0

    @property
    def unanswered(self) -> int:
        """The number of unanswered writes from this process."""
        return len(self.numbering)

    def enqueue(self, proposals: Sequence[Proposal]) -> None:
        """Queue the callers' proposals. Each proposal is sent before any later request from the same caller."""
        for proposal in proposals:
            if proposal.session != self.numbering.session:
                self.numbering.encode_again(proposal)
            self.outbox.add(proposal)

    def submit(self, maker: Maker, arguments: tuple[Any, ...], done: Callable[[Any], None]) -> bool:
        """Queue a command that has no deadline. Return False if it cannot be queued now. Call this on the loop
        thread."""
        if self.failure is not None:
            return False
        proposal = self.numbering.begin(
            maker,
            arguments,
            done,
            most=1 << 30,
            max_bytes=self.options.max_batch_bytes,
            timeout=0.0,
            expires_at=float("inf"),
        )
        if proposal is not None:
            self.outbox.add(proposal)
            self._submitted = True
        return proposal is not None

    def defer(self, function: Callable[..., Any], *arguments: Any) -> None:
        """Call `function` at the end of this loop iteration."""
        self._answers.append((lambda _: function(*arguments), None))

    def close_session(self) -> bool:
        """Close the session without waiting for its TTL, and return True while it is still closing.

        No new session is opened. As long as the result is True, the caller must run a loop iteration and call this
        method again.
        """
        return self.own.close()

    def disk_progressed(self) -> bool:
        """Return whether a completed disk write needs processing by the loop. Only members write to disk."""
        return False

    def hand_over(self) -> bool:
        """Start a leadership transfer, and return whether one started. Only a member can lead."""
        return False

    def handed_over(self) -> str | None:
        """Return "" if the transfer succeeded, the reason if it failed, and None while it is in progress."""
        return ""

    def end(self, error: CoordError) -> None:
        """Stop the engine permanently. Waiting callers get `error`, or OutcomeUnknown if their proposal was sent."""
        if self.failure is not None:
            return
        self.failure = error
        for proposal in self.numbering.unanswered():
            self.numbering.end(proposal.sequence)
            self._answers.append((proposal.done, proposal.error_at_end(error)))
        self._end_parts(error)
        self._answer()

    @abstractmethod
    def restart_outbox(self) -> None:
        """Resend all unanswered commands."""

    @abstractmethod
    def _end_parts(self, error: CoordError) -> None:
        """Stop the session, and fail all pending operations other than proposals."""

    def _expire_proposals(self) -> float:
        """Answer the proposals whose deadline has passed, and return the earliest deadline of the others."""
        earliest = float("inf")
        for proposal in self.numbering.unanswered():
            if self.now >= proposal.expires_at:
                answer = WITHDRAWN if proposal.withdraw() else EXPIRED
                self.numbering.end_unanswered(proposal.sequence)
                self._answers.append((proposal.done, answer))
            elif proposal.expires_at < earliest:
                earliest = proposal.expires_at
        return earliest

    def _answer_and_send(self, send: Callable[[], None]) -> None:
        """Deliver results to callers. If a callback submits more commands, send them in the same loop iteration."""
        self._submitted = False
        self._answer()
        while self._submitted and self.failure is None:
            self._submitted = False
            send()
            self._answer()

    def _answer(self) -> None:
        """Deliver the answers. This runs last, because each woken caller may take the GIL from this thread."""
        while self._answers:
            answers = self._answers.copy()
            self._answers.clear()
            for done, reply in answers:
                done(reply)
