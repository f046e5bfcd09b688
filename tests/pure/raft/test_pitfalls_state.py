"""The pitfalls from 36 to 54 that concern the Raft core: persistence, identity, snapshots and proposals."""

import pytest

from coord._consensus.raft.batch import encode_entry
from coord._consensus.raft.membership import membership_of
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    Apply,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    Propose,
    ProposeResponse,
    Refused,
    RoleChange,
    Send,
    SnapshotChunk,
    SnapshotOffer,
    SnapshotPull,
    StoreSnapshot,
    TimeoutNow,
    TransferRefused,
    Unknown,
    VoteRequest,
    VoteResponse,
)
from coord._consensus.raft.roles import FOLLOWER, LEADER, PRE_CANDIDATE
from coord._consensus.raft.settings import RaftSettings
from support.raft_cluster import (
    Cluster,
    Disk,
    Member,
    batch,
    incarnation_of,
    message,
    messages,
    roles,
    started,
)

# ---------------------------------------------------------------------------------------------------------------------
# Storage, as far as the core decides it.


def test_pitfall_36_a_single_member_commits_only_durable_entries() -> None:
    lone = Member("a", "a")
    lone.time_out()
    lone.hold_disk = True
    committed = lone.core.commit
    index = lone.propose("x")
    assert (lone.core.commit, lone.applied) == (committed, [])
    lone.propose("y")
    lone.sync(1)
    assert (lone.core.commit, lone.applied) == (index, [(index, "x")])
    lone.sync()
    assert lone.core.commit == index + 1


def test_pitfall_36_a_quorum_of_others_need_not_wait_for_the_leaders_disk() -> None:
    leader = Member("a", "abc").lead()
    leader.hold_disk = True
    index = leader.propose("x")
    leader.receive("b", AppendResponse(1, True, index, 1))
    assert leader.core.commit == index - 1
    leader.receive("c", AppendResponse(1, True, index, 1))
    assert leader.core.commit == index


def test_pitfall_43_a_commit_index_beyond_the_log_is_cut_to_it() -> None:
    disk = Disk(hard_state=HardState(1), batches=[batch(1, 1, "u", "v"), batch(1, 3, "w", "x")])
    for recorded, believed in [(9, 4), (4, 4), (3, 2), (2, 2), (1, 0)]:
        start = disk.start(membership_of({name: f"ipc://{name}" for name in "abc"}))
        start.commit = recorded
        disk.commit = recorded
        member = Member("a", "abc", disk=disk)
        assert member.core.commit == believed
        member.work()
        assert len(member.applied) == believed


def test_pitfall_45_a_leader_whose_disk_stalls_hands_over() -> None:
    leader = Member("a", "abc").lead()
    leader.hold_disk = True
    index = leader.propose("x")
    leader.acknowledged_by("b", "c")
    sent: list[Send] = []
    while leader.now < 20 and not messages(sent, TimeoutNow):
        sent = leader.wait(leader.core.settings.heartbeat)
        for peer in "bc":
            leader.receive(peer, HeartbeatResponse(1, leader.core.leading.rounds.newest, index))
    assert message(sent, TimeoutNow) == TimeoutNow(1, index)


def test_pitfall_45_a_leader_whose_disk_stalls_steps_down_if_no_member_takes_over() -> None:
    leader = Member("a", "abc").lead()
    leader.hold_disk = True
    leader.propose("x")
    for _ in range(40):
        leader.wait(leader.core.settings.heartbeat)
        if leader.core.role != LEADER:
            break
        leader.receive("b", HeartbeatResponse(1, leader.core.leading.rounds.newest, 1, disk_slow=True))
    assert leader.core.role == FOLLOWER
    assert "stalled" in leader.all(RoleChange)[-1].reason


