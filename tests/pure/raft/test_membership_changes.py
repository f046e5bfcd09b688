"""Membership changes: joint consensus, learners, replacing lost disks, and refusals (dissertation, chapter 4)."""

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord._consensus.raft import membership_changes, state
from coord._consensus.raft.membership import (
    ADD,
    ANY,
    CHANGES,
    PROMOTE,
    REMOVE,
    REPLACE,
    MemberChange,
    MemberRecord,
    Membership,
    membership_of,
    placeholder_name,
    placeholder_of,
    read_membership,
)
from coord._consensus.raft.membership_changes import Verdict, changed_by, objection, promoted, settled
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    Halt,
    Heartbeat,
    HeartbeatResponse,
    Introduce,
    MembershipChange,
    VoteRequest,
    VoteResponse,
)
from coord._consensus.raft.quorum import LOST, PENDING, WON, held_by_all, joint_result, vote_result
from coord._consensus.raft.roles import FOLLOWER, LEADER, PRE_CANDIDATE
from pure.raft.changing_groups import ask, group, start_joiner, voters
from support.raft_cluster import Disk, Member, incarnation_of, membership_batch, messages

# ---------------------------------------------------------------------------------------------------------------------
# The steps of a change.


def test_a_new_member_joins_as_a_learner_catches_up_and_votes() -> None:
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    leader.propose("x")
    assert ask(leader, ADD, "d").index
    assert leader.core.membership.members["d"] == MemberRecord("ipc://d", ANY, voter=False, promote=True)
    cluster.run(1.0)
    assert voters(leader) == ("a", "b", "c"), "the new member is a voter before it has responded"
    joiner = start_joiner(cluster, "d")
    cluster.run(1.0)
    assert joiner.applied == leader.applied
    for member in cluster.members.values():
        assert voters(member) == ("a", "b", "c", "d")
        assert member.core.membership.outgoing == ()
        assert member.core.membership.members["d"].incarnation == incarnation_of("d")


def test_a_learner_stays_a_learner_until_it_is_promoted() -> None:
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    ask(leader, ADD, "d", learner=True)
    joiner = start_joiner(cluster, "d")
    cluster.run(10.0)
    assert voters(leader) == ("a", "b", "c")
    leader.propose("x")
    cluster.run(0.2)
    assert joiner.applied == leader.applied
    joiner.time_out()
    assert joiner.core.role == FOLLOWER, "a learner campaigns"
    cluster.run(0.5)
    assert ask(leader, PROMOTE, "d").index
    cluster.run(1.0)
    assert voters(leader) == ("a", "b", "c", "d")


def test_a_partitioned_learner_has_no_leader() -> None:
    """Otherwise it would never announce its address to a leader that dials an outdated one."""
    cluster = group("a", "b", "c")
    cluster.run(0.5)
    ask(cluster.leader(), ADD, "d", learner=True, cluster=cluster)
    learner = Member("d", "abc", cluster.settings, now=cluster.now)
    cluster.names, cluster.members["d"] = ("a", "b", "c", "d"), learner
    cluster.run(1.0)
    assert learner.core.leader == cluster.leader().name
    cluster.partition("d")
    cluster.run(2 * cluster.settings.election_timeout[1])
    assert learner.core.leader is None


def test_a_removed_member_is_notified_and_stops() -> None:
    cluster = group("a", "b", "c")
    assert ask(cluster.leader(), REMOVE, "c", cluster=cluster).index
    cluster.run(1.0)
    assert voters(cluster.leader()) == ("a", "b")
    assert cluster["c"].halted
    assert "removed 'c'" in cluster["c"].all(Halt)[0].reason
    assert "c" not in cluster.leader().core.leading.progress
    cluster.leader().propose("x")
    cluster.run(0.2)
    assert cluster["b"].applied == cluster.leader().applied


def test_pitfall_28_a_leader_that_is_removed_hands_over_and_stops() -> None:
    cluster = group("a", "b", "c")
    leader = cluster["a"]
    ask(leader, REMOVE, "a", cluster=cluster)
    cluster.run(1.0)
    successor = cluster.leader()
    assert successor.name != "a" and voters(successor) == ("b", "c")
    assert leader.halted and "removed 'a'" in leader.all(Halt)[0].reason
    assert successor.core.term == 2, "it took more than one election"


