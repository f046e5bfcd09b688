"""The settings of a core: times in seconds, sizes in bytes. `coord.options` checks them where users give them."""

from __future__ import annotations

from dataclasses import dataclass, fields


@dataclass(slots=True, frozen=True, eq=False, repr=False)
class Settings:
    heartbeat: float = 0.15
    #: Randomised between these two.
    election_timeout: tuple[float, float] = (1.5, 3.0)
    #: Members of a higher priority are preferred as leader. A member with a negative one leads only if the others lack
    #: entries that it has, and only until one of them has them.
    priority: int = 0
    lease_reads: bool = False
    #: Clock rates of two members differ by at most this fraction.
    clock_drift: float = 0.01
    #: If its disk has not answered for this long, a leader hands over, and a follower does not campaign.
    disk_stall_timeout: float = 1.5
    max_batch_bytes: int = 1 << 20
    #: Batches are joined into one append up to this size; a larger single batch is still sent whole.
    max_append_bytes: int = 1 << 20
    #: Limits for the appends that were sent to one follower and not yet answered.
    max_inflight_messages: int = 64
    max_inflight_bytes: int = 8 << 20
    #: Limit for uncommitted entries in the leader's log; beyond it, proposals are refused (backpressure).
    max_uncommitted_bytes: int = 64 << 20
    #: How long a leader may wait for an append to carry a new commit index. Users cannot set it: a longer wait is of no
    #: use, and a shorter one costs more messages.
    commit_pause: float = 0.001
    #: How long entries that one follower proposed may wait before they are sent to a follower that their commit does
    #: not need. Users cannot set it.
    append_pause: float = 0.005
    #: The highest rate at which a snapshot is pulled; 0: no limit.
    snapshot_bytes_per_second: int = 0

    @classmethod
    def of(cls, options: object) -> Settings:
        """Copy each field from the one of the same name in `options`."""
        names = {field.name for field in fields(cls)} - {"commit_pause", "append_pause"}
        return cls(**{name: getattr(options, name) for name in names})
