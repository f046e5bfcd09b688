"""The facts from which `member_problems` derives the problems of the members and the quorum."""

from typing import NotRequired, TypedDict

#: A host's restarts are counted for this many seconds.
RESTART_SECONDS = 300.0
#: This many restarts are reported. A deployment and its rollback restart a host twice.
RESTARTS_MIN = 3

#: The causes of a refusal. The member's own group has a leader, and does not list the member's name.
UNLISTED = "unlisted"
#: Its own group expects another data directory.
WRONG_DIRECTORY = "wrong directory"
#: `coord recover` has replaced the group to which its data belongs.
SUPERSEDED = "superseded"
#: It has data, and its peers belong to another group of the same name.
TWO_GROUPS = "two groups"
#: Its peers belong to a group that is not known to have the same name.
OTHER_GROUP = "other group"


class LeaderFacts(TypedDict):
    """The leader's assessment. See `coord._member.assessments`."""

    #: How many more voters may fail. It is negative if the group cannot commit.
    tolerance: int
    #: By member: one of `coord._consensus.wire.peer_messages.CONDITIONS`.
    conditions: dict[str, str]
    #: By healthy member: an upper bound on the age, in seconds, of the last message that it has answered.
    answered: dict[str, float]


class Backlog(TypedDict):
    """The data that a member has yet to receive."""

    entries: int
    #: Unlike `entries`, this shows progress even while new entries are written.
    last_index: int
    #: The bytes received of the snapshot that it is pulling, and its size. Both are 0 if there is none.
    snapshot_held: int
    snapshot_size: int


class SurveyFacts(TypedDict):
    """The members' knowledge of each other. See `coord._member.survey`."""

    #: The other members that report that they accept writes. It is filled while a member is unhealthy.
    fallbacks: list[str]
    #: By member, for those whose log was shorter than another's in the last few seconds.
    backlogs: dict[str, Backlog]
    #: The other members that report a full or stalled disk.
    disk_faults: list[str]
    #: By healthy member: for how many seconds it has not answered the survey.
    unanswered: dict[str, float]
    #: By member: the seconds by which its wall clock is ahead of this member's.
    clocks: dict[str, int]
    #: By sender and receiver: an upper bound on the age, in seconds, of the last request that was answered.
    reached: dict[str, dict[str, float]]
    #: Pairs of healthy members, of which the first cannot connect to the second.
    cuts: list[list[str]]
    #: By member: how often its host has restarted within RESTART_SECONDS.
    restarts: dict[str, int]
    #: Whether the other members reach another process that has this member's identity.
    is_duplicate: bool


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
    #: Present only while this member's disk is full apart from the space that the member has freed itself.
    is_short_of_space: NotRequired[bool]
    #: Whether this member's copy of the state may lack writes that are more than a few seconds old.
    is_outdated: bool
    #: Whether this member has yet to catch up after its start. Its copy of the state can then have any age.
    is_catching_up: bool
    #: Whether this host is a spare, and no member reports a leader.
    has_lost_group: bool
    #: The first few files that this member's next start needs and would not find.
    missing_files: list[str]
    #: By member to which this member has no connection: the error, or "" if none is known.
    disconnected: dict[str, str]
    #: The addresses of a fixed group's members and configured peers, by name. Absent if none is known.
    addresses: NotRequired[dict[str, str]]
    #: The members that are running with the data of another group of this name. Absent if there are none.
    foreign_members: NotRequired[list[str]]
    survey: SurveyFacts
    #: The remaining fields explain why there is no leader.
    why_no_leader: str
    lacks_majority: bool
    #: Why the group rejects this member, or "".
    refusal: str
    #: One of the causes above, and the members that have given it. Absent without a refusal, and in 0.12.0.
    refusal_cause: NotRequired[str]
    refused_by: NotRequired[list[str]]
    #: Why handshakes fail with so many voters that the others are not a majority, or "".
    key_failure: str
    #: The members whose data directories this member refuses.
    refused_members: list[str]