def test_a_disk_that_waits_for_a_busy_host_has_not_stalled() -> None:
    """When the application holds the GIL, every thread is delayed, including the one that syncs."""
    leader = Member("a", "abc").lead()
    leader.hold_disk = True
    index = leader.propose("x")
    heartbeat, timeout = leader.core.settings.heartbeat, leader.core.settings.disk_stall_timeout
    late = 3 * heartbeat
    for _ in range(int(2 * timeout / (heartbeat + late))):
        leader.wait(heartbeat + late)
        for peer in "bc":
            leader.receive(peer, HeartbeatResponse(1, leader.core.leading.rounds.newest, index))
        assert not leader.core.disk_stalled()
    assert leader.core.role == LEADER and leader.core.leading.transfer_state is None


@pytest.mark.parametrize(
    ("asleep", "who_answers", "asked"), [(1.2, "c", ["c"]), (1.2, "bc", ["b"]), (1.2, "", []), (0.8, "bc", [])]
)
def test_a_repeatedly_paused_leader_hands_over_to_a_responsive_member(
    asleep: float, who_answers: str, asked: list[str]
) -> None:
    leader = Member("a", "abc").lead()
    timeout, heartbeat = leader.core.settings.election_timeout[0], leader.core.settings.heartbeat
    leader.wait(heartbeat + asleep * timeout)
    for peer in who_answers:
        leader.now += 0.001
        leader.receive(peer, HeartbeatResponse(1, leader.core.leading.rounds.newest, leader.core.log.last_index))
    sent = leader.wait(heartbeat)
    assert [send.to for send in sent if isinstance(send.message, TimeoutNow)] == asked
    assert leader.core.role == LEADER


def test_pitfall_45_a_follower_whose_disk_stalls_reports_it_and_does_not_campaign() -> None:
    follower = Member("a", "abc")
    follower.hold_disk = True
    follower.receive("b", Append(1, 0, 0, 0, 1, [batch(1, 1, "x")]))
    follower.wait(1.6)
    follower.sync(1)
    follower.receive("b", Append(1, 1, 1, 0, 2, [batch(1, 2, "y")]))
    follower.now += 1.6
    assert message(follower.receive("b", Heartbeat(1, 0, 3)), HeartbeatResponse).disk_slow
    assert follower.time_out() == []
    assert follower.core.role == FOLLOWER
    leader = Member("b", "abc").lead()
    for peer, slow in (("a", True), ("c", False)):
        leader.receive(peer, HeartbeatResponse(1, 1, 1, disk_slow=slow))
    assert leader.core.transfer_leadership(leader.now) == ""
    assert leader.core.leading.transfer_state is not None
    assert leader.core.leading.transfer_state.target == "c"


# ---------------------------------------------------------------------------------------------------------------------
# Identity.


def test_pitfall_46_a_late_request_of_another_data_directory_does_not_displace_the_member() -> None:
    voter = started(1, term=7)
    voter.receive("b", VoteRequest(8, 2, 4, pre=True))
    answer = message(voter.receive("b", VoteRequest(5, 2, 4), incarnation=999), VoteResponse)
    assert (answer.term, answer.granted, voter.core.vote) == (7, False, "")
    assert message(voter.receive("b", VoteRequest(8, 2, 4)), VoteResponse).granted
    assert (voter.core.vote, voter.core.provisional_senders) == ("b", {})


def test_pitfall_46_a_member_that_lost_its_disk_neither_votes_nor_acknowledges() -> None:
    cluster = Cluster("a", "b", "c")
    leader = cluster.elect("a")
    leader.propose("x")
    cluster.run(0.5)
    assert leader.core.membership.members["b"].incarnation == incarnation_of("b")
    before = leader.core.leading.progress["b"].match
    leader.propose("y")
    sent = leader.receive("b", AppendResponse(1, True, leader.core.log.last_index, 1), incarnation=999)
    assert leader.core.leading.progress["b"].match == before
    refusal = message(sent, Unknown)
    assert "incarnation" in refusal.reason

    asker = Member("c", "abc", disk=cluster["c"].disk)
    asker.time_out()
    asker.receive("b", VoteResponse(2, True, pre=True), incarnation=999)
    assert asker.core.role == PRE_CANDIDATE
    voter = Member("c", "abc", disk=cluster["c"].disk)
    # A member that lost its disk has an empty log. A new incarnation with a log got it from the group, as a successor.
    assert messages(voter.receive("b", VoteRequest(9, 0, 0), incarnation=999), VoteResponse) == []
    assert voter.core.term == 1

    wiped = Member("b", "abc", incarnation=999)
    wiped.receive("a", refusal)
    assert wiped.all(Refused) == [Refused("a", refusal.reason)]


