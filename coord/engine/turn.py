"""What the turns of a member and of a client have in common: they send proposals, and answer callers at the end.

What must not live here: how a turn handles messages and events (`coord.member.replica`, `coord.remote.engine`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from coord.engine.lease import Lease
from coord.engine.proposals import Maker, Numbering, Outbox, Proposal
from coord.engine.session import OwnSession
from coord.errors import CoordError
from coord.options import Options


class Turn:
    """Everything here runs on the loop's thread."""

    options: Options
    numbering: Numbering
    outbox: Outbox
    own: OwnSession
    now: float
    #: Why this member or client stopped for good, or None.
    failure: CoordError | None
    #: Something was asked of it since the last turn, by other ways than the arguments of `turn`.
    asked = True
    #: (done, reply): `done(reply)` is called at the end of the turn, after the turn's messages were sent.
    _answers: list[tuple[Callable[[Any], None], Any]]
    #: A command was submitted while callers were answered, so this turn has more to send.
    _submitted: bool

    @property
    def lease(self) -> Lease:
        """The lease of the present session."""
        return self.own.lease

    @property
    def session_open(self) -> bool:
        return self.own.is_open

    @property
    def unanswered(self) -> int:
        """How many writes of this process have no answer yet."""
        return len(self.numbering)

    def enqueue(self, proposals: Sequence[Proposal]) -> None:
        """Take the proposals that callers began, before anything that these callers asked for later."""
        for proposal in proposals:
            if proposal.session != self.numbering.session:
                self.numbering.encode_again(proposal)
            self.outbox.add(proposal)

    def submit(self, maker: Maker, arguments: tuple[Any, ...], done: Callable[[Any], None]) -> bool:
        """Put a command on its way, on the loop's thread. False: there is no room now. It never expires."""
        if self.failure is not None:
            return False
        proposal = self.numbering.begin(
            maker,
            arguments,
            done,
            most=1 << 30,
            max_bytes=self.options.max_batch_bytes,
            patience=0.0,
            expires_at=float("inf"),
        )
        if proposal is not None:
            self.outbox.add(proposal)
            self._submitted = True
        return proposal is not None

    def defer(self, function: Callable[..., Any], *arguments: Any) -> None:
        """Call it at the end of this turn."""
        self._answers.append((lambda _: function(*arguments), None))

    def close_session(self) -> bool:
        """End the session now instead of letting its ttl run out, and open no other. True while this is under way: run
        a `turn`, then call this again."""
        return self.own.close()

    def _answer(self) -> None:
        """Wake callers last: each one woken may take the interpreter from this thread."""
        while self._answers:
            answers, self._answers = self._answers, []
            for done, reply in answers:
                done(reply)
