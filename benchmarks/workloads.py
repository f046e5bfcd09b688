"""The benchmark workloads. Each workload is a function that measures a running group of any system."""

import os
import resource
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from statistics import median
from typing import Any

from benchmarks.calls import from_json, joined
from benchmarks.processes import ANSWER_SECONDS, ROOT, Failed
from benchmarks.systems import Embedded, Group, Terms
from coord.cli.diagnostics.load import Histogram, Result

#: Writes per second during a failover, and enough callers for all writes that wait for the new leader.
GAP_RATE, GAP_CALLERS = 200.0, 256
#: Seconds of writes before the leader is disrupted.
GAP_BEFORE = 1.0
#: Filling a group times out if it is slower than this many entries per second.
SLOWEST_FILL = 100
#: Seconds between the calls of all workers together, at the low rate.
LOW_RATE_INTERVAL = 0.025
#: Seconds for a request to reach all workers, so that they start together.
START_SECONDS = 0.1


@dataclass(frozen=True)
class Plan:
    """The duration and size of the workloads."""

    #: Duration of each measurement.
    seconds: float
    #: Writes per second in the "paced" workload.
    rate: float
    #: The number of entries in the "memory" and "restart" workloads.
    entries: int
    #: Whether an embedded library's callers run in all member processes, instead of only in the leader's.
    spread: bool = False


@dataclass(frozen=True)
class Figure:
    """One measurement. Costs are per call, and are None if they cannot be measured."""

    #: The value to compare, in the workload's unit.
    value: float
    load: Result | None = None
    #: CPU seconds, summed over all members and callers.
    processor: float | None = None
    #: Disk syncs per member.
    syncs: float | None = None


Measure = Callable[[Group, Plan], Figure]


@dataclass(frozen=True)
class Workload:
    title: str
    measure: Measure
    unit: str = "/s"
    #: Settings for a dedicated group, for a workload that changes the group's state. None uses the shared group.
    terms: Terms | None = None
    #: Called once for that group, before the first measurement.
    prepare: Callable[[Group, Plan], None] = lambda group, plan: None
    #: Whether the workload takes minutes, and therefore runs only when it is selected explicitly.
    long: bool = False
    #: Measured once, not in every round.
    once: bool = False
    #: The name of its table in `DEPLOYED`, if any. The workloads of a table share their groups.
    table: str = ""
    #: The only system that coord is compared with, or "" for all systems.
    peer: str = ""

    @property
    def label(self) -> str:
        """The title, made unique among all tables."""
        return f"{self.table}: {self.title}" if self.table else self.title

    @property
    def more_is_better(self) -> bool:
        return self.unit == "/s"


def _load(do: str, *, follower: bool = False, **order: Any) -> Measure:
    """Return a measurement that generates load on the leader, or on a follower."""

    def measure(group: Group, plan: Plan) -> Figure:
        at = _follower(group) if follower else group.leader()
        before = _costs(group)
        if plan.spread and isinstance(group, Embedded) and order.get("callers", 1) >= len(group.running):
            result = _spread(group, do, seconds=plan.seconds, **order)
        else:
            result = from_json(group.ask(at, do, seconds=plan.seconds, **order))
        return _rate_and_costs(group, result, before)

    return measure


def _rate_and_costs(group: Group, result: Result, before: tuple[float | None, float | None]) -> Figure:
    if not len(result.took):
        raise Failed("No call succeeded.")
    costs = [
        None if earlier is None or later is None else (later - earlier) / len(result.took)
        for earlier, later in zip(before, _costs(group), strict=True)
    ]
    return Figure(result.rate, result, *costs)


def _all_workers(call: str, *, low_rate: bool = False) -> Measure:
    """Measure the throughput of all workers, or their median latency when they call one after another at a low rate."""

    def measure(group: Group, plan: Plan) -> Figure:
        # Consecutive calls come from different hosts, so that even a short round includes the leader and the followers.
        workers = [
            pair for row in zip(*group.workers.values(), strict=True) for pair in zip(group.workers, row, strict=True)
        ]
        step, before = LOW_RATE_INTERVAL if low_rate else 0.0, _costs(group)
        start = time.time() + START_SECONDS
        order = {"call": call, "start": start, "interval": step * len(workers), "seconds": plan.seconds}
        with ThreadPoolExecutor(len(workers)) as pool:
            answers = [
                pool.submit(worker.ask, "as worker", at=at, offset=step * number, **order)
                for number, (at, worker) in enumerate(workers)
            ]
        result = joined(from_json(answer.result()) for answer in answers)
        measurement = _rate_and_costs(group, result, before)
        # The histogram is exact to within 1 %.
        if (fastest := result.took.quantile(0)) < 0.99 * group.terms.delay and not call.startswith("cached"):
            raise Failed(f"A call took only {1000 * fastest:.2f} ms, so it did not wait for a delayed round trip.")
        return replace(measurement, value=1000 * result.took.quantile(0.5)) if low_rate else measurement

    return measure


