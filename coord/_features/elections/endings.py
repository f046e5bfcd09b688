"""Decides what the end of a leader's work means.

The docstrings of `Election`, its `run` and `lead`, `Shards.on_assigned` and `leader_only` state these rules for users.
"""

from dataclasses import dataclass
from enum import Enum, Flag, auto

from coord._features.elections.term import Cause, State, Term
from coord._features.running.enclosing import call_for
from coord._platform.interrupts import interrupt_in
from coord.errors import (
    ClosedError,
    CoordError,
    ErrorKind,
    LeadershipLost,
    OutcomeUnknown,
    OwnershipError,
    RetryableError,
    kind_of,
)


class Happened(Flag):
    """The events between the start and the end of the work."""

    NOTHING = 0
    #: `stopping` was set, for any reason.
    STOPPING = auto()
    #: The term left LEADING, although the application has not resigned.
    DISMISSAL = auto()
    #: The dismissal was a transfer that an operator requested.
    TRANSFER = auto()
    #: The leadership is no longer held.
    LOSS = auto()
    #: The work has ended with coord's own cancellation.
    CANCELLATION = auto()


class Verdict(Enum):
    #: The caller gets the result or the exception. Background work has ended normally.
    ACCEPT = auto()
    #: The caller gets LeadershipLost instead.
    RAISE_LOSS = auto()
    #: The result or the exception is discarded, and the work runs again in the next term.
    REPEAT = auto()
    #: The exception is logged, counted and recorded as a failure.
    FAIL = auto()


@dataclass(frozen=True)
class Form:
    """The rules of one way to run a leader's work."""

    #: No caller would receive an exception.
    is_background: bool = False
    #: The call campaigns again if the work was cut short.
    repeats: bool = False
    #: The events after which a result or an exception, respectively, only means that the work was cut short.
    voids_result: Happened = Happened.NOTHING
    voids_error: Happened = Happened.NOTHING
    #: The exceptions of background work that a loss explains.
    symptoms: tuple[type[Exception], ...] = ()


_OUTAGE_ERRORS = (RetryableError, OutcomeUnknown, OwnershipError)
_REQUESTED_ENDS = (ErrorKind.ITERATION_STOPPED, ErrorKind.ITERATION_STOPPED_EARLY)

HOOK = Form(is_background=True, symptoms=_OUTAGE_ERRORS)
SHARD = Form(is_background=True, symptoms=_OUTAGE_ERRORS)
#: This form has no `symptoms`, because no later term repeats a cleanup that has failed.
REVOKED_HOOK = Form(is_background=True)
RUN = Form(
    repeats=True, voids_result=Happened.LOSS | Happened.DISMISSAL, voids_error=Happened.LOSS | Happened.DISMISSAL
)
ASYNC_RUN = Form(repeats=True, voids_result=Happened.LOSS | Happened.TRANSFER, voids_error=Happened.TRANSFER)
#: With `cancel_after`, the function may return because of any `stopping`, like a synchronous one.
DELAYED_RUN = Form(repeats=True, voids_result=RUN.voids_result, voids_error=ASYNC_RUN.voids_error)
LEAD = Form(voids_result=Happened.LOSS)
LEADER_ONLY = Form()


def decide(form: Form, error: BaseException | None, happened: Happened) -> Verdict:
    """Return the verdict on work that has raised `error`, or has returned if `error` is None."""
    cut_short = Verdict.REPEAT if form.repeats else Verdict.RAISE_LOSS
    if Happened.CANCELLATION in happened:
        return Verdict.ACCEPT if form.is_background else cut_short
    if error is None:
        return cut_short if happened & form.voids_result else Verdict.ACCEPT
    if form.is_background:
        if is_requested_end(error, happened):
            return Verdict.ACCEPT
        if isinstance(error, SystemExit) and Happened.STOPPING in happened:
            return Verdict.ACCEPT  # many main loops end in this way
        return Verdict.REPEAT if isinstance(error, form.symptoms) and Happened.LOSS in happened else Verdict.FAIL
    if not isinstance(error, Exception) or interrupt_in(error):
        return Verdict.ACCEPT  # a signal handler may have raised it
    if happened & form.voids_error or (form.repeats and isinstance(error, LeadershipLost)):
        return cut_short
    return Verdict.ACCEPT


def is_crash(error: BaseException | None, happened: Happened) -> bool:
    """Return whether `error`, which ends a call of `run` or `lead`, is recorded as a failure of the work."""
    if not isinstance(error, Exception) or isinstance(error, LeadershipLost):
        return False
    if happened & (Happened.LOSS | Happened.DISMISSAL):
        return False
    if isinstance(error, ClosedError) and Happened.STOPPING in happened:
        return False  # a stop or a resignation has ended one of the work's calls
    return interrupt_in(error) is None


def is_requested_end(error: BaseException, happened: Happened) -> bool:
    """Return whether coord has raised `error` to end the work. That counts as a return after `stopping`."""
    is_own = isinstance(error, CoordError) and kind_of(error) in _REQUESTED_ENDS
    return is_own and Happened.STOPPING in happened


def happened_in(term: Term, is_wanted: bool) -> Happened:
    """Return the events of `term` so far. `is_wanted` is false if the application has resigned."""
    happened = Happened.NOTHING
    if not term.leadership.held():
        happened |= Happened.LOSS
    if call_for(None, term.leadership.stopping.is_set):  # this check records no loss for an enclosing job
        happened |= Happened.STOPPING
    if (term.state is not State.LEADING or term.has_failed) and is_wanted:
        happened |= Happened.DISMISSAL
        if term.cause is Cause.TRANSFER:
            happened |= Happened.TRANSFER
    return happened
