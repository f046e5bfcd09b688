"""The round of a read on the leader goes only to the fastest follower, unless that follower is slow to respond."""

import pytest

from coord._consensus.raft.messages import AppendResponse, Heartbeat, HeartbeatResponse
from coord._consensus.raft.settings import RaftSettings
from support.raft_cluster import Member

PAUSE, HEARTBEAT = RaftSettings().append_pause, RaftSettings().heartbeat


def respond(leader, name):
    core = leader.core
    return leader.receive(name, HeartbeatResponse(core.term, core.leading.rounds.newest, core.log.last_index))


def leader_with(names="abc", step=PAUSE / 10):
    """Return a leader whose followers have responded to a heartbeat `step` seconds apart, starting with the last."""
    leader = Member("a", names).lead()
    leader.wait(HEARTBEAT)
    for name in reversed(names[1:]):
        leader.now += step
        respond(leader, name)
    return leader


def asked(sent):
    return [send.to for send in sent if isinstance(send.message, Heartbeat)]


def test_only_the_fastest_follower_confirms_reads() -> None:
    leader = leader_with()
    for number in 1, 2:
        assert asked(leader.read(number)) == ["c"]
        leader.now += PAUSE / 10
        assert respond(leader, "c") == []
        assert leader.reads[number]
    assert leader.core.deadline() == leader.core.leading.heartbeat_due
    assert asked(leader.wait(HEARTBEAT)) == ["b", "c"]


def test_the_other_follower_is_asked_once_a_read_has_waited() -> None:
    leader = leader_with()
    due = leader.now + PAUSE
    leader.read(1)
    leader.now += PAUSE / 2
    assert asked(leader.read(2)) == ["c"]
    assert leader.core.deadline() == pytest.approx(due)
    assert asked(leader.wait(PAUSE * 0.6)) == ["b"]
    round_trip = leader.core.leading.progress["b"].round_trip
    respond(leader, "b")
    assert leader.reads[1] and leader.reads[2]
    assert leader.core.leading.progress["b"].round_trip == round_trip, "the delay counts as part of a round trip"


def test_a_silent_follower_is_no_longer_preferred() -> None:
    leader = leader_with()
    for _ in range(3):
        leader.wait(HEARTBEAT * 1.01)
        leader.now += PAUSE / 2
        respond(leader, "b")
    assert asked(leader.read(1)) == ["b"]


def test_a_read_in_the_same_iteration_takes_no_heartbeat_from_a_follower() -> None:
    leader = leader_with()
    leader.core.read(leader.now + HEARTBEAT, 1)
    assert asked(leader.wait(HEARTBEAT)) == ["b", "c"]


@pytest.mark.parametrize(("names", "step"), [("abcde", PAUSE / 10), ("abc", 2 * PAUSE)], ids=["five", "slow links"])
def test_all_followers_are_asked_if_one_is_not_enough_or_far_away(names: str, step: float) -> None:
    assert asked(leader_with(names, step).read(1)) == list(names[1:])


def test_a_round_that_was_sent_late_measures_no_round_trip_after_further_reads() -> None:
    leader = leader_with()
    core = leader.core
    leader.read(1)
    leader.now += PAUSE / 10
    respond(leader, "c")
    late, round_trip = core.leading.rounds.newest, core.leading.progress["b"].round_trip
    leader.now += HEARTBEAT / 2
    leader.propose("carries the round")
    leader.read(2)
    leader.read(3)
    leader.receive("b", AppendResponse(core.term, True, core.log.last_index, late))
    assert core.leading.progress["b"].round_trip == round_trip
    respond(leader, "c")
    leader.now += PAUSE / 10
    respond(leader, "b")
    assert len(asked(leader.read(4))) == 1, "no follower is spared again"
