"""One term of a leader or a shard's owner, and its states.

A term's *tasks* are its calls of hooks or of a shard function, and the body of `run` or `lead`. Its *calls* are those
of `leader_only` functions.
"""

import math
import threading
from collections.abc import Callable
from enum import Enum, auto

from coord._client.loop import Loop
from coord._concurrency.threads import needs_caller, strand_id
from coord._features.elections.leadership import Leadership
from coord._platform.scopes import Scope

#: The maximum duration of one wait with a timeout, in seconds.
_WAIT_SECONDS_MAX = 1e6


class State(Enum):
    #: The lock has been requested.
    CAMPAIGNING = auto()
    #: The lock is held. This is the only state in which work starts.
    LEADING = auto()
    #: `stopping` is set, and the lock is kept until the tasks have ended.
    STEPPING_DOWN = auto()
    #: The tasks have ended, and `lost` is set. The lock may be kept for `leader_only` calls.
    DRAINING = auto()
    #: The release is in flight.
    RELEASING = auto()
    #: The lease or the hold has ended, so another candidate may lead, but tasks are still running.
    LOST = auto()
    ENDED = auto()
    #: This is a forked child, and the term is the parent's.
    INHERITED = auto()


class Event(Enum):
    GRANTED = auto()
    #: The request was refused or withdrawn.
    WITHDRAWN = auto()
    #: The term must end, for one of the reasons in `Cause`.
    STEP_DOWN = auto()
    #: The lease has run out, or the hold was lost in another way.
    EXPIRED = auto()
    TASKS_ENDED = auto()
    CALLS_ENDED = auto()
    RELEASED = auto()
    FORKED = auto()


#: An event without an entry is ignored, because timers and replies can arrive late.
TRANSITIONS: dict[tuple[State, Event], State] = {
    (State.CAMPAIGNING, Event.GRANTED): State.LEADING,
    (State.CAMPAIGNING, Event.WITHDRAWN): State.ENDED,
    (State.LEADING, Event.STEP_DOWN): State.STEPPING_DOWN,
    (State.LEADING, Event.EXPIRED): State.LOST,
    (State.STEPPING_DOWN, Event.TASKS_ENDED): State.DRAINING,
    (State.STEPPING_DOWN, Event.EXPIRED): State.LOST,
    (State.DRAINING, Event.CALLS_ENDED): State.RELEASING,
    (State.DRAINING, Event.EXPIRED): State.LOST,
    (State.RELEASING, Event.RELEASED): State.ENDED,
    (State.LOST, Event.TASKS_ENDED): State.ENDED,
    **{(state, Event.FORKED): State.INHERITED for state in State if state not in (State.ENDED, State.INHERITED)},
}


class Cause(Enum):
    """Why a term has stepped down."""

    #: The application has resigned, `run` or `lead` has ended, or a shard's item is moving.
    RESIGNATION = auto()
    #: The candidate was closed, or its coordinator is stopping.
    CLOSE = auto()
    FAILURE = auto()
    #: An operator has requested a transfer.
    TRANSFER = auto()
    #: The candidate may not campaign for now, because its process has stopped serving, or its `StandIn` is yielding.
    PAUSE = auto()

    @property
    def reason(self) -> str:
        """The reason that `on_revoked` hooks receive."""
        return {Cause.CLOSE: "closed", Cause.FAILURE: "failed"}.get(self, "resigned")


class Term:
    """A term, from the lock request until all its work has stopped. Only its `Campaign` changes the state."""

    leadership: Leadership

    def __init__(self, loop: Loop, condition: threading.Condition) -> None:
        """Create a term. `condition` guards it, and is notified of each change of state."""
        self.loop = loop
        self.condition = condition
        self.state = State.CAMPAIGNING
        #: These three are set when the term leaves LEADING. `cause` stays None if the term was lost instead.
        self.cause: Cause | None = None
        self.reason = ""
        self.successor = ""
        #: When the term left LEADING, which signals its work to stop.
        self.stopping_since = math.inf
        #: The queued and running tasks: calls of hooks or of a shard function, and the body of `run` or `lead`.
        self.tasks: set[object] = set()
        #: The `strand_id` of each running call, and the scope of that body.
        self.threads: list[int] = []
        self.body: Scope | None = None
        #: Whether the work has failed, which delays the next campaign. It can fail in any state.
        self.has_failed = False
        #: When the lease ran out, if the group did not respond although this process was healthy.
        self.lapsed_at: float | None = None
        #: The previous term's `lapsed_at`, while this term is queued ahead of the other candidates because of it.
        self.succeeds_lapse_at: float | None = None
        #: The coordinator is stopping, which it can start to do in any state.
        self.is_at_stop = False

    def apply(self, event: Event) -> bool:
        """Move to the state that follows `event`. Return False if the event is ignored."""
        following = TRANSITIONS.get((self.state, event))
        if following is not None:
            self.state = following
        return following is not None

    @property
    def may_have_tasks(self) -> bool:
        return self.state in (State.LEADING, State.STEPPING_DOWN, State.LOST)

    @property
    def may_have_work(self) -> bool:
        """Whether the term has started, and its tasks or its `leader_only` calls may still be running."""
        return self.may_have_tasks or self.state is State.DRAINING

    @property
    def keeps_lock(self) -> bool:
        return self.state in (State.LEADING, State.STEPPING_DOWN, State.DRAINING)

    def needs_this_thread(self) -> bool:
        """Return whether waiting for the tasks would deadlock, because one of them needs the calling thread."""
        body = self.body
        if body is not None and (body.needs_this_thread() or needs_caller(body.thread.ident)):
            return True
        return any(thread == strand_id() or needs_caller(thread) for thread in self.threads[:])

    def wait_until(self, is_done: Callable[[], bool], seconds: float) -> bool:
        with self.condition:
            return wait_until(self.loop, self.condition, is_done, seconds)


def wait_until(loop: Loop, condition: threading.Condition, is_done: Callable[[], bool], seconds: float) -> bool:
    """Block until `is_done()` is true or `seconds` have passed, and return its result. The caller holds `condition`."""
    loop.wait_for(condition, is_done, None if seconds == math.inf else min(seconds, _WAIT_SECONDS_MAX))
    return is_done()
