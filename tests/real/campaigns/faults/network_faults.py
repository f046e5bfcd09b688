"""Scenarios with partitions of every shape, and with slow or lossy networks."""

import random
from typing import Any

from coord._platform.clock import clock
from real.campaigns.faults.harness import DEFAULTS, QUICK, SMALL, Harness
from real.campaigns.faults.scenarios import scenario
from support.namespaces import Namespaces, Proxies

FIVE: Any = {"members": "abcde", "pace": 0.02, "writers": 1, "readers": 1}
#: Twice the longest election timeout of QUICK.
WHILE = 1.2


@scenario("leader isolated", network="cut", readers=4)
def isolate_the_leader(harness: Harness) -> None:
    leader = harness.leads()
    with harness.fault():
        harness.network.isolate(leader)
        harness.progress(harness.others(leader))
        harness.until(
            lambda: harness[leader].call("status")["role"] != "leader",
            f"{leader}, which receives no messages, steps down",
        )
        harness.hold(WHILE)


@scenario("leader isolated, through proxies", network="proxies")
def isolate_the_leader_by_proxy(harness: Harness) -> None:
    isolate_the_leader(harness)


@scenario("leader isolated, default options", network="cut", options=DEFAULTS)
def isolate_the_leader_by_default(harness: Harness) -> None:
    leader = harness.leads()
    with harness.fault():
        harness.network.isolate(leader)
        harness.progress(harness.others(leader))
        harness.hold(4.0)


@scenario("follower isolated", network="cut")
def isolate_a_follower(harness: Harness) -> None:
    follower = harness.others(harness.leads())[0]
    with harness.fault():
        harness.network.isolate(follower)
        harness.progress(harness.others(follower))
        harness.hold(WHILE)


@scenario("all isolated", network="cut")
def isolate_all(harness: Harness) -> None:
    with harness.fault():
        harness.network.isolate(*harness.names)
        harness.hold(WHILE)


@scenario("halves, the leader among the fewer", network="cut", **FIVE)
def halves(harness: Harness) -> None:
    leader = harness.leads()
    fewer = leader + harness.others(leader)[0]
    with harness.fault():
        harness.network.split(fewer, harness.others(*fewer))
        harness.progress(harness.others(*fewer))
        harness.hold(WHILE)


@scenario("halves, the leader among the more", network="cut", **FIVE)
def halves_with_the_leader(harness: Harness) -> None:
    leader = harness.leads()
    fewer = harness.others(leader)[:2]
    with harness.fault():
        harness.network.split(fewer, harness.others(*fewer))
        harness.progress(harness.others(*fewer))
        harness.hold(WHILE)


@scenario("leader deaf", network="cut")
def deaf_leader(harness: Harness) -> None:
    leader = harness.leads()
    with harness.fault():
        harness.network.deafen(leader)
        harness.progress(harness.others(leader))
        harness.hold(WHILE)


@scenario("leader deaf, for good: through proxies", network="proxies")
def deaf_leader_by_proxy(harness: Harness) -> None:
    deaf_leader(harness)


@scenario("leader mute", network="cut")
def mute_leader(harness: Harness) -> None:
    leader = harness.leads()
    with harness.fault():
        harness.network.mute(leader)
        harness.progress(harness.others(leader))
        harness.hold(WHILE)


@scenario("leader mute, for good: through proxies", network="proxies")
def mute_leader_by_proxy(harness: Harness) -> None:
    mute_leader(harness)


@scenario("follower deaf, for good: through proxies", network="proxies")
def deaf_follower(harness: Harness) -> None:
    follower = harness.others(harness.leads())[0]
    with harness.fault():
        harness.network.deafen(follower)
        harness.progress(harness.others(follower))
        harness.hold(WHILE)


@scenario("quorum loss: all reach only one, not the leader", network="cut", **FIVE)
def quorum_loss(harness: Harness) -> None:
    hub = harness.others(harness.leads())[0]
    with harness.fault():
        harness.network.keep(*(hub + other for other in harness.others(hub)))
        # The old leader steps down when a majority has been silent for an election timeout.
        harness.until(
            lambda: harness[hub].call("status")["role"] == "leader", f"{hub}, which every member can reach, leads"
        )
        harness.progress(harness.names)
        harness.hold(WHILE)


