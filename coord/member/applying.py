"""What a replica does with committed entries: it applies them, and tells whoever waits for what they changed.

What must not live here: when an entry is committed (`coord.raft`), what a command means (`coord.machine`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from coord.engine.counters import Counters
from coord.engine.lock_requests import Requests
from coord.engine.reads import REFUSED, Confirmation, Reads
from coord.engine.watches import Watches
from coord.errors import CoordError, StorageError
from coord.machine.replies import SESSION_ENDED
from coord.machine.state_machine import is_plain_put
from coord.member.clients.service import Service
from coord.member.divergence import Comparison
from coord.member.leader_history import LeaderHistory
from coord.member.leader_tasks import LeaderTasks
from coord.member.snapshots import Snapshots
from coord.member.status import ReplicaStatus
from coord.raft.batch import COMMANDS, Batch
from coord.raft.messages import Apply, InstallSnapshot, ReadFailed, ReadOk
from coord.security.permissions import ELECTION

#: Batches applied at a time, before watches and callers that wait for the state are told.
_BATCHES_TOLD = 64
#: Entries replayed at a time: their changes are all in memory.
_ENTRIES_REPLAYED = 20_000


class Applying(ReplicaStatus):
    """The part of a replica that applies."""

    counters: Counters
    watches: Watches
    snapshots: Snapshots
    requests: Requests
    service: Service
    reads: Reads
    #: The rest of a replica has it.
    fail: Callable[[CoordError], None]
    leaders: LeaderHistory
    #: None unless this member leads.
    leader_tasks: LeaderTasks | None
    _comparison: Comparison
    #: `Machine.eventful` at the last `_publish`.
    _published = -1

    def on_apply(self, command: Apply) -> None:
        batches = command.batches
        if self.counters.turns == 1 and not (len(self.numbering) or len(self.watches) or self.service.clients):
            batches = batches[self._replay(batches) :]
        # In pieces: gathering the changes of a long log all at once would make a start take long.
        last, untold = batches[-1], 0
        for batch in batches:
            self._apply(batch)
            untold += 1
            if batch is last or untold == _BATCHES_TOLD:
                untold = 0
                self.core.applied_to(batch.last)
                self._publish()
        if self.counters.turns == 1 and self.machine.store.revision:
            self.freshness.recovered_data = True

    def _replay(self, batches: Sequence[Batch]) -> int:
        """At the start, while nobody looks on: apply those batches whose changes the history would not keep anyway, the
        quick way. Returns how many they are."""
        end, later = len(batches), 0
        while end and later <= self.options.history_revisions:
            end -= 1
            later += sum(map(is_plain_put, batches[end].payloads()))
        start = 0
        while start < end:
            stop, before = start, min(self.snapshots.next_cut, batches[start].first + _ENTRIES_REPLAYED)
            while stop < end - 1 and batches[stop].kind == COMMANDS and batches[stop].last < before:
                stop += 1
            self.machine.replay((batch.term, batch.time, batch.payloads()) for batch in batches[start:stop])
            self.counters.entries_applied += batches[stop].first - batches[start].first
            self._apply(batches[stop])
            self.core.applied_to(batches[stop].last)
            self._publish()
            start = stop + 1
        return end

    def _apply(self, batch: Batch) -> None:
        machine, session, clients = self.machine, self.numbering.session, self.service.sessions
        if batch.kind != COMMANDS:
            machine.skip(batch.last, batch.time)
            self.leaders.applied(batch)
            machine.protocol = self.core.history.at(batch.last)[1].protocol
        else:
            index, term, time = batch.first, batch.term, batch.time
            for payload in batch.payloads():
                outcome = machine.apply(index, term, time, payload)
                if outcome is not None and outcome[0] == session:
                    self.settle(outcome[1], outcome[2])
                elif outcome is not None and outcome[0] in clients:
                    clients[outcome[0]].outcomes.append((outcome[1], outcome[2]))
                index += 1
            self.counters.entries_applied += index - batch.first
            if self.leader_tasks is not None and term == self.core.term:
                self.counters.commit.add((self.core.cluster_time() - time) / 1e9)
        self.snapshots.applied(batch)

    def settle(self, sequence: int, reply: Any) -> None:
        if sequence == 0:
            self.own.opened(reply)
            return
        if reply[0] == SESSION_ENDED:
            return  # no answer yet: the proposal had no effect, and goes again in the next session
        proposal = self.numbering.end(sequence)
        if proposal is not None:
            self.counters.write_answered()
            self._answers.append((proposal.done, reply))

    def _publish(self) -> None:
        """After each step of the state: tell watches and clients, and see to our session and to reads that waited."""
        if len(self.watches):
            changes = self.snapshots.changes(len(self.watches), self.now)
            changed = bool(changes)
            self.watches.publish(changes)
        else:
            changed = self.snapshots.drop_changes()
        eventful, self._published = self._published != self.machine.eventful, self.machine.eventful
        if eventful:
            was_open = self.own.is_open
            self.own.applied()
            if self.own.is_open and not was_open:
                # Opening a session is a round trip through the log, and the first one after a start.
                self.freshness.confirm(self.own.lease.confirmed_at)
        if self.freshness.pending:
            self.freshness.advance(self.machine.applied_index)
        self.requests.publish(events := self.machine.take_lock_events() if eventful else ())
        if events and self.leader_tasks is not None:
            for event in events:
                # Others wait for their own locks, and may observe any election.
                if event.name.startswith(ELECTION):
                    self.core.tell_commit(self.now)
                elif event.session != self.numbering.session and event.session not in self.service.sessions:
                    self.core.tell_commit(self.now, self.leader_tasks.renewed_through.get(event.session))
        if self.service.clients:
            self.service.publish(changed, events)
        if self.reads.ready:
            self._release_reads()
        if eventful:
            self._comparison.look()
            if self.machine.roster.epoch:
                self.registers.start()

    def on_install(self, command: InstallSnapshot) -> None:
        meta = command.meta
        if meta.index <= self.machine.applied_index:
            return
        before = self.machine.store.revision
        try:
            self.snapshots.restore(meta)
        except StorageError as error:
            self.fail(error)
            return
        self.watches.jumped(before, meta.index)
        for proposal in self.numbering.unanswered():
            # The state remembers, with the session, each reply that this member has not taken yet.
            if (reply := self.machine.remembered_reply(self.numbering.session, proposal.sequence)) is not None:
                self.settle(proposal.sequence, reply)
        self.own.jumped()
        self._publish()
        self.requests.jumped()

    def on_read_ok(self, command: ReadOk) -> None:
        self.reads.answered(command.ids, command.index)
        self._release_reads()

    def on_read_failed(self, command: ReadFailed) -> None:
        for read in self.reads.refused(command.ids, self.now + self.options.heartbeat):
            read.done(REFUSED)

    def _release_reads(self) -> None:
        for read in self.reads.applied(self.machine.applied_index):
            if isinstance(read, Confirmation):
                read.done(None)
            else:
                self._answers.append((read.done, None))
