"""The acceptance scenarios of elastic groups, on real processes. Each fails at a violation and returns measurements.

Times are measured and never asserted. Unless a scenario needs an empty fleet, it continues with the running group.
"""

import random
from collections.abc import Iterator, Sequence
from pathlib import Path

from coord._member.epoch import CLOCK_SKEW
from coord._platform.clock import clock
from real.elastic import pod_history, pod_main
from real.elastic.fleet import DEADLINE, Pod
from real.elastic.loopback import LoopbackFleet

Results = dict[str, float]


def bootstrap(fleet: LoopbackFleet) -> Results:
    """Start three pods, and wait for the first write and the first lock."""
    started = clock()
    fleet.scale(3)
    fleet.wait_writes(fleet.running)
    writable = clock()
    fleet.wait_grant()
    return {"first write (s)": round(writable - started, 2), "first lock (s)": round(clock() - started, 2)}


def roll_out(fleet: LoopbackFleet, times: int) -> Results:
    """Replace all three pods, `times` times."""
    started = clock()
    for _ in range(times):
        fleet.roll_out()
    seconds = clock() - started
    slowest_exit = fleet.slowest_exit()
    fleet.wait_members(voters=3, members=3)
    return {
        **_finish(fleet, started),
        "mean roll-out (s)": round(seconds / times, 2),
        "slowest exit (s)": slowest_exit,
    }


def scale(fleet: LoopbackFleet, steps: Sequence[int]) -> Results:
    """Scale to each number of replicas. Scaling down stops the oldest pods, which include the voters."""
    started = clock()
    for replicas in steps:
        fleet.scale(replicas)
        fleet.wait_members(voters=min(replicas, 3), members=min(replicas, 7))
        fleet.wait_writes(fleet.running)
        fleet.wait_grant()
    return {**_finish(fleet, started), "slowest exit (s)": fleet.slowest_exit()}


def terminate_all_voters(fleet: LoopbackFleet, times: int) -> Results:
    """Send SIGTERM to all three voters of six members together."""
    started = clock()
    for _ in range(times):
        fleet.scale(6)
        fleet.wait_members(voters=3, members=6)
        voters = fleet.wait(fleet.voters, "the voters")
        fleet.terminate(*voters)
        fleet.wait_exited(voters)
        fleet.wait_members(voters=3, members=3)
    return {**_finish(fleet, started), "slowest exit (s)": fleet.slowest_exit()}


def kill_voters(fleet: LoopbackFleet, times: int, period: float, rng: random.Random) -> Results:
    """Kill one voter of five members every `period` seconds, and start a pod in its place."""
    started, repairs = clock(), []
    fleet.scale(5)
    fleet.wait_members(voters=3, members=5)
    for _ in range(times):
        victim = rng.choice(fleet.wait(fleet.voters, "the voters"))
        killed = clock()
        fleet.kill(victim)
        fleet.start()
        fleet.wait_members(voters=3)
        repairs.append(clock() - killed)
        fleet.wait_ready(fleet.running)
        fleet.run_for(killed + period - clock())
    return {**_finish(fleet, started), "slowest repair (s)": round(max(repairs), 2)}


def start_with_stale_dns(fleet: LoopbackFleet, pods: int, stale: float, rng: random.Random) -> Results:
    """Start pods in an empty fleet, at random times. Each gets DNS answers that are up to `stale` seconds old.

    DNS lists the pods in a different order than they start. No record is removed, so any two answers with
    addresses overlap.
    """
    started = clock()
    for _ in range(pods):
        fleet.start(listed_after=rng.uniform(0, stale / 3), stale=rng.choice([0, rng.uniform(0, stale * 2 / 3)]))
        fleet.run_for(rng.choice([0, rng.uniform(0, stale / 4)]))
    fleet.wait_ready(fleet.running)
    ready = clock()
    fleet.wait_writes(fleet.running)
    fleet.wait_members(voters=3, members=min(pods, 7))
    return {"pods": pods, **fleet.check(), "all ready (s)": round(ready - started, 2)}


def start_beside_unreachable_group(fleet: LoopbackFleet, seconds: float) -> Results:
    """Pause all members, which stay in DNS, and start three new pods. They must wait, and join the group later."""
    old = fleet.running
    fleet.pause(*old)
    new = [fleet.start() for _ in range(3)]
    for pod in new:
        fleet.wait(lambda pod=pod: any(each.ip in fleet.why_not_ready(pod) for each in old), "a silent address's name")
    end = clock() + seconds
    while clock() < end:
        assert not [pod for pod in new if not fleet.why_not_ready(pod)], "a new pod is ready without the existing group"
        fleet.run_for(1)
    for pod in new:
        fleet.wait(lambda pod=pod: any(each.ip in fleet.log(pod) for each in old), "a silent address in the log")
    fleet.resume(*old)
    resumed = clock()
    fleet.wait_writes(fleet.running)
    joined = clock()
    fleet.wait_members(voters=3, members=6)
    return {**fleet.check(), "waited (s)": seconds, "all serve after healing (s)": round(joined - resumed, 2)}