def test_pitfall_46_the_first_leader_records_the_members_incarnations() -> None:
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster.run(0.5)
    for member in cluster.members.values():
        assert {name: record.incarnation for name, record in member.core.membership.members.items()} == {
            name: incarnation_of(name) for name in "abc"
        }
        assert member.core.membership_committed == member.core.history.latest_index


def test_pitfall_46_a_member_that_may_have_lost_its_vote_never_votes_or_campaigns() -> None:
    member = Member("a", "abc", damage="entry 3 is corrupt")
    assert not message(member.receive("b", VoteRequest(1, 9, 1)), VoteResponse).granted
    assert not message(member.receive("b", VoteRequest(2, 9, 1, pre=True)), VoteResponse).granted
    assert member.time_out() == []
    member.receive("b", Append(3, 0, 0, 0, 1, [batch(3, 1, "x")]))
    assert message(member.receive("b", TimeoutNow(3, 1)), TransferRefused).term == 3
    assert set(roles(member)) <= {FOLLOWER}


def test_pitfall_50_a_group_is_bootstrapped_once() -> None:
    cluster = Cluster("a", "b", "c")
    cluster.elect("a")
    cluster.run(0.5)
    number = cluster["a"].core.membership.group_number
    assert number != 0
    for name in "bca":
        cluster.run(5.0)
        cluster.elect(name)
        cluster.crash(name)
        cluster.restart(name)
    cluster.run(5.0)
    assert {member.core.membership.group_number for member in cluster.members.values()} == {number}
    # An empty member makes no entry of its own, and the others do not elect it.
    empty = Member("b", "abc", incarnation=999)
    asked = messages(empty.time_out(), VoteRequest)
    assert empty.core.log.last_index == 0
    assert messages(cluster["c"].receive("b", *asked, incarnation=999), VoteResponse) == []


# ---------------------------------------------------------------------------------------------------------------------
# Snapshots and proposals.


def snapshot_pair(count: int = 6) -> tuple[Member, Member]:
    """A leader "b" with a snapshot of several pieces, and an empty follower "a"."""
    leader = Member("b", "abc").lead()
    for number in range(count):
        leader.propose(f"{number}")
    leader.acknowledged_by("a", "c")
    leader.snapshot()
    return leader, Member("a", "abc")


def test_pitfall_53_a_piece_that_comes_twice_is_stored_once() -> None:
    leader, follower = snapshot_pair()
    assert leader.core.snapshot is not None
    offer = SnapshotOffer(1, 1, leader.core.snapshot)
    pull = message(follower.receive("b", offer), SnapshotPull)
    chunk = message(leader.receive("a", pull), SnapshotChunk)
    follower.receive("b", chunk, chunk)
    follower.receive("b", chunk)
    follower.receive("b", offer)
    assert [(piece.offset, len(piece.data)) for piece in follower.all(StoreSnapshot) if piece.data] == [(0, 8)]


def test_pitfall_53_a_lost_chunk_is_requested_again_from_the_current_offset() -> None:
    leader, follower = snapshot_pair()
    assert leader.core.snapshot is not None
    first = message(follower.receive("b", SnapshotOffer(1, 1, leader.core.snapshot)), SnapshotPull)
    second = message(follower.receive("b", message(leader.receive("a", first), SnapshotChunk)), SnapshotPull)
    assert second.offset == 8
    follower.receive("b", Heartbeat(1, 0, 2))
    assert follower.core.deadline() <= follower.now + 0.3
    assert message(follower.wait(0.3), SnapshotPull) == second
    # And a leader whose offer was lost makes it again.
    leader.core.leading.progress["a"].become_snapshot(leader.core.snapshot.index, leader.now)
    assert message(leader.wait(0.4), SnapshotOffer, to="a").meta == leader.core.snapshot


