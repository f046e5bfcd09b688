"""Runs a random workload under random faults, and then checks that the group recovers.

The runs stay within these assumptions, without which the backend's guarantees do not hold:

- Monotonic clocks, and the server's clock between its steps, drift by at most `clock_drift`. Steps of the
  server's clock are at least 50 ms, because a step that is as short as a round trip counts as drift.
- If the database loses rows, the workers' wall clocks differ by less than 10 s, because they choose the next tokens.
- If the database loses rows, all workers have the same `session_ttl`, because the gate cannot wait for an unknown TTL.
- No worker starts while a restore has left the log empty, because it would create a new group.
- A replaced primary accepts no more writes.
- Shared holds have no TTL of their own.
"""

from collections.abc import Callable
from functools import partial

from coord._client.lock_request import GRANTED, LockRequest
from coord.testing.random_streams import stream
from simulated.postgres.invariants import Violation, require
from simulated.postgres.virtual_group import Group
from simulated.postgres.virtual_worker import Worker

_FAULT_SECONDS = 100.0
#: Seconds by which a wall clock is off, in either direction.
_SKEW = 4.8
_LOCKS = "a", "b", "c", "d"
#: The longest gate, session TTL and lock-delay, and a margin.
_RECOVERY_SECONDS = 190 + 20 + 5 + 30


