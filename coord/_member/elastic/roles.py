"""The role policy of an elastic group: a pure function that chooses the leader's next membership change.

Moving a vote is cheap and reversible, so any caught-up learner takes over as soon as a voter is leaving or has missed a
few heartbeats. A healthy voter keeps its vote, because the newest members may belong to a release that will crash.

The voter count falls below its earlier value only because a voter leaves cleanly, or because it is above the target.
Removing dead voters without successors would shrink the quorum unnoticed.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple

from coord._consensus.raft.membership import DEMOTE, PROMOTE, REMOVE
from coord._consensus.raft.quorum import majority

#: A step that transfers leadership. The other kinds of steps are membership changes.
TRANSFER = "transfer"
#: How many members a group admits beyond its voters.
EXTRA_MEMBERS = 4
#: How long a heartbeat may be unanswered before the vote moves, in multiples of the maximum election timeout.
VOTE_MOVES_AFTER = 1 / 3
#: How long a member may be unresponsive before it is presumed dead, and before it is removed even if the group has
#: room for it. Both are multiples of the maximum election timeout.
VOTER_SILENCE, LEARNER_SILENCE = 2, 10


class Leaving(IntEnum):
    """The stage of a member's graceful shutdown.

    The stage determines how much longer the member can wait for a replacement.
    """

    NO = 0
    #: It waits for a successor that is still joining or catching up.
    PATIENT = 1
    #: The group shrinks if no successor is ready.
    URGENT = 2
    #: As the last voter, it no longer waits for a host that has yet to join.
    FINAL = 3


class MemberAssessment(NamedTuple):
    """The leader's view of one member."""

    name: str
    voter: bool
    #: Higher for members that joined later.
    joined: int = 0
    #: Time since the member's last response, in multiples of the maximum election timeout.
    silence: float = 0.0
    #: It responded within the last few heartbeats, so a quorum can rely on it.
    responsive: bool = True
    #: It keeps up with the log.
    caught_up: bool = True
    #: DNS lists its address.
    listed: bool = True
    leaving: Leaving = Leaving.NO
    #: A learner whose promotion has been requested and is not complete.
    promoting: bool = False
    #: Leadership transfers to it have failed repeatedly.
    declines: bool = False
    #: How many voters the group had at its last response. A higher count now means that it has a successor.
    voters_then: int = 0
    #: A voter that has left a heartbeat unanswered for `VOTE_MOVES_AFTER`.
    missing: bool = False

    @property
    def is_silent(self) -> bool:
        return self.silence >= VOTER_SILENCE

    @property
    def stays(self) -> bool:
        return not self.leaving and not self.missing and not self.is_silent

    @property
    def is_fit(self) -> bool:
        """Whether this member is ready to become a voter or the leader."""
        return self.stays and self.responsive and self.caught_up


class RoleStep(NamedTuple):
    """A membership change or leadership transfer. `reason` is used only in log messages."""

    kind: str
    name: str
    reason: str


def next_step(members: Sequence[MemberAssessment], leader: str, target: int, spares: bool = False) -> RoleStep | None:
    """Return the next change that is needed to reach `target` voters, or None if there is nothing to do now.

    Call this only while no other change is in progress. `spares` is True if any hosts are waiting to be admitted.
    """
    newest_first = sorted(members, key=lambda member: (-member.joined, member.name))
    voters = [member for member in newest_first if member.voter]
    learners = [member for member in newest_first if not member.voter]
    for learner in learners:
        if learner.leaving:
            return RoleStep(REMOVE, learner.name, "the learner is stopping")
    if any(learner.promoting and learner.is_fit for learner in learners):
        return None
    expected = spares or any(learner.stays for learner in learners)
    return (
        _retire_replaced(voters, leader, target)
        or _promote(voters, learners, target)
        or _transfer(voters, leader)
        or _remove_silent_learner(voters, learners, target, spares)
        or _shrink(voters, leader, expected)
        or _demote_surplus(voters, leader, target)
    )


def _lacks_voters(members: Sequence[MemberAssessment], target: int) -> bool:
    """Return whether the group has fewer than `target` voters, not counting voters that are stopping or
    unresponsive."""
    return sum(member.voter and member.stays for member in members) < target