def test_pitfall_53_a_pull_without_a_leader_causes_no_wakeups() -> None:
    leader, follower = snapshot_pair()
    assert leader.core.snapshot is not None
    follower.receive("b", SnapshotOffer(1, 1, leader.core.snapshot))
    follower.wait(0.1)
    follower.core.peer_gone(follower.now, "b")
    follower.time_out()
    follower.wait(1.0)
    assert follower.core.pull is not None
    assert follower.core.deadline() > follower.now


def test_pitfall_53_a_chunk_being_stored_causes_no_wakeups() -> None:
    leader, follower = snapshot_pair()
    assert leader.core.snapshot is not None
    core = follower.core
    pull = message(follower.receive("b", SnapshotOffer(1, 1, leader.core.snapshot)), SnapshotPull)
    core.step(follower.now, "b", incarnation_of("b"), message(leader.receive("a", pull), SnapshotChunk))
    core.take()
    core.tick(follower.now + 1.0)
    assert core.deadline() > follower.now + 1.0
    assert core.take() == []
    # A chunk that cannot be stored ends the pull. The leader will offer the snapshot again.
    core.snapshot_failed(follower.now + 1.0, leader.core.snapshot.index)
    assert core.pull is None


def test_pitfall_53_an_older_snapshot_is_not_installed() -> None:
    leader, follower = snapshot_pair()
    assert leader.core.snapshot is not None
    meta = leader.core.snapshot
    follower.receive("b", Append(1, 0, 0, meta.index, 1, list(leader.disk.batches)))
    assert follower.core.commit == meta.index
    answer = message(follower.receive("b", SnapshotOffer(1, 1, meta)), AppendResponse)
    assert (answer.success, answer.index) == (True, meta.index)
    follower.core.snapshot_stored(follower.now, meta)
    follower.work()
    assert (follower.core.commit, follower.core.snapshot) == (meta.index, None)
    assert follower.applied == leader.applied


def test_pitfall_53_a_log_that_catches_up_ends_the_pull() -> None:
    leader, follower = snapshot_pair()
    assert leader.core.snapshot is not None
    follower.receive("b", SnapshotOffer(1, 1, leader.core.snapshot))
    assert follower.core.pull is not None
    follower.receive("c", Append(2, 0, 0, 99, 1, [*leader.disk.batches, batch(2, 8)]))
    assert follower.core.pull is None
    # The pull no longer prevents it from campaigning.
    assert messages(follower.time_out(), VoteRequest) != []


def test_pitfall_53_a_snapshot_transfer_delays_no_other_member() -> None:
    cluster = Cluster("a", "b", "c", settings=RaftSettings(max_append_bytes=200))
    leader = cluster.elect("a")
    cluster.partition("c")
    for round_number in range(6):
        for text in "uvw":
            leader.propose(f"{text}{round_number}")
            cluster.settle()
        leader.snapshot()
    assert leader.core.log.base > 1
    cluster.heal()

    def lose_the_pieces(sender: str, send: Send, arrives: bool) -> None:
        if isinstance(send.message, SnapshotPull):
            cluster.cut.add(("a", "c"))

    cluster.on_message = lose_the_pieces
    cluster.run(0.4)
    assert leader.core.leading.progress["c"].state == "snapshot"
    index = leader.propose("x")
    cluster.settle()
    assert leader.core.commit == index
    cluster.on_message = lambda sender, send, arrives: None
    cluster.heal()
    cluster.run(2.0)
    assert cluster["c"].applied == leader.applied
    assert leader.core.leading.progress["c"].state == "replicate"


