"""Followers learn of a commit with the next append, or after a short delay if there is none."""

from coord._consensus.machine.commands import WINDOW
from coord._consensus.raft.batch import encode_entry
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    Heartbeat,
    Propose,
    ProposeResponse,
    ReadRequest,
    ReadResponse,
    Send,
)
from coord._consensus.raft.settings import RaftSettings
from support.raft_cluster import Member, batch, messages

PAUSE = 0.001


def leader(settings: RaftSettings | None = None) -> Member:
    """Return a leader whose last commit was soon followed by another write, which is not committed yet."""
    member = Member("a", "abc", settings).lead()
    member.propose("one")
    member.acknowledged_by("b", "c")
    member.propose("two")
    member.outbox.clear()
    return member


def acknowledge(member: Member, peer: str = "b") -> list[Send]:
    core = member.core
    return member.receive(peer, AppendResponse(core.term, True, core.log.last_index, core.leading.rounds.newest))


def test_send_commit_index_notifies_followers_immediately() -> None:
    member = leader()
    assert acknowledge(member) == []
    member.core.send_commit_index(member.now)
    assert [heartbeat.commit for heartbeat in messages(member.core.take(), Heartbeat)] == [member.core.commit]


def test_the_next_append_carries_the_commit_index() -> None:
    member = leader()
    assert acknowledge(member) == []
    commit = member.core.commit
    member.propose("three")
    assert [append.commit for append in messages(member.outbox, Append)] == [commit, commit]
    assert messages(member.outbox, Heartbeat) == []


def test_without_an_append_the_commit_index_is_sent_after_the_pause() -> None:
    member = leader()
    assert acknowledge(member) == []
    assert member.core.deadline() <= member.now + PAUSE
    told = messages(member.wait(PAUSE), Heartbeat)
    assert [heartbeat.commit for heartbeat in told] == [member.core.commit]
    # The other follower acknowledges the entry only now.
    assert len(messages(acknowledge(member, "c"), Heartbeat)) == 1
    assert member.core.deadline() > member.now + PAUSE


def test_a_waiting_follower_gets_the_commit_index_without_the_pause() -> None:
    member = leader(RaftSettings(follower_commit=False))
    term = member.core.term
    member.receive("b", Propose(term, 7, 0, [encode_entry(b"theirs")]))
    assert len(messages(acknowledge(member), Heartbeat)) == 1

    member = leader(RaftSettings(lease_reads=True))
    assert acknowledge(member) == []
    sent = member.receive("b", ReadRequest(term, 1))
    assert [response.index for response in messages(sent, ReadResponse)] == [member.core.commit]
    assert len(messages(sent, Heartbeat)) == 1


def test_only_the_follower_with_a_waiting_caller_is_notified_immediately() -> None:
    member = leader(RaftSettings(append_pause=0.0, follower_commit=False))
    member.receive("b", Propose(1, 7, 0, [encode_entry(b"theirs")]))
    assert acknowledge(member, "c") == []
    assert [send.to for send in acknowledge(member, "b")] == ["b"]
    assert [send.to for send in member.wait(PAUSE)] == ["c"]

    member.propose("three")
    member.acknowledged_by("b", "c")
    member.core.send_commit_index(member.now, "c")
    assert [send.to for send in member.work()] == ["c"]


def test_one_response_with_the_next_heartbeat_covers_all_proposals() -> None:
    member = leader()
    for number in range(3):
        assert messages(member.receive("b", Propose(1, 7, number, [encode_entry(b"x")])), ProposeResponse) == []
    heartbeat = member.core.settings.heartbeat
    assert messages(member.wait(heartbeat), ProposeResponse, "b") == [ProposeResponse(1, 7, 3, True)]
    assert messages(member.wait(heartbeat), ProposeResponse) == []


def test_a_busy_stream_is_acknowledged_before_its_window_fills() -> None:
    member = leader()
    for number in range(WINDOW // 2):
        member.receive("b", Propose(1, 7, number, [encode_entry(b"x")]))
    assert messages(member.outbox, ProposeResponse)[-1].expected > WINDOW // 4


def test_appends_that_share_a_disk_write_share_one_response() -> None:
    follower = Member("b", "abc")
    first, second = Append(1, 0, 0, 0, 1, [batch(1, 1, "x")]), Append(1, 1, 1, 0, 2, [batch(1, 2, "y")])
    assert messages(follower.receive("a", first, second, first), AppendResponse) == [AppendResponse(1, True, 2, 2)]
