"""The facts from which `member_problems` derives the problems of the members and the quorum."""

from __future__ import annotations

from typing import TypedDict


class LeaderFacts(TypedDict):
    """The leader's assessment. See `coord._member.assessments`."""

    #: How many more voters may fail. It is negative if the group cannot commit.
    tolerance: int
    #: By member: one of `coord._consensus.wire.peer_messages.CONDITIONS`.
    conditions: dict[str, str]
    #: By healthy member: an upper bound on the age, in seconds, of the last message that it has answered.
    answered: dict[str, float]


class GroupFacts(TypedDict):
    """One member's knowledge of its group. Other releases read it as JSON, so fields can only be added."""

    member: str
    leader: str | None
    #: None if the leader's assessment is not available.
    assessment: LeaderFacts | None
    #: Each set of voters of which a commit needs a majority. There are two during a membership change.
    quorums: list[list[str]]
    is_elastic: bool
    is_spare: bool
    #: Whether this member has ever belonged to a running group.
    has_joined: bool
    #: Whether this member's log cannot be written.
    has_disk_fault: bool
    #: Whether this member's copy of the state may lack writes that are more than a few seconds old.
    is_outdated: bool
    #: The remaining fields explain why there is no leader.
    why_no_leader: str
    lacks_majority: bool
    #: Why the group rejects this member, or "".
    refusal: str
    #: Why handshakes fail with so many voters that the others are not a majority, or "".
    key_failure: str