def test_pitfall_53_an_older_snapshot_is_enough_if_the_log_continues_from_it() -> None:
    leader, _ = snapshot_pair()
    leader.propose("more")
    leader.acknowledged_by("c")
    first = leader.core.snapshot
    second = leader.snapshot()
    assert first is not None
    assert leader.core.log.base == first.index < second.index
    leader.core.leading.progress["a"].match = 0
    leader.core.leading.progress["a"].become_snapshot(second.index, leader.now)
    sent = leader.receive("a", AppendResponse(1, True, first.index, 0))
    assert message(sent, Append, to="a").prev_index == first.index


def test_pitfall_53_a_slow_pull_continues_while_its_snapshot_is_kept() -> None:
    leader, _ = snapshot_pair()
    first = leader.core.snapshot
    assert first is not None
    leader.core.leading.progress["a"].become_snapshot(first.index, leader.now)
    leader.propose("more")
    leader.acknowledged_by("c")
    second = leader.snapshot()
    # The leader stays with the snapshot that is being pulled, both for chunks and when it repeats its offer.
    piece = leader.receive("a", SnapshotPull(1, first.index, 0))
    assert message(piece, SnapshotChunk, to="a").index == first.index
    offers = messages(leader.wait(1.0), SnapshotOffer, to="a")
    assert {offer.meta.index for offer in offers} == {first.index}
    # Once it is no longer kept, there is only the newer one to offer.
    leader.propose("still more")
    leader.acknowledged_by("c")
    leader.snapshot()
    offered = leader.receive("a", SnapshotPull(1, first.index, 0))
    assert message(offered, SnapshotOffer, to="a").meta.index > second.index


def test_pitfall_54_a_refused_proposal_has_no_effect() -> None:
    follower = Member("a", "abc")
    assert follower.propose("x") == 0
    leader = Member("a", "abc", RaftSettings(max_uncommitted_bytes=100)).lead()
    taken = leader.propose("x" * 200)
    assert leader.propose("y") == 0
    assert leader.core.log.last_index == taken
    leader.acknowledged_by("b")
    assert leader.propose("y") == taken + 1


def test_pitfall_54_the_outcome_of_a_lost_proposal_follows_from_the_entry_at_its_index() -> None:
    cluster = Cluster("a", "b", "c")
    leader = cluster.elect("a")
    cluster.run(0.2)
    cluster.partition("a")
    index, term = leader.propose("lost"), leader.core.term
    cluster.run(5.0)
    cluster.leader().propose("kept")
    cluster.settle()
    cluster.heal()
    cluster.run(2.0)
    applied = [one for apply in leader.all(Apply) for one in apply.batches if one.first <= index <= one.last]
    assert [one.term > term for one in applied] == [True]
    assert "lost" not in [payload for _, payload in leader.applied]


def test_pitfall_54_forwarded_proposals_are_taken_in_order_and_once() -> None:
    leader = Member("a", "abc").lead()
    entries = [encode_entry(text.encode()) for text in "uvwx"]

    def put(number: int, count: int, stream: int = 1) -> ProposeResponse:
        sent = leader.receive("b", Propose(1, stream, number, entries[number : number + count]))
        return message(sent + leader.wait(leader.core.settings.heartbeat), ProposeResponse)

    assert put(2, 1).expected == 0
    assert put(0, 2).expected == 2
    assert put(0, 2).expected == 2
    assert put(1, 2).expected == 3
    assert put(0, 4) == ProposeResponse(1, 1, 4, True)
    assert [list(one.payloads()) for one in leader.core.log.between(2, 5)] == [[b"u", b"v"], [b"w"], [b"x"]]
    # A restarted member uses a new stream, which is numbered from 0.
    assert put(0, 1, stream=2).expected == 1
    assert leader.core.log.last_index == 6
    assert message(Member("a", "abc").receive("b", Propose(0, 1, 0, entries)), ProposeResponse).expected == 0
