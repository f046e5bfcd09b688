"""The Raft algorithm as a pure state machine.

Inputs change the state, and `take()` returns the commands to execute. The core uses no sockets, threads, clocks or
disks, and the caller provides its random number generator.

Input methods never block. Those that need the time take it as an argument (monotonic seconds, any origin). After one or
more inputs, the driver calls `take()` and executes the returned commands in order. Writes and sends are decided there,
once per loop iteration, so all inputs of an iteration share one disk write and one message to each member.

This module defines the inputs, and `state` defines the state and its mutators. The Raft rules are functions that take
the state, with one module per topic: `election`, `leader`, `follower`, `follower_commit`, `membership_changes`,
`leadership_transfer`, `snapshot_transfer` and `sender_check`. The supporting data structures are in `quorum`,
`progress`, `log`, `read_index` and `membership`.

Section numbers refer to the Raft paper. "Pitfall N" refers to a known bug in other systems, for which we have a test.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from coord._consensus.raft import (
    election,
    follower,
    follower_commit,
    leader,
    leadership_transfer,
    membership_changes,
    sender_check,
    snapshot_transfer,
)
from coord._consensus.raft.initial_state import InitialState as InitialState
from coord._consensus.raft.membership import MemberChange
from coord._consensus.raft.membership_changes import Verdict
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    Command,
    Heartbeat,
    HeartbeatResponse,
    LeaderPersisted,
    Message,
    Propose,
    ProposeResponse,
    ReadFailed,
    ReadRequest,
    ReadResponse,
    SnapshotChunk,
    SnapshotMeta,
    SnapshotOffer,
    SnapshotPull,
    TimeoutNow,
    TransferRefused,
    Unknown,
    VoteRequest,
    VoteResponse,
)
from coord._consensus.raft.roles import CANDIDATE
from coord._consensus.raft.state import RaftState


class Core(RaftState):
    """The driver's interface to Raft: the input methods, and `take`, which returns the resulting commands."""

    def deadline(self) -> float:
        """Return the time at which `tick` must next be called."""
        leading = self.leading
        if leading is None:
            due = self.election.due
        else:
            due = min(leading.heartbeat_due, leading.append_due, leading.notices.deadline())
            if leading.transfer_state is not None:
                due = min(due, leading.transfer_state.deadline)
        if self.forwarded.waits:
            due = min(due, self.forwarded.retry_at(self.read_retry))
        return min(due, snapshot_transfer.due(self))

    def set_time(self, now: float) -> None:
        """Advance the clock without running timers. Cluster time and the read lease are computed from this clock."""
        self.now = now

    def tick(self, now: float) -> None:
        """Run expired timers. Call this at `deadline()`, after passing all received messages to `step`, so that a local
        pause is not mistaken for an unresponsive peer."""
        self.begin(now)
        if self.halted:
            return
        if self.leading is not None:
            leader.tick_leader(self, self.leading)
            leadership_transfer.tick(self)
        elif now >= self.election.due:
            election.timed_out(self)
        snapshot_transfer.tick(self)

    def step(self, now: float, sender: str, incarnation: int, message: Message) -> None:
        """Verify the sender of a message and handle the message. The driver has already checked that the frame belongs
        to this group."""
        self.begin(now)
        self.sender_incarnation = incarnation
        if self.halted or self.withdrawn or not sender_check.known(self, sender, incarnation, message):
            return
        self.gone.discard(sender)
        handle = _HANDLERS.get(type(message))
        assert handle is not None, f"no handler for {message!r}"
        handle(self, sender, message)

    def read(self, now: float, read_id: int) -> None:
        """Start a linearizable read by requesting a read index. A later `ReadOk` or `ReadFailed` contains `read_id`."""
        self.begin(now)
        if self.halted:
            self._out.append(ReadFailed([read_id]))
        elif self.leading is not None:
            leader.add_read(self, self.leading, read_id)
        else:
            self.forwarded.add(read_id)

    def send_commit_index(self, now: float, to: str | None = None) -> None:
        """Send the commit index immediately to the follower `to`, or to all followers if `to` is None.

        Use this when a caller on the follower is waiting for the commit. Does nothing unless this member is the leader.
        """
        leading = self.leading
        if leading is None:
            return
        for name, progress in leading.progress.items():
            if to in (None, name) and progress.sent_commit < self.commit:
                self.begin(now)
                leading.notices.awaited[name] = self.commit

    def transfer_leadership(self, now: float, to: str | None = None) -> str:
        """Start a leadership transfer to `to`, or to the best follower if `to` is None.

        Returns "" if the transfer started, and otherwise the reason why it could not. The transfer has succeeded when
        this member is no longer the leader, and has failed when `leading.transfer_state` is None.
        """
        self.begin(now)
        return leadership_transfer.begin(self, to) if not self.halted else f"stopped: {self.halted}"

    def change_members(self, now: float, change: MemberChange) -> Verdict:
        """Start a membership change by appending its first entry, or return the reason for rejecting it. The change is
        complete once a membership that satisfies it has committed. The leader performs the intermediate steps
        automatically."""
        self.begin(now)
        return membership_changes.begin(self, change) if not self.halted else Verdict(0, f"stopped: {self.halted}")

    def check_caught_up(self, name: str) -> bool:
        """Return whether this member is the leader and the follower `name` is keeping up with the log.

        Call this on every heartbeat. A call can end a catch-up round, and the follower counts as caught up only if the
        round was short.
        """
        progress = self.progress_of(name)
        if progress is None:
            return False
        membership_changes.update_catch_up(self, progress)
        return progress.caught_up and self.now - progress.round_started_at <= self.settings.election_timeout[0]

    def forget_member(self, name: str) -> None:
        """Discard the state kept for member `name`, whose removal has committed and which has no `Progress`."""
        self.gone.discard(name)
        for records in (
            self.seen,
            self.provisional_senders,
            self.max_versions,
            self.refusing,
            self.windows,
            self.served,
        ):
            records.pop(name, None)
        if self.leading is not None:
            for table in (self.leading.proposed, self.leading.awaited, self.leading.notices.awaited):
                table.pop(name, None)

    def persisted(self, now: float, seq: int) -> None:
        """Record that all `Persist` commands up to sequence number `seq` have been written to disk."""
        self.now = now
        if self.halted:
            return
        before = self.log.persisted
        while self.writes.in_flight and self.writes.in_flight[0][0].seq <= seq:
            persist, _, epoch, last_index = self.writes.in_flight.popleft()
            if epoch == self.log.epoch:
                self.log.persisted = max(self.log.persisted, min(last_index, self.log.last_index))
            # An acknowledgement from an older term is obsolete, and may refer to entries that were truncated since.
            for send in persist.responses:
                if not isinstance(send.message, AppendResponse) or send.message.term == self.term:
                    self._out.append(send)
            state = persist.hard_state
            if state is not None and self.role == CANDIDATE and (state.term, state.vote) == (self.term, self.name):
                # A candidate's own vote counts only once it is on disk (pitfall 2).
                election.count_vote(self, self.name, True)
                self.output_ready = False
        leading = self.leading
        if leading is None:
            if self.leader_persisted > self.commit and follower_commit.advance(self):
                self.output_ready = False
        elif leader.advance_commit(self, leading):
            self.output_ready = False
        if self.leading is not None and self.leading.notices.forwarded:
            follower_commit.announce(self, self.leading, before)

    def applied_to(self, index: int) -> None:
        """Record that the driver has applied all entries up to `index`."""
        assert self.applied <= index <= self.handed, (
            f"applied index {index} is out of range (delivered up to {self.handed})"
        )
        self.applied = index

    def schedule_first_election(self, now: float) -> None:
        """Schedule an early first election on a new member, so that a new group does not wait a full election timeout
        for its first leader."""
        self.begin(now)
        if self.term == 0 and not self.lone:
            election.schedule_first_election(self)

    def peer_gone(self, now: float, peer: str, peer_status: str = "is gone") -> None:
        """Record that the process of member `peer` has exited or is paused. `peer_status` describes what happened, and
        is used in log messages.

        If `peer` was the leader, an election can start early. A false alarm is harmless, because the other members deny
        their votes while they are in contact with the leader.
        """
        self.begin(now)
        self.gone.add(peer)
        election.leader_gone(self, peer, peer_status)

    def refused_by(self, now: float, name: str, incarnation: int, reason: str) -> None:
        """Record that member `name` has rejected this member's data directory.

        The rejection must refer to this specific directory, and not to another process with the same member name.
        """
        self.begin(now)
        if not self.halted and self.membership.has(name, incarnation):
            sender_check.refused_by(self, name, reason)

    def record_removal(self, now: float, reason: str) -> None:
        """Record a report from another member that this member was removed. The next call to `take` halts this
        member."""
        self.begin(now)
        self.removed = reason

    def withdraw(self, now: float) -> None:
        """Withdraw from this group: ignore all messages and never campaign. The driver persists this decision."""
        self.begin(now)
        self.withdrawn = True
        self.become_follower(self.term, None, "left the group, which has lost its majority")

    def record_version(self, name: str, version: int) -> None:
        """Record the newest protocol version that member `name` supports. `name` may be this member."""
        self.max_versions[name] = version

    def record_cluster_time(self, sender: str, term: int, time: int) -> None:
        """Record the cluster time reported by `sender`.

        Ignore it unless `sender` is the current leader and `term` is current.
        """
        if (sender, term) == (self.leader, self.term) and self.leading is None:
            self.clock_base = max(self.clock_base, time)

    def resume_clock(self, time: int) -> None:
        """Set the cluster time from which this member continues when it first leads, unless its log ends later."""
        self.clock_base = time

    def schedule_heartbeat(self, at: float) -> None:
        """Move the leader's next heartbeat. Only a leader without followers may postpone it."""
        assert self.leading is not None
        assert at <= self.leading.heartbeat_due or not self.leading.progress
        self.leading.heartbeat_due = at

    def schedule_election(self, at: float) -> None:
        """Set the time at which the election timer expires. Pass infinity to stop the timer until Raft next resets
        it."""
        self.election.due = at

    def suspend_campaigns(self, is_suspended: bool) -> None:
        """Suspend or resume this member's campaigns. They also resume once it has a leader or receives a vote
        request."""
        self.election.is_suspended = is_suspended

    def snapshot_taken(self, meta: SnapshotMeta) -> None:
        """Record that a snapshot at `meta.index` is durable, and compact the log up to the previous snapshot."""
        previous = self.snapshot.index if self.snapshot else 0
        if meta.index <= previous:
            return
        assert meta.index <= self.applied, f"snapshot index {meta.index} exceeds the applied index {self.applied}"
        self.snapshot, self.older_snapshot = meta, self.snapshot
        self.log.compact(previous)
        self.history.compact(previous)

    def snapshot_progress(self, now: float, index: int, held: int) -> None:
        """Record that the first `held` bytes of the incoming snapshot have been stored."""
        self.begin(now)
        snapshot_transfer.progressed(self, index, held)

    def snapshot_stored(self, now: float, meta: SnapshotMeta) -> None:
        """Install the downloaded snapshot, which must be complete, verified and durable."""
        self.begin(now)
        snapshot_transfer.install(self, meta)

    def snapshot_unreadable(self, now: float, name: str, index: int) -> None:
        """Record that this member cannot read its snapshot at `index`. Member `name` is trying to download that
        snapshot.

        `name` must download a different snapshot or use another source.
        """
        self.begin(now)
        snapshot_transfer.unreadable(self, name, index)

    def snapshot_failed(self, now: float, index: int, *, doubted: bool = False) -> None:
        """Record that the downloaded snapshot could not be stored.

        `doubted` means that the snapshot does not match the leader's offer. A later offer restarts the transfer.
        """
        self.begin(now)
        snapshot_transfer.failed(self, index, doubted=doubted)

    def disable_follower_commit(self) -> None:
        """Whenever this member leads, commit each entry before any follower does."""
        self.settings = replace(self.settings, follower_commit=False)

    def take(self) -> list[Command]:
        """Return the commands that the driver must execute, in order.

        Sends come before the `Persist` command, because they do not depend on it and a slow disk must not delay them
        (dissertation 10.2.1).
        """
        if not self.output_ready and not self.halted:
            self._generate_commands()
            self.output_ready = True
        out, self._out = self._out, []
        return out

    def _generate_commands(self) -> None:
        """Generate the commands that result from all inputs since the last `take`."""
        if self.leading is not None:
            leader.replicate_all(self, self.leading)
        elif self.leader is not None:
            follower.forward_reads(self)
        else:
            dropped = self.forwarded.drop()
            if dropped:
                self._out.append(ReadFailed(dropped))
        self._report_role()
        self._persist()
        self._hand_over()


type _Handler = Callable[[Core, str, Any], None]

_HANDLERS: dict[type, _Handler] = {
    VoteRequest: election.on_vote_request,
    VoteResponse: election.on_vote_response,
    Append: follower.on_append,
    AppendResponse: leader.on_append_response,
    Heartbeat: follower.on_heartbeat,
    HeartbeatResponse: leader.on_heartbeat_response,
    LeaderPersisted: follower_commit.on_leader_persisted,
    ReadRequest: leader.on_read_request,
    ReadResponse: follower.on_read_response,
    Propose: leader.on_propose,
    ProposeResponse: follower.on_propose_response,
    TimeoutNow: election.on_timeout_now,
    TransferRefused: leadership_transfer.on_transfer_refused,
    SnapshotOffer: snapshot_transfer.on_offer,
    SnapshotPull: snapshot_transfer.on_pull,
    SnapshotChunk: snapshot_transfer.on_chunk,
    Unknown: sender_check.on_unknown,
}
#: The message types that `step` accepts. The driver handles all other peer messages.
CORE_MESSAGES = frozenset(_HANDLERS)
