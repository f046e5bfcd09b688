"""Settings of the Raft core. Times are in seconds and sizes in bytes. `coord.options` validates user-supplied
values."""

from dataclasses import dataclass, fields


@dataclass(slots=True, frozen=True, eq=False, repr=False)
class RaftSettings:
    heartbeat: float = 0.15
    #: The timeout is chosen at random from this range.
    election_timeout: tuple[float, float] = (1.5, 3.0)
    #: Members with a higher priority are preferred as leader. A member with a negative priority leads only if the
    #: others lack some of its entries, and only until one of them has caught up.
    priority: int = 0
    lease_reads: bool = False
    #: Clock rates of two members differ by at most this fraction.
    clock_drift: float = 0.01
    #: After a disk write has been pending for this long, a leader transfers leadership and a follower does not
    #: campaign.
    disk_stall_timeout: float = 1.5
    max_batch_bytes: int = 1 << 20
    #: Batches are joined into one append up to this size; a larger single batch is still sent whole.
    max_append_bytes: int = 1 << 20
    #: Limits on the appends in flight to one follower.
    max_inflight_messages: int = 64
    max_inflight_bytes: int = 8 << 20
    #: Limit for uncommitted entries in the leader's log; beyond it, proposals are refused (backpressure).
    max_uncommitted_bytes: int = 64 << 20
    #: How long a leader may wait for an append to carry a new commit index. Not configurable: a longer wait has no
    #: benefit, and a shorter one costs more messages.
    commit_pause: float = 0.001
    #: How long a follower's proposals, or the round of a read, may be deferred for the followers that the quorum does
    #: not need. Not configurable.
    append_pause: float = 0.005
    #: See `coord._consensus.raft.follower_commit`. Only `coord.testing.Group` turns it off.
    follower_commit: bool = True
    #: Maximum rate at which a snapshot is pulled, or 0 for no limit.
    snapshot_bytes_per_second: int = 0

    @classmethod
    def of(cls, options: object) -> RaftSettings:
        """Create settings from the attributes of the same names in `options`."""
        names = {field.name for field in fields(cls)} - {"commit_pause", "append_pause", "follower_commit"}
        return cls(**{name: getattr(options, name) for name in names})
