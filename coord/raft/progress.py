"""The leader's view of one follower: what it holds, what to send next, what is on its way.

What must not live here: building messages (`coord.raft.leader`), or counting quorums (`coord.raft.quorum`).
"""

from __future__ import annotations

from collections import deque

#: The leader sends one append at a time, to find the place up to which the logs agree.
PROBE = "probe"
#: The logs agree: appends are sent ahead of their answers, within the window.
REPLICATE = "replicate"
#: The follower's log ends before the leader's begins: it is pulling a snapshot.
SNAPSHOT = "snapshot"


class Progress:
    """Invariants: match < next; in PROBE at most one append is unanswered; in SNAPSHOT none is sent."""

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
        "leave_by",
        "match",
        "next",
        "offered_at",
        "paused",
        "probe_round",
        "probe_sent",
        "round_began",
        "round_trip",
        "round_target",
        "sent_commit",
        "sent_round",
        "snapshot_index",
        "state",
    )

    def __init__(self, next_index: int, now: float) -> None:
        self.state = PROBE
        #: Highest index known durable on the follower, in this leader's log. Only rises within a term.
        self.match = 0
        self.next = next_index
        #: PROBE: an append is unanswered. The answer to a later heartbeat ends the pause, so that a lost append cannot
        #: block replication for ever (trap 20).
        self.paused = False
        #: The newest round when this attempt's first probe was sent; 0: none was. An older answer is to an earlier
        #: attempt. If a probe is sent again, the first one's answer still counts: it may have waited for a disk.
        self.probe_round = 0
        #: The newest round when the last probe was sent. PROBE: if the answer to a later round comes first, the probe
        #: or its answer was lost, or the answer waits for the disk.
        self.probe_sent = 0
        #: REPLICATE: (last index, bytes, newest round when it was sent) of each unanswered append, oldest first.
        self.inflight: deque[tuple[int, int, int]] = deque()
        self.inflight_bytes = 0
        #: If the log ends at `deferred_to`, the unsent entries may wait until `deferred_until`. See `defer`.
        self.deferred_to = 0
        self.deferred_until = 0.0
        #: Commit index last sent.
        self.sent_commit = 0
        #: The newest round sent, and the newest answered.
        self.sent_round = 0
        self.acked_round = 0
        #: When the newest answered round was sent: the follower surely followed this leader then. Before the first
        #: answer: when this object was made.
        self.contact = now
        #: Seconds from sending the newest answered round to its answer; 0: no answer yet.
        self.round_trip = 0.0
        self.disk_slow = False
        #: How many leadership transfers to this follower have failed.
        self.declined = 0
        #: SNAPSHOT: the log index of the snapshot, and when it was last offered or pulled from.
        self.snapshot_index = 0
        self.offered_at = 0.0
        #: Catching up: the `match` that ends the present round of catching up; when that round began; whether the last
        #: one was short enough.
        self.round_target = next_index - 1
        self.round_began = now
        self.caught_up = False
        #: Of a removed member: how long the leader keeps telling it of its removal.
        self.leave_by = float("inf")

    def may_send(self, max_messages: int, max_bytes: int) -> bool:
        if self.state == PROBE:
            return not self.paused
        return self.state == REPLICATE and len(self.inflight) < max_messages and self.inflight_bytes < max_bytes

    def defer(self, first: int, last: int, until: float) -> None:
        """Let the new entries `first` to `last` wait, unless an unsent entry before them must not. Later entries do not
        extend the wait."""
        if self.state != REPLICATE:
            return
        if self.next == first:
            self.deferred_to, self.deferred_until = last, until
        elif self.deferred_to == first - 1:
            self.deferred_to = last

    def sent(self, last_index: int, size: int, newest_round: int) -> None:
        """An append up to `last_index` was sent."""
        if self.state == PROBE:
            self.paused = True
            self.probe_round = self.probe_round or newest_round
            self.probe_sent = newest_round
        else:
            self.next = last_index + 1
            self.inflight.append((last_index, size, newest_round))
            self.inflight_bytes += size

    def acked(self, index: int) -> bool:
        """The follower holds everything up to `index`; True when that is news."""
        while self.inflight and self.inflight[0][0] <= index:
            self.inflight_bytes -= self.inflight.popleft()[1]
        news = index > self.match
        if news:
            self.match = index
        if self.next <= self.match:
            self.next = self.match + 1
        return news

    def lost_since(self, round_number: int, verified: int) -> bool:
        """Must the leader send something again? The answer to a round says that the follower's log is known to agree up
        to `verified`. An append that was sent before that round and is not included was lost; and a follower that
        restarted no longer knows what it acknowledged (trap 20)."""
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
        self.inflight.clear()
        self.inflight_bytes = 0
