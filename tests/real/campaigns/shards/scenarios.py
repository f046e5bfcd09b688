"""The acceptance scenarios of shards, on real processes. Each fails at a violation and returns measurements.

Times are measured and never asserted. All scenarios except `start` continue with a running fleet.
"""

import os
import signal
import statistics
from collections.abc import Collection

from coord._platform.clock import clock
from coord._records.shard_layout import plan_key
from real.campaigns.measuring import cpu_seconds
from real.campaigns.shards import journal
from real.campaigns.shards.application import NAME
from real.campaigns.shards.fleet import ShardedFleet, pid_of

Results = dict[str, float]


def start(fleet: ShardedFleet) -> Results:
    """Start all hosts. A client must then see the same owners as the workers have recorded."""
    started = clock()
    fleet.start_all()
    fleet.wait_workers(fleet.size)
    runs = fleet.wait_balanced()
    owners = {item: run.pid for item, run in runs.items()}
    with fleet.connect() as client:
        shards = client.shards(NAME, count=len(runs))
        fleet.wait(
            lambda: {item: owner and pid_of(owner) for item, owner in shards.owners().items()} == owners,
            "owners() to match the journal",
        )
    return {"all owned (s)": _last_start(fleet, started), "starts": len(fleet.journal.runs)}


def first_plan(fleet: ShardedFleet) -> Results:
    """Start all hosts, and measure from the first plan until all items have owners."""
    fleet.start_all()
    writes: list[float] = []
    with fleet.connect() as client:
        client.config.watch(plan_key(NAME), initial=False, callback=lambda event: writes.append(clock()))
        assert not client.config.keys(plan_key(NAME)), "the first plan was written before it could be timed"
        fleet.wait(lambda: writes, "the first plan")
        fleet.wait_workers(fleet.size)
        runs = fleet.wait_balanced()
    first_starts: dict[int, float] = {}
    for run in fleet.journal.runs:
        first_starts.setdefault(run.item, run.started)
    return {
        "all owned after the first plan (s)": round(max(first_starts.values()) - min(writes), 2),
        "even after the first plan (s)": _last_start(fleet, min(writes)),
        "moves": len(fleet.journal.runs) - len(runs),
    }


def rest(fleet: ShardedFleet, seconds: float) -> Results:
    """Leave the fleet alone. It must add no log entry, and no work may stop."""
    before = fleet.wait_balanced()
    with fleet.connect() as client:
        fleet.run_for(1.0)  # The client's own session is a log entry.
        index, cpu = client.status().commit_index, _cpu_seconds(fleet)
        fleet.run_for(seconds)
        entries, cpu = client.status().commit_index - index, _cpu_seconds(fleet) - cpu
    assert fleet.wait_balanced() == before, "items moved at rest"
    assert not entries, f"{entries} log entries at rest"
    return {"log entries at rest": entries, "CPU of all workers (%)": round(100 * cpu / seconds, 1)}