def _retire_replaced(voters: list[MemberAssessment], leader: str, target: int) -> RoleStep | None:
    """Return a step that takes the vote from an unresponsive or stopping voter whose replacement has been promoted."""
    for voter in voters:
        if voter.is_silent and len(voters) > min(target, voter.voters_then) and _has_quorum_without(voters, voter):
            return RoleStep(REMOVE, voter.name, "the voter is unresponsive and has been replaced")
    for voter in voters:
        # It may only be paused, so it keeps its data and can continue as a learner.
        if voter.missing and len(voters) > target and _has_quorum_without(voters, voter):
            return RoleStep(DEMOTE, voter.name, "the voter has missed heartbeats and has been replaced")
    for voter in voters:
        if voter.leaving and voter.name != leader and len(voters) > target and _has_quorum_without(voters, voter):
            return RoleStep(REMOVE, voter.name, "the voter is stopping and has been replaced")
    return None


def _promote(voters: list[MemberAssessment], learners: list[MemberAssessment], target: int) -> RoleStep | None:
    fit = [learner for learner in learners if learner.is_fit]
    if not fit or not _lacks_voters(voters, target):
        return None
    # DNS answers are cached for longer than a rollout takes, so being listed is only a preference.
    chosen = max(fit, key=lambda learner: learner.listed)
    return RoleStep(PROMOTE, chosen.name, f"fewer than {target} voters would remain")


def _transfer(voters: list[MemberAssessment], leader: str) -> RoleStep | None:
    """If the leader is stopping, return a step that transfers leadership to the newest eligible voter. A rolling update
    will replace that voter last."""
    if any(voter.name == leader and voter.leaving for voter in voters):
        for voter in voters:
            if voter.is_fit and not voter.declines:
                return RoleStep(TRANSFER, voter.name, "the Raft leader is stopping")
    return None


def _remove_silent_learner(
    voters: list[MemberAssessment], learners: list[MemberAssessment], target: int, spares: bool
) -> RoleStep | None:
    is_full = len(voters) + len(learners) >= target + EXTRA_MEMBERS
    blocks_successor = is_full and (spares or _lacks_voters(voters, target))
    for learner in learners:
        if learner.silence >= LEARNER_SILENCE or (learner.is_silent and blocks_successor):
            return RoleStep(REMOVE, learner.name, "the learner is unresponsive")
    return None


def _shrink(voters: list[MemberAssessment], leader: str, expected: bool) -> RoleStep | None:
    """Return a step that removes a stopping voter without replacing it. `expected` is True if a replacement may be
    ready soon."""
    leaving = [voter for voter in voters if voter.leaving >= (Leaving.URGENT if expected else Leaving.PATIENT)]
    # The leader goes last. It removes itself only if it has failed to transfer leadership to a voter that stays.
    removable = [voter for voter in leaving if voter.name != leader]
    if not removable and any(voter.stays for voter in voters):
        removable = [voter for voter in leaving if voter.leaving >= Leaving.URGENT]
    for voter in removable:
        if _has_quorum_without(voters, voter):
            return RoleStep(REMOVE, voter.name, "the voter is stopping and has no replacement")
    if leaving:
        # The leaving voter will stop anyway, and the remaining ones would never have a majority again.
        for voter in voters:
            if voter.is_silent and _has_quorum_without(voters, voter) and not _has_quorum_without(voters, leaving[0]):
                return RoleStep(
                    REMOVE, voter.name, f"the voter is unresponsive, so stopping {leaving[0].name} would break quorum"
                )
    return None


def _demote_surplus(voters: list[MemberAssessment], leader: str, target: int) -> RoleStep | None:
    if sum(voter.stays for voter in voters) <= target:
        return None
    for voter in sorted(voters, key=lambda voter: (voter.responsive, voter.listed, voter.joined)):
        if voter.name != leader and _has_quorum_without(voters, voter):
            return RoleStep(DEMOTE, voter.name, f"the group has more than {target} voters")
    return None


def _has_quorum_without(voters: list[MemberAssessment], removed: MemberAssessment) -> bool:
    remaining = [voter for voter in voters if voter is not removed]
    return sum(voter.responsive for voter in remaining) >= majority(len(remaining))
