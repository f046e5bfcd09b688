"""Detects a job that may have returned early because of an election's transfer. Such a run does not count."""

from collections import deque

from coord._features.calls.caller import Caller, CallerVar
from coord._features.running.seen import RunLosses, next_moment

#: The `next_moment` of the latest transfer away from this coordinator.
_LATEST: CallerVar[deque[int]] = CallerVar(lambda: deque(maxlen=1), per_lifetime=True)


def record_transfer(caller: Caller) -> None:
    _LATEST.get(caller).append(next_moment())


def may_be_cut_short(caller: Caller, losses: RunLosses) -> bool:
    """Return whether the function of a run may have reacted to a transfer."""
    return any(losses.may_have_seen(moment) for moment in _LATEST.get(caller).copy())