def join(fleet: ShardedFleet) -> Results:
    """Add a worker. Only the items that it gets may move."""
    before, started = fleet.wait_balanced(), clock()
    pid = fleet.add_worker(fleet.running[0])
    joined = clock()
    after = fleet.wait_balanced()
    moved = fleet.journal.started_after(started)
    assert [run.pid for run in moved] == [pid] * (len(before) // len(fleet.workers())), f"wrong moves: {moved}"
    return {
        "moved": len(moved),
        "undisturbed": sum(after[item] is run for item, run in before.items()),
        "even after joining (s)": _last_start(fleet, joined),
        "even after the fork (s)": _last_start(fleet, started),
        **_gaps(journal.gaps(fleet.journal.runs, started)),
    }


def remove_workers(fleet: ShardedFleet, number: signal.Signals, times: int) -> Results:
    """End the oldest worker with this signal, and add another afterwards. Only the old worker's items may move.

    The oldest worker is usually the planner, and without preloading it also runs its host's member.
    """
    gaps, moves = [], []
    for left in reversed(range(times)):
        before, started = fleet.wait_balanced(), clock()
        victim = next(pid for pid in fleet.workers() if fleet.server(fleet.host_of(pid).name).startswith("fork"))
        fleet.signal_worker(victim, number)
        fleet.wait_balanced()
        moved = sorted(run.item for run in fleet.journal.started_after(started))
        assert moved == sorted(item for item, run in before.items() if run.pid == victim), f"wrong moves: {moved}"
        moves.append(len(moved))
        gaps += journal.gaps(fleet.journal.runs, started)
        if left:
            fleet.add_worker(fleet.host_of(victim))
    return {"most moved": max(moves), **_gaps(gaps)}


def kill_hosts(fleet: ShardedFleet, times: int) -> Results:
    """Kill all processes of a host of an elastic group, and start another host afterwards.

    The victims are a follower and the group's leader in alternation.
    """
    gaps: dict[str, list[float]] = {"follower": [], "leader": []}
    for number in range(times):
        fleet.wait_members(voters=3, members=3)
        fleet.wait_balanced()
        workers, leader, started = len(fleet.workers()), fleet.leader(), clock()
        victim = leader if number % 2 else next(pod for pod in fleet.running if pod is not leader)
        fleet.kill(victim)
        fleet.wait_balanced()
        gaps["leader" if number % 2 else "follower"] += journal.gaps(fleet.journal.runs, started)
        fleet.start()
        fleet.wait_workers(workers)
    return {f"longest gap, {role} (s)": round(max(values), 2) for role, values in gaps.items() if values}


def replace_workers(fleet: ShardedFleet) -> Results:
    """Replace every worker: start a new one, wait until it has joined, and stop the old one."""
    fleet.wait_balanced()
    started = clock()
    for old in fleet.workers():
        fleet.add_worker(fleet.host_of(old))
        fleet.signal_worker(old, signal.SIGTERM)
    return _after_changes(fleet, started)


def pause(fleet: ShardedFleet, seconds: float) -> Results:
    """Pause a worker for `seconds`, and at least until its items have moved. Its late writes must be refused."""
    victim = fleet.workers()[-1]
    lost = {(victim, item, run.token) for item, run in fleet.wait_balanced().items() if run.pid == victim}
    started = clock()
    fleet.signal_worker(victim, signal.SIGSTOP)
    fleet.wait_balanced()
    moved = _last_start(fleet, started)
    fleet.run_for(started + seconds - clock())
    resumed = clock()
    fleet.signal_worker(victim, signal.SIGCONT)
    fleet.wait_balanced()
    accepted = [fleet.journal.late_writes.get(key, True) for key in lost]
    assert not any(accepted), f"late writes of {lost} were not refused: {fleet.journal.late_writes}"
    return {
        "moved after (s)": moved,
        "late writes refused": len(accepted),
        "even after SIGCONT (s)": _last_start(fleet, resumed),
    }


def roll_out(fleet: ShardedFleet, times: int) -> Results:
    """Replace all hosts of an elastic group, again and again."""
    fleet.wait_balanced()
    workers, started = len(fleet.workers()), clock()
    for _ in range(times):
        fleet.roll_out()
    fleet.wait_workers(workers)
    return {**_after_changes(fleet, started), "slowest exit (s)": fleet.slowest_exit()}


def change_count(fleet: ShardedFleet, count: int) -> Results:
    """Roll out another `count`. `ShardedFleet.finish` checks that the two layouts never ran at the same time."""
    fleet.wait_balanced()
    workers, started = len(fleet.workers()), clock()
    fleet.settings["shards"]["count"] = count
    fleet.roll_out()
    fleet.wait_workers(workers)
    fleet.wait_balanced()
    last_old = max(run.ended for run in fleet.journal.runs if run.layout != count)
    first_new = min(run.started for run in fleet.journal.started_after(started) if run.layout == count)
    return {"between the layouts (s)": round(first_new - last_old, 2), "even after (s)": _last_start(fleet, started)}


def restart_gunicorn_workers(fleet: ShardedFleet) -> Results:
    """Kill a worker of each gunicorn, which replaces it. Then have each gunicorn reload, which replaces all."""
    fleet.wait_balanced()
    workers, started = len(fleet.workers()), clock()
    pods = [pod for pod in fleet.running if fleet.server(pod.name).startswith("gunicorn")]
    for pod in pods:
        fleet.signal_worker(next(pid for pid in fleet.workers() if fleet.host_of(pid) is pod), signal.SIGKILL)
        fleet.wait_workers(workers)
    results = {f"kill: {what}": value for what, value in _after_changes(fleet, started).items()}
    old, started = {pid for pid in fleet.workers() if fleet.host_of(pid) in pods}, clock()
    for pod in pods:
        os.kill(pod.main_pid, signal.SIGHUP)
    fleet.wait(lambda: old.isdisjoint(fleet.workers()), "the old workers to exit")
    fleet.wait_workers(workers)
    return results | {f"reload: {what}": value for what, value in _after_changes(fleet, started).items()}


def _after_changes(fleet: ShardedFleet, started: float) -> Results:
    fleet.wait_balanced()
    gaps = journal.gaps(fleet.journal.runs, started)
    return {"moves": len(gaps), **_gaps(gaps), "even after (s)": _last_start(fleet, started)}


def _gaps(gaps: Collection[float]) -> Results:
    """Summarize the times that items were without an owner."""
    return {"median gap (s)": round(statistics.median(gaps), 3), "longest gap (s)": round(max(gaps), 3)}


def _last_start(fleet: ShardedFleet, since: float) -> float:
    return round(max(run.started for run in fleet.journal.runs) - since, 2)


def _cpu_seconds(fleet: ShardedFleet) -> float:
    return sum(map(cpu_seconds, fleet.workers()))
