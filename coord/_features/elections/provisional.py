"""A campaign of `leader_only` that lasts only as long as the runs of the jobs above it.

A process that stayed a candidate after a manual run would eventually lead, and then start no scheduled run.
"""

import os
import threading

from coord._features.calls.caller import Caller, CallerVar
from coord._features.elections.candidate import Candidate, Origin, Settings, candidates_for
from coord._features.elections.leadership import calls_of
from coord._features.elections.term import Cause, Term


class _ProvisionalCandidate(Candidate):
    is_withdrawn = False

    def withdraw(self) -> Term | None:
        """Resign without waiting, and leave no trace that would keep `leader_only` from campaigning again."""
        self.is_withdrawn = True
        self._has_volunteered = False
        self._survives_restart = False
        return self._resign_without_waiting(Cause.RESIGNATION)


class ProvisionalCampaign:
    """The runs of one process that limit its campaign for one election."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._pid = os.getpid()
        self._runs: set[object] = set()
        self._candidate: _ProvisionalCandidate | None = None
        #: A `leader_only` function has been called under the candidate's leadership.
        self._was_used = False

    def join(self, run: object) -> None:
        with self._lock:
            self._runs.add(run)

    def candidate(self, caller: Caller, name: str, settings: Settings) -> Candidate | None:
        """Return the candidate that the runs share, or None if no run limits the campaign."""
        with self._lock:
            # A withdrawn candidate is never reused, because its last term would look like an answer to the request.
            if self._runs and self._candidate is None:
                self._candidate = _ProvisionalCandidate(caller, name, Origin.LEADER_ONLY, settings)
                self._was_used = False
            return self._candidate

    def record_call(self) -> None:
        if (candidate := self._candidate) is not None and candidate.campaign.leadership() is not None:
            self._was_used = True

    def leave(self, run: object, may_stay: bool, waits: bool) -> None:
        """End the campaign unless another run needs it. Idempotent.

        may_stay: keep the candidate permanently if it has been used.
        waits: block until the leadership has been released.
        """
        if os.getpid() != self._pid:
            return
        with self._lock:
            self._runs.discard(run)
            if may_stay and self._was_used:
                self._candidate = None
            if self._runs or (candidate := self._candidate) is None:
                return
            self._candidate = None
            if (term := candidate.campaign.term) is not None and calls_of(term.leadership):
                return  # a call outside any job is running, and it would have campaigned permanently
            term = candidate.withdraw()
        if waits and term is not None and term.keeps_lock:
            candidate.stuck.await_release(term)


#: By election name.
PROVISIONAL: CallerVar[dict[str, ProvisionalCampaign]] = CallerVar(dict, per_lifetime=True)


def current_candidates(caller: Caller, name: str) -> list[Candidate] | None:
    """Return the result of `candidates_for`, without the candidates that have been withdrawn."""
    if not (listed := candidates_for(caller, name)):
        return listed
    return [each for each in listed if not (isinstance(each, _ProvisionalCandidate) and each.is_withdrawn)] or None
