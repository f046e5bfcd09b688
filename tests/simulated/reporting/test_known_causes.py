"""A member that knows why it cannot work names that cause, and a remedy that is possible."""

import pytest

import coord.testing
from coord._coordinator.health import why_not_ready
from coord._features.calls.caller import caller_of
from coord._reporting.facts import Facts
from coord._reporting.member_problems import member_problems, why_no_commit
from coord.options import Options
from coord.testing.disk import SimDisk
from coord.testing.hardware import Hardware, StartArguments, address_of
from coord.testing.simulation import Simulation
from coord.transports.base import DOWN, LOOKUP, UP
from simulated.reporting.surveyed import Surveyed

pytestmark = pytest.mark.quick

NO_DNS = "the DNS name does not resolve"


def advice_after(*, emptied, stopped=""):
    """Return each running member's advice, after some members have lost their data and others have stopped."""
    simulation = Simulation(1, (), {}, hardware=Hardware(0.002))
    for name in "abc":
        simulation.add_place(name, name, Options(), StartArguments({one: address_of(one) for one in "abc"}))
    for name in "abc":
        simulation.start(name)
    simulation.run_until(lambda: False, 20)
    for name in emptied + stopped:
        simulation.kill(name, power=False)
    for name in emptied:
        simulation.disks[name] = SimDisk()
        simulation.start(name)
    simulation.run_until(lambda: False, 50)
    facts = [process.replica.status.facts() for process in simulation.alive()]
    return {one["member"]: " ".join(problem.advice for problem in member_problems("g", one)) for one in facts}


def test_an_emptied_majority_is_sent_to_a_recovery():
    advice = advice_after(emptied="bc")
    assert "it refuses b, c because of a new or replaced data directory" in advice["a"]
    assert "no response" not in advice["a"] and "network" not in advice["a"]
    assert "coord recover --force-new-cluster" in advice["a"]
    assert all(f"`coord member add {name} {address_of(name)}`" in advice["a"] for name in "bc")
    assert "member add a" not in advice["a"]
    assert "That needs a Raft leader" in advice["b"] and "restore a backup" in advice["b"]


def test_a_group_that_a_stopped_member_can_save_is_not_sent_to_a_recovery():
    advice = advice_after(emptied="b", stopped="c")["a"]
    assert "there is no response from c; it refuses b " in advice
    assert "Start any stopped machine" in advice and "--force-new-cluster" not in advice


@pytest.fixture
def site():
    with coord.testing.Group(virtual=True) as group:
        yield Surveyed(group)


def signal(site, name, *event):
    caller_of(site.group[name]).loop.process.queue_peer_event(*event)
    site.advance(1)


def test_a_member_that_cannot_answer_its_leader_shows_the_error_while_it_lasts(site):
    host, _ = site.followers
    site.group.cut(host, site.leader)
    signal(site, host, DOWN, site.leader)
    site.advance(20)
    assert site.problems(host) == ["notice: unknown: g"]
    assert "has no connection to Raft leader" in next(member_problems("g", site.facts(host))).text

    signal(site, host, LOOKUP, site.leader, NO_DNS)
    assert site.problems(host) == [f"critical: link: {host}"]
    assert NO_DNS in why_no_commit(site.facts(host))
    assert NO_DNS in why_not_ready(site.replica(host))
    assert Facts(members=site.facts(host)).why_outdated == "This machine cannot connect to its Raft leader."

    signal(site, host, LOOKUP, site.leader, "")
    assert site.problems(host) == ["notice: unknown: g"]
    signal(site, host, LOOKUP, site.leader, NO_DNS)
    site.group.heal()
    signal(site, host, UP, site.leader)
    site.advance(20)
    site.assert_everywhere()
    assert not site.replica(host).peer_monitor.connection_errors()


def test_a_failed_lookup_explains_a_silent_member_on_both_sides(site):
    host, other = site.followers
    for peer in site.leader, other:
        site.cut(host, peer)
        site.signal(DOWN, host, peer)
    signal(site, host, LOOKUP, other, NO_DNS)
    signal(site, site.leader, LOOKUP, host, NO_DNS)
    site.advance(10)
    assert f"cannot connect to {other}: {NO_DNS}" in why_no_commit(site.facts(host))
    assert NO_DNS in next(member_problems("g", site.facts(site.leader))).text
