"""Warns about a job that may have returned early because of an election's transfer. Such a run counts as done."""

from __future__ import annotations

from collections import deque

from coord._features.calls.caller import Caller, CallerVar
from coord._features.running.seen import RunLosses, next_moment
from coord._platform.logs import Log

_log = Log("coord.jobs")

#: The latest transfer away from this coordinator: when it happened (see `next_moment`), and the election's name.
_LATEST: CallerVar[deque[tuple[int, str]]] = CallerVar(lambda: deque(maxlen=1), per_lifetime=True)


def record_transfer(caller: Caller, election: str) -> None:
    _LATEST.get(caller).append((next_moment(), election))


def warn_if_cut_short(caller: Caller, losses: RunLosses, shown_name: str) -> None:
    """Warn if the function of a successful run may have reacted to a transfer."""
    for moment, election in _LATEST.get(caller).copy():
        if losses.may_have_seen(moment):
            _log.warning(
                "%s: job %s may have returned early, because election %r was transferred during its run. The run "
                "counts as done. Raise an exception instead of returning if the work is unfinished.",
                caller.name,
                shown_name,
                election,
            )
