"""The public data classes that describe the status of a group and its members."""

from dataclasses import dataclass


@dataclass(slots=True, frozen=True)
class Member:
    """One member of the group, as seen by the member that was queried."""

    name: str
    address: str
    voter: bool
    #: Whether the member has answered the leader within an election timeout. Without the leader's report, whether the
    #: queried member has received a message from it in that time.
    alive: bool
    #: The highest log index known to be on the member's disk. Only the leader reports it, and other members report 0.
    match_index: int
    #: The number of log entries that the member is behind. Only the leader reports it, and other members report 0.
    lag: int
    #: Seconds since the last message from the member, or infinity if there was none.
    last_contact: float
    #: The random id of the member's data directory, or 0 if unknown.
    incarnation: int


@dataclass(slots=True, frozen=True)
class Status:
    """A snapshot of the status of a member and its group."""

    name: str
    group: str
    #: 32 hexadecimal digits; the second half is zero until the group has had its first leader.
    cluster_id: str
    #: "leader", "follower", "candidate", "learner" or "client".
    role: str
    term: int
    #: The leader's name, or None while none is known.
    leader: str | None
    commit_index: int
    applied_index: int
    last_index: int
    first_index: int
    #: 16 hexadecimal digits. Equal on all members at equal `applied_index`.
    state_hash: str
    members: tuple[Member, ...]
    #: A leader is known, and it is not known to lack a quorum of voters that respond and can write to their disks.
    quorum_ok: bool
    #: How late the last iteration of the background loop started, in seconds.
    loop_lag: float
    #: The start time, as a Unix timestamp.
    started_at: float


@dataclass(slots=True, frozen=True)
class LeaderChange:
    """A change of the group's leader."""

    #: The Unix timestamp by this machine's clock, or None if the change happened before the queried member started.
    at: float | None
    term: int
    leader: str
    #: Why there was an election, as the new leader reported it; "" if it did not.
    reason: str
