"""Scenarios that inject several faults in sequence into one group, which is cheaper than a group per fault."""

from collections.abc import Callable

from real.campaigns.faults.disk_faults import UNCUT, leader_eio, rot, slow_leader
from real.campaigns.faults.harness import SMALL, Harness
from real.campaigns.faults.identity_faults import two_on_one, wiped
from real.campaigns.faults.network_faults import (
    FIVE,
    chain,
    deaf_leader,
    delay_beyond,
    halves,
    isolate_the_leader,
    quorum_loss,
)
from real.campaigns.faults.process_faults import (
    kill_all,
    kill_the_leader,
    pause_the_leader,
    pause_until_snapshot,
    power_cut,
)
from real.campaigns.faults.scenarios import scenario


def _one_after_the_other(harness: Harness, *acts: Callable[[Harness], None]) -> None:
    for act in acts:
        act(harness)
        harness.network.heal()
        harness.progress("".join(member.name for member in harness.alive), 3)


@scenario("series: processes and disks", quick=True, options={**SMALL, "fsync": "thread"})
def processes_and_disks(harness: Harness) -> None:
    # `wiped` comes last, because the wiped member does not rejoin.
    _one_after_the_other(harness, pause_until_snapshot, kill_the_leader, leader_eio, kill_all, power_cut, wiped)


@scenario("series: slow, damaged, taken", quick=True, options=UNCUT, readers=4)
def slow_damaged_taken(harness: Harness) -> None:
    _one_after_the_other(harness, slow_leader, pause_the_leader, two_on_one, rot)


@scenario("series: bad networks, through proxies", quick=True, network="proxies", readers=4)
def bad_networks(harness: Harness) -> None:
    _one_after_the_other(harness, isolate_the_leader, deaf_leader, chain, delay_beyond)


@scenario("series: halves and less", quick=True, network="cut", **FIVE)
def halves_and_less(harness: Harness) -> None:
    _one_after_the_other(harness, halves, quorum_loss)
