"""A member's Raft state. Its methods change the member's role, modify the log, and queue commands for the driver.

The rule modules (`election`, `leader` and so on) operate on this state and call each other. This module never calls
them.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from coord._consensus.raft.batch import COMMANDS, MEMBERSHIP, Batch, encode_entry, make_batch
from coord._consensus.raft.election_state import ElectionState
from coord._consensus.raft.initial_state import InitialState as InitialState
from coord._consensus.raft.initial_state import history_of, log_of
from coord._consensus.raft.leader_state import LeaderState
from coord._consensus.raft.membership import ANY, MemberRecord, Membership, membership_in
from coord._consensus.raft.messages import (
    AppendResponse,
    Apply,
    Command,
    Halt,
    HardState,
    HeartbeatResponse,
    MembershipChange,
    Message,
    Persist,
    ReadFailed,
    ReadRequest,
    RoleChange,
    Send,
    SendSnapshot,
    SnapshotMeta,
)
from coord._consensus.raft.pending_writes import PendingWrites
from coord._consensus.raft.progress import Progress
from coord._consensus.raft.quorum import held_by_all
from coord._consensus.raft.read_index import ForwardedReads
from coord._consensus.raft.roles import ALLOWED, CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE
from coord._consensus.raft.send_window import BATCH_BYTES, SendWindow
from coord._consensus.raft.settings import RaftSettings
from coord._consensus.raft.transfers import ChunkThrottle, Pull

if TYPE_CHECKING:
    import random

#: Nanoseconds per second. Cluster time is measured in nanoseconds.
_NANOSECONDS = 1_000_000_000


def reset_timer(core: RaftState) -> None:
    """Restart the election timer with a new random timeout (5.2)."""
    low, high = core.settings.election_timeout
    core.election.due = core.now + core.rng.uniform(low, high)


def may_have_promised(core: RaftState) -> bool:
    """Return whether this member may have granted a read lease to an earlier leader.

    This is possible even if this member is now the only voter, because the earlier leader may not know yet that it was
    removed (pitfall 33).
    """
    return core.settings.lease_reads and core.history.electorate() != {core.name}


class RaftState:
    """One member's Raft state.

    Invariants: the term never decreases, a vote never changes within a term (pitfall 3), the commit index never
    decreases, and applied <= handed <= commit <= last_index.
    """

    def __init__(
        self, name: str, incarnation: int, settings: RaftSettings, rng: random.Random, start: InitialState, now: float
    ) -> None:
        self.name = name
        self.incarnation = incarnation
        self.settings = settings
        self.rng = rng
        #: The time of the latest input, in seconds.
        self.now = now
        self._restore(start)
        self._init_peers()

        self.role = FOLLOWER
        self.leader: str | None = None
        #: Why the role or the leader last changed, as text for the log.
        self.reason = "started"
        #: None unless this member leads. Other threads must read the attribute once and use that value.
        self.leading: LeaderState | None = None
        self.election = ElectionState(
            due=now, expect=start.expect, wait_for_all_until=now + settings.election_timeout[0]
        )
        #: When the last message from the leader arrived. With lease reads, startup counts as contact, because a lease
        #: granted before the restart was recorded only in memory.
        self.leader_contact = now if settings.lease_reads else -math.inf
        #: Follower: the log is known to match that of this term's leader up to this index.
        self.verified = 0
        #: Follower: the highest log index that this term's leader has sent in a `LeaderPersisted`.
        self.leader_persisted = 0
        #: Follower: the newest round that it has responded to.
        self.answered_round = 0
        #: Follower: reads that wait for an index from the leader.
        self.forwarded = ForwardedReads(rng.getrandbits(62))
        #: On a leader, the cluster time when it was elected. On other members, the latest cluster time received, so
        #: that the clock keeps running during frequent elections.
        self.clock_base = 0
        #: When this member last became the leader. Cluster time runs from `clock_base` at that moment.
        self.led_since = 0.0
        #: Total seconds by which this member's heartbeats were late. They do not count towards a disk stall.
        self.paused_seconds = 0.0
        #: The snapshot that this member is pulling.
        self.pull: Pull | None = None
        #: Rate limit and queue for the snapshot chunks that this member serves.
        self.chunk_throttle = ChunkThrottle()
        #: By member: the limit on the appends or snapshot chunks in flight to it.
        self.windows: dict[str, SendWindow] = defaultdict(partial(SendWindow, settings.election_timeout[0]))
        #: By member: the last snapshot chunk that this member has sent to it.
        self.served: dict[str, SendSnapshot] = {}

        #: Commands for the driver.
        self._out: list[Command] = []
        #: Whether `_out` has all commands that follow from the inputs so far.
        self.output_ready = False
        #: The role, term and leader in the last `RoleChange`.
        self._reported_role: tuple[str, int, str | None] = (FOLLOWER, self.term, None)
        #: Why this member has stopped, or "".
        self.halted = ""
        #: Whether this member has promised to leave its group, so that the survivors can recover it.
        self.withdrawn = False

        on_membership_committed(self, start.membership_index, self.history.at(start.membership_index)[1])
        #: Whether this member started as the only voter.
        self.lone = self.voters == (name,)
        if not self.lone or may_have_promised(self):
            reset_timer(self)

    def _restore(self, start: InitialState) -> None:
        """Initialize the fields that are restored from disk."""
        self.damage = start.damage
        self.term = start.hard_state.term
        self.vote = start.hard_state.vote
        self.writes = PendingWrites(saved=start.hard_state)
        #: The newest durable snapshot.
        self.snapshot = start.snapshot
        #: The snapshot before it, while that is kept too.
        self.older_snapshot: SnapshotMeta | None = None
        self.log = log_of(start)
        index = start.snapshot.index if start.snapshot else 0
        self.commit = max(index, self.log.newest_not_above(start.commit, self.log.last_term)[0])
        #: Log index up to which entries were given to the driver to apply.
        self.handed = index
        #: Log index up to which the driver has applied them.
        self.applied = index
        self.history = history_of(start, self.log)
        #: The current membership: the latest in the log, committed or not (dissertation 4.1). Equal to
        #: `history.latest`, but not a property, because every message needs it several times.
        self.membership = self.history.latest
        #: Log index of the latest membership known to be committed. The initial membership needs no commit.
        self.membership_committed = start.membership_index
        #: Whether a committed membership has named this data directory.
        self.belonged = False
        #: Why it is no longer a member, or "".
        self.removed = ""

    def _init_peers(self) -> None:
        """Set the fields that record what is known about other members."""
        #: Incarnations of members as first received, until the log has them (pitfall 46).
        self.seen: dict[str, int] = {}
        #: Incarnations of senders that are accepted although the membership does not name them.
        self.provisional_senders: dict[str, int] = {}
        #: Incarnation of the current message's sender.
        self.sender_incarnation = 0
        #: The newest protocol version that each member supports.
        self.max_versions: dict[str, int] = {}
        #: Members whose process is gone, until their next message.
        self.gone: set[str] = set()
        #: When each member last refused this data directory, while there was no leader.
        self.refusing: dict[str, float] = {}

    # ----------------------------------------------------------------------------------------------------------------
    # Queries for other modules.

    @property
    def voters(self) -> tuple[str, ...]:
        return self.membership.voters

    @property
    def quorums(self) -> tuple[tuple[str, ...], ...]:
        """The voter sets: normally one, or two during joint consensus. A decision needs a majority of each set."""
        return self.membership.quorums

    @property
    def others(self) -> list[str]:
        return [name for name in self.membership.members if name != self.name]

    @property
    def accepting(self) -> bool:
        """Whether `propose` would accept entries now."""
        leading = self.leading
        return (
            leading is not None
            and leading.transfer_state is None
            and not self.halted
            and self.log.bytes_after(self.commit) < self.settings.max_uncommitted_bytes
        )

    @property
    def is_established_leader(self) -> bool:
        """Whether this member is a leader that has committed an entry in its own term. Only then does `commit_bound`
        cover every committed entry."""
        leading = self.leading
        return leading is not None and self.commit >= leading.term_start

    @property
    def commit_bound(self) -> int:
        """The highest log index that any member may have committed in this term. Only valid on the leader. See
        `coord._consensus.raft.follower_commit`."""
        assert self.leading is not None
        return max(self.commit, self.leading.announced)

    def progress_of(self, name: str) -> Progress | None:
        """Return the replication progress of another member, or None if this member does not replicate to it. Any
        thread may call this."""
        leading = self.leading
        return leading.progress.get(name) if leading is not None else None

    def quorum_contact(self) -> float:
        """Return the latest time at which a quorum was known to follow this leader. Any thread may call this."""
        leading = self.leading
        progress = leading.progress if leading is not None else {}

        def contact(name: str) -> float:
            found = progress.get(name)
            return self.now if name == self.name else found.contact if found is not None else float("-inf")

        return held_by_all(self.quorums, contact)

    def is_quorum_with(self, name: str) -> bool:
        """Return whether this member and `name` together are a majority of every set of voters."""
        return held_by_all(self.quorums, lambda voter: int(voter in (self.name, name))) == 1

    def match(self, name: str) -> int:
        """Return the index up to which voter `name` has the leader's log on disk. Return 0 for a placeholder voter."""
        progress = self.leading.progress.get(name) if self.leading is not None else None
        return self.log.persisted if name == self.name else progress.match if progress is not None else 0

    def lease_until(self) -> float:
        """Return when the leader's read lease expires. No other leader can be elected before then. If there is no
        lease, the result is in the past (pitfalls 32, 33)."""
        leading = self.leading
        if (
            leading is None
            or not (self.settings.lease_reads and self.is_established_leader)
            or leading.transfer_state is not None
        ):
            return -math.inf
        if self.now < leading.lease_not_before or self.commit < leading.lease_after_index:
            return -math.inf
        return self.quorum_contact() + self.settings.election_timeout[0] * (1 - 2 * self.settings.clock_drift)

    def cluster_time(self) -> int:
        """Return the cluster time that this leader would record in a new entry, in nanoseconds. The clock runs while
        there is a leader and is paused otherwise (LogCabin's cluster clock)."""
        running = int((self.now - self.led_since) * _NANOSECONDS)
        return max(self.clock_base + running, self.log.last_time)

    def disk_stalled(self) -> bool:
        """Return whether the oldest pending write has taken longer than the disk stall timeout (pitfall 45).

        Any thread may call this.
        """
        awake, in_flight = self.now - self.paused_seconds, self.writes.in_flight
        try:
            return bool(in_flight) and awake - in_flight[0][1] > self.settings.disk_stall_timeout
        except IndexError:  # the loop's thread has just completed the write
            return False

    def awaits_disk(self) -> bool:
        """Return whether this member is waiting for its own in-flight disk writes in order to make progress.

        A leader that still needs acknowledgements from other members is not waiting for its disk, unless a follower is
        waiting for a `LeaderPersisted`.
        """
        if not self.writes.in_flight:
            return False
        if self.leading is None or self.leading.notices.forwarded:
            return True
        if any(persist.responses for persist, _, _, _ in self.writes.in_flight):
            return True
        last = self.log.last_index
        return held_by_all(self.quorums, lambda name: last if name == self.name else self.match(name)) > self.commit

    @property
    def read_retry(self) -> float:
        return 2 * self.settings.heartbeat

    def propose(self, now: float, entries: Sequence[bytes]) -> int:
        """Append entries, each encoded by `encode_entry`, to the leader's log. Return the log index of the first entry.
        Return 0 and do nothing if this member is not the leader, is transferring leadership, or has too much
        uncommitted data."""
        self.begin(now)
        if not entries or not self.accepting:
            return 0
        first = self.log.last_index + 1
        start = 0
        size = 0
        limit = min(self.settings.max_batch_bytes, BATCH_BYTES)
        for position, entry in enumerate(entries):
            if size + len(entry) > limit and position > start:
                self.append_entries(COMMANDS, entries[start:position])
                start, size = position, 0
            size += len(entry)
        self.append_entries(COMMANDS, entries[start:])
        return first

    def begin(self, now: float) -> None:
        """Record the time of a new input, and make sure that the next call to `take` processes the input's effects."""
        self.now, self.output_ready = now, False

    # ----------------------------------------------------------------------------------------------------------------
    # Output for the driver.

    def send(self, to: str, message: Message) -> None:
        """Send a message now, or as soon as this member's term and vote are on disk. A message must never reveal state
        that a restart would lose."""
        if self.in_doubt():
            self.send_when_durable(to, message)
        elif not self.halted and self._may_send(message):
            self._out.append(Send(to, message))

    def send_when_durable(self, to: str, message: Message) -> None:
        """Send a message once all writes requested so far are on disk."""
        if self._may_send(message):
            self.writes.deferred_sends.append(Send(to, message))

    def _may_send(self, message: Message) -> bool:
        """Return whether this member may send the message.

        A member with damaged storage may have lost its record of a newer term. It therefore must not respond to appends
        or heartbeats, or request a read index. Those messages could let an outdated leader commit entries, confirm
        reads or remain the leader.
        """
        return not self.damage or not isinstance(message, AppendResponse | HeartbeatResponse | ReadRequest)

    def command(self, command: Command) -> None:
        self._out.append(command)

    def halt(self, reason: str) -> None:
        """Stop this member because continuing would be unsafe. It sends no further messages or acknowledgements."""
        if not self.halted:
            self.halted = reason
            self.writes.deferred_sends = []
            self._out.append(Halt(reason))

    @property
    def _unsaved(self) -> bool:
        """Whether the term or vote has changed since it was last included in a `Persist` command."""
        return self.term != self.writes.saved.term or self.vote != self.writes.saved.vote

    def in_doubt(self) -> bool:
        if self._unsaved:
            return True
        in_flight = self.writes.in_flight
        return bool(in_flight) and any(persist.hard_state is not None for persist, _, _, _ in in_flight)

    def _persist(self) -> None:
        writes = self.writes
        changed = HardState(self.term, self.vote) if self._unsaved else None
        if not writes.appended and changed is None and writes.reset is None and writes.truncate is None:
            if not writes.deferred_sends:
                return
            if writes.in_flight:
                writes.in_flight[-1][0].responses += writes.deferred_sends
            else:
                self._out += writes.deferred_sends
            writes.deferred_sends = []
            return
        writes.seq += 1
        persist = Persist(
            writes.seq, changed, writes.reset, writes.truncate, writes.appended, self.commit, writes.deferred_sends
        )
        writes.in_flight.append((persist, self.now - self.paused_seconds, self.log.epoch, self.log.last_index))
        writes.saved = changed or writes.saved
        writes.reset, writes.truncate, writes.appended, writes.deferred_sends = None, None, [], []
        self._out.append(persist)

    def _hand_over(self) -> None:
        """Pass the newly committed entries to the driver to apply, and report any membership changes among them."""
        if self.handed < self.commit:
            self._out.append(Apply(self.log.between(self.handed + 1, self.commit)))
            self.handed = self.commit
        if self.membership_committed < self.history.latest_index:
            for index, membership in self.history.between(self.membership_committed, self.commit):
                self.membership_committed = index
                self._out.append(MembershipChange(membership, index, True))
                on_membership_committed(self, index, membership)
        if self.removed and self.role != LEADER:
            self.halt(self.removed)

    def _report_role(self) -> None:
        state = (self.role, self.term, self.leader)
        if state != self._reported_role:
            self._reported_role = state
            self._out.append(RoleChange(*state, self.reason))

    # ----------------------------------------------------------------------------------------------------------------
    # Role and log changes, called by the rule modules.

    def set_term(self, term: int) -> None:
        """Enter a newer term and clear the vote. This is the only place where a vote is cleared (pitfall 3)."""
        assert term > self.term, f"term {term} is not newer than the current term {self.term}"
        self.term = term
        self.vote = ""
        self.verified = 0
        self.leader_persisted = 0
        self.answered_round = 0

    def set_vote(self, name: str) -> None:
        assert self.vote in ("", name), f"second vote in term {self.term}: {self.vote} then {name}"
        self.vote = name

    def become_follower(self, term: int, leader: str | None, reason: str) -> None:
        """Become a follower of `leader` in `term`. `leader` is None if the leader is not known yet."""
        if term > self.term:
            self.set_term(term)
        leading, self.leading = self.leading, None
        self.change_role(FOLLOWER, leader, reason)
        if leading is not None:
            self._drop_reads(leading)
            reset_timer(self)

    def become_pre_candidate(self, reason: str) -> None:
        """Start a pre-vote, without changing the term or the vote (dissertation 9.6)."""
        self.change_role(PRE_CANDIDATE, None, reason)
        self.election.granted, self.election.refused = {self.name}, set()

    def become_candidate(self, reason: str) -> None:
        self.set_term(self.term + 1)
        self.change_role(CANDIDATE, None, reason or self.reason)
        self.election.granted, self.election.refused = set(), set()
        self.set_vote(self.name)

    def append_entries(self, kind: int, entries: Sequence[bytes]) -> None:
        """Append the entries to the leader's log as one batch."""
        assert self.role == LEADER
        first = self.log.last_index + 1
        self.append(make_batch(kind, self.term, first, self.cluster_time(), entries, len(entries)))

    def append_membership(self, membership: Membership) -> None:
        self.append_entries(MEMBERSHIP, [encode_entry(membership.encode())])

    def append(self, batch: Batch) -> None:
        """Append a batch to the log and queue it for the disk."""
        self.log.append(batch)
        self.writes.appended.append(batch)
        if batch.kind == MEMBERSHIP:
            before = self.membership
            self.history.append(batch.first, membership_in(batch))
            on_membership_changed(self, before)
            self.command(MembershipChange(self.membership, batch.first, False))

    def truncate_from(self, index: int) -> None:
        """Remove the entries from `index` onward, which conflict with the leader's log (5.3). Committed entries never
        conflict."""
        assert index > self.commit, f"cannot truncate at index {index}: the commit index is {self.commit}"
        first_unwritten = self.writes.appended[0].first if self.writes.appended else self.log.last_index + 1
        self.log.truncate_from(index)
        while self.writes.appended and self.writes.appended[-1].first >= index:
            self.writes.appended.pop()
        if index < first_unwritten:
            # Truncate the disk only if it was asked to write these entries. Others were appended in this loop
            # iteration.
            self.writes.truncate = index
        before = self.membership
        if self.history.truncate_from(index):
            on_membership_changed(self, before)
            self.command(MembershipChange(self.membership, self.history.latest_index, False))

    def reset_log(self, meta: SnapshotMeta) -> None:
        """Replace the whole log with a snapshot."""
        self.log.reset(meta.index, meta.term, meta.time)
        self.verified = 0
        before = self.membership
        self.history.reset(meta.membership_index, meta.membership)
        on_membership_changed(self, before)
        self.membership_committed = meta.membership_index
        on_membership_committed(self, meta.membership_index, meta.membership)
        self.writes.reset, self.writes.truncate, self.writes.appended = meta, None, []
        self.command(MembershipChange(meta.membership, meta.membership_index, True))

    def change_role(self, role: str, leader: str | None, reason: str) -> None:
        assert role in ALLOWED[self.role], f"{self.role} to {role}"
        if (role, leader) != (self.role, self.leader) or self._reported_role[1] != self.term:
            self.reason = reason
        self.role, self.leader = role, leader

    def _drop_reads(self, leading: LeaderState) -> None:
        failed = []
        for reader in leading.reads.drop():
            if isinstance(reader, int):
                failed.append(reader)
        if failed:
            self.command(ReadFailed(failed))


