"""The state of a member's election timer and campaigns. The rules are in `coord.raft.election`."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(slots=True, kw_only=True)
class ElectionState:
    """Volatile election state. The term and the vote are durable, and belong to `State`."""

    #: When the election timeout expires.
    due: float
    #: Voters that granted their vote or pre-vote in the current campaign.
    granted: set[str] = field(default_factory=set)
    #: Voters that refused it.
    refused: set[str] = field(default_factory=set)

    #: Campaigns started since there last was a leader.
    attempts: int = 0
    #: Pre-votes refused for priority since there last was a leader. They are limited so that some member can win.
    vetoes: int = 0
    #: Whether a candidate lacked entries that this member has. It then campaigns even with a negative priority.
    needed: bool = False

    #: How many more campaigns use a shortened timeout, because the leader's process is known to be gone.
    haste: int = 0
    #: What happened to that process, as text for the log.
    fate: str = "is gone"

    #: How many pre-votes the group's first leader needs, or 0. See `Start.expect`.
    expect: int
    #: Without `expect`, the group's first leader needs the pre-votes of all members until this time.
    patient_until: float

    def leader_elected(self) -> None:
        """Reset the fields that count from the last leader."""
        self.attempts = 0
        self.vetoes = 0
        self.needed = False
