"""The shard sets' part of a stop."""

from coord._client.stop_state import StopPhase
from coord._extensions.recipes.shards.worker import WORKERS
from coord._features.calls.caller import Caller


class ShardWork:
    """The shard workers of a coordinator, with their functions. Implements `BackgroundWork`."""

    def __init__(self, caller: Caller) -> None:
        self._workers = WORKERS.get(caller)

    def begin_close(self, phase: StopPhase) -> bool:
        workers = self._workers.copy()
        for worker in workers:
            worker.begin_close()
        return bool(workers)

    def wait_stopped(self, phase: StopPhase, started_at: float, deadline: float) -> bool:
        has_ended = True
        for worker in self._workers.copy():
            has_ended &= worker.wait_stopped(deadline)
        return has_ended