def test_a_leader_that_is_being_removed_does_not_count_itself() -> None:
    cluster = group("a", "b", "c")
    leader = cluster["a"]
    cluster.partition("a")
    ask(leader, REMOVE, "a", force=True)
    index = leader.core.log.last_index
    joint = leader.core.membership
    assert joint.quorums == (("b", "c"), ("a", "b", "c"))
    leader.receive("b", AppendResponse(1, True, index, leader.core.leading.rounds.newest))
    assert leader.core.commit < index, "committed with only one of the two remaining voters"
    leader.receive("c", AppendResponse(1, True, index, leader.core.leading.rounds.newest))
    assert leader.core.commit >= index


def test_the_successor_of_a_lost_disk_takes_its_place() -> None:
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    cluster.crash("b")
    assert ask(leader, REPLACE, "b", cluster=cluster).index
    assert leader.core.membership.placeholders == (placeholder_of("b", incarnation_of("b")),)
    assert voters(leader) == ("a", "c", placeholder_of("b", incarnation_of("b")))
    cluster.run(1.0)
    successor = start_joiner(cluster, "b", incarnation=77)
    cluster.run(1.0)
    assert voters(leader) == ("a", "b", "c")
    assert not leader.core.membership.placeholders
    assert leader.core.membership.members["b"].incarnation == 77
    assert successor.core.membership == leader.core.membership
    cluster.crash("c")
    leader.propose("x")
    cluster.run(0.3)
    assert successor.applied == leader.applied and successor.applied[-1][1] == "x"


def test_pitfall_46_the_place_of_a_lost_disk_is_kept_until_its_successor_has_the_log() -> None:
    """If the successor counted immediately, "a" and "b" would be a majority without the entries that "b" lost."""
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    ask(leader, REPLACE, "b", cluster=cluster)
    cluster.run(0.5)
    cluster.partition("c")
    before = leader.core.commit
    leader.propose("x")
    leader.receive(
        "b", AppendResponse(1, True, leader.core.log.last_index, leader.core.leading.rounds.newest), incarnation=77
    )
    assert leader.core.commit == before
    granted = Member("c", "abc", disk=cluster["c"].disk)
    granted.time_out()
    granted.receive("b", VoteResponse(2, True, pre=True), incarnation=77)
    assert granted.core.role == PRE_CANDIDATE


def test_the_old_disk_does_not_come_back_as_its_own_successor() -> None:
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    cluster.partition("b")
    ask(leader, REPLACE, "b", cluster=cluster)
    cluster.run(1.0)
    cluster.heal()
    cluster.run(6.0)
    assert leader.core.membership.members["b"].incarnation == ANY
    assert leader.core.membership.placeholders


def test_a_removed_name_may_be_added_again_with_another_disk() -> None:
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    ask(leader, REMOVE, "c", cluster=cluster)
    cluster.run(1.0)
    assert ask(leader, ADD, "c").index
    start_joiner(cluster, "c", incarnation=78)
    cluster.run(2.0)
    assert voters(leader) == ("a", "b", "c")
    assert leader.core.membership.members["c"].incarnation == 78
    assert not cluster["c"].halted, "the new member took its predecessor's removal for its own"


def test_a_new_incarnation_is_recorded_only_after_it_holds_the_membership_for_several_rounds() -> None:
    """An old data directory would stop itself once it had that membership, so the leader waits to see it survive."""
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    assert ask(leader, ADD, "d", learner=True).index
    cluster.run(1.0)
    core, newest = leader.core, leader.core.history.latest_index

    def answer(verified: int, incarnation: int) -> int:
        core.leading.rounds.begin(leader.now)
        leader.receive("d", HeartbeatResponse(core.term, core.leading.rounds.newest, verified), incarnation=incarnation)
        return core.seen.get("d", ANY)

    assert [answer(newest - 1, 77) for _ in range(5)] == [ANY] * 5, "it lacks the entry that added it"
    assert [answer(newest, 77), answer(newest, 77)] == [ANY, ANY], "it may still stop itself"
    assert [answer(newest, 78), answer(newest, 78), answer(newest, 78)] == [ANY, ANY, 78]
    assert answer(newest, 77) == 78, "another incarnation replaced the recorded one"


