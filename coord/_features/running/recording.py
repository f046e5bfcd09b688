"""Records that the application has seen a loss. Each public call that can reveal a loss uses this module.

A loss is recorded for the innermost run of the caller's context. The loss of a hold is also recorded for that hold, and
for the run that the hold was passed to. coord's own checks read a `HoldState`, which records nothing.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from coord._client.lease import VALID
from coord._concurrency.threads import strand_id
from coord._features.running.consequences import JOB, Seen
from coord._features.running.enclosing import WorkHold, current_run, enclosing_works

if TYPE_CHECKING:
    from coord._client.loop import Loop


def record_loss(moment: float = math.inf) -> None:
    """Record that the caller has seen a loss, unless the loss happened at a `moment` before the run started."""
    if (run := current_run()) is not None and run.started_before(moment):
        run.record_loss()


def record_loss_hook() -> None:
    """Record that the caller has registered a hook for losses.

    The hook runs on another thread, where its call cannot be traced to the run. Registering it therefore counts as
    having seen a loss, which matters only if the lease does become invalid.
    """
    record_loss()


def record_state(state: str) -> None:
    """Record that the caller has seen a session's state, or a result that follows from it."""
    if state != VALID:
        record_loss()


def record_session_id(loop: Loop, session: int) -> None:
    """Record that the caller has seen the id of a coordinator's session."""
    if (run := current_run()) is not None and run.is_replaced_by(loop, session):
        run.record_loss()


def record_skip(loop: Loop | None) -> None:
    """Record that a call was skipped because it did not get its lock. With an invalid session, that is a loss."""
    if loop is not None and loop.running:
        record_state(loop.local.own.lease.state(loop.clock()))


def record_guard(guard: object, *, has_passed: bool) -> None:
    """Record whether a `Skipper` has called its function. It matters if that function is the run's own."""
    if (run := current_run()) is not None and not run.guards.get(id(guard), True):
        run.guards[id(guard)] = has_passed


def record_request(hold: WorkHold) -> None:
    """Record that the enclosing runs have requested a lock. See `coord._extensions.jobs.inner_locks`."""
    for work in enclosing_works():
        if work.run is not None:
            work.run.record_request(hold)


def record_watching() -> None:
    """Record that the caller has an event or a callback for the loss of a hold, which other threads may act on."""
    if (run := current_run()) is not None:
        run.record_watcher()


def record_invalid(hold: WorkHold) -> None:
    """Record that the caller has seen that `hold` is not valid. That is not a loss if the application released it."""
    _mark_invalid(hold)
    if hold.lost.is_set or not hold.has_ended or hold.was_lost:
        record_loss()
        if (run := hold.losses.run) is not None:
            run.record_loss()


def record_stopping_seen(hold: WorkHold) -> None:
    """Record that the caller has found the `stopping` event of `hold` set."""
    hold.losses.threads.add(strand_id())
    if hold.stopping.is_set:  # the application may have set the event itself
        hold.losses.seen.add(Seen.STOPPING)
    record_invalid(hold)


def record_coordinator_stop(hold: WorkHold) -> None:
    """Record that a call inside the block of `hold` has revealed a stop, so that the block may return early."""
    hold.losses.seen.add(Seen.END)


def record_leader_check(caller: object, election: str) -> None:
    """Record that the running code has asked who leads `election`, which reveals the loss of its own term."""
    for work in enclosing_works():
        hold = None if work.kind is JOB else work.hold
        if hold is not None and hold.caller is caller and hold.name == election and not hold.is_held():
            _mark_invalid(hold)


def _mark_invalid(hold: WorkHold) -> None:
    if hold.was_granted and not hold.is_held():  # includes a lease that has run out but may recover
        hold.losses.threads.add(strand_id())
    if hold.has_ended:
        hold.losses.seen.add(Seen.END)
