"""The Paxos proposer for all registers on one member. It runs one round at a time per key, batching the waiting calls.

An accept message also requests the promise for the next round, so a key's *owner* (its last writer) needs only one
round trip. A rejected proposer forwards its batch to the owner instead of competing with it, and takes over if the
owner does not respond. Safety never depends on which member is considered the owner.
"""

import math
from collections import deque
from operator import itemgetter

from coord._consensus.paxos import fields
from coord._consensus.paxos.acceptor import Acceptor
from coord._consensus.paxos.context import PaxosContext
from coord._consensus.paxos.messages import ACCEPT, DROP, FORWARD, PREPARE, READ, REFUSED, RESULT, Message
from coord._consensus.paxos.operations import (
    COLLECT,
    GET,
    LOST,
    OK,
    SET,
    UNSENT,
    VALUE_BYTES_MAX,
    RegisterCall,
    RegisterState,
    Result,
    WriteBatch,
)
from coord._consensus.paxos.synod import ZERO, Ballot, parts_of

COUNTED = ("reads", "prepares", "accepts", "forwards", "conflicts", "lost")
_BATCH_CALLS = 64
#: Maximum number of idle keys for which the promise for the next round is cached.
_IDLE_KEYS_MAX = 1000
#: Seconds for which a key is considered contended, and for which its last known owner is trusted.
_CONTENDED_SECONDS = 0.1
#: Phases other than the request kinds. WAIT waits for a seat or backs off after a conflict. GATHER waits for callers.
_IDLE, _WAIT, _GATHER = -1, -2, -3


class _Key:
    #: The request of the current round.
    request: Message
    state: RegisterState
    ballot = ZERO
    started_at = 0.0
    phase, due, failures = _IDLE, math.inf, 0
    #: The ballot that is promised for the next round, on top of `state`. It is used once.
    next_ballot: Ballot | None = None
    #: This member's sent writes. They are retried until their outcome is known, even if no caller is still waiting.
    batch: WriteBatch | None = None
    #: A ballot of the member to forward to, and until when.
    owner, owner_until = ZERO, -math.inf
    #: The member whose batch was applied last, and until when the key is considered contended.
    last_origin, contended_until = 0, -math.inf
    #: The number of callers to wait for in the GATHER phase.
    expected = 0

    def __init__(self, name: str) -> None:
        self.name = name
        self.waiting: deque[RegisterCall] = deque()
        #: The calls in `batch`, or in the read that is in flight.
        self.calls: list[RegisterCall] = []
        #: Forwarded batches that wait, by their member; and (member, id, results) of all batches in this round.
        self.forwarded: dict[int, WriteBatch] = {}
        self.served: list[tuple[int, int, tuple[Result, ...]]] = []
        self.answers: dict[int, Message] = {}


