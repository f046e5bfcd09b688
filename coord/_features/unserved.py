"""Finds out which work of a coordinator that has not started is served by no other process."""

from __future__ import annotations

from collections.abc import Callable

from coord._features.calls.caller import Caller, caller_of
from coord._features.coordinator import Coordinator
from coord._features.jobs.definition import DECLARED
from coord._features.jobs.listing import serving_workers
from coord._features.jobs.sets.definition import SETS
from coord._features.jobs.store import CoordinatorStore

_TIMEOUT_SECONDS = 5.0


def ask_group(caller: Caller, new_client: Callable[[], Coordinator]) -> list[str]:
    """Return the unserved work of `caller`. A temporary client asks, so that this process starts no member."""
    client = new_client().start(_TIMEOUT_SECONDS)
    try:
        sessions = caller_of(client).view.sessions(_TIMEOUT_SECONDS)
        schedules = serving_workers(CoordinatorStore(caller_of(client)))
    finally:
        client.stop()
    served = (work.partition(" ") for session in sessions for work in session.serves)
    unserved = set(caller.activities(served=True)) - {"schedules"} - {f"{kind} {name!r}" for kind, _, name in served}
    declared = [*DECLARED.get(caller), *SETS.get(caller)]
    return sorted(unserved | {f"schedule {name!r}" for name in declared if name not in schedules})
