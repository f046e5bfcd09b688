"""The load on an elastic group: writes of unique keys, and two contenders for one lock."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from coord._client.lock_request import GRANTED, HELD, OVER, LockRequest
from coord._consensus.machine import commands, replies
from coord._consensus.machine.values import encode_value
from coord.testing.process import SimProcess
from coord.testing.random_streams import stream

if TYPE_CHECKING:
    from simulated.elastic.simulation import ElasticSimulation

LOCK = "lock"
_VALUE = encode_value(1)
_CONTENDERS = 2


class Workload:
    """Uses random ready pods, about once per `interval` seconds."""

    def __init__(self, sim: ElasticSimulation, interval: float = 0.5) -> None:
        self._sim, self._rng = sim, stream(sim.seed, "workload")
        self.interval = interval
        #: The probability that a holder releases the lock in one step.
        self.release_chance = 0.3
        #: When each write was acknowledged.
        self.acknowledged: list[float] = []
        #: The longest time from a write to its acknowledgement, in seconds.
        self.longest_write = 0.0
        #: Holds that ended without a release, in processes that were not stopping.
        self.lost_holds: list[str] = []
        self._requests: dict[SimProcess, LockRequest] = {}
        self._writes = 0
        self._running = False

    def start(self) -> None:
        self._running = True
        self._step()

    def stop(self) -> None:
        self._running = False

    def write(self, process: SimProcess) -> str:
        """Start a write on `process`, and return its key."""
        self._writes += 1
        key = f"key/{self._writes}"
        process.propose(commands.put, (key, _VALUE), partial(self._written, process, key, self._sim.now))
        return key

    def acquire(self, process: SimProcess) -> LockRequest:
        """Start to wait for the lock on `process`."""
        request = self._requests[process] = LockRequest(
            LOCK, notify=partial(self._notified, process), lost=partial(self._lost, process)
        )
        self._sim.call(process, partial(process.replica.requests.acquire, request))
        return request

    def _step(self) -> None:
        if not self._running:
            return
        sim, rng = self._sim, self._rng
        sim.timeline.after(self.interval * rng.uniform(0.5, 1.5), self._step)
        self._requests = {
            process: request
            for process, request in self._requests.items()
            if not process.dead and request.state != OVER
        }
        for process, request in self._requests.items():
            if request.state == HELD and request.notified and rng.random() < self.release_chance:
                sim.call(process, partial(process.replica.requests.release, request, lambda reply: None))
        if ready := [pod.process for pod in sim.running() if pod.ready]:
            self.write(process := rng.choice(ready))
            if len(self._requests) < _CONTENDERS and process not in self._requests:
                self.acquire(process)

    def _written(self, process: SimProcess, key: str, started_at: float, reply: Any) -> None:
        if isinstance(reply, tuple) and reply[0] == replies.OK:
            self._sim.checkers.acknowledged(process, key)
            self.acknowledged.append(self._sim.now)
            self.longest_write = max(self.longest_write, self._sim.now - started_at)

    def _notified(self, process: SimProcess, request: LockRequest) -> None:
        if request.outcome == GRANTED:
            self._sim.checkers.granted(process, request)

    def _lost(self, process: SimProcess, request: LockRequest, reason: str) -> None:
        if not self._sim.pods[process.name].terminating:
            self.lost_holds.append(f"{process.name}: {reason}")
