"""Snapshot transfer: the choice of source, the rate, and replication meanwhile (pitfalls 26 and 53)."""

from dataclasses import replace
from itertools import pairwise

import pytest

from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    Heartbeat,
    InstallSnapshot,
    RenewSnapshot,
    Send,
    SendSnapshot,
    SnapshotChunk,
    SnapshotMeta,
    SnapshotOffer,
    SnapshotPull,
    StoreSnapshot,
    Unknown,
)
from coord._consensus.raft.settings import RaftSettings
from coord._consensus.raft.snapshot_transfer import wanted
from support.raft_cluster import Cluster, Disk, Member, batch, incarnation_of, message, messages

#: The default snapshot size in these tests: three chunks of 8 bytes, and 4 more bytes.
META_SIZE = 28


def meta_of(member: Member, index: int = 3, size: int = META_SIZE) -> SnapshotMeta:
    return SnapshotMeta(index, 1, 0, member.core.membership, 0, size, bytes(32), 0)


def offered(
    members: str = "abcd", settings: RaftSettings | None = None, *, term: int = 1
) -> tuple[Member, SnapshotMeta, Send]:
    """Return a lagging member "a", the snapshot that "b" has offered it, and its first pull."""
    member = Member("a", members, settings)
    meta = meta_of(member)
    (asked,) = member.receive("b", SnapshotOffer(term, 1, meta))
    assert asked.message == SnapshotPull(term, 3, 0)
    return member, meta, asked


def chunk(offset: int, size: int = 8, *, term: int = 1, index: int = 3) -> SnapshotChunk:
    return SnapshotChunk(term, index, offset, b"x" * size)


def pulls(sends: list[Send]) -> list[tuple[str, int]]:
    return [(send.to, send.message.offset) for send in sends if isinstance(send.message, SnapshotPull)]


def behind(cluster: Cluster, name: str = "c", *, everywhere: bool = True) -> Member:
    """Make `name` lag behind the leader's compacted log, and return the leader.

    All other members take snapshots, or only the leader if `everywhere` is false.
    """
    leader = cluster.elect("a")
    cluster.partition(name)
    for text in "uv":
        for number in range(6):
            leader.propose(f"{text}{number}")
        cluster.run(0.5)
        for other in cluster.members.values():
            if other.name != name and (everywhere or other is leader):
                other.snapshot()
    assert leader.core.log.base > 1
    return leader


def served(cluster: Cluster) -> dict[str, int]:
    """Return how many chunks each member has sent."""
    return {name: len(member.all(SendSnapshot)) for name, member in cluster.members.items()}


# ---------------------------------------------------------------------------------------------------------------------
# The choice of source.


def test_a_snapshot_comes_from_a_member_that_does_not_lead() -> None:
    cluster = Cluster("a", "b", "c")
    leader = behind(cluster)
    cluster.heal()
    cluster.run(2.0)
    assert cluster["c"].applied == leader.applied
    assert len(cluster["c"].all(InstallSnapshot)) == 1
    assert served(cluster)["a"] == served(cluster)["c"] == 0
    assert served(cluster)["b"] > 5


def test_the_leader_is_asked_immediately_after_the_others_report_no_snapshot() -> None:
    cluster = Cluster("a", "b", "c", "d")
    leader = behind(cluster, everywhere=False)
    heard: list[tuple[float, str, object]] = []
    cluster.on_message = lambda sender, send, arrives: heard.append((cluster.now, sender, send.message))
    cluster.heal()
    cluster.run(2.0)
    assert cluster["c"].applied == leader.applied
    refusals = [(now, sender) for now, sender, what in heard if isinstance(what, SnapshotChunk) and not what.data]
    assert sorted(sender for _, sender in refusals) == ["b", "d"], "each is asked once, and answers"
    pieces = [now for now, sender, what in heard if isinstance(what, SnapshotChunk) and what.data]
    assert pieces[0] == refusals[0][0] == refusals[1][0], "the leader was not asked immediately"
    assert set(served(cluster)) - {name for name, count in served(cluster).items() if not count} == {"a"}


