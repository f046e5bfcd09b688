"""Scenarios with killed and paused processes."""

import itertools
import random

from real.campaigns.faults.disk import cut_power
from real.campaigns.faults.harness import DEFAULTS, QUICK, SMALL, Harness
from real.campaigns.faults.scenarios import scenario
from support.waiting import MAX_WAIT

#: Twice the longest election timeout of QUICK.
LONG_PAUSE = 1.2
#: The maximum number of power cuts to try until one loses data.
CUTS_MAX = 20
#: The duration of each sync before a power cut. It is shorter than the election timeout.
SYNC_SECONDS = 0.1


@scenario("kill -9 of the leader")
def kill_the_leader(harness: Harness) -> None:
    leader = harness.leads()
    with harness.fault():
        harness.kill(leader)
        harness.progress(harness.others(leader))
        harness.hold(0.5)
    harness.again(leader)


@scenario("kill -9 of a follower")
def kill_a_follower(harness: Harness) -> None:
    follower = harness.others(harness.leads())[0]
    with harness.fault():
        harness.kill(follower)
        harness.progress(harness.others(follower))
        harness.hold(0.5)
    harness.again(follower)


@scenario("kill -9 of all, and restart", options=SMALL)
def kill_all(harness: Harness) -> None:
    with harness.fault():
        harness.kill(*harness.names)
    harness.again(*harness.names)
    harness.progress(harness.names)


@scenario("kill -9 of all, restart one after the other")
def kill_all_staggered(harness: Harness) -> None:
    with harness.fault():
        harness.kill(*harness.names)
        harness.again("a")
        harness.hold(1.0)
        harness.again("b")
        harness.progress("ab")
    harness.again("c")


@scenario("kill -9 of each leader in turn, 6 times", options=SMALL, members="abcde", pace=0.02, writers=1, readers=1)
def kill_leaders(harness: Harness) -> None:
    with harness.fault():
        for _ in range(6):
            leader = harness.leads()
            harness.kill(leader)
            harness.progress(harness.others(leader))
            harness.again(leader)
            harness.progress(leader)


@scenario("kill -9 of a minority of 5, the leader in it", members="abcde", pace=0.02, writers=1)
def kill_a_minority(harness: Harness) -> None:
    leader = harness.leads()
    dead = leader + harness.others(leader)[0]
    with harness.fault():
        harness.kill(*dead)
        harness.progress(harness.others(*dead))
    harness.again(*dead)


@scenario("kill -9 of a majority: nothing is written, local reads go on")
def kill_a_majority(harness: Harness) -> None:
    left = harness.others(harness.leads())[0]
    with harness.fault():
        harness.kill(*harness.others(left))
        harness.hold_alone(left, 2.0)
        harness[left].call("local", key="k/0/0")
        assert harness[left].call("status")["role"] != "leader", f"{left} leads without a majority"
    harness.again(*harness.others(left))


@scenario("kill -9 of the leader, default options", options=DEFAULTS)
def kill_the_leader_by_default(harness: Harness) -> None:
    kill_the_leader(harness)


@scenario("kill -9 of all, power cut: what no sync covered is gone", options={**SMALL, "fsync": "thread"})
def power_cut(harness: Harness) -> None:
    rng, lost = random.Random(1), 0
    for number in itertools.count(1):
        with harness.fault():
            # With slow syncs, there is always unsynced data.
            for name in harness.names:
                harness[name].call("disk", mode="slow", seconds=SYNC_SECONDS)
            harness.progress("a", 3)
            harness.kill(*harness.names)
            for member in harness.members.values():
                lost += cut_power(member.data_dir, member.journal, rng)
        harness.again(*harness.names)
        harness.progress(harness.names)
        if lost:
            break
        assert number < CUTS_MAX, "nothing was lost, so nothing was tested"
    harness.notes.append(f"{lost} bytes lost")


@scenario("power cut of one member at a time, 6 times", options={**SMALL, "fsync": "thread"})
def power_cuts(harness: Harness) -> None:
    rng, lost = random.Random(2), 0
    with harness.fault():
        for number in range(6):
            name = harness.leads() if number % 2 else rng.choice(harness.names)
            harness[name].call("disk", mode="slow", seconds=SYNC_SECONDS)
            harness.progress(harness.others(name), 3)
            harness.kill(name)
            lost += cut_power(harness[name].data_dir, harness[name].journal, rng)
            harness.progress(harness.others(name), 3)
            harness.again(name)
            harness.progress(name, 3)
    assert lost, "nothing was lost, so nothing was tested"
    harness.notes.append(f"{lost} bytes lost")


