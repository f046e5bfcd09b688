"""Explains why a lock was not granted in time."""

from coord._features.calls.caller import Caller
from coord.errors import LockTimeout


def not_granted(caller: Caller, name: str, function: str) -> LockTimeout:
    """Return the error for the lock `name`, with the cause. `function` names the skipped function, or is ""."""
    failure = f"lock {name!r} was not granted in time" + (f", so {function} was not called" if function else "")
    if notice := gate_notice(caller):
        return LockTimeout(f"{failure}. {notice}")
    if caller.is_deferred:
        return LockTimeout(f"{failure}. {caller.still_starting()}")
    if has_outage(caller) or (caller.has_started and not caller.view.is_ready()):
        return LockTimeout(f"{failure}. The group is unavailable: {caller.view.why_no_answer()}")
    remedy = "Run `coord lock ls` or call lock.describe() to see the current holder. If it is free, run `coord status`."
    return LockTimeout(failure if function else f"{failure}. {remedy}")


def has_outage(caller: Caller) -> bool:
    """Return whether an outage of the running coordinator has been logged, and has not ended. Never blocks."""
    loop = caller.loop_with_engine
    return loop is not None and not caller.lifecycle.start_pending and loop.local.own.outage.has_started


def gate_notice(caller: Caller) -> str:
    """Return the group's reason for not granting locks yet. Never blocks.

    Return "" if the group's latest reply gave no reason.
    """
    loop = caller.loop_with_engine
    return "" if loop is None else loop.local.requests.gate.text(loop.clock())