def on_membership_changed(core: RaftState, before: Membership) -> None:
    """Update the state after the membership has changed through an append, a truncation or a snapshot. `before` is the
    previous membership."""
    core.membership = core.history.latest
    members, leading = core.membership.members, core.leading
    for name, record in members.items():
        old = before.members.get(name)
        if not record.incarnation and (old is None or old.incarnation or _is_replaced(old, record)):
            # Earlier messages under this name, and responses to earlier requests, came from another data directory.
            core.seen.pop(name, None)
            if leading is not None and not record.has_vote:
                leading.awaited[name] = (ANY, leading.rounds.begin(core.now) - 1, 0)
        if record != old:
            core.provisional_senders.pop(name, None)
    if leading is None:
        return
    for name in core.others:
        if name not in leading.progress or name not in before.members:
            leading.progress[name] = Progress(core.log.last_index + 1, core.now)
    for name in before.members.keys() - members.keys() - {core.name}:
        # Notify the removed member, if it is reachable, so that it stops requesting votes.
        leading.removed_members[name] = before.members[name].incarnation
        leading.progress[name].leave_by = core.now + core.settings.election_timeout[1]
    for name in members:
        leading.removed_members.pop(name, None)


def _is_replaced(old: MemberRecord, record: MemberRecord) -> bool:
    """Return whether the member in `old` has been replaced by the member in `record`.

    This function assumes that neither record has an incarnation.

    An initial member that is being removed is still the same member.
    """
    return (old.address, old.has_vote) != (record.address, record.has_vote)


def on_membership_committed(core: RaftState, index: int, membership: Membership) -> None:
    """Check whether a committed membership removes this member.

    A member that the membership excludes must stop, but only if it belonged to the group before. A new member also
    reads older memberships, in which its name may have belonged to other data directories (pitfall 47).
    """
    if _names(membership, core):
        core.removed, core.belonged = "", True
    elif membership.has(core.name, core.incarnation) and (not core.belonged or _names(core.membership, core)):
        # The group is waiting for a new data directory with this name. A directory that was a member before does not
        # qualify, unless a later membership in the log lists it.
        core.removed = ""
    elif core.belonged:
        core.removed = (
            f"the group removed {core.name!r} or replaced it with another data directory at index {index}. To "
            "let the member rejoin, give it an empty data directory, then add or replace it"
        )


def _names(membership: Membership, core: RaftState) -> bool:
    """Return whether `membership` lists this member with its own incarnation."""
    record = membership.members.get(core.name)
    return record is not None and record.incarnation == core.incarnation