def _warm_up_workers(group: Group, plan: Plan) -> None:
    for at, workers in group.workers.items():
        for worker in workers:
            worker.ask("closed loop", at=at, call="put", callers=1, seconds=0.02)


def _script(group: Group, plan: Plan) -> Figure:
    """Measure the median time of the system's script, from the start of the interpreter to its exit."""
    # Installed packages have bytecode. A checkout may not, so the first run compiles it and is not measured.
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": str(group.directory / "pyc")}

    def run() -> float:
        began, command = time.perf_counter(), [sys.executable, "-c", group.script()]
        try:
            done = subprocess.run(
                command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=ANSWER_SECONDS
            )
        except subprocess.TimeoutExpired:
            raise Failed(f"The script did not exit within {ANSWER_SECONDS:g} s.") from None
        if done.returncode:
            raise Failed(f"The script exited with code {done.returncode}:\n{done.stderr}")
        return time.perf_counter() - began

    run()
    before, times = _children_cpu_seconds(), [run()]
    while sum(times) < plan.seconds:
        times.append(run())
    result = Result(sum(times), Histogram())
    result.took.add(times)
    return Figure(median(times), result, (_children_cpu_seconds() - before) / len(times))


def _children_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def _spread(group: Group, do: str, callers: int, **order: Any) -> Result:
    """Split the callers evenly among the member processes, and combine their results."""
    members = list(group.running)
    shares = [len(range(place, callers, len(members))) for place in range(len(members))]
    with ThreadPoolExecutor(len(members)) as waits:
        answers = waits.map(lambda at, share: group.ask(at, do, callers=share, **order), members, shares)
        return joined([from_json(answer) for answer in answers])


def _costs(group: Group) -> tuple[float | None, float | None]:
    """Return the total CPU time of all processes so far, and the average number of syncs per member."""
    times = [process.processor() for process in group.processes()]
    processor = None if None in times else sum(time for time in times if time is not None)
    try:
        return processor, sum(group.ask(member, "syncs") for member in group.running) / len(group.running)
    except NotImplementedError:
        return processor, None


def _follower(group: Group) -> str:
    leader = group.leader()
    for member in group.running:
        if member != leader:
            return member
    raise NotImplementedError("The group has no follower.")


def _paced(group: Group, plan: Plan) -> Figure:
    measurement = _load("open loop", call="put", rate=plan.rate, callers=64)(group, plan)
    assert measurement.load is not None
    return Figure(
        1000 * measurement.load.took.quantile(0.99), measurement.load, measurement.processor, measurement.syncs
    )


def _busy(threads: int, *, in_c: bool = False) -> Measure:
    """Return a measurement of the median write latency in a process with CPU-bound threads."""

    def measure(group: Group, plan: Plan) -> Figure:
        measurement = _load("in a busy host", threads=threads, in_c=in_c)(group, plan)
        assert measurement.load is not None
        return Figure(
            1000 * measurement.load.took.quantile(0.5), measurement.load, measurement.processor, measurement.syncs
        )

    return measure


def _busy_hosts(group: Group, plan: Plan) -> Figure:
    """Measure the median latency of occasional writes while each of the three members has a CPU-bound thread."""
    order = {"threads": 1, "seconds": 2 * plan.seconds}
    with ThreadPoolExecutor(len(group.running)) as waits:
        answers = waits.map(lambda at: group.ask(at, "between work", **order), group.running)
        result = joined([from_json(answer) for answer in answers])
    return Figure(1000 * result.took.quantile(0.5), result)


def _keep_busy(group: Group, plan: Plan) -> None:
    """Keep the processes busy for long enough that `coord.open` detects the load."""
    _busy_hosts(group, replace(plan, seconds=15.0))


