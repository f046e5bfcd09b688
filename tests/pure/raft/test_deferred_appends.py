"""A follower that a forwarded write does not need gets it a little later, unless something waits for that follower."""

import pytest

from coord._consensus.raft.batch import encode_entry
from coord._consensus.raft.messages import Append, Propose, ReadRequest
from coord._consensus.raft.settings import RaftSettings
from support.raft_cluster import Member, message, messages

PAUSE = RaftSettings().append_pause


def forward(leader, sender):
    """Return the followers that are sent an append because of one proposal."""
    proposal = Propose(leader.core.term, leader.core.log.last_index, 0, [encode_entry(b"x")])
    return [send.to for send in leader.receive(sender, proposal) if isinstance(send.message, Append)]


def test_the_other_follower_gets_all_writes_of_a_pause_in_one_append() -> None:
    leader = Member("a", "abc").lead()
    assert forward(leader, "b") == ["b"]
    leader.wait(PAUSE / 2)
    assert forward(leader, "b") == ["b"]
    leader.acknowledged_by("b")
    assert leader.core.deadline() == pytest.approx(leader.now + PAUSE / 2)
    append = message(leader.wait(PAUSE), Append, "c")
    assert (len(append.batches), append.commit) == (2, leader.core.log.last_index)
    assert leader.core.deadline() > leader.now + PAUSE


@pytest.mark.parametrize(
    "need",
    [
        lambda leader: forward(leader, "c"),
        lambda leader: leader.propose("the leader's own"),
        lambda leader: leader.receive("c", ReadRequest(leader.core.term, 1)),
        lambda leader: leader.core.send_commit_index(leader.now, "c"),
    ],
    ids=["its write", "a write on the leader", "a read", "a lock grant"],
)
def test_a_follower_that_is_needed_does_not_wait(need) -> None:
    leader = Member("a", "abc").lead()
    forward(leader, "b")
    leader.acknowledged_by("b")
    assert messages(leader.outbox, Append, "c") == []
    need(leader)
    leader.work()
    assert message(leader.outbox, Append, "c").batches[-1].last == leader.core.log.last_index


def test_a_later_proposal_defers_no_entry_that_is_needed() -> None:
    leader = Member("a", "abc").lead()
    leader.core.propose(leader.now, [encode_entry(b"the leader's own")])
    assert forward(leader, "b") == ["b", "c"]


def test_no_follower_waits_if_the_quorum_needs_more_than_the_proposer() -> None:
    assert forward(Member("a", "abcde").lead(), "b") == ["b", "c", "d", "e"]