def test_a_pull_resumes_from_the_next_member_if_its_source_is_silent() -> None:
    member, _, asked = offered()
    (again,) = pulls(member.receive(asked.to, chunk(0)))
    assert again == (asked.to, 8), "the pull must stay with its first source"
    other = ({"c", "d"} - {asked.to}).pop()
    assert pulls(member.wait(0.3)) == [(other, 8)]
    assert pulls(member.wait(0.3)) == [("b", 8)], "then the leader"
    assert pulls(member.wait(0.3)) == [("b", 8)]
    assert pulls(member.receive("b", chunk(8))) == [("b", 16)]


def test_a_late_chunk_is_accepted() -> None:
    member, _, asked = offered()
    member.wait(0.3)
    member.receive(asked.to, chunk(0))
    assert [(piece.offset, len(piece.data)) for piece in member.all(StoreSnapshot)] == [(0, 0), (0, 8)]


def test_a_member_whose_process_is_gone_is_not_asked() -> None:
    for gone in "cd":
        member = Member("a", "abcd")
        member.core.peer_gone(member.now, gone)
        (asked,) = member.receive("b", SnapshotOffer(1, 1, meta_of(member)))
        assert asked.to == ({"c", "d"} - {gone}).pop()


def test_any_member_serves_chunks_regardless_of_terms() -> None:
    """Committed state is the same in every term, and the bytes are checked. Neither side changes its term."""
    cluster = Cluster("a", "b", "c")
    behind(cluster)
    giver = cluster["b"]
    meta = giver.core.snapshot
    assert meta is not None
    for term in (0, 9):
        sent = giver.receive("c", SnapshotPull(term, meta.index, 8))
        answer = message(sent, SnapshotChunk, to="c")
        assert (answer.term, answer.index, answer.offset, len(answer.data)) == (1, meta.index, 8, 8)
    assert giver.core.term == 1
    member, _, asked = offered(term=5)
    assert pulls(member.receive(asked.to, chunk(0, term=2))) == [(asked.to, 8)]
    assert (member.core.term, member.core.leader) == (5, "b")


def test_an_unknown_peer_gets_nothing() -> None:
    cluster = Cluster("a", "b", "c")
    behind(cluster)
    meta = cluster["b"].core.snapshot
    assert meta is not None
    sent = cluster["b"].receive("z", SnapshotPull(1, meta.index, 0))
    assert [type(send.message) for send in sent] == [Unknown]
    sent = cluster["b"].receive("c", SnapshotPull(1, meta.index, 0), incarnation=999)
    assert messages(sent, SnapshotChunk) == [], "another incarnation was sent a chunk"
    assert cluster["b"].all(SendSnapshot) == []


def test_an_unreadable_snapshot_is_reported_as_missing_and_retaken() -> None:
    cluster = Cluster("a", "b", "c")
    behind(cluster)
    giver = cluster["b"]
    older, newest = giver.core.older_snapshot, giver.core.snapshot
    assert older is not None and newest is not None
    giver.core.snapshot_unreadable(giver.now, "c", older.index)
    assert message(giver.work(), SnapshotChunk, to="c") == SnapshotChunk(1, older.index, 0, b"")
    assert giver.all(RenewSnapshot) == []
    assert message(giver.receive("c", SnapshotPull(1, older.index, 0)), SnapshotChunk).data == b""
    giver.core.snapshot_unreadable(giver.now, "c", newest.index)
    assert message(giver.work(), SnapshotChunk, to="c") == SnapshotChunk(1, newest.index, 0, b"")
    assert len(giver.all(RenewSnapshot)) == 1


# ---------------------------------------------------------------------------------------------------------------------
# Corrupt snapshots.


