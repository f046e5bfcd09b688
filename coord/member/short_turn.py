"""The short way of a turn: what a steady group does nearly all the time, without a look at anything else.

While one member leads, the others follow it with equal logs, and nothing falls due, a write needs the same few steps of
each member: the leader appends it and sends it on, a follower writes it down and says so, the leader counts answers.
`ShortTurn.short_turn` takes these steps straight from the frames, and leaves everything as the general way does, which
is `Replica.turn` with `Core.step` and `Core.take`. What is not exactly as usual it does not touch, and the general way
goes on where it stopped. So it is with heartbeats. Any member may take either way at any time.

What must not live here: a rule that `coord.raft` does not have.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from coord.engine.proposals import Outbox
from coord.member.applying import Applying
from coord.member.peer_news import PeerNews
from coord.raft import follower, leader, sender_check, snapshot_transfer, state
from coord.raft.batch import COMMANDS, DamagedBatch, make_batch, read_batch
from coord.raft.core import Core
from coord.raft.messages import (
    AnyMessage,
    Append,
    AppendResponse,
    Apply,
    Command,
    Heartbeat,
    HeartbeatResponse,
    Propose,
    ProposeResponse,
    ReadOk,
    Send,
)
from coord.raft.progress import REPLICATE
from coord.raft.roles import FOLLOWER, LEADER
from coord.storage.base import Storage
from coord.transports.base import Arrival
from coord.wire.client_codec import SIDE_SUBMIT_KIND, SUBMIT_KIND, kind_number
from coord.wire.frame import NUMBER_LIMIT, BadFrame, Identity, common_header
from coord.wire.peer_codec import decode, number_of
from coord.wire.ways import Way, beginning_of

#: The fields of an Append before its batches, and of the other messages.
_APPEND, _RESPONSE = struct.Struct("<QQQQ"), struct.Struct("<?QQQQ?")
_HEARTBEAT, _HEARTBEAT_RESPONSE = struct.Struct("<QQ"), struct.Struct("<QQ?")
#: Takes a frame of the named member that came by this way. False: it is not as usual, and nothing was done.
Take = Callable[[bytes, str, Way], bool]


class ShortTurn(Applying):
    """The part of a replica that takes the short way."""

    identity: Identity
    storage: Storage
    outbox: Outbox
    send_frame: Callable[[str, bytes], bool]
    #: When the next general turn is due, and when `_housekeep` is.
    _due: float
    _housekeeping_due: float
    #: As `_due`, without the timers of the core and of `peer_news`.
    _rest_due: float
    peer_news: PeerNews
    #: `_is_steady` was true, and there was no general turn since.
    _steady = False
    #: What the disk has done, as far as the core knows; and whether a turn is due as soon as it has done more.
    _durable: int
    _awaits_disk: bool
    #: The term, leader, membership, identity and versions that `_heard` and `_ways` are of.
    _known: tuple[object, ...] = ()
    #: By the beginning of the frames that a leader usually hears from its followers, or a follower from its leader: who
    #: sends them, how, and what takes them.
    _heard_as: dict[bytes, tuple[str, Way, Take]]
    #: For Appends to each follower, or for AppendResponses to the leader.
    _ways: dict[str, Way]
    #: Likewise for heartbeats, or for the answers to them.
    _heartbeat_ways: dict[str, Way]
    #: This member is the only voter.
    _lone: bool
    #: The rest of a replica has these.
    send: Callable[[str, AnyMessage], None]
    _perform: Callable[[Command], None]

    def short_turn(self, now: float, frames: Sequence[Arrival]) -> tuple[int, float | None]:
        """Take as many of `frames` as are usual, and return how many. If nothing else is to be done, answer callers and
        return also when the next turn is due; else None. Called only while nothing is due but a heartbeat."""
        core = self.core
        if self.asked or not core.looked or core.halted or not self.own.is_open:
            return 0, None
        if self.storage.durable() != self._durable or not (self._steady or self._is_steady(core)):
            return 0, None
        self._steady = True
        taken = 0
        for route, frame in frames:
            found = self._heard_as.get(beginning_of(frame))
            if not (found[2](frame, found[0], found[1]) if found else self._take_submit(route, frame)):
                core.looked = False
                return taken, None
            taken += 1
        return taken, self._lead(core) if core.role == LEADER else self._follow(core)

    def _is_steady(self, core: Core) -> bool:
        """Whether the group is steady as far as this member knows. Of a short turn only `_beat` can change that."""
        history = core.history
        if (
            core.damage
            or core.removed
            or core.heard_as
            or core.pull is not None
            or core.handouts.waiting
            or core.transfer_state is not None
            or history.latest_index > core.membership_committed
            or core.in_doubt()
        ):
            return False
        if core.role == LEADER:
            if core.commit < core.term_start:
                return False
        elif core.role != FOLLOWER or core.leader is None or core.forwarded.waits:
            return False
        known = core.term, core.leader, history.latest_index, self.identity, core.speaks
        if known != self._known:
            self._learn(core)
            self._known = (*known[:4], dict(core.speaks))
        return True

    def _learn(self, core: Core) -> None:
        """Find out what the usual frames begin with: the very bytes that `coord.wire.peer_codec` writes for a member of
        this term and membership. So who sent a frame need not be judged here."""
        own, membership = self.identity, core.membership
        self._heard_as, self._ways, self._heartbeat_ways = {}, {}, {}
        self._lone = core.voters == (core.name,)
        if membership.outgoing or membership.ghosts:
            return
        leads = core.role == LEADER
        takes: dict[type[AnyMessage], Take] = {
            Append: self.take_append,
            Heartbeat: self.take_heartbeat,
            ProposeResponse: partial(self.take, follower.on_propose_response),
        }
        if leads:
            takes = {
                AppendResponse: self.take_response,
                HeartbeatResponse: self.take_heartbeat_response,
                Propose: partial(self.take, partial(leader.on_propose, propose=self.append)),
            }
        for name, record in membership.members.items():
            speaks = core.speaks.get(name, 0)
            if name == own.name or not (leads or name == core.leader) or not (record.incarnation and speaks):
                continue
            said, meant = number_of(Append if leads else AppendResponse), sender_check.incarnation_of(core, name)
            self._ways[name] = Way(membership.protocol, common_header(said, own, name, meant, core.term))
            said = number_of(Heartbeat if leads else HeartbeatResponse)
            self._heartbeat_ways[name] = Way(membership.protocol, common_header(said, own, name, meant, core.term))
            sender = own._replace(name=name, incarnation=record.incarnation, speaks=speaks)
            for kind, take in takes.items():
                begins = common_header(number_of(kind), sender, own.name, own.incarnation, core.term)
                self._heard_as[begins] = name, Way(membership.protocol, begins), take

    # ----------------------------------------------------------------------------------------------------------------
    # A leader.

    def take_response(self, frame: bytes, name: str, way: Way) -> bool:
        """As `leader.on_append_response`, if the follower has taken entries, and its disk is quick."""
        core, body = self.core, way.body
        progress = core.progress.get(name)
        if progress is None or progress.state != REPLICATE or len(frame) != body + _RESPONSE.size:
            return False
        _, index, number, hint, hint_term, slow = _RESPONSE.unpack_from(frame, body)
        if frame[body] != 1 or hint or hint_term or slow or number > core.rounds.newest:
            return False
        if not core.log.ends_batch(index) or not way.is_whole(frame, len(frame)):
            return False
        self._hear(name)
        progress.disk_slow = False
        if number > progress.acked_round:
            leader.note_round(core, progress, number)
            self.freshness.note_quorum()
        if progress.acked(index) and index > core.commit and leader.advance_commit(core):
            self.reads_until = -math.inf  # an append may tell others of this commit before it is applied here
        return True

    def take_heartbeat_response(self, frame: bytes, name: str, way: Way) -> bool:
        if len(frame) != way.body + _HEARTBEAT_RESPONSE.size or not way.is_whole(frame, len(frame)):
            return False
        number, verified, slow = _HEARTBEAT_RESPONSE.unpack_from(frame, way.body)
        if slow or number >= NUMBER_LIMIT or verified >= NUMBER_LIMIT:
            return False
        self._hear(name)
        leader.on_heartbeat_response(self.core, name, HeartbeatResponse(self.core.term, number, verified))
        self.freshness.note_quorum()
        return True

    def _is_only_heartbeat_due(self, now: float) -> bool:
        """Whether a leader's heartbeat is due and not late, and nothing waits to go with it."""
        due, tasks = self.core.heartbeat_due, self.leader_tasks
        if tasks is None or tasks.unhurried:
            return False
        return due <= now < min(due + self.options.heartbeat, self._rest_due, self.own.renewable_at)

    def _beat(self, core: Core) -> None:
        """As `Core.tick`, and what `Replica._housekeep` does for a leader with each heartbeat."""
        assert self.leader_tasks is not None
        last = core.log.last_index
        leader.tick_leader(core)
        snapshot_transfer.tick(core)
        if core.log.last_index != last or not self._is_steady(core):
            core.looked = False
            return
        if self._lone:
            self.freshness.note_quorum()
        self.leader_tasks.expire_sessions()
        self._due_by(self.leader_tasks.deadline())  # which was not known while the log took no more
        self._due = max(core.now, min(self._rest_due, core.heartbeat_due, self.reads.due()))

    def _lead(self, core: Core) -> float | None:
        if core.now >= core.heartbeat_due:
            self._beat(core)
        if core.looked and self.outbox:
            self.outbox.local(partial(self.append, core.now))
        if not core.looked:
            return None
        if self._lone and leader.advance_commit(core):
            self.reads_until = -math.inf
        if core.handed < core.commit:
            eventful = self.machine.eventful
            self._apply_committed(core)
            if self.leader_tasks is not None and eventful != self.machine.eventful:
                self._due_by(self.leader_tasks.deadline())
        if core.settings.lease_reads and not core.halted:
            self.reads_until = core.lease_until()
        if core.looked:
            leader.replicate_all(core)
            self._perform_all(core)
        due = self._end_short(core)
        return min(due, core.notices.due) if core.notices.waiting else due

    def append(self, now: float, entries: Sequence[bytes]) -> int:
        """As `Core.propose` and `leader.replicate_all`, if all followers were sent everything before."""
        core = self.core
        log, newest, commit = core.log, core.rounds.newest, core.commit
        first, term = log.last_index + 1, log.term_at(log.last_index)
        if not entries or term is None or not core.accepting or sum(map(len, entries)) > core.settings.max_batch_bytes:
            return core.propose(now, entries)
        for name, progress in core.progress.items():
            if name not in self._ways or not progress.has_all_before(first, core.settings):
                return core.propose(now, entries)
        core.notices.waiting = False
        batch = make_batch(COMMANDS, core.term, first, core.cluster_time(), entries, len(entries))
        core.append(batch)
        fixed = _APPEND.pack(first - 1, term, commit, newest)
        for name, progress in core.progress.items():
            self.say(name, self._ways[name].write(fixed, batch.data))
            progress.sent(batch.last, len(batch.data), newest)
            progress.sent_round, progress.sent_commit = newest, commit
        self._write_down(core)
        return first

    # ----------------------------------------------------------------------------------------------------------------
    # A follower.

    def take_append(self, frame: bytes, name: str, way: Way) -> bool:
        """As `follower.on_append`, if it is one batch of commands right after the last entry."""
        core, start = self.core, way.body + _APPEND.size
        if not way.is_whole(frame, start):
            return False
        log = core.log
        previous, previous_term, commit, number = _APPEND.unpack_from(frame, way.body)
        if previous != log.last_index or log.term_at(previous) != previous_term or commit | number >= NUMBER_LIMIT:
            return False
        try:
            batch = read_batch(frame, start)
        except DamagedBatch:
            return False
        if (
            batch.kind != COMMANDS
            or batch.first != previous + 1
            or batch.term != core.term
            or batch.time < log.last_time
            or batch.last | batch.time >= NUMBER_LIMIT
            or start + len(batch.data) != len(frame)
        ):
            return False
        self._hear(name)
        core.leader_contact = core.now
        state.reset_timer(core)
        core.append(batch)
        core.verified = batch.last
        follower.follow_commit(core, commit, batch.last)
        answer = AppendResponse(core.term, True, batch.last, number, disk_slow=core.disk_stalled())
        core.send_when_durable(name, answer)
        return True

    def take_heartbeat(self, frame: bytes, name: str, way: Way) -> bool:
        if len(frame) != way.body + _HEARTBEAT.size or not way.is_whole(frame, len(frame)):
            return False
        core = self.core
        commit, number = _HEARTBEAT.unpack_from(frame, way.body)
        if commit | number >= NUMBER_LIMIT:
            return False
        if number > core.answered_round and self._rest_due < core.now + self.options.heartbeat:
            core.looked = False  # the general way goes on, and does with this heartbeat what is due before the next
        self._hear(name)
        follower.on_heartbeat(core, name, Heartbeat(core.term, commit, number))
        return True

    def _follow(self, core: Core) -> float | None:
        if not core.looked:
            return None
        if self.outbox and (found := self.outbox.remote(core.now)) is not None:
            assert core.leader is not None
            self.send(core.leader, Propose(core.term, *found))
            self._due_by(self.outbox.deadline())
        self._perform_all(core)
        self._write_down(core)
        if core.handed < core.commit:
            self._apply_committed(core)
        # Each word of the leader puts these two off: no turn only to find that out.
        self._due = min(self._rest_due, core.election_due, self.peer_news.look())
        return self._end_short(core)

    # ----------------------------------------------------------------------------------------------------------------
    # Both.

    def take(self, handle: Callable[[Core, str, Any], None], frame: bytes, name: str, way: Way) -> bool:
        """As `Core.step`, but it is known who sent this."""
        try:
            message = decode(frame, self.identity).message
        except BadFrame:
            return False
        self._hear(name)
        handle(self.core, name, message)
        return True

    def _take_submit(self, route: bytes, frame: bytes) -> bool:
        """Commands of a client only go to the outbox, or wait for its rate limit."""
        if kind_number(frame) not in (SUBMIT_KIND, SIDE_SUBMIT_KIND):
            return False
        self.service.receive(route, frame)
        self._due_by(self.service.due())
        self._housekeep_soon()
        return True

    def _housekeep_soon(self) -> None:
        """Something is under way. After a quiet time housekeeping is overdue, but must not hold that up."""
        if self._housekeeping_due <= self.now:
            self._housekeeping_due = self.now + self.options.heartbeat
        self._due_by(self._housekeeping_due)

    def _due_by(self, moment: float) -> None:
        if moment < self._rest_due:
            moment = max(moment, self.now)  # or the next turn would seem late
            self._rest_due, self._due = moment, min(self._due, moment)

    def _hear(self, name: str) -> None:
        self.counters.frames_received += 1
        self._heard[name] = self.now
        self.core.gone.discard(name)

    def say(self, to: str, frame: bytes) -> None:
        """Send a frame that is written already. A simulation watches here, too."""
        self.counters.frames_sent += 1
        self.counters.frames_unsent += not self.send_frame(to, frame)

    def _perform_all(self, core: Core) -> None:
        for command in core.take():
            if type(command) is Send and command.to in self._heartbeat_ways:
                said, write = command.message, self._heartbeat_ways[command.to].write
                if type(said) is Heartbeat:
                    self.say(command.to, write(_HEARTBEAT.pack(said.commit, said.round)))
                    continue
                if type(said) is HeartbeatResponse:
                    self.say(command.to, write(_HEARTBEAT_RESPONSE.pack(said.round, said.verified, said.disk_slow)))
                    continue
            self._perform(command)
            if type(command) is ReadOk:
                self.own.tell()  # it may have confirmed a renewal of this leader's own session

    def _write_down(self, core: Core) -> None:
        """Have the disk keep what was appended in this turn, and say what waits for that. If the disk takes long, a
        later turn says it."""
        persist = core.write()
        if persist is None:
            return
        self._perform(persist)
        self.storage.sync()
        if self.storage.durable() != persist.seq or not core.written(persist):
            return
        self._durable = persist.seq
        for answer in persist.responses:
            said = answer.message
            assert isinstance(said, AppendResponse)
            self.say(
                answer.to,
                self._ways[answer.to].write(_RESPONSE.pack(True, said.index, said.round, 0, 0, said.disk_slow)),
            )

    def _apply_committed(self, core: Core) -> None:
        batches = core.log.between(core.handed + 1, core.commit)
        core.handed = core.commit
        self._perform(Apply(batches))

    def _end_short(self, core: Core) -> float:
        """Answer callers. Returns when the next turn is due."""
        self._submitted = False
        if self._answers:
            self._answer()
        if self._housekeeping_due < self._rest_due and len(self.numbering):
            self._housekeep_soon()
        self._awaits_disk = core.awaits_disk()
        if self._submitted or not core.looked or not self.own.is_open or self.storage.durable() != self._durable:
            # Something more was asked for meanwhile.
            self.asked = True
            return core.now
        return self._due
