"""Operations on chosen workers. Each records the values that the metrics must show afterwards.

Counts are exact. A duration is a range, because the test knows only between which of its own steps an event happened.
"""

import itertools
import time
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from real.metrics.grafana.cluster import NODES, GunicornCluster, WorkerSocket
from real.metrics.grafana.ledger import Ledger, Range
from support.waiting import until

WRITES = "coord_raft_proposals_total"
_DECADE = 3650 * 86_400


@dataclass
class Request:
    """A request for a lock or a leadership, or the run of a job. Times are seconds since 1970."""

    worker: WorkerSocket
    name: str
    asked: Range
    granted: Range | None = None


@dataclass
class State:
    """The state that the gauges must show."""

    #: The requests for each lock, in the order of its queue: the first one holds it.
    locks: dict[str, list[Request]] = field(default_factory=dict)
    running: dict[str, Request] = field(default_factory=dict)
    leaders: dict[str, Request] = field(default_factory=dict)
    last_success: dict[str, Range] = field(default_factory=dict)
    consecutive_failures: Counter[str] = field(default_factory=Counter)
    next_due: dict[str, int] = field(default_factory=dict)


class Workload:
    def __init__(self, cluster: GunicornCluster) -> None:
        self.ledger, self.state = Ledger(), State()
        self._cluster = cluster
        self._requests, self._periods = itertools.count(1), itertools.count()

    # -- Writes

    def send_request(self, node: str) -> None:
        """Request the application's page, which increments a key."""
        # On a member that is behind, the update would conflict and take a second write.
        self._cluster.workers(node)[0].call("status")
        assert self._cluster.request(node) == next(self._requests)
        self._count_writes(node, 1)

    def put(self, worker: WorkerSocket, count: int, size: int = 1) -> None:
        worker.call("put", "value", size, count)
        self._count_writes(worker.node, count)

    def time_out_write(self, worker: WorkerSocket) -> None:
        with self._cluster.paused_members(*(node for node in NODES if node != worker.node)):
            worker.call("put_in_vain", "value")
        self.ledger.count(WRITES, node=worker.node, result="given_up")

    def _count_writes(self, node: str, count: int) -> None:
        self.ledger.count(WRITES, count, node=node, result="answered")

    # -- Locks

    def request_lock(self, worker: WorkerSocket, name: str, ttl: float | None = None) -> None:
        """Return once the worker holds the lock or is in its queue."""
        queue, start = self.state.locks.setdefault(name, []), time.time()
        worker.call("request_lock", name, ttl)
        if queue:
            until(lambda: worker.call("waiters", name) == len(queue), f"a waiter for {name}")
        else:
            worker.call("wait_for_lock", name)
        queue.append(Request(worker, name, _since(start)))
        self._count_writes(worker.node, 1)
        if len(queue) == 1:
            self._grant_lock(queue[0], queue[0].asked)

    def release(self, name: str) -> None:
        """Release the lock, and wait until the next in its queue holds it."""
        queue = self.state.locks[name]
        holder = queue.pop(0)
        released = _timed(holder.worker, "release", name)
        self._count_writes(holder.worker.node, 1)
        self._end_lock(holder, released)
        if queue:
            queue[0].worker.call("wait_for_lock", name)
            self._grant_lock(queue[0], _since(released.low))

    def wait_for_loss(self, name: str) -> None:
        """Wait until the TTL of the lock's only request has expired."""
        (holder,) = self.state.locks[name]
        self.state.locks[name], worker = [], holder.worker
        worker.call("wait_for_loss", name)
        self._end_lock(holder, _since(holder.granted.high))
        self.ledger.count("coord_lock_losses_total", node=worker.node, reason="ttl")
        self.ledger.count("coord_named_lock_losses_total", node=worker.node, name=name)

    def _grant_lock(self, request: Request, at: Range) -> None:
        self._grant(request, at)
        self._observe("coord_named_lock_wait_seconds", request, at - request.asked)

    def _end_lock(self, request: Request, at: Range) -> None:
        self._end(request, at)
        self._observe("coord_named_lock_hold_seconds", request, at - request.granted)

    def _observe(self, metric: str, request: Request, seconds: Range) -> None:
        self.ledger.observe(metric, seconds, node=request.worker.node, name=request.name)

    # The histograms without a name also count the locks of jobs and elections.

    def _grant(self, request: Request, at: Range) -> None:
        request.granted = at
        self.ledger.observe("coord_lock_wait_seconds", at - request.asked, node=request.worker.node)

    def _end(self, request: Request, at: Range) -> None:
        self.ledger.observe("coord_lock_hold_seconds", at - request.granted, node=request.worker.node)

    # -- Jobs

    def start_job(self, worker: WorkerSocket, name: str) -> None:
        started = _timed(worker, "start_job", name, f"{next(self._periods):04}")
        self.state.running[name] = run = Request(worker, name, started)
        self._grant(run, started)
        self._count_writes(worker.node, 2)  # the lock and the record

    def end_job(self, name: str, result: str) -> None:
        run = self.state.running.pop(name)
        node, ended = run.worker.node, _timed(run.worker, "end_job", name, result == "failed")
        self._end(run, ended)
        self._count_writes(node, 2)  # the record and the release
        self._observe("coord_job_duration_seconds", run, ended - run.granted)
        self.ledger.count("coord_job_runs_total", node=node, name=name, result=result)
        self.ledger.count("coord_jobs_total", node=node, result="failed" if result == "failed" else "ran")
        self.state.consecutive_failures[name] += 1
        if result == "succeeded":
            self.state.last_success[name], self.state.consecutive_failures[name] = ended, 0

    def schedule(self, worker: WorkerSocket, name: str) -> None:
        """Give a job a timetable that is not due during the test."""
        worker.call("schedule", name, _DECADE)
        until(lambda: worker.call("is_scheduled", name), f"the key of schedule {name}")
        self.state.next_due[name] = (int(time.time()) // _DECADE + 1) * _DECADE
        self._count_writes(worker.node, 2)  # the timetable, and the list of the schedules that the worker serves

    def abandon_schedule(self, worker: WorkerSocket, name: str) -> None:
        """Write the key that is left of a schedule whose workers stopped over an hour ago."""
        self.state.next_due[name] = due = int(time.time()) - 3600
        worker.call("abandon_schedule", name, due)
        self._count_writes(worker.node, 1)

    # -- Elections

    def elect(self, worker: WorkerSocket, name: str) -> None:
        """Have the leader resign, if there is one, and make the worker the next leader."""
        if name in self.state.leaders:
            self.resign(name)
        start = time.time()
        worker.call("volunteer", name)
        until(lambda: worker.call("is_leader", name), f"a leader of {name}")
        self.state.leaders[name] = leader = Request(worker, name, _since(start))
        self._grant(leader, leader.asked)
        self._count_writes(worker.node, 1)
        self.ledger.count("coord_election_leader_changes_total", node=worker.node, name=name)

    def resign(self, name: str, *, hook_fails: bool = False) -> None:
        leader = self.state.leaders.pop(name)
        self._end(leader, _timed(leader.worker, "resign", name, hook_fails))
        self._count_writes(leader.worker.node, 1 + hook_fails)  # a failure is recorded under coord/failures/
        self.ledger.count("coord_hook_errors_total", int(hook_fails), node=leader.worker.node)

    # -- Kills

    def forget_killed(self) -> None:
        """Forget the locks and leaderships of killed workers. No process counts the end of these holds."""
        for queue in self.state.locks.values():
            queue[:] = [request for request in queue if request.worker.path.exists()]
        self.state.leaders = {name: one for name, one in self.state.leaders.items() if one.worker.path.exists()}


def _since(start: float) -> Range:
    return Range(start, time.time())


def _timed(worker: WorkerSocket, *command: Any) -> Range:
    start = time.time()
    worker.call(*command)
    return _since(start)