def recreate(fleet: LoopbackFleet, times: int, first_round: int = 0) -> Results:
    """Kill all pods right after a grant, and start new ones.

    A killed process no longer calls `held()`. So in every second round the holder's pod keeps running without its
    group and without DNS, like a pod on a lost node, until the new group has granted the lock.
    """
    waits = []
    fleet.settings["hold_seconds"] = 3600.0
    for number in range(first_round, first_round + times):
        holder = max(fleet.history().holds, key=lambda hold: hold.first).holder
        survivors = [pod for pod in fleet.running if number % 2 and holder.startswith(f"{pod.name}.")]
        fleet.kill(*(pod for pod in fleet.running if pod not in survivors))
        for pod in survivors:
            fleet.cut_off_from_dns(pod)
        killed = clock()
        new = {fleet.start().name for _ in range(3)}
        fleet.wait(
            lambda new=new: any(hold.holder.partition(".")[0] in new for hold in fleet.history().holds),
            "a grant by the new group",
        )
        waits.append(clock() - killed)
        fleet.kill(*survivors)
    return {
        "holds": pod_history.check_holds(fleet.history().holds),
        "shortest wait for a lock (s)": round(min(waits), 2),
        "longest wait for a lock (s)": round(max(waits), 2),
    }


def mix_releases(fleet: LoopbackFleet, older: Path, times: int) -> Iterator[Results]:
    """Start the release in `older` in an empty fleet, and roll out this one. Then recreate the group, alternating them.

    At every step, the new pods' clocks are behind those of the previous pods by almost the permitted skew.
    """

    def switch_to(release: Path | None) -> None:
        fleet.release = release
        fleet.settings["clock_offset"] -= CLOCK_SKEW - 1

    def checked(results: Results) -> Results:
        is_older = fleet.release is not None
        for pod in fleet.running:
            assert (f"running {older}" in fleet.log(pod)) == is_older, f"{pod.name} runs the wrong release"
        return {"older release": is_older, **results}

    switch_to(older)
    yield checked(bootstrap(fleet))
    switch_to(None)
    yield checked(roll_out(fleet, 1))
    for number in range(times):
        switch_to(older if number % 2 else None)
        # In four rounds, each release starts once with a surviving holder and once without.
        yield checked(recreate(fleet, 1, first_round=number // 2))


def rest(fleet: LoopbackFleet, seconds: float) -> Results:
    """Count log entries and DNS lookups of seven members and two spares, in an empty fleet without load."""
    fleet.scale(9)
    fleet.wait_members(voters=3, members=7)
    with fleet.connect() as client:
        # The end of a new group's wait for its first lock is a log entry.
        hold = client.lock("first").acquire(timeout=DEADLINE)
        assert hold is not None, "the group granted no lock"
        hold.release()
        fleet.run_for(10)
        started, before = clock(), client.status().commit_index
        fleet.run_for(seconds)
        entries = client.status().commit_index - before
    lookups = max(sum(started < at <= started + seconds for at in fleet.lookups(pod)) for pod in fleet.running)
    assert entries == 0, f"the log grew by {entries} entries while idle"
    assert lookups <= seconds / 5 + 1, f"a pod resolved the name {lookups} times in {seconds:g} s"
    return {"log entries": entries, "most lookups by one pod": lookups}


def wait_without_majority(fleet: LoopbackFleet, seconds: float) -> Results:
    """Kill two of three pods with `on_majority_lost="wait"`, and start new ones. No pod may serve."""
    fleet.kill(*fleet.running[1:])
    killed = clock()
    for _ in range(2):
        fleet.start()
    fleet.run_for(seconds)
    history = fleet.history()
    assert not [write for write in history.writes if write.started > killed], "a write without a majority"
    pod_history.check_one_group(history.groups)
    assert all(map(fleet.why_not_ready, fleet.running)), "a pod is ready without a majority"
    return {"holds": pod_history.check_holds(history.holds), "waited (s)": seconds}


def recover_majority(fleet: LoopbackFleet, replicas: int) -> Results:
    """Kill two of three voters with `on_majority_lost="recover"`, and start pods until there are three again."""
    fleet.scale(replicas)
    fleet.wait_members(voters=3, members=replicas)
    fleet.wait_writes(fleet.running)
    victims = fleet.wait(fleet.voters, "the voters")[:2]
    survivors = [pod for pod in fleet.running if pod not in victims]
    # A member has applied the writes that were acknowledged to its own workers.
    names = {pod.name for pod in survivors}
    had = [write for write in fleet.history().writes if write.writer.partition(".")[0] in names]

    def recoveries() -> int:
        return sum("ERROR" in line and "recovered group" in line for pod in survivors for line in lines(pod))

    def lines(pod: Pod) -> list[str]:
        return fleet.log(pod).splitlines()

    before = recoveries()
    fleet.kill(*victims)
    killed = clock()
    while len(fleet.running) < 3:
        fleet.start()
    fleet.wait_writes(survivors)
    results = {"first write (s)": round(clock() - killed, 2)}
    fleet.wait_grant()
    results["first lock (s)"] = round(clock() - killed, 2)
    fleet.wait_members(voters=3, members=len(fleet.running))
    fleet.wait_writes(fleet.running)
    assert recoveries() == before + 1, "exactly one survivor must log the recovery"
    return {
        **results,
        "kept writes": pod_history.check_writes(had, fleet.stored_keys(pod_main.PREFIX)),
        "holds": pod_history.check_holds(fleet.history().holds),
    }


def _finish(fleet: LoopbackFleet, started: float) -> Results:
    """Wait until every running pod serves, run the checkers, and measure the writes since `started`."""
    fleet.wait_writes(fleet.running)
    fleet.wait_grant()
    checked, writes = fleet.check(), fleet.history().writes
    return {
        **checked,
        "longest write gap (s)": pod_history.longest_gap(writes, started),
        "slowest write (s)": pod_history.slowest_write(writes, started),
    }
