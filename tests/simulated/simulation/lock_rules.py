"""Checks the grants of each committed entry: their recipients, order, tokens and timing.

The checker shares no code with the lock table. It only compares the table's contents before and after each entry.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, NoReturn

import msgpack

from coord._consensus.machine.lock_table import HoldRecord
from coord._consensus.raft.batch import Batch
from simulated.simulation.truth import Truth

if TYPE_CHECKING:
    from simulated.simulation.simulator import GroupSimulation

_OPEN, _TICK, _EPOCH, _TRANSACTION = 1, 3, 6, 34
_ACQUIRE, _RELEASE, _CANCEL, _SET_VALUE, _DOWNGRADE = 48, 49, 50, 51, 52
_CACHE, _REVOKE = 55, 58
_OF_LOCKS = frozenset((_ACQUIRE, _RELEASE, _CANCEL, _SET_VALUE, _DOWNGRADE, _CACHE, _REVOKE))
_COMPARE_HOLD = 2
_RECALL_NANOSECONDS = 1_000_000_000
_OK, _CONFLICT, _HOLD_GONE = 0, 4, 15
#: The replies to an acquire that leave neither a hold nor a waiter.
_REFUSED = frozenset((1, 2, 3, 6, 11, 13, 14, 16))

RequestId = tuple[int, int]
#: The compared fields of a waiter: id, priority, index of the requesting entry, owner.
_Waiter = tuple[RequestId, int, int, str]


class Shadow:
    """The checker's copy of one lock after the last entry that changed it, including its pending lock-delays."""

    def __init__(self) -> None:
        self.holds: dict[RequestId, HoldRecord] = {}
        self.queue: list[_Waiter] = []
        self.permits = 0
        #: The lock-delay of each slot: its end, its end for shared requests, and the owner that lost the hold. The tick
        #: that opens the slot removes the item.
        self.closed: dict[int, tuple[int, int, str]] = {}