def _gap(after: float, disturb: Callable[[Group, str], None], heal: Callable[[Group, str], None]) -> Measure:
    """Return a measurement of the longest interval without a successful write.

    Callers on a follower write from one second before the leader is disrupted until `after` seconds afterwards.
    """

    def measure(group: Group, plan: Plan) -> Figure:
        leader, at = group.leader(), _follower(group)
        order = {"call": "put", "rate": GAP_RATE, "callers": GAP_CALLERS, "seconds": GAP_BEFORE + after}
        with ThreadPoolExecutor(1) as waits:
            answer = waits.submit(group.ask, at, "open loop", **order)
            time.sleep(GAP_BEFORE)
            try:
                disturb(group, leader)
                result = from_json(answer.result())
            finally:
                heal(group, leader)
        return Figure(1000 * result.gap, result)

    return measure


def _idle(group: Group, plan: Plan) -> Figure:
    """Measure the CPU usage of an idle member."""
    members = list(group.running.values())
    seconds = 5 * plan.seconds
    before = [member.processor() for member in members]
    time.sleep(seconds)
    used = [(member.processor() or 0) - (earlier or 0) for member, earlier in zip(members, before, strict=True)]
    if None in before:
        raise NotImplementedError("Measuring CPU time requires Linux.")
    return Figure(100 * sum(used) / len(used) / seconds)


def _fill(group: Group, entries: int, keys: int) -> None:
    within = ANSWER_SECONDS + entries / SLOWEST_FILL
    group.ask(group.leader(), "fill", within=within, entries=entries, keys=keys)


def _memory(group: Group, plan: Plan) -> Figure:
    leader = group.leader()
    _fill(group, 1000, 1000)
    before = group.running[leader].memory()
    _fill(group, plan.entries, plan.entries)
    after = group.running[leader].memory()
    if before is None or after is None:
        raise NotImplementedError("Measuring memory requires /proc.")
    return Figure((after - before) / plan.entries * 1e6 / (1 << 20))


def _fill_log(group: Group, plan: Plan) -> None:
    _fill(group, plan.entries, 1000)


def _restart(group: Group, plan: Plan) -> Figure:
    """Kill all members, start them again, and write."""
    if group.lane == "M":
        raise NotImplementedError("An in-memory system loses its data in a restart.")
    members = list(group.running)
    for member in members:
        group.kill(member)
    began = time.monotonic()
    for member in members:
        group.restart(member)
    _fill(group, 1, 1)
    return Figure(time.monotonic() - began)


def _nothing(group: Group, leader: str) -> None:
    """Do nothing, because the group needs no repair."""


_IMPATIENT = Terms(patience=1.0)

#: The heading and group settings of each table for the deployed setup, by table name.
DEPLOYED = {
    "3x3": ("3 hosts with 3 workers each", Terms(workers=3, encrypted=True)),
    "3x8": ("3 hosts with 8 workers each", Terms(workers=8, encrypted=True)),
    "slow": ("3 hosts with 3 workers each, 1 ms added per round trip", Terms(workers=3, encrypted=True, delay=0.001)),
    "far": ("3 hosts with 3 workers each, 10 ms added per round trip", Terms(workers=3, encrypted=True, delay=0.01)),
}
#: The tables that differ only in their delay, and the rows that the report shows side by side for them.
NETWORK_TABLES = ("3x3", "slow", "far")
NETWORK_ROWS = ("paced-put", "paced-lock", "put", "lock", "hand-off")


def _deployed(table: str) -> dict[str, Workload]:
    row = partial(Workload, terms=DEPLOYED[table][1], prepare=_warm_up_workers, table=table, peer="etcd")
    rows = {
        "paced-put": row("put at a low rate, p50", _all_workers("put", low_rate=True), "ms"),
        "put": row("puts, all workers", _all_workers("put")),
    }
    for name, title, call, low_rate in (
        ("paced-lock", "acquire and release at a low rate, p50", "worker lock", True),
        ("lock", "acquire and release, a lock each", "worker lock", False),
        ("moving-lock", "one lock that moves between workers at a low rate, p50", "shared lock", True),
        ("hand-off", "hand-offs of one lock", "shared lock", False),
    ):
        unit = "ms" if low_rate else "/s"
        rows[name] = row(title, _all_workers(call, low_rate=low_rate), unit)
        rows[f"{name}-cached"] = row(f"{title}, cached", _all_workers(f"cached {call}", low_rate=low_rate), unit)
    if table == "3x3":
        rows["paced-read"] = row("current read at a low rate, p50", _all_workers("flag", low_rate=True), "ms")
        rows["read"] = row("current reads, all workers", _all_workers("flag"))
        rows["paced-local-read"] = row("local read at a low rate, p50", _all_workers("local flag", low_rate=True), "ms")
        rows["script"] = row("script: start, take a lock, stop", _script, "s", peer="Redis")
    return {f"{table}-{name}": workload for name, workload in rows.items()}


