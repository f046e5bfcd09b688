"""Every allowed role transition occurs, and every other transition fails an assertion."""

from collections.abc import Callable

import pytest

from coord._consensus.raft import leader
from coord._consensus.raft.messages import Append, Heartbeat, RoleChange, TimeoutNow, VoteResponse
from coord._consensus.raft.roles import ALLOWED, CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE
from support.raft_cluster import Member, batch

ROLES = (FOLLOWER, PRE_CANDIDATE, CANDIDATE, LEADER)


def in_role(role: str) -> Member:
    member = Member("a", "abc")
    if role in (PRE_CANDIDATE, CANDIDATE, LEADER):
        member.time_out()
    if role in (CANDIDATE, LEADER):
        member.receive("b", VoteResponse(1, True, pre=True))
    if role == LEADER:
        member.receive("b", VoteResponse(1, True))
    assert member.core.role == role
    return member


def hand_over(member: Member) -> None:
    member.receive("b", Append(1, 0, 0, 0, 1, [batch(1, 1, "x")]))
    member.receive("b", TimeoutNow(1, 1))


HAPPENS: dict[tuple[str, str], Callable[[Member], object]] = {
    (FOLLOWER, FOLLOWER): lambda member: member.receive("b", Heartbeat(1, 0, 1)),
    (FOLLOWER, PRE_CANDIDATE): lambda member: member.time_out(),
    (FOLLOWER, CANDIDATE): hand_over,
    (PRE_CANDIDATE, FOLLOWER): lambda member: member.receive("b", Heartbeat(1, 0, 1)),
    (PRE_CANDIDATE, PRE_CANDIDATE): lambda member: member.time_out(),
    (PRE_CANDIDATE, CANDIDATE): lambda member: member.receive("b", VoteResponse(1, True, pre=True)),
    (CANDIDATE, FOLLOWER): lambda member: member.receive("b", Heartbeat(1, 0, 1)),
    (CANDIDATE, PRE_CANDIDATE): lambda member: member.time_out(),
    (CANDIDATE, LEADER): lambda member: member.receive("b", VoteResponse(1, True)),
    (LEADER, FOLLOWER): lambda member: member.receive("b", Heartbeat(2, 0, 1)),
}


def test_every_allowed_transition_has_a_test_case() -> None:
    assert set(HAPPENS) == {(before, after) for before, afters in ALLOWED.items() for after in afters}


@pytest.mark.parametrize(("before", "after"), list(HAPPENS))
def test_an_allowed_role_change_happens_and_is_reported(before: str, after: str) -> None:
    member = in_role(before)
    told = len(member.all(RoleChange))
    HAPPENS[before, after](member)
    assert member.core.role == after
    changes = member.all(RoleChange)[told:]
    if (before, after) != (PRE_CANDIDATE, PRE_CANDIDATE):
        assert [(change.role, change.term) for change in changes[-1:]] == [(after, member.core.term)]
        assert changes[-1].reason != ""


@pytest.mark.parametrize(
    ("before", "after"), [(before, after) for before in ROLES for after in ROLES if (before, after) not in HAPPENS]
)
def test_any_other_change_is_a_bug(before: str, after: str) -> None:
    core = in_role(before).core
    become: dict[str, Callable[[], None]] = {
        PRE_CANDIDATE: lambda: core.become_pre_candidate("a bug"),
        CANDIDATE: lambda: core.become_candidate("a bug"),
        LEADER: lambda: leader.lead(core),
    }
    with pytest.raises(AssertionError, match=f"{before} to {after}"):
        become[after]()


def test_a_single_member_leads_without_sending_messages() -> None:
    member = Member("a", "a")
    assert member.core.deadline() <= member.now
    assert member.wait(0.0) == []
    assert (member.core.role, member.core.term) == (LEADER, 1)


def test_a_second_vote_and_an_older_term_are_bugs() -> None:
    core = in_role(CANDIDATE).core
    with pytest.raises(AssertionError, match="second vote"):
        core.set_vote("b")
    with pytest.raises(AssertionError, match="term"):
        core.set_term(1)