@scenario("chain A-B-C, the leader at its end", network="cut")
def chain(harness: Harness) -> None:
    leader = harness.leads()
    middle, end = list(harness.others(leader))
    with harness.fault():
        harness.network.keep(leader + middle, middle + end)
        harness.progress(leader + middle)
        harness.hold(WHILE)


@scenario("chain A-B-C, the leader at its end, default options", network="cut", options=DEFAULTS)
def chain_by_default(harness: Harness) -> None:
    leader = harness.leads()
    term = harness[leader].call("status")["term"]
    middle, end = list(harness.others(leader))
    with harness.fault():
        harness.network.keep(leader + middle, middle + end)
        harness.progress(leader + middle)
        harness.hold(5.0)
        assert harness[leader].call("status")["term"] == term, "the member that cannot reach the leader deposed it"


@scenario("constrained election: all reach only one, whose log is old", network="cut", **FIVE)
def constrained_election(harness: Harness) -> None:
    leader = harness.leads()
    hub = harness.others(leader)[0]
    with harness.fault():
        harness.network.isolate(hub)
        harness.progress(harness.others(hub))
        harness.network.keep(*(hub + other for other in harness.others(hub, leader)))
        harness.hold(1.0)
        before = {name: harness[name].call("acknowledged") for name in harness.names}
        harness.hold(WHILE)
        written = sum(harness[name].call("acknowledged") - before[name] for name in harness.names)
        harness.notes.append(f"{written} writes in the last {WHILE:g} s of it")


@scenario("flapping link between leader and follower, 10 Hz", network="cut")
def flapping(harness: Harness) -> None:
    _flap(harness, 0.05, 3.0)


@scenario("flapping link between leader and follower, 1 Hz", network="cut")
def flapping_slowly(harness: Harness) -> None:
    _flap(harness, 0.5, 5.0)


def _flap(harness: Harness, half: float, seconds: float) -> None:
    leader = harness.leads()
    follower = harness.others(leader)[0]
    term = harness[leader].call("status")["term"]
    with harness.fault():
        end = clock() + seconds
        while clock() < end:
            harness.network.cut([(leader, follower), (follower, leader)])
            harness.hold(half)
            harness.network.heal()
            harness.hold(half)
        harness.progress(harness.others(follower))
    harness.progress(harness.names)
    grown = harness[harness.leads()].call("status")["term"] - term
    most = 2 + seconds / QUICK["election_timeout"][0]
    assert grown <= most, f"{grown} terms in {seconds} s: more than one for each election timeout"


@scenario("ring of majorities: each reaches only two others", network="cut", **FIVE)
def ring(harness: Harness) -> None:
    leader = harness.leads()
    order = leader + harness.others(leader)
    pairs = [order[number] + order[(number + 1) % 5] for number in range(5)]
    with harness.fault():
        harness.network.keep(*pairs)
        harness.progress(order[0] + order[1] + order[4])
        harness.hold(WHILE)


@scenario("bridge: two sides that meet in one member", network="cut", **FIVE)
def bridge(harness: Harness) -> None:
    leader = harness.leads()
    near, middle, far, farther = list(harness.others(leader))
    with harness.fault():
        harness.network.split(leader + near + middle, middle + far + farther)
        harness.progress(leader + near + middle)
        harness.hold(WHILE)


@scenario("members cut off and let back in random order", network="cut", **FIVE)
def swizzle(harness: Harness) -> None:
    rng = random.Random(5)
    with harness.fault():
        for _ in range(3):
            out: list[str] = []
            for name in rng.sample(harness.names, 3):
                out.append(name)
                harness.network.isolate(*out)
                harness.hold(0.3)
            for name in rng.sample(out, 3):
                out.remove(name)
                harness.network.isolate(*out)
                harness.hold(0.3)
            harness.progress(harness.names, 3)