def test_an_initial_member_removed_before_any_contact_keeps_its_identity() -> None:
    """Its vote still counts among the outgoing voters, and must be cast only once (pitfall 46)."""
    known = {name: MemberRecord(f"ipc://{name}", incarnation_of(name)) for name in "ab"}
    before = Membership({**known, "c": MemberRecord("ipc://c")}, 7)
    member = Member("a", "abc")
    member.core.history.reset(0, before)
    member.core.membership = before
    member.receive("c", VoteRequest(1, 0, 0, pre=True), incarnation=77)
    assert member.core.seen == {"c": 77}
    member.core.history.append(1, changed_by(before, MemberChange(REMOVE, "c", 0)))
    state.on_membership_changed(member.core, before)
    assert member.core.seen == {"c": 77}


def test_three_become_five_become_three_others() -> None:
    cluster = group("a", "b", "c")
    for name in "de":
        ask(cluster.leader(), ADD, name)
        start_joiner(cluster, name)
        cluster.run(3.0)
    assert voters(cluster.leader()) == ("a", "b", "c", "d", "e")
    for name in "abc":
        if name in ("b", "c"):
            ask(cluster.leader(), ADD, {"b": "f", "c": "g"}[name])
            start_joiner(cluster, {"b": "f", "c": "g"}[name])
            cluster.run(3.0)
        assert ask(cluster.leader(), REMOVE, name, cluster=cluster).index
        cluster.run(4.0)
        assert cluster[name].halted
    assert voters(cluster.leader()) == ("d", "e", "f", "g")
    cluster.leader().propose("x")
    cluster.run(1.0)
    assert all(cluster[name].applied[-1][1] == "x" for name in "defg")


def test_pitfall_26_a_new_member_takes_a_snapshot_that_does_not_name_it() -> None:
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    for round_number in range(2):
        leader.propose(f"x{round_number}")
        cluster.run(0.2)
        leader.snapshot()
    assert leader.core.log.base > 0
    ask(leader, ADD, "d")
    joiner = start_joiner(cluster, "d")
    cluster.run(3.0)
    assert joiner.core.snapshot is not None
    assert "d" not in joiner.core.snapshot.membership.members
    assert voters(leader) == ("a", "b", "c", "d")
    assert joiner.applied == leader.applied


# ---------------------------------------------------------------------------------------------------------------------
# Refused changes.


def test_pitfall_22_no_change_before_an_entry_of_the_own_term_has_committed() -> None:
    member = Member("a", "abc")
    member.stand()
    assert member.core.role == LEADER and not member.core.is_established_leader
    verdict = ask(member, ADD, "d")
    assert verdict == Verdict(0, "a Raft leader change is in progress", again=True)
    member.acknowledged_by("b")
    member.acknowledged_by("b")
    assert ask(member, ADD, "d").index


def test_pitfall_29_a_change_applies_only_to_the_membership_it_was_based_on() -> None:
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    seen = leader.core.history.latest_index
    assert ask(leader, ADD, "d", expected=seen, learner=True).index
    cluster.run(0.5)
    again = ask(leader, ADD, "d", expected=seen, learner=True)
    assert again.index == 0 and again.again and "after this request was made" in again.reason


def test_one_change_at_a_time() -> None:
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    cluster.partition("a")
    assert ask(leader, REMOVE, "c", force=True).index
    verdict = ask(leader, ADD, "d")
    assert verdict.index == 0 and verdict.again and "c leaves" in verdict.reason


@pytest.mark.parametrize(
    ("kind", "name", "problem"),
    [
        (ADD, "b", "'b' is already a member"),
        (REMOVE, "d", "'d' is not a member. The members are a, b, c"),
        (PROMOTE, "d", "'d' is not a member"),
        (REPLACE, "d", "'d' is not a member"),
        (PROMOTE, "b", "'b' is already a voter"),
    ],
)
def test_an_impossible_change_is_refused_permanently(kind: str, name: str, problem: str) -> None:
    cluster = group("a", "b", "c")
    verdict = ask(cluster.leader(), kind, name)
    assert (verdict.index, verdict.again) == (0, False)
    assert problem in verdict.reason


