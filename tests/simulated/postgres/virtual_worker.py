"""A process in virtual time: the real engine, and the part of `Loop` that drives it."""

import math
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any
from unittest import mock

from coord._backends.postgres import body, composer, follower, state
from coord._backends.postgres.engine import PostgresEngine
from coord._backends.postgres.link import Row
from coord._backends.postgres.state import LogState
from coord._client.lease import HoldLease
from coord._client.lock_request import GRANTED, LockRequest, ignore
from coord._client.reads import Read
from coord._client.watches import Watch
from coord._consensus.machine import replies
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.commands import put
from coord._consensus.wire.version import NEWEST
from coord.errors import ClosedError
from coord.options import Options
from coord.testing.random_streams import stream
from simulated.postgres.invariants import Acknowledged, Invariants, require
from simulated.postgres.memory_database import UNIX_START, Database, MemoryLink

_STOP_SECONDS = 5.0
#: Hashing is slow, so states are compared only at every few rows.
_COMPARE_EVERY = 8
#: The modules that import `NEWEST`.
_KNOW_THE_VERSION = body, composer, follower, state


class Worker:
    def __init__(
        self,
        name: str,
        seed: int,
        database: Database,
        invariants: Invariants,
        settings: dict[str, Any],
        listens: bool,
        newest: int,
    ) -> None:
        """Start a worker with the options in `settings`. It supports the protocol versions up to `newest`."""
        self._newest = newest
        options = Options(**settings)
        self.name, self.invariants, self.timeline = name, invariants, database.timeline
        self._rng = rng = stream(seed, name)
        self._origin = rng.uniform(0, 1e4)
        self._rate = 1 + rng.choice((-1, 0, 1)) * options.clock_drift
        self.clock_offset = self.frozen_until = 0.0
        self.is_alive, self.stop_by = True, math.inf
        #: Whether the scenario expects the engine to stop with an error.
        self.may_fail = False
        self._calls: list[Callable[[], object]] = []
        self._reads: list[Read] = []
        self._due, self._spins, self._writes = math.inf, 0, 0
        self._seen = 0, 0, 0
        self.link = MemoryLink(database, rng, self.wake, listens)
        self.engine = PostgresEngine(
            self.link,
            "group",
            name,
            options,
            background=self._background,
            wall_clock=lambda: UNIX_START + self.timeline.now + self.clock_offset,
            rng=stream(seed, name, "engine"),
            now=self.clock(),
        )
        follower = self.engine._follower
        follower._apply = partial(self._check_apply, follower._apply)
        follower._install = partial(self._check_install, follower._install)
        #: The config map as a reader of the watch knows it, and the revision of the last event.
        self._watched: dict[str, bytes] = {}
        self._watched_revision = 0
        self._watch = Watch("", conflate=True, timeout=0, decode=lambda it: it, notify=lambda: None, on_close=ignore)
        self.engine.watches.add(self._watch)
        self.wake()

    def clock(self) -> float:
        return self._origin + self.timeline.now * self._rate

    @property
    def is_ready(self) -> bool:
        """Whether `start` has returned, and the application is running."""
        is_running = self.is_alive and self.stop_by == math.inf and self.timeline.now >= self.frozen_until
        return is_running and not self.engine.freshness.is_blank

    # -- the application's calls

    def acquire(
        self,
        name: str,
        *,
        wait: bool = True,
        shared: bool = False,
        ttl: float = 0.0,
        delay: float = 0.0,
        told: Callable[[LockRequest], None] = ignore,
    ) -> LockRequest:
        def notify(request: LockRequest) -> None:
            if request.outcome == GRANTED:
                self.invariants.granted(self, request)
            told(request)

        request = LockRequest(
            name, shared=shared, wait=wait, delay=int(delay * NANOSECONDS), notify=notify, lost=self._lost
        )
        if ttl:
            request.own_lease = HoldLease(ttl, self.clock(), self.engine.options)
        self.post(partial(self.engine.requests.acquire, request))
        return request

    def _lost(self, request: LockRequest, reason: str) -> None:
        self.invariants.holds.pop(request, None)

    def is_valid(self, request: LockRequest) -> bool:
        now = self.clock()
        return request.lease is not None and request.lease.is_valid(now) and now < request.until

    def release(self, request: LockRequest) -> None:
        """Release the lock, or stop waiting for it."""
        if self.is_alive and self.invariants.holds.pop(request, None):
            self.post(partial(self.engine.requests.release, request, ignore))
        elif request.take_claim():
            self.post(partial(self.engine.requests.abandon, request))

    def put(self, key: str, ttl: float = 0.0, size: int = 0) -> list[Any]:
        """Write a unique value. Return a list that receives the reply."""
        answers: list[Any] = []

        def done(reply: Any) -> None:
            answers.append(reply)
            if isinstance(reply, tuple) and reply[0] == replies.OK and not ttl:
                self.invariants.acknowledged[key] = Acknowledged(reply[1], self.engine.state.last)

        self._writes += 1
        value = f"{self.name} {self._writes}".encode().ljust(size)
        self.post(partial(self.engine.submit, put, (key, value, False, int(ttl * NANOSECONDS)), done))
        return answers

    def read(self) -> list[Any]:
        """Start a linearizable read. Return a list that receives None or an error."""
        answers, acknowledged = [], dict(self.invariants.acknowledged)

        def done(error: Any) -> None:
            answers.append(error)
            if error is None:
                self.invariants.check_read(self, acknowledged)

        self._reads.append(Read(done))
        self.wake()
        return answers

    def stop(self) -> None:
        self.stop_by = min(self.stop_by, self.timeline.now + _STOP_SECONDS)
        self.wake()

    def kill(self) -> None:
        self.is_alive = False
        self.link.drop("this process has ended")

    def freeze(self, seconds: float) -> None:
        self.frozen_until = max(self.frozen_until, self.timeline.now + seconds)

    def thaw(self) -> None:
        self.frozen_until = 0.0
        self.wake()

    # -- the loop

    def post(self, call: Callable[[], object]) -> None:
        self._calls.append(call)
        self.wake()

    def _background(self, work: Callable[[], Callable[[], None]]) -> None:
        self.timeline.after(self._rng.uniform(0.001, 0.05), lambda: self.post(work()))

    def wake(self, after: float = 0.0) -> None:
        if (due := max(self.timeline.now + after, self.frozen_until)) < self._due:
            self._due = due
            self.timeline.at(due, self._iterate, due)

    def _iterate(self, due: float) -> None:
        if due != self._due or not self.is_alive:
            return
        self._due = math.inf
        if self.timeline.now < self.frozen_until:
            self.wake()
            return
        engine, is_stopping = self.engine, self.stop_by < math.inf
        engine.now = now = self.clock()
        calls, reads, self._calls, self._reads = self._calls, self._reads, [], []
        for call in calls:
            call()
        if is_stopping and not (engine.close_session() and engine.may_decide() and self.timeline.now < self.stop_by):
            engine.end(ClosedError("stopped"))
            self.kill()
            return
        with ExitStack() as patches:
            for module in _KNOW_THE_VERSION if self._newest != NEWEST else ():
                patches.enter_context(mock.patch.object(module, "NEWEST", self._newest))
            seconds = (engine.iterate(now, reads=reads) - now) / self._rate
        if engine.failure is not None:
            require(self.may_fail, "stopped process", f"{self.name}: {engine.failure}")
            self.kill()
            return
        self._spins = self._spins + 1 if seconds <= 0 else 0
        require(self._spins < 4, "busy loop", f"{self.name} returns deadlines in the past")
        self._check()
        self.wake(max(0.0, min(seconds, 0.05 if is_stopping else math.inf)) + 1e-7)

    def _check_apply(self, apply: Callable[[Row], None], row: Row) -> None:
        machine = self.engine.machine
        revision = machine.store.revision
        apply(row)
        if machine.store.revision != revision:
            for change in machine.changes_since(revision) or ():
                self.invariants.changed(row.id, change)
        if not row.id.position % _COMPARE_EVERY:
            self.invariants.check_state(self, self.engine.state)

    def _check_install(self, install: Callable[[LogState], None], state: LogState) -> None:
        require(state.machine.applied_index >= self.engine.machine.applied_index, "older state", self.name)
        install(state)
        self.invariants.check_state(self, self.engine.state)

    def _check(self) -> None:
        self.invariants.check_holders()
        machine = self.engine.machine
        seen = machine.epoch, machine.applied_index, machine.store.revision
        if seen == self._seen:
            return
        require(all(map(int.__ge__, seen, self._seen, strict=True)), "older state", (self.name, self._seen, seen))
        has_changed, self._seen = seen[2] != self._seen[2], seen
        while change := self._watch.take():
            require(change.revision >= self._watched_revision, "falling revision", (self.name, change))
            self._watched_revision = change.revision
            if change.record is None:
                self._watched.pop(change.key, None)
            else:
                self._watched[change.key] = change.record.value
        if has_changed:
            stored = {key: record.value for key, record in machine.store.range()[1]}
            require(self._watched == stored, "wrong watch", (self.name, self._watched, stored))