class Proposer:
    def __init__(self, context: PaxosContext, acceptor: Acceptor) -> None:
        self._context, self._acceptor = context, acceptor
        self.counts = dict.fromkeys(COUNTED, 0)
        self.active: dict[str, _Key] = {}
        self._idle: dict[str, _Key] = {}
        #: Keys that need a new round, which starts after all received input has been handled.
        self.ready: list[_Key] = []
        #: Tombstones that a quorum has accepted, by round: the DROP, and the acceptors that it still waits for.
        self.collecting: dict[int, tuple[Message, set[int]]] = {}
        self._full = 0

    def add(self, call: RegisterCall) -> None:
        key = self._key(call.key)
        key.waiting.append(call)
        if key.phase == _GATHER and len(key.waiting) >= key.expected:
            self._schedule_round(key)

    def _key(self, name: str) -> _Key:
        key = self.active.get(name)
        if key is None:
            key = self.active[name] = self._idle.pop(name) if name in self._idle else _Key(name)
            self.ready.append(key)
        return key

    def _schedule_round(self, key: _Key) -> None:
        if key.phase != _IDLE:
            key.phase = _IDLE
            self.ready.append(key)

    def restart(self) -> None:
        """Restart all rounds after a roster change, which invalidates all earlier promises and responses."""
        self._idle.clear()
        self.collecting.clear()
        for key in self.active.values():
            key.next_ballot, key.forwarded, key.owner_until, key.failures = None, {}, -math.inf, 0
            self._requeue_reads(key)
            self._schedule_round(key)

    def end(self) -> None:
        """Fail all pending calls, because this member is stopping or its number in the roster has changed."""
        for key in self.active.values():
            self._context.answers += [
                (call.done, (LOST if call.kind >= SET else UNSENT, 0, b"", 0)) for call in key.calls
            ]
            self._context.answers += [(call.done, (UNSENT, 0, b"", 0)) for call in key.waiting]
        self.active, self.ready = {}, []

    # -- starting a round

    def begin_all(self) -> None:
        ready, self.ready = self.ready, []
        for key in ready:
            self._begin(key)

    def _begin(self, key: _Key) -> None:
        context = self._context
        if not (key.waiting or key.batch or key.forwarded):
            self._idle[key.name] = self.active.pop(key.name)
            if len(self._idle) > _IDLE_KEYS_MAX:
                del self._idle[next(iter(self._idle))]
        elif not context.ready:
            key.phase, key.due = _WAIT, context.after(_CONTENDED_SECONDS)
        elif context.now < key.owner_until and (owner := self._owner(key)):
            self._forward(key, owner)
        elif not (key.batch or key.forwarded or key.failures or key.waiting[0].kind != GET):
            while key.waiting and key.waiting[0].kind == GET:
                key.calls.append(key.waiting.popleft())
            self._send_request(key, "reads", (READ, context.new_id(), key.name))
        else:
            promised = self._acceptor.cell(key.name)[0]
            next_ballot, key.next_ballot = key.next_ballot, None
            if next_ballot is not None and next_ballot >= promised and not self._full:
                self._propose(key, next_ballot)
            else:
                context.see(parts_of(promised)[0])
                key.ballot = context.new_ballot()
                self._send_request(key, "prepares", (PREPARE, context.new_id(), key.name, key.ballot))

    def _owner(self, key: _Key) -> int:
        context, owner = self._context, parts_of(key.owner)[1]
        return owner if owner != context.me and owner in context.names and owner not in context.suspects else 0

    def _send_request(self, key: _Key, counted: str, request: Message, to: tuple[int, ...] = ()) -> None:
        context = self._context
        self.counts[counted] += 1
        key.phase, key.request, key.answers, key.started_at = request[0], request, {}, context.now
        key.due = context.after(context.response_timeout(key.failures))
        context.send_all(to or context.acceptors, request)

    def _make_batch(self, key: _Key, bound: int) -> None:
        """Build a batch from the waiting calls. From this point on, their writes may take effect."""
        operations, size = [], 0
        while key.waiting and len(key.calls) < _BATCH_CALLS and size < VALUE_BYTES_MAX:
            call = key.waiting.popleft()
            if call.kind >= SET:
                if not call.claim():
                    continue
                operations.append((call.kind, call.value, call.number))
                size += len(call.value)
            key.calls.append(call)
        key.batch = WriteBatch(self._context.new_id(), bound, tuple(operations))

    def _forward(self, key: _Key, owner: int) -> None:
        self._redirect_forwarded(key)
        if key.batch is None:
            self._make_batch(key, parts_of(key.owner)[0])
        assert key.batch is not None
        key.next_ballot = None
        self._send_request(key, "forwards", (FORWARD, key.batch.id, key.name, *key.batch[1:]), (owner,))

    def _propose(self, key: _Key, ballot: Ballot) -> None:
        context, state, counter = self._context, key.state, parts_of(ballot)[0]
        fresh, key.served, key.ballot = key.batch is None, [], ballot
        if fresh and key.waiting:
            self._make_batch(key, counter)
        if key.batch is not None:
            key.served.append((context.me, key.batch.id, state.apply(context.me, key.batch, self._full, fresh)))
        if key.forwarded:
            for origin in [origin for origin, batch in key.forwarded.items() if batch.bound <= counter]:
                batch = key.forwarded.pop(origin)
                key.served.append((origin, batch.id, state.apply(origin, batch, self._full, False)))
        cell = context.new_ballot(), ballot, state.value, state.version, state.notes()
        self._send_request(key, "accepts", (ACCEPT, context.new_id(), key.name, *cell))

    # -- answers

    def _awaits(self, message: Message, phase: int) -> _Key | None:
        key = self.active.get(message[fields.KEY])
        return key if key is not None and key.phase == phase and key.request[fields.ID] == message[fields.ID] else None

    def on_promise(self, sender: int, message: Message) -> None:
        if (key := self._awaits(message, PREPARE)) is None:
            return
        key.answers[sender] = message
        if self._context.roster.is_quorum(key.answers):
            # An acceptor that missed deletes may wrongly report being full. If the acceptors disagree, wait for all.
            differ = self._limits_reached(key) and not all(
                promise[fields.PROMISE_LIMITS] for promise in key.answers.values()
            )
            if not differ or len(key.answers) >= len(self._context.acceptors):
                self._when_promised(key)

    def _limits_reached(self, key: _Key) -> int:
        full = [promise[fields.PROMISE_LIMITS] for promise in key.answers.values() if promise[fields.PROMISE_LIMITS]]
        if not full or self._context.roster.is_quorum(
            [one for one, promise in key.answers.items() if not promise[fields.PROMISE_LIMITS]]
        ):
            return 0
        return int(max(full))

    def _when_promised(self, key: _Key) -> None:
        promises = key.answers.values()
        _, _, _, _, value, version, notes, _, _ = max(promises, key=itemgetter(fields.BALLOT))
        self._full = self._limits_reached(key)
        key.state = RegisterState(value, version, notes, max(promise[fields.PROMISE_FLOOR] for promise in promises))
        key.state.prune(self._context.names)
        self._propose(key, key.ballot)

    def on_accepted(self, sender: int, message: Message) -> None:
        if self.collecting:
            self._collect(message[fields.ID], {sender})
        if (key := self._awaits(message, ACCEPT)) is None:
            return
        context, state, self._full = self._context, key.state, message[fields.ACCEPTED_LIMITS]
        key.answers[sender] = message
        if not context.roster.is_quorum(key.answers):
            return
        # Cap the sample, so that a single stall does not delay the detection of an unresponsive owner.
        context.round_time += (
            min(context.now - key.started_at, 3 * context.round_time + 0.001) - context.round_time
        ) / 8
        if not state.value and not context.roster.incoming and any(call.kind == COLLECT for call in key.calls):
            self.collecting[message[fields.ID]] = (DROP, key.name, key.ballot), set(context.acceptors)
            self._collect(message[fields.ID], set(key.answers))
        for origin, id, results in key.served:
            if origin != key.last_origin:
                key.last_origin, key.contended_until = origin, context.now + _CONTENDED_SECONDS
            if origin == context.me:
                self._answer(key, state.value, state.version, results)
            else:
                contended = context.now < key.contended_until
                context.send(origin, (RESULT, id, key.name, key.ballot, state.value, state.version, results, contended))
        key.next_ballot, key.failures = key.request[fields.BALLOT], 0
        self._schedule_round(key)

    def _collect(self, id: int, accepted: set[int]) -> None:
        if id in self.collecting:
            drop, missing = self.collecting[id]
            missing -= accepted
            if not missing:
                del self.collecting[id]
                self._context.send_all(self._context.acceptors, drop)

    def on_value(self, sender: int, message: Message) -> None:
        if (key := self._awaits(message, READ)) is None:
            return
        key.answers[sender] = message
        is_quorum = self._context.roster.is_quorum
        if is_quorum(
            [number for number, answer in key.answers.items() if answer[fields.BALLOT] == message[fields.BALLOT]]
        ):
            *_, value, version = message
            self._answer(key, value, version, ())
            self._schedule_round(key)
        elif is_quorum(key.answers):
            self._requeue_reads(key)
            self._yield_to(key, max(answer[fields.BALLOT] for answer in key.answers.values()))

    def _requeue_reads(self, key: _Key) -> None:
        if key.phase == READ:
            key.waiting.extendleft(reversed(key.calls))
            key.calls = []

    def on_forward(self, sender: int, message: Message) -> None:
        _, id, name, bound, operations = message
        key = self._key(name)
        self._context.see(bound)
        if sender not in key.forwarded or key.forwarded[sender].id < id:
            key.forwarded[sender] = WriteBatch(id, bound, operations)
        if key.phase in (FORWARD, _GATHER):
            self._redirect_forwarded(key)

    def _redirect_forwarded(self, key: _Key) -> None:
        for origin, batch in key.forwarded.items():
            self._context.send(origin, (REFUSED, batch.id, key.name, key.owner))
        key.forwarded = {}

    def on_result(self, sender: int, message: Message) -> None:
        _, _, _, ballot, value, version, results, contended = message
        key, context = self._awaits(message, FORWARD), self._context
        if key is None or len(results) != len(key.request[fields.FORWARD_OPERATIONS]):
            return
        context.see(parts_of(ballot)[0])
        key.owner, key.owner_until = ballot, context.now + contended * _CONTENDED_SECONDS
        key.expected = min(len(key.calls) + len(key.waiting), _BATCH_CALLS)
        self._answer(key, value, version, results)
        if 0 < len(key.waiting) < key.expected:
            # Otherwise this member's callers alternate in two batches, and get half the throughput of the owner's.
            key.phase, key.due = _GATHER, context.after(min(context.now - key.started_at, context.round_time) / 2)
        else:
            self._schedule_round(key)

    def on_refused(self, sender: int, message: Message) -> None:
        key = self.active.get(message[fields.KEY])
        if key is None or key.phase not in (PREPARE, ACCEPT, FORWARD) or key.request[fields.ID] != message[fields.ID]:
            return
        self.counts["conflicts"] += 1
        if key.phase == ACCEPT:
            for origin, id, _ in key.served:
                if origin != self._context.me:
                    self._context.send(origin, (REFUSED, id, key.name, message[fields.BALLOT]))
        # Redirect only to higher ballots, so that a batch is never forwarded in a cycle.
        self._yield_to(
            key, ZERO if key.phase == FORWARD and message[fields.BALLOT] <= key.owner else message[fields.BALLOT]
        )

    def _yield_to(self, key: _Key, ballot: Ballot) -> None:
        """Retry the key's calls by forwarding them to the member that owns `ballot`. If that is not possible, start a
        new round locally."""
        context = self._context
        context.see(parts_of(ballot)[0])
        key.owner, key.owner_until = ballot, context.now + _CONTENDED_SECONDS
        key.failures += 1
        if key.failures > 2 and not self._owner(key):
            key.phase, key.due = (
                _WAIT,
                context.after(context.rng.uniform(0, context.round_time * 2 ** min(key.failures - 2, 6))),
            )
        else:
            self._schedule_round(key)

    def _answer(self, key: _Key, value: bytes, version: int, results: tuple[Result, ...]) -> None:
        """Complete the calls of a round. Reads are ordered after the round's writes."""
        written = iter(results)
        for call in key.calls:
            status, number = next(written, (LOST, 0)) if call.kind >= SET else (OK, 0)
            if status == LOST:
                self.counts["lost"] += 1
            self._context.answers.append((call.done, (status, number, value, version)))
        key.calls, key.batch, key.failures = [], None, 0

    # -- time

    def tick(self) -> None:
        context = self._context
        for key in self.active.values():
            if key.phase != _IDLE and context.now >= key.due:
                self._time_out(key)
            if key.phase != _IDLE:
                context.after(key.due - context.now)

    def _time_out(self, key: _Key) -> None:
        context = self._context
        expired = [call for call in key.waiting if call.expires_at <= context.now]
        key.waiting = deque(call for call in key.waiting if call.expires_at > context.now)
        if all(call.kind < SET and call.expires_at <= context.now for call in key.calls) and key.phase != ACCEPT:
            expired += key.calls
            key.calls, key.batch = [], None
        context.answers += [(call.done, (UNSENT, 0, b"", 0)) for call in expired]
        if key.phase == FORWARD:
            context.suspects.add(parts_of(key.owner)[1])
            self._yield_to(key, ZERO)
        elif key.phase in (_WAIT, _GATHER) or not (key.calls or key.waiting or key.forwarded or key.phase == ACCEPT):
            self._schedule_round(key)
        elif key.phase == PREPARE and context.roster.is_quorum(key.answers):
            self._when_promised(key)
        else:
            # Resend the same request, because a new ballot would invalidate what a slow disk is about to confirm.
            key.failures += 1
            key.due = context.now + context.response_timeout(key.failures)
            context.send_all([number for number in context.acceptors if number not in key.answers], key.request)