class RandomRun:
    def __init__(self, seed: int, trace: Callable[[str], None] | None = None) -> None:
        self._rng = rng = stream(seed, "faults")
        self._trace = trace
        #: Seconds by which the server's clock has stepped back. A recovery waits until it has passed the tokens again.
        self._stepped_back = 0.0
        self.group = Group(
            seed,
            checkpoint_rows=rng.choice((8, 20, 60)),
            page_rows=rng.choice((3, 20, 1000)),
            listens=rng.random() < 0.7,
        )
        self._database, self._timeline = self.group.database, self.group.timeline
        self._loses_rows, self._steps_clocks = rng.random() < 0.5, rng.random() < 0.5
        self._delays = rng.choice((0.0, 0.005, 0.03))
        self._server_faults = rng.choice((1, 2, 3) if self._loses_rows else (0, 0, 1, 2))
        self._server_faults *= rng.choice((1, 3))
        self._ttls = [rng.choice((6.0, 10.0, 20.0))] if self._loses_rows else [6.0, 10.0, 20.0]
        self._database.save_failures = rng.choice((0.0, 0.0, 0.2))
        self._database.clock_rate = rng.choice((0.99, 1.0, 1.01))
        self._disk_rng = stream(seed, "disk")
        self._database.sync_seconds = self._disk_rng.choice((0.0, 0.01, 0.1))
        self._is_calm = False
        self._requests: list[tuple[Worker, LockRequest]] = []

    def run(self) -> None:
        """Raise Violation if a check fails."""
        with self.group as group:
            try:
                group.run(self._rng.uniform(0, 60))
                for _ in range(3):
                    self._join()
                group.run(2)
                self._timeline.after(1, self._fault)
                if self._database.sync_seconds:
                    self._stall()
                group.run(_FAULT_SECONDS)
                require(not group.invariants.repeated_rows, "repeated row", group.invariants.repeated_rows)
                self._recover()
            except Violation as violation:
                raise Violation(f"{violation} (at {self._timeline.now:.3f} s)") from violation

    def _say(self, text: str) -> None:
        if self._trace is not None:
            self._trace(f"{self._timeline.now:8.3f} {text}")

    # -- the workload

    def _join(self, lifetime: float | None = None) -> None:
        if self._is_calm or self._database.is_restoring or len(self.group.alive) >= 4:
            return
        worker = self.group.spawn(session_ttl=self._rng.choice(self._ttls))
        worker.link.delays = self._delays
        worker.clock_offset = self._skew()
        self._say(f"{worker.name} starts with session_ttl={worker.engine.options.session_ttl}")
        self._timeline.after(0.2, self._work, worker)
        if lifetime is not None:
            self._timeline.after(lifetime, worker.stop)

    def _skew(self) -> float:
        return self._rng.choice((-_SKEW, _SKEW, self._rng.uniform(-_SKEW, _SKEW)))

    def _work(self, worker: Worker) -> None:
        if self._is_calm or not worker.is_alive:
            return
        rng, now = self._rng, self._timeline.now
        self._timeline.after(rng.expovariate(0.7), self._work, worker)
        if not worker.is_ready:
            return
        if (choice := rng.random()) < 0.4:
            ttl, delay, wait = rng.choice((0, 0, 5, 9)), rng.choice((0, 0, 5)), rng.random() < 0.7
            told = partial(self._told, worker)
            shared = not ttl and rng.random() < 0.3
            request = worker.acquire(rng.choice(_LOCKS), wait=wait, shared=shared, ttl=ttl, delay=delay, told=told)
            self._requests.append((worker, request))
            self._timeline.after(rng.choices((0.3, 1, 4, 15, 40), (20, 10, 4, 1, 1))[0], worker.release, request)
        elif choice < 0.65:
            worker.put(f"plain/{rng.randrange(4)}")
        elif choice < 0.75:
            key, ttl = f"expiring/{worker.name}/{now}", rng.uniform(1, 15)
            if not self._steps_clocks:
                self.group.invariants.key_expiries[key] = now + ttl / 1.01
            worker.put(key, ttl)
        else:
            worker.read()

    def _told(self, worker: Worker, request: LockRequest) -> None:
        ttl = request.own_lease and request.own_lease.ttl
        self._say(f"{worker.name} is {request.outcome} {request.name}, token {request.token:x}, TTL {ttl}")

    # -- faults

    def _fault(self) -> None:
        if self._is_calm:
            return
        self._timeline.after(self._rng.expovariate(0.3), self._fault)
        faults = [self._join, self._script, self._worker_fault, self._worker_fault, self._server_fault]
        if self._steps_clocks:
            faults += [self._clock_step, self._clock_step]
        (self._scale_to_zero if self._rng.random() < 0.03 else self._rng.choice(faults))()

    def _stall(self) -> None:
        """Keep the group's lock busy, so that offers pile up. The longest stalls make the waiting appends time out."""
        if self._is_calm:
            return
        seconds = self._disk_rng.choice((0.3, 1, 1.8, 3))
        self._say(f"a commit takes {seconds} s")
        self._database.locked_until = self._timeline.now + seconds
        self._timeline.after(seconds + self._disk_rng.expovariate(0.25), self._stall)

    def _script(self) -> None:
        self._join(lifetime=self._rng.uniform(0.05, 2))

    def _scale_to_zero(self) -> None:
        self._say("all workers end")
        for worker in self.group.alive:
            self._rng.choice((worker.kill, worker.stop))()

    def _worker_fault(self) -> None:
        if not self.group.alive:
            return
        rng = self._rng
        worker, seconds = rng.choice(self.group.alive), rng.choice((1, 5, 12, 30, 70)) * rng.uniform(0.7, 1)
        faults = {
            "is killed": worker.kill,
            "stops": worker.stop,
            "loses its connection": partial(worker.link.drop, "connection reset"),
            f"is frozen for {seconds:.1f} s": partial(worker.freeze, seconds),
            f"is partitioned for {seconds:.1f} s": partial(
                setattr, worker.link, "blocked_until", self._timeline.now + seconds
            ),
        }
        what = rng.choice(list(faults))
        self._say(f"{worker.name} {what}")
        faults[what]()
        if what in ("is killed", "stops"):
            self._timeline.after(rng.uniform(0, 5), self._join)

    def _server_fault(self) -> None:
        rng, database = self._rng, self._database
        if not self._server_faults or database.is_restoring or not database.is_up or not database.tables.log:
            return
        self._server_faults -= 1
        lost = rng.choice((0.1, 3, 15, 80)) if self._loses_rows else 0
        if lost and rng.random() < 0.4 and all(not worker.engine.freshness.is_blank for worker in self.group.alive):
            self._say(f"a copy from {lost} s ago is restored")
            database.restore(lost, rng.uniform(0.1, 8), log_first=rng.random() < 0.5)
        else:
            hidden = rng.random() < 0.4
            self._say(f"a failover loses {lost} s, {hidden=}")
            database.fail_over(lost, rng.choice((0.01, 2, 15)), hidden=hidden)

    def _clock_step(self) -> None:
        rng = self._rng
        step = rng.choice((-1, 1)) * rng.choice((0.05, 0.5, 3, 30, 3600))
        if rng.random() < 0.6:
            self._say(f"the server's clock steps by {step} s")
            self._database.clock_offset += step
            self._stepped_back += max(0, -step)
        for worker in self.group.alive:
            if rng.random() < 0.4:
                worker.clock_offset = self._skew() if self._loses_rows else worker.clock_offset + step
                self._say(f"the clock of {worker.name} is off by {worker.clock_offset:.1f} s")

    # -- recovery

    def _recover(self) -> None:
        group, database = self.group, self._database
        self._say("the faults end")
        self._is_calm, database.save_failures = True, 0.0
        database.sync_seconds = 0.0
        for worker, request in self._requests:
            worker.release(request)
        for worker in group.alive:
            worker.link.delays = 0.0
        group.until(lambda: database.is_up and not database.is_restoring, 30, "the server")
        group.run(max(0.0, database.locked_until - self._timeline.now))
        if self._rng.random() < 0.4:
            self._recover_with_scripts()
        last = group.start()
        for name in _LOCKS:
            last.release(group.hold(last, name, _RECOVERY_SECONDS))
        # A worker that was partitioned a moment ago still looks settled.
        group.run(max(0.0, *(worker.link.blocked_until - self._timeline.now for worker in group.alive)))
        group.until(partial(self._has_settled, last), 100, "dead sessions and keys to expire")
        for worker in group.alive:
            require(group.answer(worker.read()) is None, "stuck", f"{worker.name} cannot read")
        self._check_idle()
        self._check_bounded(last)

    def _recover_with_scripts(self) -> None:
        """Check that processes that only try each lock once, a minute apart, get the locks."""
        group = self.group
        self._scale_to_zero()
        within = min(30 + self._stepped_back, _RECOVERY_SECONDS)
        for _ in range(6):
            group.run(60)
            script = group.start()
            requests = [script.acquire(name, wait=False) for name in _LOCKS]
            for request in requests:
                group.until(partial(getattr, request, "outcome"), within, "a non-blocking acquire")
            script.stop()
            if all(request.outcome == GRANTED for request in requests):
                return
        raise Violation("stuck: short-lived processes never get the locks")

    def _has_settled(self, observer: Worker) -> bool:
        machine, alive = observer.engine.machine, self.group.alive
        return (
            machine.next_due() is None
            and set(machine.sessions) == {worker.engine.numbering.session for worker in alive}
            and all(worker.is_ready and worker.engine.can_send and not len(worker.engine.requests) for worker in alive)
        )

    def _check_idle(self) -> None:
        group, seconds = self.group, 10
        group.run(3)
        before = {worker: worker.link.requests for worker in group.alive}
        rows = len(self._database.tables.lineage)
        group.run(seconds)
        # The short checkpoint interval causes uploads, and pages that are too short for one request.
        uploads = (len(self._database.tables.lineage) - rows) // group.checkpoint_rows + 1
        extra = uploads * (len(self._database.tables.snapshot) + 1)
        for worker, count in before.items() if self._database.page_rows > 10 else ():
            sent = worker.link.requests - count
            # A `session_ttl` below the default means more renewals, each of which a poll may follow.
            allowed = 2 * seconds / min(1, worker.engine.options.keepalive) + extra + 1
            require(sent <= allowed, "idle load", f"{worker.name} sent {sent} requests in {seconds} s")

    def _check_bounded(self, writer: Worker) -> None:
        group = self.group
        for _ in range(2 * group.checkpoint_rows):
            group.answer(writer.put("plain/0"))
        group.run(0.5)
        tables = self._database.tables
        require(len(tables.log) <= 6 * group.checkpoint_rows + 10, "unbounded log", len(tables.log))
        require(len({part.row for part in tables.snapshot}) <= 2, "unbounded snapshots")
        group.answer(group.start().read())
