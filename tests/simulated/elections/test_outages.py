"""Who leads after an outage. The group cannot know yet which of the waiting candidates are alive."""

import pytest

import coord
from coord.testing import Group

TTL = coord.Options().session_ttl


@pytest.fixture
def group():
    with Group(virtual=True) as made:
        yield made


def campaign(group, **priorities):
    """Return a candidate in each member. The first leads, and the others wait in the given order."""
    elections = {}
    for name, priority in priorities.items():
        elections[name] = group[name].election("job", priority=priority)
        elections[name].volunteer()
        group.run(5)
    assert next(iter(elections.values())).is_leader
    return elections


def queue(group, member):
    return [(each.owner, each.priority) for each in group[member]._caller.view.lock("election:job").queue]


@pytest.mark.parametrize("seconds", [TTL + 3, 12 * TTL])
def test_the_former_leader_does_not_wait_for_a_standby_that_is_still_away(group, seconds):
    elections = campaign(group, a=0, b=0, c=0)
    token = elections["a"].leader().token
    group.partition("a", "b", "c")
    group.run(seconds)
    assert not elections["a"].is_leader
    group.partition(["a", "c"], ["b"])
    group.wait_until(lambda: elections["a"].is_leader, timeout=TTL)
    assert elections["a"].leader().token > token
    assert queue(group, "a") == [("b", 0), ("c", 0)]


def test_a_pause_of_the_raft_leader_and_the_standby_is_an_outage(group):
    raft_leader = group.leader().name
    first, second = (member.name for member in group.followers())
    elections = campaign(group, **{first: 0, second: 0})
    group.pause(raft_leader)
    group.pause(second)
    group.run(TTL + 3)
    group.resume(raft_leader)
    group.wait_until(lambda: elections[first].is_leader, timeout=TTL)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("role", ["follower", "Raft leader"])
def test_a_leader_that_was_partitioned_from_a_working_group_joins_the_end_of_the_queue(caplog, role, seed):
    with Group(virtual=True, seed=seed) as group:
        follower, standby = (member.name for member in group.followers())
        former = follower if role == "follower" else group.leader().name
        elections = campaign(group, **{former: 0, standby: 0})
        caplog.set_level("INFO", "coord.locks")
        caplog.clear()
        group.partition([former])
        group.wait_until(lambda: not elections[former].is_leader, timeout=TTL)
        group.heal()
        # The wait is shorter than the lock-delay, so the session has survived.
        group.wait_until(lambda: elections[standby].is_leader, timeout=TTL / 2)
        group.run(1)
        assert queue(group, standby) == [(former, 0)]
        assert [text[0] for text in caplog.messages if "elected leader of 'job'" in text] == [standby]


@pytest.mark.parametrize("outage_seconds", [0, 5])
def test_a_former_leader_does_not_pass_its_election_to_a_host_that_is_still_away(outage_seconds):
    with Group(members=5, virtual=True) as group:
        former, standby = (member.name for member in group.followers()[:2])
        elections = campaign(group, **{former: 0, standby: 0})
        group.partition(*group.names)
        group.run(outage_seconds)
        group.partition([former], [standby])
        group.wait_until(lambda: not elections[former].is_leader, timeout=TTL)
        group.partition([standby])
        group.wait_until(lambda: elections[former].is_leader, timeout=TTL / 2)


def test_a_lone_candidate_leads_again_after_a_partition(group):
    name = group.followers()[0].name
    election = campaign(group, **{name: 0})[name]
    group.partition([name])
    group.wait_until(lambda: not election.is_leader, timeout=TTL)
    group.heal()
    group.wait_until(lambda: election.is_leader, timeout=TTL / 2)


def test_a_higher_priority_is_still_elected_first(group):
    elections = campaign(group, a=0, b=0, c=1)
    group.partition("a", "b", "c")
    group.run(TTL + 3)
    group.heal()
    group.run(TTL)
    assert elections["c"].is_leader
    assert queue(group, "c") == [("b", 0), ("a", 0)]


def test_a_leader_that_was_replaced_joins_the_end_of_the_queue(group):
    elections = campaign(group, a=0, b=0, c=0)
    group.partition(["a"], ["b", "c"])
    group.wait_until(lambda: elections["b"].is_leader, timeout=4 * TTL)
    group.heal()
    group.run(TTL)
    assert elections["b"].is_leader
    assert queue(group, "b") == [("c", 0), ("a", 0)]


@pytest.mark.parametrize("fault", ["paused", "unhealthy", "resigned"])
def test_a_leader_that_is_unfit_or_unwilling_is_replaced(group, fault):
    elections = campaign(group, a=0, b=0, c=0)
    group.partition("a", "b", "c")
    if fault == "paused":
        group.pause("a")
    elif fault == "unhealthy":
        group["a"].session.beat(1)
    group.run(TTL + 3)
    if fault == "paused":
        group.resume("a")
    elif fault == "unhealthy":
        group["a"].session.beat(100 * TTL)
    else:
        elections["a"].close()
    group.heal()
    group.wait_until(lambda: elections["b"].is_leader, timeout=TTL)


@pytest.mark.parametrize("ending", ["returns", "hangs"])
@pytest.mark.parametrize("fault", ["unhealthy", "outage"])
def test_a_running_leader_only_call_keeps_the_lock_delay_after_a_loss(group, fault, ending):
    delay = 4 * TTL

    @group["a"].leader_only("job", lock_delay=delay)
    def work(leadership):
        successor.volunteer()
        group.run(5)
        if fault == "outage":
            group.partition("a", "b", "c")
        else:
            group["a"].session.beat(1)
        group.wait_until(leadership.stopping.is_set, timeout=2 * TTL)
        # The session survives, so the group itself applies no lock-delay.
        group.heal()
        group["a"].session.beat(100 * TTL)
        group.run(delay - 1)
        assert not successor.is_leader
        if ending == "hangs":
            group.wait_until(lambda: successor.is_leader, timeout=3)
        return "ran"

    successor = group["b"].election("job", priority=2)
    assert work() == "ran"
    group.wait_until(lambda: successor.is_leader, timeout=0.5)
