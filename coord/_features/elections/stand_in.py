"""Makes the candidate that `leader_only` has created yield to the application's own candidates."""

import math
from collections.abc import Callable, Sequence
from typing import Protocol

from coord._features.calls.caller import Caller
from coord._features.elections.campaign import Campaign
from coord._features.elections.leadership import calls_of
from coord._features.elections.term import State, Term
from coord._logs.logs import Log

_log = Log("coord.locks")

#: Seconds for which running calls can keep a rival's work waiting before they are signalled.
_CALLS_SECONDS = 5.0
_POLL_SECONDS = 0.1


class Rival(Protocol):
    @property
    def has_work(self) -> bool:
        """Whether a hook, `run` or `lead` is waiting for the leadership."""


class StandIn:
    """Pauses and resumes a campaign. Its methods run on the loop's thread."""

    def __init__(self, caller: Caller, campaign: Campaign, rivals: Callable[[], Sequence[Rival]]) -> None:
        self._caller = caller
        self._campaign = campaign
        self._rivals = rivals
        #: The campaign has paused since a call last waited for its result.
        self._has_paused = False
        #: The term whose calls are being polled.
        self._polled: Term | None = None

    def take_return(self) -> bool:
        """Return True once after each pause, when the campaign may resume. Any thread may call this."""
        if not self._has_paused or self._rivals():
            return False
        self._has_paused = False
        return True

    def reconsider(self, deadline: float = math.inf) -> None:
        """Act on a change of the rivals. `deadline` is when the running calls will be signalled."""
        term = self._campaign.term
        rivals = self._rivals()
        if rivals and term is not None and term.state is State.LEADING and calls_of(term.leadership):
            now = term.loop.clock()
            deadline = min(deadline, now + _CALLS_SECONDS) if any(each.has_work for each in rivals) else math.inf
            if now < deadline:
                self._poll(term, deadline)
                return
            _log.warning(
                "%s: the leader_only calls of election %r are told to stop, because a leader function, run() or "
                "lead() of this process is waiting for that election. To run both, give each its own election.",
                term.loop.name,
                term.leadership.name,
            )
        self._has_paused |= bool(rivals)
        # The rival has sent its request by now, so the leadership stays in this process.
        self._campaign.run_locked(self._campaign.reconsider, self._caller.owner)

    def _poll(self, term: Term, deadline: float) -> None:
        def check() -> None:
            self._polled = None
            self.reconsider(deadline)

        if self._polled is not term:
            self._polled = term
            term.loop.later(_POLL_SECONDS, check)
