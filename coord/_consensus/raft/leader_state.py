"""The state that a member keeps only while it is the leader. Each term starts with a new `LeaderState`."""

import math
from dataclasses import dataclass, field

from coord._consensus.raft.commit_notices import Notices
from coord._consensus.raft.membership import MemberChange
from coord._consensus.raft.progress import Progress
from coord._consensus.raft.read_index import PendingReads, Rounds
from coord._consensus.raft.transfers import Transfer


@dataclass(slots=True, kw_only=True)
class LeaderState:
    """A leader's state for one term. Times are seconds on the driver's clock."""

    #: Log index of this leader's first entry. Reads and membership changes wait for it to commit.
    term_start: int
    #: When the next heartbeat round starts.
    heartbeat_due: float
    #: Replication progress of every other member, including those in `removed_members`.
    progress: dict[str, Progress]
    #: When to notify the followers of a new commit index.
    notices: Notices
    #: When the first deferred append must be sent.
    append_due: float = math.inf
    #: The rounds of this term, and when each was sent.
    rounds: Rounds = field(default_factory=Rounds)
    #: Linearizable reads that wait for a quorum to acknowledge their round.
    reads: PendingReads = field(default_factory=PendingReads)
    #: The number of the next expected entry, by member and by stream of `Propose` messages.
    proposed: dict[str, dict[int, int]] = field(default_factory=dict)
    #: The expected entry numbers to report in a `ProposeResponse` with the next heartbeat, by (member, stream).
    unacknowledged: dict[tuple[str, int], int] = field(default_factory=dict)
    #: By member: the bytes that it has proposed since the last `ProposeResponse`.
    proposed_bytes: dict[str, int] = field(default_factory=dict)
    #: The highest log index sent in a `LeaderPersisted`. A follower may have committed up to here.
    announced: int = 0

    #: There is no read lease before this time (pitfall 32).
    lease_not_before: float
    #: There is no read lease until this log index has committed (pitfall 32).
    lease_after_index: int = 0

    #: The leadership transfer in progress.
    transfer_state: Transfer | None = None
    #: Why the last transfer failed, or "".
    transfer_failure: str = ""
    #: Whether a transfer was already attempted for the current disk stall.
    stall_handled: bool = False
    #: When the process resumed from a long pause. Cleared once a leadership transfer has been considered.
    woke_at: float = -math.inf

    #: Requested membership changes that wait for enough voters to respond, and when each was requested.
    requested_changes: dict[MemberChange, float] = field(default_factory=dict)
    #: Incarnations of removed members that have yet to be notified of their removal.
    removed_members: dict[str, int] = field(default_factory=dict)
    #: Added or replaced members that have yet to prove their identity, as (incarnation, round that the next response
    #: must exceed, responses so far). See `sender_check.is_awaited`.
    awaited: dict[str, tuple[int, int, int]] = field(default_factory=dict)