@scenario("packets lost: a fifth of all, in bursts of 15 ms", network="cut", options=DEFAULTS)
def loss(harness: Harness) -> None:
    rng = random.Random(6)
    with harness.fault():
        end = clock() + 5.0
        while clock() < end:
            harness.network.cut(way for way in harness.network.ways if rng.random() < 0.2)
            harness.hold(0.015)


@scenario("delay of 20 to 200 ms each way, default options", network="proxies", options=DEFAULTS)
def delay(harness: Harness) -> None:
    assert isinstance(harness.network, Proxies)
    with harness.fault():
        harness.network.weather(delay=(0.02, 0.2))
        harness.progress(harness.names)
        harness.hold(3.0)


@scenario("delay of 20 to 200 ms each way, and the leader dies", network="proxies", options=DEFAULTS)
def delay_and_kill(harness: Harness) -> None:
    assert isinstance(harness.network, Proxies)
    leader = harness.leads()
    with harness.fault():
        harness.network.weather(delay=(0.02, 0.2))
        harness.progress(harness.names)
        harness.kill(leader)
        harness.progress(harness.others(leader))
    harness.again(leader)


@scenario("delay beyond the election timeout: 0 to 500 ms each way", network="proxies")
def delay_beyond(harness: Harness) -> None:
    """Calls may fail, but the safety checks must pass."""
    assert isinstance(harness.network, Proxies)
    with harness.fault():
        harness.network.weather(delay=(0.0, 0.5))
        harness.hold(2.0)


@scenario("all ways stall for 1 s, and all that was held arrives", network="proxies")
def stall(harness: Harness) -> None:
    with harness.fault():
        for _ in range(3):
            harness.network.cut(harness.network.ways)
            harness.hold(1.0)
            harness.network.heal()
            harness.progress(harness.names, 3)


@scenario("connections reset, 20 a second", network="proxies")
def resets(harness: Harness) -> None:
    assert isinstance(harness.network, Proxies)
    rng = random.Random(7)
    with harness.fault():
        for _ in range(60):
            harness.network.reset(rng.choice(harness.network.ways))
            harness.hold(0.05)
        harness.progress(harness.names, 3)


@scenario("1 Mbit/s and what does not fit is lost", network="namespaces", options=DEFAULTS, value_bytes=2000)
def slow_wire(harness: Harness) -> None:
    assert isinstance(harness.network, Namespaces)
    with harness.fault():
        harness.network.slow_down("1mbit")
        harness.progress(harness.names)
        harness.hold(4.0)


@scenario("1 Mbit/s, through proxies", network="proxies", options=DEFAULTS, value_bytes=2000)
def slow_proxies(harness: Harness) -> None:
    assert isinstance(harness.network, Proxies)
    with harness.fault():
        harness.network.weather(rate=125_000)
        harness.progress(harness.names)
        harness.hold(4.0)


@scenario("1 Mbit/s, and a member that needs a snapshot", network="proxies", options=SMALL, value_bytes=8000)
def slow_snapshot(harness: Harness) -> None:
    assert isinstance(harness.network, Proxies)
    follower = harness.others(harness.leads())[0]
    harness.kill(follower)
    before = harness[harness.leads()].call("status")["applied_index"]
    enough = 3 * SMALL["snapshot_entries"]
    harness.until(
        lambda: harness[harness.leads()].call("status")["applied_index"] > before + enough,
        "enough entries to compact the log",
    )
    with harness.fault():
        harness.network.weather(rate=125_000)
        harness.again(follower)
        harness.progress(harness.others(follower))
        harness.hold(3.0)


@scenario("half-open: silence until connections are given up, then healed", network="cut")
def half_open(harness: Harness) -> None:
    follower = harness.others(harness.leads())[0]
    with harness.fault():
        harness.network.isolate(follower)
        harness.hold(5.0)


@scenario("half-open: a leader dies and comes back behind the silence", network="cut")
def half_open_restart(harness: Harness) -> None:
    leader = harness.leads()
    with harness.fault():
        harness.network.isolate(leader)
        harness.kill(leader)
        harness.progress(harness.others(leader))
        harness.again(leader)
        harness.hold(0.5)
