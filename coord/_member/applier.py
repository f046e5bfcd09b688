"""Applies committed entries to a replica's state, and notifies the callers and watches that are waiting for them."""

from collections.abc import Callable, Sequence
from typing import Any

from coord._client.base import Answers
from coord._client.lock_requests import LockRequests
from coord._client.reads import REFUSED, Confirmation
from coord._consensus.machine.replies import SESSION_ENDED, is_too_new
from coord._consensus.machine.state_machine import is_plain_put
from coord._consensus.names import ELECTION
from coord._consensus.raft.batch import COMMANDS, Batch
from coord._consensus.raft.membership import FIRST_PROTOCOL
from coord._consensus.raft.messages import Apply, Command, InstallSnapshot, ReadFailed, ReadOk
from coord._member.clients.service import Service
from coord._member.divergence import DivergenceCheck
from coord._member.freshness import Freshness
from coord._member.leader_history import LeaderHistory
from coord._member.registers import Registers
from coord._member.snapshots import Snapshots
from coord._member.state import ReplicaState
from coord.errors import StorageError

#: Number of batches applied before watches and waiting callers are notified.
_BATCHES_PER_PUBLISH = 64
#: Maximum number of entries replayed at a time. Their changes are all held in memory.
_ENTRIES_REPLAYED = 20_000


