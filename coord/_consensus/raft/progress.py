"""The leader's replication state for one follower: matched entries, the next entry to send, and appends in flight."""

from collections import deque

#: The leader sends one append at a time to find the last index at which the logs match.
PROBE = "probe"
#: The logs match, so appends are pipelined up to the window size.
REPLICATE = "replicate"
#: The follower needs entries that the leader has compacted, so it is pulling a snapshot.
SNAPSHOT = "snapshot"


class Progress:
    """Replication progress of one follower. Invariants: match < next, at most one append is in flight in PROBE, and no
    append is sent in SNAPSHOT."""

    __slots__ = (
        "acked_round",
        "caught_up",
        "contact",
        "declined",
        "deferred_to",
        "deferred_until",
        "disk_slow",
        "inflight",
        "inflight_bytes",
        "is_throttled",
        "leave_by",
        "match",
        "next",
        "offered_at",
        "paused",
        "probe_round",
        "probe_sent",
        "received",
        "round_started_at",
        "round_trip",
        "round_target",
        "sent_commit",
        "sent_round",
        "snapshot_index",
        "spared_round",
        "state",
    )

    def __init__(self, next_index: int, now: float) -> None:
        self.state = PROBE
        #: Highest index of this leader's log that is known to be durable on the follower. Only increases within a term.
        self.match = 0
        self.next = next_index
        #: In PROBE: whether an append is in flight. The response to a later heartbeat ends the pause, so that a lost
        #: append cannot block replication forever (pitfall 20).
        self.paused = False
        #: The latest round when this attempt's first probe was sent, or 0. Older responses belong to an earlier
        #: attempt. If a probe is resent, the response to the first one still counts, because it may have waited for a
        #: disk.
        self.probe_round = 0
        #: The latest round when the last probe was sent. In PROBE, if a later round is acknowledged first, then the
        #: probe or its response was lost, or the response is waiting for the disk.
        self.probe_sent = 0
        #: REPLICATE: (last index, bytes, newest round when it was sent) of each unanswered append, oldest first.
        self.inflight: deque[tuple[int, int, int]] = deque()
        self.inflight_bytes = 0
        #: REPLICATE: the follower has received the appends up to this index, but may not have synced them.
        self.received = 0
        #: Whether entries are waiting for room in the follower's `SendWindow`.
        self.is_throttled = False
        #: If the log ends at `deferred_to`, the unsent entries may wait until `deferred_until`. See `defer`.
        self.deferred_to = 0
        self.deferred_until = 0.0
        #: Commit index last sent.
        self.sent_commit = 0
        #: The latest round sent, and the latest round acknowledged.
        self.sent_round = 0
        self.acked_round = 0
        #: A round for reads that this follower need not receive, because another follower should confirm it in time.
        self.spared_round = 0
        #: When the latest acknowledged round was sent, at which time the follower was known to follow this leader.
        #: Before the first response, the time at which this object was created.
        self.contact = now
        #: Round-trip time of the latest acknowledged round in seconds, or 0 before the first response.
        self.round_trip = 0.0
        self.disk_slow = False
        #: How many leadership transfers to this follower have failed.
        self.declined = 0
        #: SNAPSHOT: the log index of the snapshot, and when it was last offered or pulled from.
        self.snapshot_index = 0
        self.offered_at = 0.0
        #: The `match` that ends the current catch-up round, when that round started, and whether the previous round was
        #: short enough.
        self.round_target = next_index - 1
        self.round_started_at = now
        self.caught_up = False
        #: For a removed member, the time until which the leader keeps notifying it of its removal.
        self.leave_by = float("inf")

    def has_answered(self, since: float) -> bool:
        """Return whether the follower has responded to a message that was sent after `since`."""
        # Until the first response, `contact` is only an assumed time.
        return self.acked_round > 0 and self.contact >= since

    def bytes_in_transit(self) -> int:
        """Return the size of the unanswered appends, except those that only wait for the follower's disk."""
        if self.received <= self.match:
            return self.inflight_bytes
        return sum(size for last, size, _ in self.inflight if last > self.received)

    def may_send(self, max_messages: int, max_bytes: int) -> bool:
        if self.state == PROBE:
            return not self.paused
        return self.state == REPLICATE and len(self.inflight) < max_messages and self.inflight_bytes < max_bytes

    def defer(self, first: int, last: int, until: float) -> None:
        """Delay sending the new entries from `first` to `last`.

        This has no effect if an earlier unsent entry cannot be delayed. Later entries do not extend the delay.
        """
        if self.state != REPLICATE:
            return
        if self.next == first:
            self.deferred_to, self.deferred_until = last, until
        elif self.deferred_to == first - 1:
            self.deferred_to = last

    def sent(self, last_index: int, size: int, newest_round: int) -> None:
        """Record that an append ending at `last_index` was sent."""
        if self.state == PROBE:
            self.paused = True
            self.probe_round = self.probe_round or newest_round
            self.probe_sent = newest_round
        else:
            self.next = last_index + 1
            self.inflight.append((last_index, size, newest_round))
            self.inflight_bytes += size

    def acked(self, index: int) -> bool:
        """Record that the follower has all entries up to `index`. Return whether `match` advanced."""
        while self.inflight and self.inflight[0][0] <= index:
            self.inflight_bytes -= self.inflight.popleft()[1]
        is_new = index > self.match
        if is_new:
            self.match = index
        if self.next <= self.match:
            self.next = self.match + 1
        return is_new

    def lost_since(self, round_number: int, verified: int) -> bool:
        """Return whether the leader must resend entries to this follower.

        The follower reported in round `round_number` that its log matches up to `verified`. An append that was sent
        before that round and is not covered by `verified` was lost. A follower that restarted has also forgotten what
        it acknowledged (pitfall 20).
        """
        if verified < self.match:
            return True
        return bool(self.inflight) and self.inflight[0][2] < round_number and verified < self.inflight[0][0]

    def become_probe(self, next_index: int) -> None:
        self.state = PROBE
        self.paused = False
        self.probe_round = 0
        self._forget_inflight()
        self.next = max(next_index, self.match + 1)

    def become_replicate(self) -> None:
        self.state = REPLICATE
        self.paused = False
        self._forget_inflight()
        self.next = self.match + 1

    def become_snapshot(self, index: int, now: float) -> None:
        self.state = SNAPSHOT
        self._forget_inflight()
        self.snapshot_index = index
        self.offered_at = now

    def _forget_inflight(self) -> None:
        self.is_throttled = False
        self.received = 0
        self.inflight.clear()
        self.inflight_bytes = 0