def test_removing_one_too_many_is_refused_unless_forced() -> None:
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    cluster.crash("c")
    cluster.run(5.0)
    verdict = ask(leader, REMOVE, "b", cluster=cluster)
    assert (verdict.index, verdict.again) == (0, False)
    assert "too few responsive voters would remain: there is no answer from c" in verdict.reason
    assert voters(leader) == ("a", "b", "c")
    assert ask(leader, REMOVE, "b", force=True).index


def test_a_recently_active_member_is_probed_again() -> None:
    """ "c" has just died. If "b" were removed, every quorum would need "c", and the group would be stuck."""
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    leader.propose("x")
    cluster.run(0.01)
    cluster.crash("c")
    verdict = ask(leader, REMOVE, "b", cluster=cluster)
    assert verdict.index == 0 and "no answer from c" in verdict.reason
    assert ask(leader, REMOVE, "c", cluster=cluster).index
    cluster.run(1.0)
    assert voters(leader) == ("a", "b")


def test_a_new_leader_does_not_yet_know_which_members_are_reachable() -> None:
    """A new leader assumes that it has just had contact with every member. That must not count as a response."""
    cluster = group("a", "b", "c")
    cluster.crash("a")
    cluster.crash("c")
    cluster.restart("c")
    leader = cluster.elect("b")
    assert leader.core.is_established_leader
    verdict = ask(leader, REMOVE, "c")
    assert (verdict.index, verdict.again) == (0, True)
    assert "there is no answer from a" in verdict.reason
    assert ask(leader, REMOVE, "a", cluster=cluster).index


def test_the_last_voter_stays() -> None:
    member = Member("a", "a")
    member.wait(0.1)
    member.wait(0.1)
    assert "the last voter" in ask(member, REMOVE, "a").reason
    two = Membership({"a": MemberRecord("x", 1), "b": MemberRecord("y", 2)}, 7)
    assert "That is not a majority" in objection(two, MemberChange(REPLACE, "b", 0, "y"))


def test_a_member_without_a_listen_address_cannot_be_joined() -> None:
    alone = Membership({"a": MemberRecord("", 1)}, 7)
    assert "has no listen address" in objection(alone, MemberChange(ADD, "b", 0, "y"))


# ---------------------------------------------------------------------------------------------------------------------
# Promotion.


def test_pitfall_27_a_lagging_learner_is_not_promoted() -> None:
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    ask(leader, ADD, "d")
    start_joiner(cluster, "d")
    cluster.members["d"].hold_disk = True
    cluster.run(5.0)
    assert voters(leader) == ("a", "b", "c")
    cluster["d"].hold_disk = False
    cluster["d"].sync()
    cluster.run(1.0)
    assert voters(leader) == ("a", "b", "c", "d")


def test_pitfall_27_catching_up_does_not_require_the_whole_log() -> None:
    """Under steady load, no follower ever has the whole log."""
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    ask(leader, ADD, "d")
    start_joiner(cluster, "d")
    cluster.members["d"].hold_disk = True
    for _ in range(40):
        leader.propose("x")
        cluster.run(0.02)
        cluster["d"].sync()
        leader.propose("y")
        cluster.run(0.02)
    assert voters(leader) == ("a", "b", "c", "d")


# ---------------------------------------------------------------------------------------------------------------------
# A membership takes effect when it is appended, and is undone by a truncation.


def test_pitfall_23_a_membership_takes_effect_when_it_is_appended() -> None:
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    cluster.partition("a")
    ask(leader, REMOVE, "c", force=True)
    assert leader.core.quorums == (("a", "b"), ("a", "b", "c"))
    follower = cluster["b"]
    batch = leader.core.log.batch_at(leader.core.log.last_index)
    follower.receive("a", Append(1, batch.first - 1, 1, 0, 1, [batch]))
    assert follower.core.quorums == leader.core.quorums


def test_pitfall_24_the_membership_follows_the_log_after_a_restart_or_truncation() -> None:
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    cluster.partition("a")
    before = leader.core.membership
    ask(leader, REMOVE, "c", force=True)
    joint = leader.core.membership
    cluster.crash("a")
    cluster.restart("a")
    assert cluster["a"].core.membership == joint, "the restart lost the membership in the log"
    cluster.elect("b")
    cluster.run(1.0)
    cluster.heal()
    cluster.run(4.0)
    assert cluster["a"].core.membership.voters == before.voters
    assert [change.committed for change in cluster["a"].all(MembershipChange)].count(False)