def _pause(harness: Harness, name: str, seconds: float, others_go_on: bool) -> None:
    with harness.fault():
        harness.pause(name)
        if others_go_on:
            harness.progress(harness.others(name))
        harness.hold(seconds)
        # Its clients immediately make linearizable reads, which must not return the data from before the pause.
        harness.resume(name)
        harness.progress(name)


@scenario("SIGSTOP of the leader beyond the election timeout", readers=4, pace=0.004)
def pause_the_leader(harness: Harness) -> None:
    _pause(harness, harness.leads(), LONG_PAUSE, True)


@scenario("SIGSTOP of the leader for 0.1 to 0.7 s, 8 times", readers=4, pace=0.004)
def pause_the_leader_often(harness: Harness) -> None:
    rng = random.Random(3)
    with harness.fault():
        for _ in range(8):
            name = harness.leads()
            harness.pause(name)
            harness.hold(rng.choice([0.1, 0.3, 0.5, 0.7]))
            harness.resume(name)
            harness.progress(name, 3)


@scenario("SIGSTOP of a follower beyond the election timeout")
def pause_a_follower(harness: Harness) -> None:
    _pause(harness, harness.others(harness.leads())[0], LONG_PAUSE, True)


@scenario("SIGSTOP of the leader for 0.5 s, default options", options=DEFAULTS)
def pause_the_leader_shortly(harness: Harness) -> None:
    _pause(harness, harness.leads(), 0.5, False)


@scenario("SIGSTOP of the leader for 6 s, default options", options=DEFAULTS, readers=4)
def pause_the_leader_by_default(harness: Harness) -> None:
    _pause(harness, harness.leads(), 6.0, True)


@scenario("SIGSTOP of a follower until it needs a snapshot", options=SMALL)
def pause_until_snapshot(harness: Harness) -> None:
    leader = harness.leads()
    follower = harness.others(leader)[0]
    with harness.fault():
        before = harness[leader].call("status")["applied_index"]
        harness.pause(follower)
        enough = before + 3 * SMALL["snapshot_entries"]
        harness.until(
            lambda: harness[leader].call("status")["applied_index"] > enough, "enough entries to compact the log"
        )
        harness.resume(follower)
        harness.progress(follower)
    assert harness[follower].call("measurements")["snapshots_installed"], f"{follower} caught up without a snapshot"


@scenario("rolling restart: each stopped, then started again", options=SMALL)
def rolling_restart(harness: Harness) -> None:
    with harness.fault():
        for name in harness.names:
            harness.leads()
            harness.out.add(name)
            harness[name].call("stop")
            harness.kill(name)
            harness.progress(harness.others(name), 3)
            harness.again(name)
            harness.progress(name, 3)


@scenario("16 threads keep the leader's interpreter busy for 5 s, default options", options=DEFAULTS)
def hog(harness: Harness) -> None:
    leader = harness.leads()
    with harness.fault():
        busy = harness[leader].ask("hog", threads=16, seconds=5.0)
        harness.progress(harness.others(leader))
        busy.result(MAX_WAIT)


@scenario("a call that holds the leader's interpreter for 5 s, default options", options=DEFAULTS)
def hold_the_interpreter(harness: Harness) -> None:
    leader = harness.leads()
    with harness.fault():
        harness.out.add(leader)
        busy = harness[leader].ask("hold_interpreter", seconds=5.0)
        harness.progress(harness.others(leader))
        busy.result(MAX_WAIT)
        harness.out.discard(leader)


@scenario("SIGSTOP of all beyond the election timeout", options=QUICK)
def pause_all(harness: Harness) -> None:
    with harness.fault():
        for name in harness.names:
            harness.pause(name)
        harness.hold(LONG_PAUSE)
        for name in harness.names:
            harness.resume(name)


@scenario("SIGSTOP of one after the other, overlapping", members="abcde", pace=0.02, writers=1, readers=1)
def pause_one_by_one(harness: Harness) -> None:
    rng = random.Random(4)
    with harness.fault():
        for _ in range(4):
            first, second = rng.sample(harness.names, 2)
            harness.pause(first)
            harness.hold(0.4)
            harness.pause(second)
            harness.hold(0.5)
            harness.resume(first)
            harness.hold(0.4)
            harness.resume(second)
        harness.progress(harness.names, 3)
