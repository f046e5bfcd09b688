"""A database and its workers in virtual time."""

from collections.abc import Callable
from contextlib import ExitStack
from typing import Any
from unittest import mock

from coord._backends.postgres import snapshots, state
from coord._client.lock_request import GRANTED, LockRequest
from coord._consensus.wire.version import NEWEST
from coord.testing.timeline import Timeline
from simulated.postgres.invariants import Invariants, require
from simulated.postgres.memory_database import Database
from simulated.postgres.virtual_worker import Worker

_EVENTS_MAX = 2_000_000


class Group(ExitStack):
    """A context manager, because it shortens the checkpoint interval and the parts of snapshots."""

    def __init__(self, seed: int = 0, *, checkpoint_rows: int = 50, page_rows: int = 1000, listens: bool = True):
        super().__init__()
        self.seed, self.checkpoint_rows, self.listens = seed, checkpoint_rows, listens
        self.timeline = Timeline()
        self.database = Database(self.timeline, page_rows)
        self.invariants = Invariants(self.database)
        self.workers: list[Worker] = []

    def __enter__(self) -> Group:
        self.enter_context(mock.patch.object(state, "_CHECKPOINT_WEIGHT", self.checkpoint_rows * state._ROW_WEIGHT))
        self.enter_context(mock.patch.object(snapshots, "CHUNK_BYTES", 100))
        return self

    @property
    def alive(self) -> list[Worker]:
        return [worker for worker in self.workers if worker.is_alive]

    def spawn(self, *, newest: int = NEWEST, **options: Any) -> Worker:
        name = f"w{len(self.workers)}"
        self.workers.append(Worker(name, self.seed, self.database, self.invariants, options, self.listens, newest))
        return self.workers[-1]

    def start(self, **options: Any) -> Worker:
        """Spawn a worker, and run until it has a session."""
        worker = self.spawn(**options)
        self.until(lambda: worker.is_ready and worker.engine.session_open, 10, f"{worker.name} to start")
        return worker

    def hold(self, worker: Worker, name: str = "lock", within: float = 1.0, **arguments: Any) -> LockRequest:
        request = worker.acquire(name, **arguments)
        self.until(lambda: request.outcome == GRANTED, within, f"{worker.name} to get {name}")
        return request

    def answer(self, answers: list[Any]) -> Any:
        self.until(lambda: answers, 10, "an answer")
        return answers[0]

    def run(self, seconds: float) -> None:
        require(self.timeline.run(self.timeline.now + seconds, _EVENTS_MAX), "busy loop", "too many events")

    def until(self, condition: Callable[[], object], within: float, what: str) -> None:
        deadline = self.timeline.now + within
        while not condition():
            require(self.timeline.step(deadline), "stuck", f"waited {within:g} s for {what}")
            require(self.timeline.count < _EVENTS_MAX, "busy loop", "too many events")
