"""The elections' part of a stop."""

from coord._client.stop_state import StopPhase
from coord._features.calls.caller import Caller, CallerVar
from coord._features.elections.candidate import Candidate, begin_close_all
from coord._features.elections.term import Term

#: The candidates that were closed for the stop, each with its term. A later step of the stop also waits for them.
_CLOSED: CallerVar[dict[Candidate, Term | None]] = CallerVar(dict, per_lifetime=True)


class LeaderWork:
    """The candidates of a coordinator, with their hooks and their calls of `run`. Implements `BackgroundWork`."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._loop = caller.running_loop()
        self._closed = _CLOSED.get(caller)

    def begin_close(self, phase: StopPhase) -> bool:
        self._closed.update(begin_close_all(self._caller, keep_idle=phase is StopPhase.DRAINING))
        return bool(self._closed)

    def wait_stopped(self, phase: StopPhase, started_at: float, deadline: float) -> bool:
        has_ended = True
        for candidate, term in self._closed.copy().items():
            has_ended &= candidate.stuck.await_tasks(term, deadline - self._loop.clock())
        return has_ended
