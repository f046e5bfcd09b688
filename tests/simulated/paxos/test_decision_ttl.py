"""Decisions with a ttl: they expire, and never early."""

import pytest

import coord
from coord._consensus.paxos import expiring
from coord._consensus.paxos.operations import UNSENT
from coord._consensus.paxos.proposer import Proposer
from coord._member.replica import member_of
from coord.testing import Group

pytestmark = pytest.mark.quick


@pytest.fixture
def group(request):
    with Group(members=getattr(request, "param", 3), virtual=True) as group:
        group["a"].register("first").get()
        group.run(1)
        yield group


def acceptor(node):
    return member_of(node._caller.loop).registers.paxos.acceptor


def holders(group, name="job"):
    """Return the running members whose acceptor has the decision's value. This sends nothing, so it repairs nothing."""
    return [node.name for node in group.running if acceptor(node).cell("d" + name)[2]]


def expiry_time(group, timeout):
    group.wait_until(lambda: not holders(group), timeout)
    return group.now


@pytest.mark.parametrize("group", [1, 3], indirect=True)
def test_a_decision_expires_soon_after_its_ttl_and_can_be_decided_again(group):
    first, second = group.running[0], group.running[-1]
    assert first.decide("job", "first", ttl=5) == "first"
    decided_at = group.now
    assert second.decide("job", "second", ttl=500) == second.decide("job", "third") == "first"
    assert 5 <= expiry_time(group, 10) - decided_at < 6
    assert (first.decided("job"), second.decided("job"), first.registers(decisions=True)) == (None, None, [])
    assert second.decide("job", "second") == first.decide("job", "first", ttl=1) == "second"
    group.run(10)
    assert len(holders(group)) == len(group.running), "the ttl of a proposal that lost has no effect"


def test_the_ttl_of_a_forgotten_decision_does_not_apply_to_the_next(group):
    follower = group.followers()[0]
    follower.decide("job", 1, ttl=3)
    group.run(1)
    assert follower.forget("job")
    follower.decide("job", 1, ttl=12)
    decided_at = group.now
    assert 12 <= expiry_time(group, 20) - decided_at < 13


def test_restarts_of_all_members_do_not_restart_the_ttl(group):
    group["a"].decide("job", 1, ttl=20)
    decided_at = group.now
    for _ in range(3):
        group.run(5)
        group.leader().config["activity"] = 1
        for name in group.names:
            group.kill(name)
        for name in group.names:
            group.restart(name)
    assert 20 <= expiry_time(group, 30) - decided_at < 15 + 20, "the last restart was after 15 s or more"


def test_a_decision_that_the_leader_missed_expires(group):
    leader, follower = group.leader(), group.followers()[0]
    group.cut(follower, leader)
    follower.decide("job", 1, ttl=2)
    group.run(0.2)
    group.heal()
    assert leader.name not in holders(group)
    expiry_time(group, 10)


def test_a_member_that_missed_a_new_decision_does_not_expire_it_by_the_old_deadline(group):
    leader, follower = group.leader(), group.followers()[0]
    follower.decide("job", "old", ttl=1)
    group.run(0.9)
    group.cut(follower, leader)
    follower.forget("job")
    follower.decide("job", "new")
    group.run(0.05)
    group.heal()
    assert expiring.expires(acceptor(leader).cell("djob")[2])
    group.run(10)
    assert [node.decided("job") for node in group.running] == ["new"] * 3
    assert not expiring.expires(acceptor(leader).cell("djob")[2])


def test_a_decision_made_while_the_leader_hangs_expires_under_the_next_leader(group):
    leader, follower = group.leader(), group.followers()[0]
    group.pause(leader)
    follower.decide("job", 1, ttl=10)
    decided_at = group.now
    group.run(8)
    group.resume(leader)
    assert 10 <= expiry_time(group, 30) - decided_at < 22


def test_only_the_leader_works_on_expiring_decisions(group, monkeypatch):
    for number in range(100):
        group["a"].decide(f"job/{number}", number, ttl=3)
    group.run(0.5)
    rounds, propose = [], Proposer._propose
    monkeypatch.setattr(Proposer, "_propose", lambda *arguments: rounds.append(propose(*arguments)))
    group.run(15)
    assert [acceptor(node).count for node in group.running] == [0] * 3
    assert len(rounds) == 100, "the deadlines were set before; each deletion takes one round"


def test_a_refused_call_is_not_repeated_when_no_time_is_left_for_the_answer(group, monkeypatch):
    times_left = []

    def refuse(kind, key, value, number, deadline):
        times_left.append(deadline - group["a"]._caller.loop.clock())
        return (UNSENT, 0, b"", 0), None

    monkeypatch.setattr(group["a"]._caller.view, "operate", refuse)
    with pytest.raises(coord.Unavailable):
        group["a"].decide("job", 1, ttl=5, timeout=0.52)
    assert min(times_left) > 0.04


@pytest.mark.parametrize("ttl", [0, -1, True, "5", float("nan"), float("inf")])
def test_an_invalid_ttl_is_rejected(ttl):
    with pytest.raises(coord.ConfigurationError, match="ttl="):
        coord.Node(registry=None).decide("job", 1, ttl=ttl)