def test_bad_bytes_of_one_member_are_fetched_again_from_another() -> None:
    member, meta, asked = offered()
    for offset in (0, 8, 16):
        member.receive(asked.to, chunk(offset))
    member.core.snapshot_failed(member.now, 3, doubted=True)
    sent = member.work()
    other = ({"c", "d"} - {asked.to}).pop()
    assert pulls(sent) == [(asked.to, META_SIZE), (other, 0)], "the bad source must be notified, and another one asked"
    assert member.receive(asked.to, chunk(0)) == [], "a chunk from the bad source was accepted"
    for offset in (0, 8, 16):
        member.receive(other, chunk(offset))
    member.core.snapshot_failed(member.now, 3, doubted=True)
    assert pulls(member.work()) == [(other, META_SIZE), ("b", 0)]
    for offset in (0, 8, 16):
        member.receive("b", chunk(offset))
    member.core.snapshot_failed(member.now, 3, doubted=True)
    assert pulls(member.work()) == [("b", META_SIZE)], "no source is left"
    assert member.core.pull is None
    assert pulls(member.receive("b", SnapshotOffer(1, 1, meta)))[0][1] == 0, "a new offer must restart the pull"


def test_corrupt_bytes_from_several_sources_are_fetched_again_from_one() -> None:
    member, _, asked = offered()
    member.receive(asked.to, chunk(0))
    ((second, _),) = pulls(member.wait(0.3))
    for offset in (8, 16):
        member.receive(second, chunk(offset))
    member.core.snapshot_failed(member.now, 3, doubted=True)
    ((only, offset),) = pulls(member.work())
    assert offset == 0
    member.receive(only, chunk(0))
    others = {"b", "c", "d"} - {only}
    for other in others:
        assert member.receive(other, chunk(8)) == [], "a chunk from a second source was accepted"
    ((after, offset),) = pulls(member.wait(0.3))
    assert after in others
    assert offset == 0, "a new source must start at offset 0"


@pytest.mark.parametrize("leads", [True, False])
def test_a_source_retakes_a_snapshot_that_is_reported_as_corrupt(leads: bool) -> None:
    cluster = Cluster("a", "b", "c")
    behind(cluster)
    giver = cluster["a" if leads else "b"]
    meta = giver.core.snapshot
    assert meta is not None
    giver.receive("c", SnapshotPull(1, meta.index, meta.size))
    assert len(giver.all(RenewSnapshot)) == 1
    giver.receive("c", SnapshotPull(1, meta.index, meta.size + 1))
    assert len(giver.all(RenewSnapshot)) == 1, "an offset beyond the snapshot must be ignored"


# ---------------------------------------------------------------------------------------------------------------------
# Resuming after a change of leader or a restart.


def test_a_new_leader_with_the_same_snapshot_does_not_restart_the_pull() -> None:
    member, meta, asked = offered()
    member.receive(asked.to, chunk(0))
    sent = member.receive("c", SnapshotOffer(2, 1, meta))
    assert pulls(sent) == [], "the requested chunk is still in flight"
    assert pulls(member.receive(asked.to, chunk(8)))[0][1] == 16
    assert len([piece for piece in member.all(StoreSnapshot) if piece.offset == 0]) == 2


def test_another_leader_with_another_snapshot_is_first_asked_for_the_old_one() -> None:
    member, meta, asked = offered()
    member.receive(asked.to, chunk(0))
    newer = replace(meta, index=9, size=50)
    assert pulls(member.receive("c", SnapshotOffer(2, 1, newer))) == [("c", 8)]
    # The new leader has the old snapshot, and sends a chunk.
    assert pulls(member.receive("c", chunk(8, term=2)))[0][1] == 16
    # If it does not have the old snapshot, it offers its own again.
    member.receive("c", SnapshotOffer(2, 2, newer))
    assert member.core.pull is not None
    assert (member.core.pull.meta, member.core.pull.held) == (newer, 0)


