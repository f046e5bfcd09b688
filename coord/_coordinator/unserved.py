"""Finds out which work of a coordinator that has not started is served by no other process."""

import os
from collections.abc import Callable
from contextlib import ExitStack

from coord._consensus.storage.directory import IDENTITY, is_locked
from coord._consensus.storage.liveness import COMMAND, LivenessLock
from coord._consensus.wire.version import NEWEST
from coord._coordinator.coordinator import Coordinator
from coord._extensions.jobs.definition import DECLARED
from coord._extensions.jobs.listing import serving_workers
from coord._extensions.jobs.sets.definition import SETS
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import Caller, caller_of

_TIMEOUT_SECONDS = 5.0


def ask_group(caller: Caller, new_client: Callable[[], Coordinator], data_dir: str | None = None) -> list[str]:
    """Return the unserved work of `caller`. A temporary client asks, so that this process starts no member.

    data_dir: the directory of the member, if `caller` is one of its workers.
    """
    client = new_client()
    with ExitStack() as stack:
        # A member syncs all lock commands once a client without a liveness lock has attached. However, before the
        # member runs, such a file would prevent the first start, or make a moved directory look like a restored copy.
        if data_dir is not None and os.path.exists(os.path.join(data_dir, IDENTITY)) and is_locked(data_dir):
            instance = caller_of(client).owner.rpartition("~")[2]
            for name in (COMMAND + instance, instance):  # like a command, this client will not take over the member
                stack.callback(LivenessLock(data_dir, name, NEWEST).release)
        stack.callback(client.start(_TIMEOUT_SECONDS).stop)
        sessions = caller_of(client).view.sessions(_TIMEOUT_SECONDS)
        schedules = serving_workers(CoordinatorStore(caller_of(client)))
    served = (work.partition(" ") for session in sessions for work in session.serves)
    unserved = set(caller.activities(served=True)) - {"schedules"} - {f"{kind} {name!r}" for kind, _, name in served}
    declared = [*DECLARED.get(caller), *SETS.get(caller)]
    return sorted(unserved | {f"schedule {name!r}" for name in declared if name not in schedules})
