"""One member without a thread, a socket or a clock: the core, the replicated state and the disk, driven turn by turn.

`turn` takes what arrived and the time, and does everything that follows from it, in one fixed order. The background
thread (`coord.engine.loop`) calls it with real frames and a real clock; a simulation calls it with its own. So every
ordering bug there may be is in code that both run.

What must not live here: waiting, threads, sockets, reading a clock; Raft's rules (`coord.raft`); what a command means
(`coord.machine`).
"""

from __future__ import annotations

import math
import random
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from coord.engine.counters import Counters
from coord.engine.lock_requests import Requests
from coord.engine.loop import Loop
from coord.engine.proposals import Numbering, Outbox, Proposal
from coord.engine.reads import Read, Reads
from coord.engine.session import OwnSession
from coord.engine.turn import LATE_HEARTBEATS, Turn
from coord.engine.watches import Watches
from coord.errors import CoordError, IdentityError, StorageError
from coord.machine.state_machine import Machine
from coord.member import joining
from coord.member.absence import Absence
from coord.member.applying import Applier
from coord.member.clients.service import Service
from coord.member.divergence import Comparison
from coord.member.elastic.manager import Elastic
from coord.member.elastic.seeking import ElasticSeeking
from coord.member.fast_path import FastPath
from coord.member.freshness import Freshness
from coord.member.full_disk import FullDisk
from coord.member.inbox import Inbox
from coord.member.jobs import JobIndex
from coord.member.joining import Joining
from coord.member.leader_history import LeaderHistory
from coord.member.leader_tasks import LeaderTasks
from coord.member.long_log import load_log
from coord.member.membership_requests import MembershipRequests
from coord.member.peer_news import PeerNews
from coord.member.refusals import Refusals
from coord.member.registers import Registers
from coord.member.schedules import ScheduleIndex
from coord.member.seeds import Seeds
from coord.member.seeking import Seeking
from coord.member.shards import ShardIndex
from coord.member.snapshots import Background, Snapshots
from coord.member.status import ReplicaStatus
from coord.options import Options
from coord.raft import sender_check
from coord.raft.core import Core
from coord.raft.messages import (
    Apply,
    Command,
    Halt,
    Introduce,
    MembershipChange,
    Persist,
    ProposalsTaken,
    Propose,
    ReadOk,
    Refused,
    RenewSnapshot,
    RoleChange,
    Send,
    SendSnapshot,
    SnapshotChunk,
    SnapshotMeta,
    StoreSnapshot,
    Unknown,
)
from coord.raft.roles import LEADER
from coord.raft.settings import Settings
from coord.storage.base import Storage
from coord.system.logs import Log
from coord.transports.base import Arrival, PeerEvent
from coord.wire import version as protocol
from coord.wire.frame import Identity
from coord.wire.peer_codec import encode
from coord.wire.peer_messages import (
    AnyMessage,
    Keepalive,
)

_raft_log, _wal_log = Log("coord.raft"), Log("coord.wal")

#: Commands that give the core nothing new.
_LAST = {Send}
#: Commands that the fast path allows.
_ROUTINE = {Send, Persist, Apply, ProposalsTaken, ReadOk}