def test_a_leader_continues_a_pull_that_started_from_another_member() -> None:
    cluster = Cluster("a", "b", "c")
    leader = behind(cluster)
    older = leader.core.older_snapshot
    assert older is not None
    leader.core.leading.progress["c"].become_snapshot(leader.core.snapshot.index, leader.now)
    assert message(leader.receive("c", SnapshotPull(1, older.index, 8)), SnapshotChunk).index == older.index
    assert message(leader.wait(0.4), SnapshotOffer, to="c").meta == older


def test_bytes_from_an_earlier_process_are_not_requested_again() -> None:
    member = Member("a", "abcd")
    meta = meta_of(member)
    core = member.core
    member.receive("b", Heartbeat(1, 0, 1))
    core.step(member.now, "b", incarnation_of("b"), SnapshotOffer(1, 1, meta))
    commands = core.take()
    assert [(what.meta, what.data) for what in commands if isinstance(what, StoreSnapshot)] == [(meta, b"")]
    assert core.pull is not None and core.pull.storing, "the pull must wait for the stored offset"
    core.snapshot_progress(member.now, 3, 16)
    assert pulls(member.work())[0][1] == 16
    # If the result is corrupt, the source of the remaining bytes is not blamed.
    member.receive("c", chunk(16, 12))
    core.snapshot_failed(member.now, 3, doubted=True)
    assert [offset for _, offset in pulls(member.work())] == [0]


# ---------------------------------------------------------------------------------------------------------------------
# The rate limit.


def test_the_receivers_setting_limits_the_rate() -> None:
    cluster = Cluster("a", "b", "c", settings=RaftSettings(snapshot_bytes_per_second=80))
    leader = behind(cluster)
    meta = leader.core.snapshot
    assert meta is not None
    came: list[tuple[float, int]] = []

    def note(sender: str, send: Send, arrives: bool) -> None:
        if isinstance(send.message, SnapshotChunk) and send.message.data:
            came.append((cluster.now, len(send.message.data)))

    cluster.on_message = note
    cluster.heal()
    cluster.run(meta.size / 80 + 1.0)
    assert cluster["c"].applied == leader.applied
    assert sum(size for _, size in came) == meta.size
    for (before, size), (after, _) in pairwise(came):
        assert after - before == pytest.approx(size / 80)


def test_without_a_rate_limit_a_pull_has_no_delays() -> None:
    cluster = Cluster("a", "b", "c")
    leader = behind(cluster)
    cluster.heal()
    cluster.run(0.2)
    begun = cluster.now
    cluster.run(0.0)
    assert cluster["c"].applied == leader.applied
    assert cluster.now == begun


def test_chunk_reads_per_iteration_are_limited_and_no_member_starves() -> None:
    names = "abcdefgh"
    leader = Member("a", names).lead()
    for number in range(6):
        leader.propose(f"{number}")
    leader.acknowledged_by(*names[1:])
    meta = leader.snapshot()
    leader.done.clear()
    for name in names[1:]:
        leader.core.step(leader.now, name, incarnation_of(name), SnapshotPull(1, meta.index, 0))
        leader.core.step(leader.now, name, incarnation_of(name), SnapshotPull(1, meta.index, 0))
    leader.work()
    first = leader.all(SendSnapshot)
    assert len(first) == 4, "too many chunks in one iteration"
    assert leader.now < leader.core.deadline() <= leader.now + 0.01, "the other members must be served soon"
    leader.wait(leader.core.deadline() - leader.now)
    leader.wait(0.001)
    asked = [command.to for command in leader.all(SendSnapshot)]
    assert set(asked) == set(names[1:])
    assert leader.core.chunk_throttle.waiting == {}


# ---------------------------------------------------------------------------------------------------------------------
# Replication during a transfer.


def test_entries_flow_to_all_others_and_then_to_the_one_that_pulled() -> None:
    cluster = Cluster("a", "b", "c", "d", settings=RaftSettings(snapshot_bytes_per_second=100))
    leader = behind(cluster)
    cluster.heal()
    cluster.run(0.5)
    assert cluster["c"].core.pull is not None
    for number in range(5):
        leader.propose(f"more{number}")
    cluster.run(0.3)
    assert cluster["c"].core.pull is not None, "the pull is over too soon for this test"
    assert cluster["b"].applied == cluster["d"].applied == leader.applied
    assert leader.applied[-1][1] == "more4"
    cluster.run(10.0)
    assert cluster["c"].applied == leader.applied
    assert len(cluster["c"].all(InstallSnapshot)) == 1