class Applier:
    """Applies committed entries and snapshots, and completes the writes, reads and watches that wait for them."""

    def __init__(
        self,
        replica: ReplicaState,
        snapshots: Snapshots,
        requests: LockRequests,
        service: Service,
        freshness: Freshness,
        registers: Registers,
        leaders: LeaderHistory,
        divergence: DivergenceCheck,
        answers: Answers,
    ) -> None:
        """Create the applier. It appends callers' results to `answers`, and the replica delivers them at the end of the
        loop iteration."""
        self._snapshots, self._requests, self._service = snapshots, requests, service
        self._freshness, self._registers, self._leaders = freshness, registers, leaders
        self._replica = replica
        self._divergence = divergence
        self._answers = answers
        # The replica never replaces these parts.
        self._counters = replica.counters
        self._options = replica.options
        self._core = replica.core
        self._machine = replica.machine
        self._watches = replica.watches
        self._numbering = replica.numbering
        self._own = replica.own
        self._reads = replica.reads
        #: `Machine.complex_commands` at the last `publish`.
        self._published = -1

    def handlers(self) -> dict[type[Command], Callable[[Any], None]]:
        """Return the handlers for commands from the Raft core.

        Only commands that read or update the applied state are included.
        """
        return {
            Apply: self.on_apply,
            InstallSnapshot: self.on_install,
            ReadOk: self.on_read_ok,
            ReadFailed: self.on_read_failed,
        }

    def on_apply(self, command: Apply) -> None:
        batches = command.batches
        if self._counters.iterations == 1 and not (len(self._numbering) or len(self._watches) or self._service.clients):
            batches = batches[self._replay(batches) :]
        # Publish in chunks, because collecting all changes of a long log at once would slow down startup.
        last, unpublished = batches[-1], 0
        for batch in batches:
            self._apply(batch)
            unpublished += 1
            if batch is last or unpublished == _BATCHES_PER_PUBLISH:
                unpublished = 0
                self._core.applied_to(batch.last)
                self.publish()
        if self._counters.iterations == 1 and self._machine.store.revision:
            self._freshness.recovered_data = True

    def _replay(self, batches: Sequence[Batch]) -> int:
        """Apply the oldest batches without recording their changes, and return how many batches were applied.

        Their changes are too old to fit in the change history.

        This is faster than applying them normally, but is safe only at startup, before there are any observers."""
        end, later = len(batches), 0
        while end and later <= self._options.history_revisions:
            end -= 1
            later += sum(map(is_plain_put, batches[end].payloads()))
        start = 0
        while start < end:
            stop, before = start, min(self._snapshots.next_index, batches[start].first + _ENTRIES_REPLAYED)
            while stop < end - 1 and batches[stop].kind == COMMANDS and batches[stop].last < before:
                stop += 1
            self._machine.replay((batch.term, batch.time, batch.payloads()) for batch in batches[start:stop])
            self._counters.entries_applied += batches[stop].first - batches[start].first
            self._apply(batches[stop])
            self._core.applied_to(batches[stop].last)
            self.publish()
            start = stop + 1
        return end

    def _apply(self, batch: Batch) -> None:
        machine, session, clients = self._machine, self._numbering.session, self._service.sessions
        if batch.kind != COMMANDS:
            machine.skip(batch.last, batch.time)
            self._leaders.applied(batch)
            machine.protocol = self._core.history.at(batch.last)[1].protocol
        else:
            index, term, time = batch.first, batch.term, batch.time
            # Unanswered commands are resent to the next leader, which may raise the version first. A session does not
            # remember a rejection as too new, so the second copy can succeed, and only its reply is final.
            may_succeed_later = machine.protocol < FIRST_PROTOCOL and term < self._core.term
            for payload in batch.payloads():
                outcome = machine.apply(index, term, time, payload)
                if may_succeed_later and outcome is not None and is_too_new(outcome[2]):
                    outcome = None
                if outcome is not None and outcome[0] == session:
                    self.settle(outcome[1], outcome[2])
                elif outcome is not None and outcome[0] in clients:
                    clients[outcome[0]].outcomes.append((outcome[1], outcome[2]))
                index += 1
            self._counters.entries_applied += index - batch.first
            if self._replica.leader_tasks is not None and term == self._core.term:
                self._counters.commit.add((self._core.cluster_time() - time) / 1e9)
        self._snapshots.applied(batch)

    def settle(self, sequence: int, reply: Any) -> None:
        if sequence == 0:
            self._own.opened(reply)
            return
        if reply[0] == SESSION_ENDED:
            return  # the proposal had no effect and is resent in the next session, so do not reply yet
        proposal = self._numbering.end(sequence)
        if proposal is not None:
            self._counters.write_answered()
            self._answers.append((proposal.done, reply))

    def publish(self) -> None:
        """Notify watches and clients of state changes, update this member's session, and complete waiting reads."""
        self._service.notices.publish()
        if len(self._watches):
            changes = self._snapshots.changes(len(self._watches), self._replica.now)
            changed = bool(changes)
            self._watches.publish(changes)
        else:
            changed = self._snapshots.drop_changes()
        eventful, self._published = self._published != self._machine.complex_commands, self._machine.complex_commands
        if eventful:
            self._requests.closure.record(is_closed=self._machine.move.destination is not None)
            was_open = self._own.is_open
            self._own.applied()
            if self._own.is_open and not was_open:
                # Opening a session is a round trip through the log, and the first one after a start.
                self._freshness.confirm(self._own.lease.confirmed_at)
        if self._freshness.pending:
            self._freshness.advance(self._machine.applied_index)
        self._requests.publish(events := self._machine.take_lock_events() if eventful else ())
        if events and self._replica.leader_tasks is not None:
            for event in events:
                # Waiters care only about their own locks, but any member may be observing an election.
                if event.name.startswith(ELECTION):
                    self._core.send_commit_index(self._replica.now)
                elif event.session != self._numbering.session and event.session not in self._service.sessions:
                    follower = self._replica.leader_tasks.renewed_through.get(event.session)
                    self._core.send_commit_index(self._replica.now, follower)
        if self._service.clients:
            self._service.publish(changed, events)
        if self._reads.ready:
            self._release_reads()
        if eventful:
            self._divergence.check()
            if self._machine.roster.epoch:
                self._registers.start()

    def on_install(self, command: InstallSnapshot) -> None:
        meta = command.meta
        if meta.index <= self._machine.applied_index:
            return
        before, protocol = self._machine.store.revision, self._machine.protocol
        try:
            self._snapshots.restore(meta)
        except StorageError as error:
            self._replica.fail(error)
            return
        self._watches.jumped(before, meta.index)
        for proposal in self._numbering.unanswered():
            # The session in the replicated state stores each reply that this member has not acknowledged yet.
            if (reply := self._machine.remembered_reply(self._numbering.session, proposal.sequence)) is not None:
                self.settle(proposal.sequence, reply)
        if protocol < FIRST_PROTOCOL and any(proposal.sent for proposal in self._numbering.unanswered()):
            # The session stores no rejection as too new, so only another copy of the command can get that reply.
            self._replica.restart_outbox()
        self._own.jumped()
        self.publish()
        self._requests.jumped()

    def on_read_ok(self, command: ReadOk) -> None:
        self._reads.answered(command.ids, command.index)
        self._release_reads()

    def on_read_failed(self, command: ReadFailed) -> None:
        for read in self._reads.refused(command.ids, self._replica.now + self._options.heartbeat):
            read.done(REFUSED)

    def _release_reads(self) -> None:
        for read in self._reads.applied(self._machine.applied_index):
            if isinstance(read, Confirmation):
                read.done(None)
            else:
                self._answers.append((read.done, None))