class Replica(Turn):
    outbox: Outbox
    #: The end of a leader's read lease: until then the local state is the group's newest, for a reader that checks the
    #: clock first and then the state. Not while entries wait to be applied, which other members may learn of first.
    reads_until = -math.inf
    #: The simulation substitutes subclasses that observe what is applied and received.
    applier_class = Applier
    inbox_class = Inbox

    def __init__(
        self,
        identity: Identity,
        addresses: Mapping[str, str],
        options: Options,
        storage: Storage,
        *,
        send: Callable[[str, bytes], bool],
        set_peers: Callable[[Mapping[str, str]], None],
        keep_group_number: Callable[[int, int], None],
        background: Background,
        rng: random.Random,
        now: float,
        epoch: int,
        alone: bool,
        group: str,
        expect: int = 0,
        join: bool = False,
        volatile: bool = False,
        seeds: Seeds | None = None,
        wall_clock: Callable[[], float] = time.time,
    ) -> None:
        """Recover from `storage`. Raises StorageError when it cannot be read. `epoch`: the group's, should this member
        found it. `alone`: an older process of this member is certainly dead. `keep_group_number` is given the
        fingerprint too. `expect`: see `Start`. `join`: never found a group, wait to be taken into one. `volatile`:
        `storage` forgets everything when the member stops. `wall_clock`: Unix time, for an elastic group's epoch."""
        self.identity = identity
        self.options, self.seeds = options, seeds or Seeds()
        self.counters = Counters()
        self.watches = Watches()
        self.now = now
        self.failure = None
        self.storage = storage
        self.send_frame = send
        self._set_peers = set_peers
        self._full_disk = FullDisk(self, keep_group_number)
        self.status = ReplicaStatus(self)

        recovered = storage.recover()
        for note in recovered.notes:
            _wal_log.warning("%s: %s", identity.name, note)
        start = joining.start_of(recovered, identity, addresses, expect, join or seeds is not None)
        start = load_log(identity.name, start, storage, options)
        self.machine = Machine(history_revisions=options.history_revisions, history_bytes=options.history_bytes)
        self.job_index = JobIndex(self.machine.store)
        self.schedule_index = ScheduleIndex(self.machine.store)
        self.shard_index = ShardIndex(self.machine)
        comparison = Comparison(self)
        self.snapshots = Snapshots(
            identity.name, options, storage, self.machine, self.counters, background, comparison.report
        )
        if start.snapshot is not None:
            self._restore(start.snapshot)
        self.core = Core(identity.name, identity.incarnation, Settings.of(options), rng, start, now)
        protocol.check(self.core.membership.protocol, identity.speaks)
        self.core.note_version(identity.name, identity.speaks)
        self.core.found(now)
        self.snapshots.attach(self.core)
        self._durable, self._awaits_disk = 0, True

        self.numbering = Numbering(rng.getrandbits(64) or 1)
        self.own = OwnSession(self, rng, alone=alone)
        self.requests = Requests(self)
        self.registers = Registers(self, recovered, background, volatile)
        self.membership_requests, self.service = MembershipRequests(self, self.registers.changes), Service(self, group)
        self.joining = Joining(self, group, addresses, volatile)
        seeking = ElasticSeeking if self.seeds.voters else Seeking
        self.seeking, self.absence = seeking(self, group, addresses.get(identity.name, ""), seeds), Absence(self)
        self.refusals, self.leaders, self.peer_news = Refusals(self, group), LeaderHistory(self), PeerNews(self)
        self.elastic = Elastic(self, group, addresses.get(identity.name, ""), self.seeds) if self.seeds.voters else None
        self.outbox = Outbox(lambda: rng.getrandbits(64), 4 * options.heartbeat, options.max_batch_bytes)
        self._outbox_term = 0
        self._housekeeping_due = now
        self.reads, self.freshness = Reads(), Freshness(self)
        self._epoch, self.wall_clock = epoch, wall_clock
        self.leader_tasks: LeaderTasks | None = None
        #: When the next turn is due.
        self._due = now
        self._submitted = False
        self._answers = []
        self.applier = self.applier_class(self, comparison, self._answers)
        self.inbox = self.inbox_class(self)
        self._fast_path = FastPath(self)
        self._handlers = self._command_handlers()
        self.connect()

    def _restore(self, snapshot: SnapshotMeta) -> None:
        self.snapshots.restore(snapshot)
        # The restored state is not a change: a watch that starts now reads it anyway, and would receive it twice.
        self.machine.take_changes()
        self.machine.take_session_events()

    # ----------------------------------------------------------------------------------------------------------------
    # Inputs, on the loop's thread.

    def turn(
        self,
        now: float,
        frames: Sequence[Arrival] = (),
        events: Sequence[PeerEvent] = (),
        proposals: Sequence[Proposal] = (),
        reads: Sequence[Read] = (),
    ) -> float:
        """Do all that follows from what arrived by `now`. Returns when the next turn is due at the latest."""
        core, own, registers = self.core, self.own, self.registers
        # Also if nothing arrived for the core: cluster time, and what is due by it, depend on its clock.
        core.set_time(now)
        self.now = now
        self.counters.turns += 1
        # Before the lease may be given up, which cancels requests: first in, first out.
        if proposals:
            self.enqueue(proposals)
        if registers.paxos is not None:
            frames = registers.take(registers.paxos, frames)
        # An iteration without input comes from a posted call, which may have started any timer.
        has_input, self._awaits_disk = frames or reads or self._awaits_disk or self.outbox, False
        due = now >= self._due
        if due:
            if now > self._due + LATE_HEARTBEATS * self.options.heartbeat:
                self.own.lease.late = True
            own.give_up_if_lapsed()
            own.tell()  # before a waiting answer can renew the lease: watchers must hear that it was over
        fast = bool(has_input) and not (due or events) and now < self._fast_path.until
        if not fast:
            self._look_at_disk()
        answered_round = core.answered_round
        if frames and not self.inbox.receive(frames):
            fast = False
        if events:
            self.peer_news.take(events)
        if reads:
            self.reads.add(reads)
        if not fast:
            heartbeat_due = core.leading is not None and now >= core.leading.heartbeat_due
            heartbeat = heartbeat_due or answered_round != core.answered_round
            if due or heartbeat:
                self._run_timers(now, due, heartbeat)
        self._work()
        if self._answers and fast:
            self._answer_and_send(self._work)
        deadline = self._fast_path.deadline() if fast else None
        if deadline is None:
            deadline = self._end_full_turn()
        self._due = deadline if deadline > now else now
        self._awaits_disk = core.awaits_disk()
        if self._awaits_disk and self.storage.durable() != self._durable:
            self._due = now  # the disk finished while `_awaits_disk` was False, so no turn was called
        return self._due if registers.paxos is None else registers.finish(registers.paxos, self._due)

    def disk_progressed(self) -> bool:
        """The disk has made progress: is a turn due for that? Any thread may ask."""
        paxos = self.registers.paxos
        return self._awaits_disk or self.storage.failure is not None or (paxos is not None and bool(paxos.post.held))

    def hand_over(self) -> bool:
        """Begin to hand leadership over. False: this member does not lead, or no other can take over."""
        return self.core.role == LEADER and not self.transfer(None)

    def handed_over(self) -> str | None:
        return self.status.transfer_result()

    def may_decide(self) -> bool:
        return self.status.may_decide()

    @property
    def can_send(self) -> bool:
        return self.core.leader is not None

    @property
    def is_lone(self) -> bool:
        return self.core.lone

    @property
    def under_way(self) -> int:
        """How many commands are expected to be decided soon."""
        core = self.core
        own, uncommitted = self.unanswered, core.log.last_index - core.commit
        if (paxos := self.registers.paxos) is not None and paxos.proposer.active:
            return own + len(paxos.proposer.active)
        return 0 if core.leader is None else own if own > uncommitted else uncommitted

    def group_time(self) -> int:
        """Cluster time as this member knows it now, nanoseconds; a follower may be a keepalive behind."""
        core = self.core
        return max(self.machine.time, core.cluster_time() if core.role == LEADER else core.clock_base)

    def close(self, patience: float = 0.0) -> None:
        """Close the storage, after the last turn. `patience`: seconds for what makes the next start quicker."""
        self.snapshots.close(0.0 if self.service.clients else patience)

    def transfer(self, to: str | None) -> str:
        """Begin to hand leadership over; "" or why not. The next `turn` acts on it."""
        return self.core.transfer_leadership(self.now, to)

    def restart_outbox(self) -> None:
        """There is another leader or another session: send all unanswered proposals again."""
        self._outbox_term = self.core.term
        self.outbox.restart(self.own.opening(), self.numbering.unanswered())
        self.service.outbox_restarted()

    def send_renewal(self, session: int, number: int) -> None:
        """Tell the leader that this member is alive."""
        core = self.core
        if self.leader_tasks is not None and core.role == LEADER:
            # A leader renews by the same rule as all others: it may have been deposed without knowing it.
            self.leader_tasks.renew(session, partial(self.own.answered, session, number))
        elif core.leader is not None:
            self.freshness.renewal_sent(session, number)
            self.send(core.leader, Keepalive(core.term, session, number))

    def fail(self, error: CoordError) -> None:
        """Something broke: stop for good."""
        if self.failure is None:
            _raft_log.error("%s: stopped: %s", self.identity.name, error)
            self.end(error)

    def _end_parts(self, error: CoordError) -> None:
        self.reads_until = float("-inf")
        self.core.halt(str(error))
        self._answers += [(read.done, error) for read in self.reads.drop()]
        self.own.stop(error)
        self.membership_requests.end(error)
        self.registers.end()
        self.watches.end(error)

    # ----------------------------------------------------------------------------------------------------------------
    # One turn.

    def _end_full_turn(self) -> float:
        """Answer callers, and return the earliest deadline of all parts."""
        if self.leader_tasks is not None:
            self.freshness.note_quorum()
        self.own.tell()
        self._answer_and_send(self._work)
        deadline = self._deadline()
        self._fast_path.start(deadline)
        return deadline

    def _run_timers(self, now: float, due: bool, heartbeat: bool) -> None:
        """heartbeat: one leaves or has come. What is due soon is done with it, and needs no turn of its own."""
        if now >= self._housekeeping_due - heartbeat * self.options.heartbeat / 2:
            self._housekeep()
            self._housekeeping_due += heartbeat * self.options.heartbeat / 8  # the next heartbeat may be a bit late
        if self.freshness.refresh(heartbeat) or (heartbeat and now >= self.own.renewable_at):
            self.own.renew_now()
            due = True
        if due:  # each of these says in `_deadline` when it has something to do again
            self.service.catch_up()
            if now >= self.core.deadline():
                self.core.tick(now)
            if self.leader_tasks is not None:
                self.leader_tasks.when_due()
            self.joining.when_due()
            self.seeking.when_due()
            if self.elastic is not None:
                self.elastic.when_due()
            self.own.when_due()
            if heartbeat and self.leader_tasks is not None:
                self.leader_tasks.with_heartbeat()
            if self.snapshots.due() <= now:
                self.applier.publish()

    def _work(self) -> None:
        """Work until nothing more follows. Each pass performs one batch of commands and checks what is durable."""
        while self.failure is None:
            self._look_at_disk()
            if self.storage.failure is not None:
                self.fail(StorageError(f"the disk failed, and this member has stopped itself: {self.storage.failure}"))
                return
            self._flush()
            batch = self.core.take()
            kinds = set(map(type, batch))
            if self.options.lease_reads:
                self.reads_until = -math.inf if Apply in kinds else self.core.lease_until()
            for command in batch:
                self._perform(command)
            if kinds <= _LAST:
                return
            if Persist in kinds:
                self.storage.sync()
            if not kinds <= _ROUTINE:
                self._fast_path.stop()

    def _look_at_disk(self) -> None:
        durable = self.storage.durable()
        if durable != self._durable:
            self._durable = durable
            self.core.persisted(self.now, durable)

    def _perform(self, command: Command) -> None:
        """Perform a command of the core. A simulation watches here, and may let the process die before any of them."""
        self._handlers[type(command)](command)

    def _flush(self) -> None:
        """Give the core the proposals and reads of callers, if there is a leader for them."""
        core = self.core
        if core.leader is None:
            return
        if self._outbox_term != core.term:
            self.restart_outbox()
        if self.service.renewals.waiting:
            self.service.renewals.flush()
        if self.outbox:
            if core.role != LEADER:
                if (found := self.outbox.remote(self.now)) is not None:
                    self.send(core.leader, Propose(core.term, *found))
            elif core.accepting:
                self.outbox.local(partial(core.propose, self.now))
        if self.reads.gathered and (number := self.reads.ask(self.now)) is not None:
            core.read(self.now, number)

    def _deadline(self) -> float:
        core, service = self.core, self.service
        deadline = min(
            core.deadline(),
            self.peer_news.look(),
            self.own.deadline(),
            self.snapshots.due(),
            self.seeking.deadline(),
            service.due(),
            self.freshness.deadline() if self.leader_tasks is None else self.leader_tasks.deadline(),
        )
        if self.elastic is not None:
            deadline = min(deadline, self.elastic.deadline())
        if core.leader is None:
            deadline = min(deadline, self.joining.deadline())
        else:
            # Without a leader nothing can be sent again: a retry that is overdue would make every turn due at once.
            deadline = min(deadline, self.outbox.deadline(), self.reads.due())
        if deadline <= self._housekeeping_due:
            return deadline
        if len(self.numbering) or len(self.membership_requests) or service.is_busy():
            return self._housekeeping_due
        if core.role == LEADER or service.clients:
            return min(deadline, self._housekeeping_due + self.options.keepalive)
        return deadline

    def send(self, to: str, message: AnyMessage) -> None:
        self.counters.frames_sent += 1
        # A member that lost its disk must not take us for its leader: we ignore what it says (trap 46). So a frame
        # names the incarnation that it is for, and all that such a member hears is an `Unknown`.
        core, send = self.core, self.send_frame
        if type(message) is Unknown:
            meant, version, send = self.refusals.meant(to), protocol.OLDEST, self.refusals.send
        else:
            meant, version = sender_check.incarnation_of(core, to), core.membership.protocol
        if not send(to, encode(self.identity, to, message, recipient_incarnation=meant, version=version)):
            self.counters.frames_unsent += 1

    # ----------------------------------------------------------------------------------------------------------------
    # The core's commands.

    def _command_handlers(self) -> dict[type[Command], Callable[[Any], None]]:
        return self.applier.handlers() | {
            Send: self._on_send,
            Persist: self._on_persist,
            RoleChange: self._on_role,
            MembershipChange: self._on_membership,
            Introduce: lambda command: self.send(command.to, self.joining.introduction()),
            SendSnapshot: self._on_send_snapshot,
            RenewSnapshot: lambda command: self.snapshots.renew(),
            StoreSnapshot: self.snapshots.store,
            ProposalsTaken: self._on_taken,
            Refused: lambda command: self.refusals.heard(command.by, command.reason),
            Halt: self._on_halt,
        }

    def _on_send(self, command: Send) -> None:
        self.send(command.to, command.message)

    def _on_persist(self, command: Persist) -> None:
        self.counters.persists += 1
        for batch in command.batches:
            self.counters.bytes_written += len(batch.data)
        self.storage.write(command)

    def _on_role(self, command: RoleChange) -> None:
        self.counters.role_changed(self.now, command.role, command.term, command.leader, command.reason)
        role, term, leader = command.role, command.term, command.leader or "unknown"
        said = (self.identity.name, role, term, leader, command.reason)
        _raft_log.info("%s: %s in term %d, leader %s: %s", *said, role=role, term=term, leader=command.leader)
        self.leader_tasks = None
        if self.core.heard_as:
            self.connect()  # a leader has other addresses for those names: see `sender_check.stand_in`
        if command.role == LEADER:
            clock = self.wall_clock if self.elastic is not None else None
            self.leader_tasks = LeaderTasks(self.core, self.machine, self.options, self.reads.add, self._epoch, clock)
        if command.leader is not None:
            self.refusals.over()
            self.own.renew_now()
            self.membership_requests.look()
            self.absence.look()

    def _on_membership(self, command: MembershipChange) -> None:
        self.connect()
        problem = protocol.objection(command.membership.protocol, self.identity.speaks)
        if problem:
            self.fail(IdentityError(problem))
            return
        if self.elastic is not None:
            self.elastic.on_membership(command.index, command.membership, command.committed)
        if command.committed:
            self.keep_group(command.membership.group_number, self.identity.fingerprint)
            self.membership_requests.look()
            self.absence.look()

    def keep_group(self, number: int, fingerprint: int) -> None:
        """From now on, also after a restart, this member belongs to that group."""
        if number and (number, fingerprint) != (self.identity.group_number, self.identity.fingerprint):
            self.identity = self.identity._replace(group_number=number, fingerprint=fingerprint)
            self.inbox.forget_headers()
            self._full_disk.write_identity()

    def _on_send_snapshot(self, command: SendSnapshot) -> None:
        data = self.snapshots.read(command.index, command.offset)
        if data:
            self.send(command.to, SnapshotChunk(self.core.term, command.index, command.offset, data))
        else:
            self.core.snapshot_unreadable(self.now, command.to, command.index)

    def _on_taken(self, command: ProposalsTaken) -> None:
        if not self.outbox.taken(command.stream, command.expected, self.now):
            self.restart_outbox()

    def _on_halt(self, command: Halt) -> None:
        if self.core.removed:
            # The reason includes a remedy, which the host of an elastic group applies by itself.
            reason = command.reason if self.elastic is None else "it has left the group, or was removed"
            _raft_log.info("%s: stopped: %s", self.identity.name, reason)
            self.end(IdentityError(command.reason))
        self.fail(IdentityError(f"this member has stopped itself, going on would be unsafe: {command.reason}"))

    # ----------------------------------------------------------------------------------------------------------------
    # Once in a while.

    def _housekeep(self) -> None:
        """What costs too much for every turn: once a heartbeat while anything is under way."""
        self._housekeeping_due = self.now + self.options.heartbeat
        self._full_disk.housekeep()
        self._expire_proposals()
        if self.core.leader is None:
            self.outbox.prune()
            self.reads.prune()
        elif self.leader_tasks is not None:
            self.leader_tasks.expire_sessions()
        self.requests.housekeep()
        self.service.housekeep()
        self.membership_requests.look()

    def connect(self) -> None:
        self.inbox.forget_headers()
        addresses = self.peers() | self.seeking.dialled
        if self.elastic is not None:
            addresses |= self.elastic.recovery.dialled
        self.peer_news.set_peers(addresses)
        self._set_peers(addresses)

    def peers(self) -> dict[str, str]:
        """The other members' names, and the addresses at which this one reaches them."""
        return self.joining.peers()

    def reply(self, route: bytes, frame: bytes) -> bool:
        """Send a frame back over the connection it names."""
        return self.service.reply(route, frame)


def member_of(loop: Loop) -> Replica:
    """The member that runs on `loop`."""
    member = loop.engine
    assert isinstance(member, Replica), "a client runs there"
    return member