def test_a_lagging_follower_accepts_a_leader_that_it_does_not_know() -> None:
    cluster = group("a", "b", "c")
    cluster.partition("c")
    leader = cluster.leader()
    ask(leader, ADD, "d")
    start_joiner(cluster, "d")
    cluster.cut |= {("d", "c"), ("c", "d")}
    cluster.run(3.0)
    assert voters(leader) == ("a", "b", "c", "d")
    leader.core.transfer_leadership(leader.now, "d")
    cluster.run(1.0)
    assert cluster.leader().name == "d"
    assert any(command.to == "c" for command in cluster["d"].all(Introduce)), (
        "c needs the new leader's address to respond"
    )
    cluster.heal()
    cluster.run(4.0)
    assert cluster["c"].core.membership == cluster.leader().core.membership


def test_a_candidate_that_is_not_known_yet_gets_the_vote_it_needs() -> None:
    """Only "d" can win, and only with the vote of "c", which lacks the entry that made "d" a voter.

    The leader of the four voters is dead, and "d" has entries that "b" lacks.
    """
    cluster = group("a", "b", "c")
    leader = cluster.leader()
    cluster.partition("c")
    ask(leader, ADD, "d")
    start_joiner(cluster, "d")
    cluster.cut |= {("d", "c"), ("c", "d")}
    cluster.run(3.0)
    cluster.partition("b")
    cluster.cut |= {("d", "b"), ("b", "d")}
    leader.propose("x")
    cluster.run(0.1)
    assert cluster["d"].core.log.last_index > cluster["b"].core.log.last_index
    cluster.crash("a")
    cluster.heal()
    cluster.run(15.0)
    assert cluster.leader().name == "d"


def test_a_vote_is_for_a_disk_and_not_for_a_name() -> None:
    """ "b" was replaced, and "c" does not know that yet. Both disks may request its vote in one term."""
    cluster = group("a", "b", "c")
    voter = cluster["c"]
    voter.now += 10
    last, term = voter.core.log.last_index, voter.core.log.last_term
    assert messages(voter.receive("b", VoteRequest(5, last + 9, term), incarnation=77), VoteResponse) == [
        VoteResponse(5, True)
    ]
    assert voter.core.vote == placeholder_of("b", 77)
    assert messages(voter.receive("b", VoteRequest(5, last, term)), VoteResponse) == [VoteResponse(5, False)]
    assert messages(voter.receive("b", VoteRequest(5, last + 9, term), incarnation=77), VoteResponse) == [
        VoteResponse(5, True)
    ]
    assert voter.disk.hard_state.vote == placeholder_of("b", 77)


def test_pitfall_47_a_fresh_disk_under_an_old_name_does_not_campaign_by_an_old_membership() -> None:
    old = Membership({"c": MemberRecord("ipc://c", 5)}, 7)
    fresh = Member("c", "ab", incarnation=6)
    fresh.receive("a", Append(3, 0, 0, 1, 1, [membership_batch(1, 1, old)]))
    assert fresh.core.voters == ("c",)
    fresh.time_out()
    assert fresh.core.role == FOLLOWER


# ---------------------------------------------------------------------------------------------------------------------
# Bootstrap.


def test_pitfall_50_bootstrap_needs_all_members_or_a_majority_and_a_delay() -> None:
    member = Member("a", "abc")
    member.core.schedule_first_election(0.0)
    member.time_out()
    member.receive("b", VoteResponse(1, True, pre=True))
    assert member.core.role == PRE_CANDIDATE, "two of three members bootstrapped without the delay"
    member.receive("c", VoteResponse(1, True, pre=True))
    assert member.core.role != PRE_CANDIDATE
    late = Member("a", "abc")
    late.wait(2.0)
    late.time_out()
    late.receive("b", VoteResponse(1, True, pre=True))
    assert late.core.role != PRE_CANDIDATE, "the majority still waits for the third member"


def test_a_rejection_from_an_older_term_starts_no_bootstrap_election() -> None:
    member = Member("a", "abc")
    member.core.schedule_first_election(0.0)
    member.receive("c", VoteResponse(2, False, pre=True))
    member.time_out()
    member.core.election.wait_for_all_until = member.core.now + 1.0
    member.receive("b", VoteResponse(3, True, pre=True))
    assert member.core.role == PRE_CANDIDATE
    member.core.election.wait_for_all_until = member.core.now
    member.receive("c", VoteResponse(1, False, pre=True))
    assert (member.core.role, member.core.term) == (PRE_CANDIDATE, 2)