class LockRules:
    def __init__(self, sim: GroupSimulation, truth: Truth) -> None:
        self._sim = sim
        self._truth = truth
        self._locks: dict[str, Shadow] = {}
        #: The highest token ever issued, by lock and slot. A lock with one permit has only slot 0.
        self._tokens: dict[tuple[str, int], int] = {}
        #: All requests that were ever granted, and all that were cancelled.
        self._granted: set[RequestId] = set()
        self._cancelled: set[RequestId] = set()
        #: Non-blocking requests, which may wait for a recall.
        self._attempts: set[RequestId] = set()
        #: The cluster time from which a revoked hold may expire, once its holder has reported the delivery.
        self._expires: dict[RequestId, int] = {}
        #: The token of the newest write that was made under each lock.
        self._fenced: dict[str, int] = {}
        truth.on_entry.append(self._on_entry)

    def _fail(self, what: str, index: int) -> NoReturn:
        self._truth.fail(f"{what}, by entry {index}")

    def _on_entry(self, index: int, batch: Batch, payload: bytes, outcome: Any) -> None:
        machine = self._truth.machine
        ended = [event for event in machine.take_session_events() if event[1] != "opened"]
        events = machine.take_lock_events()
        operation = payload[1] if len(payload) > 1 else 0
        for session, how in ended:
            self._truth.note(f"session over: {how}")
            self._sim.leases.session_ended(session, how, batch.term)
        if operation == _TRANSACTION and self._granted:
            self._transaction(index, msgpack.unpackb(payload, use_list=False), outcome)
            return
        if operation not in _OF_LOCKS and operation not in (_TICK, _EPOCH) and not ended and not events:
            return
        command = msgpack.unpackb(payload, use_list=False)
        names = {event.name for event in events}
        if operation in _OF_LOCKS:
            names.add(command[4])
        elif operation in (_TICK, _EPOCH):
            names.update(self._locks)
        over = {session for session, _ in ended}
        for session, how in ended:
            self._close_slots(session, how, command)
        for name in sorted(names):
            self._changed(name, index, batch, command, outcome, over)

    # -----------------------------------------------------------------------------------------------------------------
    # One lock, before and after.

    def _changed(
        self, name: str, index: int, batch: Batch, command: tuple[Any, ...], outcome: Any, over: set[int]
    ) -> None:
        locks = self._truth.machine.locks
        before = self._locks.get(name) or Shadow()
        holds = {(hold.session, hold.request): hold for hold in locks.holders(name)}
        queue = [
            ((other.session, other.request), other.priority, other.requested, other.owner)
            for other in locks.queue(name)
        ]
        after = Shadow()
        after.holds, after.queue, after.permits, after.closed = holds, queue, locks.permits(name), before.closed
        if command[0] == _TICK:
            now = self._truth.machine.time
            after.closed = {slot: closed for slot, closed in before.closed.items() if max(closed[:2]) > now}
        if command[0] == _CANCEL and outcome[2][0] == _OK:
            self._cancelled.add((command[1], command[5]))
        if command[0] == _REVOKE and outcome[2][:2] == (_OK, index):
            self._revoked(before, *command[5:])
        if command[0] == _ACQUIRE and not command[8]:
            self._attempts.add(command[1:3])
        if command[0] == _TICK:
            before.queue = [
                one for one in before.queue if one in queue or one[0] in holds or one[0] not in self._attempts
            ]
        ours = command[0] in _OF_LOCKS and command[4] == name
        for id in before.holds.keys() - holds.keys():
            self._removed(before.holds[id], index, batch, command, over)
            if command[0] == _TICK:
                self._close_slot(after, before.holds[id])
        self._in_order(name, before, after, index, command if ours else (0,), outcome, over)
        for id, hold in holds.items():
            earlier = before.holds.get(id)
            if earlier is None:
                self._granted_now(before, after, hold, index, command)
            elif earlier != hold:
                self._altered(earlier, hold, index, command)
        self._fits(name, after, index)
        self._wakes(name, after, index)
        if holds or queue or after.closed:
            self._locks[name] = after
        else:
            self._locks.pop(name, None)
            if locks.permits(name):
                self._fail(f"L5: {name} still exists without a holder, a waiter or a lock-delay", index)

    def _revoked(self, lock: Shadow, holder: int, token: int, delivered: bool) -> None:
        machine = self._truth.machine
        for id, hold in lock.holds.items():
            if (hold.session, hold.token) != (holder, token):
                continue
            if not delivered:
                self._sim.leases.revoked.add(id)
            elif id in self._sim.leases.revoked:
                self._expires.setdefault(id, machine.time + machine.sessions[holder].ttl)

    def _removed(self, hold: HoldRecord, index: int, batch: Batch, command: tuple[Any, ...], over: set[int]) -> None:
        """Check that a hold ended by its own release or cancel, a delivered revocation, or the end of its session.

        A release must have the hold's token.
        """
        id = (hold.session, hold.request)
        released = command[0] == _RELEASE and (command[1], *command[4:7]) == (
            hold.session,
            hold.name,
            hold.request,
            hold.token,
        )
        cancelled = command[0] in (_CANCEL, _CACHE) and (command[1], command[5]) == id
        expired = command[0] == _TICK and self._expires.get(id, math.inf) <= self._truth.machine.time
        if not (released or cancelled or expired or hold.session in over):
            self._fail(f"L1: {hold} is taken from its holder", index)
        if hold.session not in over:
            self._sim.leases.check_promises(*id, by_clock=expired)
        self._sim.leases.hold_gone(*id, batch.term, by_session=hold.session in over)

    def _granted_now(
        self, before: Shadow, after: Shadow, hold: HoldRecord, index: int, command: tuple[Any, ...]
    ) -> None:
        truth, id, key = self._truth, (hold.session, hold.request), (hold.name, hold.slot)
        machine = truth.machine
        if not machine.has_session(hold.session):
            self._fail(f"L5: {hold} is granted to a session that has ended", index)
        if id in self._granted:
            self._fail(f"L5: {hold} is granted a second time", index)
        if id in self._cancelled:
            self._fail(f"L5: {hold} is granted although it was cancelled", index)
        self._granted.add(id)
        newest = self._tokens.get(key, 0)
        joined = [
            other for other, it in before.holds.items() if other in after.holds and it.shared and hold.shared
        ] or [other for other, it in after.holds.items() if it.shared and hold.shared and it is not hold]
        if joined and hold.token == after.holds[joined[0]].token and hold.token == newest:
            truth.note("lock shared")
        elif hold.token != machine.epoch * 2**39 + index or hold.token <= newest:
            self._fail(f"L2: wrong token in {hold}; the newest was {newest}, and the epoch is {machine.epoch}", index)
        self._tokens[key] = max(newest, hold.token)
        free = all(other.slot != hold.slot for other in before.holds.values())
        self._not_too_early(after, hold, index, command, free)

    def _not_too_early(self, after: Shadow, hold: HoldRecord, index: int, command: tuple[Any, ...], free: bool) -> None:
        """Check that a lost lock is not granted during its lock-delay, except to the owner that lost it."""
        closed = after.closed.get(hold.slot)
        if closed is None:
            return
        now = self._truth.machine.time
        own = (command[0], *command[1:3]) == (_ACQUIRE, hold.session, hold.request)
        # While others share the lock, a reclaiming owner just joins them. The delay remains for exclusive requests.
        if own and command[10] and free and closed[2] == hold.owner and max(closed[:2]) > now:
            self._truth.note("lock reclaimed")
            after.closed = {slot: kept for slot, kept in after.closed.items() if slot != hold.slot}
            return
        until = closed[1] if hold.shared else max(closed[:2])
        if until > now:
            self._fail(f"L7: {hold} is granted {until - now} ns too early", index)

    def _altered(self, before: HoldRecord, after: HoldRecord, index: int, command: tuple[Any, ...]) -> None:
        """Check that a hold changed only through its holder's `set_value` or downgrade.

        A downgrade gets a new token.
        """
        own = command[0] in (_SET_VALUE, _DOWNGRADE) and command[1:2] + command[5:7] == (
            before.session,
            before.request,
            before.token,
        )
        if own and command[0] == _SET_VALUE and before._replace(value=command[7]) == after:
            return
        token = self._truth.machine.epoch * 2**39 + index
        if own and not before.shared and before._replace(shared=True, token=token) == after:
            self._truth.note("lock downgraded")
            self._tokens[after.name, after.slot] = token
            return
        self._fail(f"L1: {before} becomes {after}", index)

    # -----------------------------------------------------------------------------------------------------------------
    # The lock as a whole.

    def _fits(self, name: str, lock: Shadow, index: int) -> None:
        """Check that an exclusive holder is alone, each slot has one holder, and shared holders have the same token."""
        holds = list(lock.holds.values())
        if lock.permits == 1:
            alone = len(holds) < 2 or (all(hold.shared for hold in holds) and len({hold.token for hold in holds}) == 1)
            fits = alone and all(hold.slot == 0 for hold in holds)
        else:
            slots = [hold.slot for hold in holds]
            fits = len(set(slots)) == len(slots) and all(0 <= slot < lock.permits for slot in slots)
        if not fits:
            self._fail(f"L1: {name} with {lock.permits} permits is held by {holds}", index)
        sessions = self._truth.machine.sessions
        for session, request in [*lock.holds, *(waiter[0] for waiter in lock.queue)]:
            if session not in sessions:
                self._fail(f"L5: {name} is held or waited for in session {session:x}, which has ended", index)
            if (session, request) in self._cancelled:
                self._fail(f"L5: {name} is held or waited for by ({session:x}, {request}), which is cancelled", index)

    def _in_order(
        self,
        name: str,
        before: Shadow,
        after: Shadow,
        index: int,
        command: tuple[Any, ...],
        outcome: Any,
        over: set[int],
    ) -> None:
        """Check that the grants are a prefix of the queue, and that the rest keeps its order.

        The order is by priority and then by arrival, except that a named successor comes first.
        """
        order = [waiter for waiter in before.queue if waiter[0][0] not in over]
        reply = outcome[2][0] if outcome is not None else _OK
        if command[0] == _ACQUIRE and reply not in _REFUSED:
            id = (command[1], command[2])
            hold = after.holds.get(id)
            closed = before.closed.get(hold.slot, (0, 0, "")) if hold is not None else (0, 0, "")
            reclaims = command[10] and max(closed[:2]) > self._truth.machine.time
            waits = [waiter for waiter in after.queue if waiter[0] == id]
            known = id in before.holds or any(waiter[0] == id for waiter in order) or id in self._granted
            if not known and not reclaims and (hold is not None or waits):
                ahead = [at for at, other in enumerate(order, 1) if other[1] >= command[7]]
                place = ahead[-1] if ahead else 0
                owner = hold.owner if hold is not None else waits[0][3]
                order.insert(place, (id, command[7], index, owner))
        elif command[0] == _CANCEL:
            order = [waiter for waiter in order if waiter[0] != (command[1], command[5])]
        elif command[0] == _RELEASE and reply == _OK and command[7]:
            first = next((waiter for waiter in order if waiter[3] == command[7]), None)
            if first is not None and (command[1], command[5]) in before.holds:
                self._truth.note("lock handed to a successor")
                order.remove(first)
                order.insert(0, first)
        granted = [waiter for waiter in order if waiter[0] in after.holds]
        if order[: len(granted)] != granted or order[len(granted) :] != after.queue:
            self._fail(
                f"L5: the queue of {name} should be served as {order}; granted {granted}, left {after.queue}", index
            )

    def _wakes(self, name: str, lock: Shadow, index: int) -> None:
        """Check for lost wake-ups: the head of the queue cannot be granted now, or a scheduled tick will grant it."""
        machine = self._truth.machine
        now, holds = machine.time, list(lock.holds.values())
        due = [max(closed[:2]) for closed in lock.closed.values()]
        if due:
            wanted = machine.next_due()
            if wanted is None or wanted > min(due):
                self._fail(
                    f"L5: a lock-delay of {name} ends at {min(due)}, but the next tick is due at {wanted}", index
                )
        for waiter in machine.locks.queue(name):
            if (waiter.session, waiter.request) in self._attempts:
                self._truth.note("a non-blocking request waits for a recall")
                if (machine.next_due() or math.inf) > max(now, waiter.requested_at + _RECALL_NANOSECONDS):
                    self._fail(f"L8: {waiter} is non-blocking, and no tick will end its wait in time", index)
        if not lock.queue or not machine.epoch or any(until <= now for until in due):
            return
        head = machine.locks.queue(name)[0]
        open_slots = []
        for slot in range(lock.permits):
            not_before, not_before_shared, _ = lock.closed.get(slot, (0, 0, ""))
            until = not_before_shared if head.shared else max(not_before, not_before_shared)
            taken = [hold for hold in holds if hold.slot == slot and not (hold.shared and head.shared)]
            if until <= now and not taken:
                open_slots.append(slot)
        if open_slots:
            self._fail(f"L5: {name}: slots {open_slots} are free, but {head} still waits", index)

    def _close_slots(self, session: int, how: str, command: tuple[Any, ...]) -> None:
        """Start the lock-delays of a session's holds, unless it was closed gracefully or its process is known dead."""
        orderly = how == "closed" or (how == "superseded" and command[0] == _OPEN and command[6])
        for lock in self._locks.values():
            for hold in lock.holds.values():
                if hold.session == session and not orderly:
                    self._close_slot(lock, hold)

    def _close_slot(self, lock: Shadow, hold: HoldRecord) -> None:
        if hold.delay:
            self._truth.note("lock closed for a while")
            not_before, not_before_shared, _ = lock.closed.get(hold.slot, (0, 0, ""))
            until = self._truth.machine.time + hold.delay
            shared = not_before_shared if hold.shared else max(not_before_shared, until)
            lock.closed[hold.slot] = max(not_before, until), shared, hold.owner

    # -----------------------------------------------------------------------------------------------------------------
    # Fenced writes.

    def _transaction(self, index: int, command: tuple[Any, ...], outcome: Any) -> None:
        """L4: a fenced write succeeds only while its hold exists, so the tokens of such writes never decrease."""
        if outcome is None or len(self._truth.replies.get(outcome[:2], ())) > 1:
            return
        reply = outcome[2][0]
        for kind, name, *rest in command[4]:
            if kind != _COMPARE_HOLD:
                continue
            session, request, token = rest
            lock = self._locks.get(name)
            hold = lock.holds.get((session, request)) if lock is not None else None
            stands = hold is not None and hold.token == token and (session, request) not in self._sim.leases.revoked
            if reply == _HOLD_GONE and stands and outcome[2][1] == name:
                self._fail(f"L4: {hold} is still held, but a fenced write is rejected", index)
            if reply != _OK:
                continue
            if not stands:
                self._fail(
                    f"L4: a fenced write succeeds under the lost hold ({session:x}, {request}, {token}) of {name}",
                    index,
                )
            if lock is not None and lock.permits == 1:
                if token < self._fenced.get(name, 0):
                    self._fail(
                        f"L4: a fenced write succeeds with token {token} of {name}, after token {self._fenced[name]}",
                        index,
                    )
                self._fenced[name] = token
                self._truth.note("written under a lock")

    def unfinished(self) -> list[str]:
        """Describe the remaining locks. A lock must disappear once no client wants it."""
        locks = self._truth.machine.locks
        return [
            f"{name} is held by {locks.holders(name)}, waited for by {locks.queue(name)}, "
            f"with lock-delays {locks.delayed(name)}"
            for name in locks.names()
        ]
