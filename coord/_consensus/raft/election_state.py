"""The state of a member's election timer and campaigns. The rules are in `coord._consensus.raft.election`."""

from dataclasses import dataclass, field


@dataclass(slots=True, kw_only=True)
class ElectionState:
    """Volatile election state. The term and the vote are durable, and belong to `RaftState`."""

    #: When the election timeout expires.
    due: float
    #: Voters that granted their vote or pre-vote in the current campaign.
    granted: set[str] = field(default_factory=set)
    #: Voters that denied their vote or pre-vote in the current campaign.
    refused: set[str] = field(default_factory=set)

    #: Campaigns started since the last known leader.
    attempts: int = 0
    #: Pre-votes denied because of priority since the last known leader. They are limited so that some member can win.
    vetoes: int = 0
    #: Whether a candidate lacked entries that this member has. It then campaigns even with a negative priority.
    needed: bool = False
    #: Whether the driver has suspended campaigns. A leader or a vote request ends the suspension.
    is_suspended: bool = False

    #: How many more campaigns use a shortened timeout, because the leader's process is known to be gone.
    fast_rounds: int = 0
    #: What happened to that process, as text for the log. It is empty once another leader has been elected.
    peer_status: str = "is gone"

    #: How many pre-votes the group's first leader needs, or 0. See `InitialState.expect`.
    expect: int
    #: Without `expect`, the group's first leader needs the pre-votes of all members until this time.
    wait_for_all_until: float

    def leader_elected(self) -> None:
        """Reset the counters and flags that apply only while there is no leader."""
        self.attempts = 0
        self.vetoes = 0
        self.needed = False
        self.is_suspended = False
        self.peer_status = ""