def test_pitfall_50_a_member_that_expects_all_waits_for_all() -> None:
    member = Member("a", "abc")
    member.core.election.expect = 3
    for _ in range(5):
        member.time_out()
        member.receive("b", VoteResponse(1, True, pre=True))
        assert member.core.role == PRE_CANDIDATE
    member.receive("c", VoteResponse(1, True, pre=True))
    assert member.core.role != PRE_CANDIDATE


# ---------------------------------------------------------------------------------------------------------------------
# Memberships as values.

NAMES = "abcde"


@st.composite
def memberships(draw: Any) -> Membership:
    """Generate a membership that results from any number of valid changes."""
    initial_members = draw(st.sampled_from(["a", NAMES]))
    membership = Membership({name: MemberRecord(f"ipc://{name}", 1) for name in initial_members}, 7, protocol=2)
    for index in range(draw(st.integers(0, 12))):
        kind, name = draw(st.sampled_from(CHANGES)), draw(st.sampled_from(NAMES))
        change = MemberChange(kind, name, 0, f"ipc://{name}{index}", draw(st.booleans()))
        if not objection(membership, change):
            membership = changed_by(membership, change)
        for other in draw(st.lists(st.sampled_from(NAMES), max_size=2)):
            record = membership.members.get(other)
            if record is not None and not record.incarnation:
                membership = membership.with_record(other, replace(membership.members[other], incarnation=index + 2))
            elif record is not None and record.promote and not membership.outgoing:
                membership = promoted(membership, other)
        if membership.outgoing and draw(st.booleans()):
            membership = settled(membership)
        elif membership.outgoing:
            break
    return membership


@given(memberships())
def test_every_reachable_membership_round_trips(membership: Membership) -> None:
    assert read_membership(membership.encode()) == membership
    assert membership.electorate()
    assert read_membership(settled(membership).encode()) == settled(membership)


@given(memberships(), st.sets(st.sampled_from(NAMES)))
def test_a_change_never_lets_two_disjoint_majorities_decide(membership: Membership, some: set[str]) -> None:
    """If a set of voters is a quorum of one membership, the remaining voters are not a quorum of the next one."""
    following = []
    if membership.outgoing:
        following.append(settled(membership))
    else:
        for name in NAMES:
            for kind in CHANGES:
                change = MemberChange(kind, name, 0, "ipc://new")
                if not objection(membership, change):
                    following.append(changed_by(membership, change))
            if name in membership.members and membership.members[name].promote:
                following.append(promoted(membership, name))
    for after in following:
        others = {*membership.voters, *after.voters, *membership.outgoing, *after.outgoing} - some
        decides = joint_result(membership.quorums, some, set()) == WON
        # A new placeholder is the replaced voter under another ID, so that voter must not count on both sides.
        others -= {one for one in after.placeholders if one not in membership.voters and placeholder_name(one) in some}
        assert not (decides and joint_result(after.quorums, others, set()) == WON), (membership, after)


@given(
    st.lists(st.sets(st.sampled_from(NAMES), min_size=1), min_size=1, max_size=2),
    st.sets(st.sampled_from(NAMES)),
    st.sets(st.sampled_from(NAMES)),
)
def test_a_joint_quorum_needs_both_majorities(quorums: list[set[str]], granted: set[str], refused: set[str]) -> None:
    refused = refused - granted
    results = [vote_result(voters, granted, refused) for voters in quorums]
    expected = LOST if LOST in results else WON if all(result == WON for result in results) else PENDING
    assert joint_result(quorums, granted, refused) == expected
    held = {name: (name in granted) * 5 for name in NAMES}
    assert (held_by_all(quorums, held.__getitem__) == 5) == all(result == WON for result in results)


def test_the_defaults_of_a_new_group() -> None:
    assert membership_of({"a": "x"}).members["a"].incarnation == ANY
    assert membership_changes.MEMBERS_MAX < 100
    assert Disk().commit == 0
    assert Heartbeat(1, 0, 0).commit == 0