def test_several_members_pull_concurrently() -> None:
    cluster = Cluster("a", "b", "c", "d", "e")
    leader = cluster.elect("a")
    cluster.partition("d", "e")
    for text in "uv":
        for number in range(6):
            leader.propose(f"{text}{number}")
        cluster.run(0.5)
        for name in "abc":
            cluster[name].snapshot()
    cluster.heal()
    cluster.run(3.0)
    assert cluster["d"].applied == cluster["e"].applied == leader.applied
    assert served(cluster)["a"] == 0


def test_a_pull_does_not_block_appends_that_match_the_log() -> None:
    """Entries that arrive during a pull are still appended and applied."""
    member = Member("a", "abcd")
    entries = [batch(1, index, f"{index}") for index in range(1, 7)]
    member.receive("b", Append(1, 0, 0, 2, 1, entries[:2]))
    meta = meta_of(member, index=5)
    assert pulls(member.receive("b", SnapshotOffer(1, 2, meta))) != []
    answer = message(member.receive("b", Append(1, 2, 1, 4, 3, entries[2:4])), AppendResponse)
    assert (answer.success, answer.index) == (True, 4)
    assert [index for index, _ in member.applied] == [1, 2, 3, 4]
    assert member.core.pull is not None
    member.receive("b", Heartbeat(1, 4, 4))
    member.receive("b", Append(1, 4, 1, 6, 5, entries[4:]))
    assert member.core.pull is None, "the pull must end once the log has caught up"
    assert len(member.applied) == 6


def test_the_leader_does_not_replace_a_snapshot_that_is_being_pulled() -> None:
    cluster = Cluster("a", "b", "c", settings=RaftSettings(snapshot_bytes_per_second=30))
    leader = behind(cluster)
    cluster.run(4.0)
    assert not wanted(leader.core), "no lagging member has responded recently"
    cluster.heal()
    cluster.run(0.5)
    assert cluster["c"].core.pull is not None
    assert wanted(leader.core)
    assert not wanted(cluster["b"].core), "only the leader keeps a snapshot for a pull"
    # The leader stops waiting for the pull when its log grows far larger than the snapshot.
    meta = leader.core.snapshot
    assert meta is not None
    while leader.core.log.bytes_after(meta.index) < 4 * meta.size:
        leader.propose("x" * 100)
    assert not wanted(leader.core)


def test_a_leader_change_during_a_pull_stores_no_chunk_twice() -> None:
    cluster = Cluster("a", "b", "c", "d", settings=RaftSettings(snapshot_bytes_per_second=100))
    behind(cluster)
    cluster.heal()
    cluster.run(1.0)
    pull = cluster["c"].core.pull
    assert pull is not None and pull.held > 0
    held = pull.held
    cluster.crash("a")
    cluster.run(0.1)
    leader = cluster.elect("b")
    leader.propose("after")
    cluster.run(15.0)
    assert cluster["c"].applied == leader.applied
    begun = [piece for piece in cluster["c"].all(StoreSnapshot) if piece.data and piece.offset < held]
    assert len({piece.offset for piece in begun}) == len(begun), "a chunk was stored twice"


def test_a_restart_in_the_middle_of_a_pull_harms_nothing() -> None:
    cluster = Cluster("a", "b", "c", settings=RaftSettings(snapshot_bytes_per_second=100))
    leader = behind(cluster)
    cluster.heal()
    cluster.run(1.0)
    assert cluster["c"].core.pull is not None
    cluster.crash("c")
    cluster.restart("c", Disk(cluster["c"].disk.hard_state))
    cluster.run(15.0)
    assert cluster["c"].applied == leader.applied