WORKLOADS: dict[str, Workload] = {
    "put-1": Workload("put, 1 caller", _load("closed loop", call="put", callers=1)),
    "put-16": Workload("put, 16 callers", _load("closed loop", call="put", callers=16)),
    "put-64": Workload("put, 64 callers", _load("closed loop", call="put", callers=64)),
    "put-256": Workload("put, 256 callers", _load("closed loop", call="put", callers=256)),
    "put-follower-64": Workload(
        "put, 64 callers on a follower", _load("closed loop", call="put", callers=64, follower=True)
    ),
    "put-pipelined": Workload("put, 512 under way", _load("pipelined")),
    "read-leader-1": Workload("linearizable read, 1 caller", _load("closed loop", call="read", callers=1)),
    "read-leader-64": Workload("linearizable read, 64 callers", _load("closed loop", call="read", callers=64)),
    "read-follower-1": Workload(
        "linearizable read, 1 caller on a follower", _load("closed loop", call="read", callers=1, follower=True)
    ),
    "read-follower-64": Workload(
        "linearizable read, 64 callers on a follower", _load("closed loop", call="read", callers=64, follower=True)
    ),
    "read-local": Workload("local read, 1 caller", _load("closed loop", call="local read", callers=1, follower=True)),
    "mixed": Workload("9 linearizable reads to 1 put, 64 callers", _load("closed loop", call="mixed", callers=64)),
    "lock": Workload("lock, acquire and release, 1 caller", _load("closed loop", call="own lock", callers=1)),
    "hand-off": Workload("hand-offs of one lock, 16 callers", _load("closed loop", call="shared lock", callers=16)),
    "fan-out": Workload("put told to 100 watchers, 1 caller", _load("fan out")),
    "hog": Workload("put, 16 callers, beside a thread that computes", _load("beside a hog", call="put", callers=16)),
    "busy-0": Workload("20 puts a second, median", _busy(0), "ms"),
    "busy-1": Workload("the same, 1 thread computes", _busy(1), "ms"),
    "busy-4": Workload("the same, 4 threads compute", _busy(4), "ms"),
    "busy-c": Workload("the same, 1 thread in long C calls", _busy(1, in_c=True), "ms"),
    "busy-hosts": Workload(
        "put, 1 thread computes in each of 3 hosts", _busy_hosts, "ms", terms=Terms(workers=1), prepare=_keep_busy
    ),
    "paced": Workload("paced puts, p99", _paced, "ms"),
    "idle": Workload("idle, processor time of a member", _idle, "%"),
    "leader-killed": Workload(
        "longest gap when the leader is killed", _gap(6.0, Group.kill, Group.restart), "ms", terms=_IMPATIENT
    ),
    "leader-stopped": Workload(
        "longest gap when the leader is stopped (SIGSTOP)",
        # ZooKeeper takes 10 s to notice.
        _gap(
            15.0,
            lambda group, leader: group.running[leader].signal(signal.SIGSTOP),
            lambda group, leader: group.running[leader].signal(signal.SIGCONT),
        ),
        "ms",
        terms=_IMPATIENT,
    ),
    "hand-over": Workload(
        "longest gap when the leader hands over",
        _gap(3.0, lambda group, leader: group.ask(leader, "hand over"), _nothing),
        "ms",
        terms=_IMPATIENT,
    ),
    "restart": Workload(
        "restart of all members with a long log",
        _restart,
        "s",
        terms=Terms(patience=60.0, whole_log=True),
        prepare=_fill_log,
        long=True,
    ),
    "memory": Workload("memory of a million keys", _memory, "MiB", terms=Terms(patience=60.0), long=True, once=True),
    **{name: workload for table in DEPLOYED for name, workload in _deployed(table).items()},
}
