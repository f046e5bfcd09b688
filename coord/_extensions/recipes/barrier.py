"""`coordinator.barrier(...)` and `double_barrier(...)`: synchronization points for several processes."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator
from datetime import timedelta
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import quote
from weakref import WeakSet

from coord._concurrency.threads import copy_error
from coord._consensus.machine import commands
from coord._consensus.machine.values import decode_value, encode_value
from coord._durations import time_left
from coord._extensions.recipes.reconciler import Command, Reconciler, deadline_of, seconds_left
from coord._features.calls.caller import Caller, CallerVar, HasCaller, caller_of
from coord._features.config.config_map import ConfigMap
from coord._features.running.enclosing import full_timeouts
from coord._features.usage.arguments import NAME_BYTES_MAX, check_name
from coord._platform.statements import InterruptSafeCondition
from coord.errors import AlreadyHeld, ConfigurationError, Conflict, NotHeld, OutcomeUnknown, Unavailable

if TYPE_CHECKING:
    from coord._client.loop import Loop
    from coord._client.view import ConfigReader


#: The maximum size of a double barrier. One transaction must compare the revisions of all participants and the gate.
COUNT_MAX = commands.COMPARES_MAX - 1
_GATE, _RECEIPT = "gate", "left:"
#: The gate and the receipts of a round that does not end cleanly expire after a day, in nanoseconds.
_GATE_TTL = 24 * 3600 * 1_000_000_000
#: Seconds between renewals of the gate while a participant is inside.
_RENEWAL_SECONDS = 3600.0

#: The numbers for the seats at double barriers.
_SEATS: CallerVar[Iterator[int]] = CallerVar(lambda: itertools.count(1), per_lifetime=True)
#: The double barriers that wait for their shared renewal timer; None while that timer is not set.
_RENEWING: CallerVar[WeakSet[DoubleBarrier] | None] = CallerVar(lambda: None, per_lifetime=True)


class Barrier:
    """A barrier that blocks processes until it is removed. It persists even if the process that created it exits."""

    def __init__(self, coordinator: HasCaller | Caller, name: str) -> None:
        """Create a handle without sending a request.

        Raises ConfigurationError unless `name` is 1 to 200 bytes in UTF-8.
        """
        name = check_name(name, "barrier", NAME_BYTES_MAX)
        self.name = name
        self._caller = caller_of(coordinator)
        self._config = ConfigMap(self._caller)
        self._key = f"coord/barrier/{name}"

    def create(self, timeout: float | timedelta | None = None) -> bool:
        """Create the barrier, or return False if it already exists. Idempotent. See `ConfigMap.put` for errors."""
        timeout = self._caller.await_group(timeout)
        config, maker = self._config, self._caller.name
        try:
            return config.compare_and_set(self._key, maker, revision=commands.ABSENT, timeout=timeout) > 0
        except Conflict:
            return False

    def remove(self, timeout: float | timedelta | None = None) -> bool:
        """Remove the barrier and release all waiters, or return False if it does not exist.

        Idempotent. See `ConfigMap.delete` for errors. A removed barrier leaves no keys behind.
        """
        return self._config.delete(self._key, timeout=self._caller.await_group(timeout))

    def wait(self, timeout: float | timedelta | None = -1) -> bool:
        """Wait for the barrier to be removed, and return True. Without a timeout, the call never returns False.

        Returns True immediately if the barrier does not exist. A removal counts even if the barrier is then recreated.

        timeout: the seconds after which to return False if the barrier still exists or the group is unreachable. The
            default of -1 waits forever, and None means `default_timeout` (10 s).
        """
        started, timeout = self._caller.try_start(timeout)
        if not started:
            return False
        loop = self._caller.running_loop()
        deadline = deadline_of(self._caller, loop, timeout)
        try:
            with full_timeouts():
                return self._await_removal(loop, deadline)
        except Unavailable:
            if deadline == math.inf:
                raise  # a caller without a timeout ignores the result, so False would let it pass the barrier
            return False

    def _await_removal(self, loop: Loop, deadline: float) -> bool:
        config = self._config
        # The caller may learn of the barrier before this member does, so a plain read could miss it.
        first = config.entry(self._key, linearizable=True, timeout=time_left(deadline, loop.clock()))
        while first is not None:
            with config.watch(self._key, initial=False, exact=True, timeout=seconds_left(loop, deadline)) as watch:
                current = config.entry(self._key, timeout=time_left(deadline, loop.clock()))
                if current is None or current.created != first.created:
                    break
                if next(watch, None) is None and deadline != math.inf:
                    return False
        return True


_OUT, _ENTERING, _WITHDRAWING, _INSIDE, _LEAVING = "out", "entering", "withdrawing", "inside", "leaving"
#: Maps each seat's name to the revision at which it was taken and the `count` that its participant passed.
type _Seats = dict[str, tuple[int, int]]


class DoubleBarrier(Reconciler):
    """A barrier that makes `count` participants start and finish together.

    Each participant has its own handle, which it can reuse for later rounds.

    A round starts when `count` live participants are waiting, and includes exactly those participants. Any others wait
    for the next round, which starts only after all participants have left the current one.

    A participant that dies or loses its session before the round starts does not count, and another may take its place.
    If its handle is still waiting, it re-enters automatically. A participant that dies or loses its session during a
    round is treated as having left.

    The barrier's keys are deleted when all participants of the round have left. If one died or lost its session
    instead, they expire after a day.
    """

    # Each handle has a seat, which is an ephemeral key. Another key, the gate, lists the seats of the latest round with
    # their revisions, so a seat that was lost and taken again counts as a different seat. The gate is written only if
    # all these seats are still taken.
    #
    # A participant that was partitioned learns from the gate that it was in a round, even after it lost its seat. So
    # the gate is deleted only once every participant has exchanged its seat for a receipt.

    def __init__(self, coordinator: HasCaller | Caller, name: str, count: int) -> None:
        """Create a handle without sending a request.

        Raises ConfigurationError unless `name` has 1 to 200 bytes in UTF-8 and `count` is from 1 to 127.
        """
        name = check_name(name, "double barrier", NAME_BYTES_MAX)
        if not isinstance(count, int) or isinstance(count, bool) or not 1 <= count <= COUNT_MAX:
            raise ConfigurationError(f"count={count!r} is invalid. Pass an integer from 1 to {COUNT_MAX}.")
        caller = caller_of(coordinator)
        super().__init__(caller, f"coord/double-barrier/{name}/")
        self.name = name
        self.count = count
        caller.register(self)

    def _reset(self) -> None:
        super()._reset()
        self._seat = f"{quote(self._caller.owner, safe='')}:{next(_SEATS.get(self._caller))}"
        self._mode = _OUT
        #: The seats in this participant's round. After it has left, only those that are still taken.
        self._round: set[tuple[str, int]] = set()
        self._renewal_due = False

    def _carry_over(self, forked: bool) -> None:
        # A seat belongs to a session, so this handle becomes a new participant, which is not inside.
        if forked:
            self._condition = InterruptSafeCondition()
        self._reset()

    def enter(self, timeout: float | timedelta | None = -1) -> bool:
        """Wait for `count` participants to arrive, and return True when the round starts.

        Returns False if the round did not start within `timeout` seconds (-1 waits forever). In that case, no round
        includes this participant. Confirming this takes one more response from the group after the timeout. If none
        arrives within `default_timeout`, raises OutcomeUnknown. The others may then have started, and treat this
        participant as having left.

        Raises AlreadyHeld if this handle is already inside or entering, ConfigurationError if earlier participants use
        a different count, and QuotaExceeded at a limit. After an exception, this handle is inside only if it was before
        the call.

        timeout: as in `Barrier.wait`, so the call waits forever by default.
        """
        started, timeout = self._caller.try_start(timeout)
        if not started:
            return False
        loop = self._caller.running_loop()
        loop.check()
        deadline = deadline_of(self._caller, loop, timeout)
        self._caller.await_session(deadline)
        try:
            self._begin_entering(loop)
            self._wait(loop, lambda: self._mode == _INSIDE or self._refusal is not None, deadline)
            # Only the group can determine whether a round has already started with this participant.
            self._set_mode(loop, _WITHDRAWING, unless=(_INSIDE,))
            until = loop.clock() + self._caller.default_timeout
            known = self._wait(loop, lambda: self._mode in (_INSIDE, _OUT), until)
            if self._mode == _INSIDE:
                return True
            if self._refusal is not None:
                raise copy_error(self._refusal)
            if not known:
                text = (
                    f"The group did not confirm whether this handle entered double barrier {self.name!r}. If the "
                    "handle did enter, it counts as having left."
                )
                raise OutcomeUnknown(text, leader=self._caller.view.leader())
            return False
        except BaseException as error:
            if not isinstance(error, AlreadyHeld):
                self._set_mode(loop, _LEAVING, unless=(_OUT,))
            raise

    def leave(self, timeout: float | timedelta | None = -1) -> bool:
        """Leave the round, and return True once all its participants have left or died.

        Returns False if some are still inside after `timeout` seconds (-1 waits forever). This participant has then
        left anyway, or will leave as soon as the group is reachable.

        Raises NotHeld if this handle is not inside.

        timeout: as in `Barrier.wait`, so the call waits forever by default.
        """
        timeout, loop = self._caller.await_start(timeout), self._caller.running_loop()
        loop.check()
        deadline = deadline_of(self._caller, loop, timeout)
        self._begin_leaving(loop)
        try:
            # The last to leave also waits until the gate is deleted, because its process may exit next.
            self._wait(loop, lambda: self._idle, deadline)
            with self._condition:
                return self._mode == _OUT and not self._round
        finally:
            with self._condition:
                self._round = set()
            self._wake(loop)

    def __repr__(self) -> str:
        return f"<coord.DoubleBarrier {self.name!r} for {self.count}, {self._mode}>"

    def _begin_entering(self, loop: Loop) -> None:
        with self._condition:
            if self._mode not in (_OUT, _LEAVING):
                raise AlreadyHeld(
                    f"This handle is already in use (state: {self._mode}) on double barrier {self.name!r}. Use another "
                    "handle."
                )
            self._mode, self._round, self._refusal = _ENTERING, set(), None
            self._written.clear()
        self._wake(loop)

    def _begin_leaving(self, loop: Loop) -> None:
        with self._condition:
            if self._mode != _INSIDE:
                raise NotHeld(
                    f"Cannot leave double barrier {self.name!r}. This handle is not inside (state: {self._mode})."
                )
            self._mode = _LEAVING
        self._wake(loop)

    def _set_mode(self, loop: Loop, mode: str, *, unless: tuple[str, ...]) -> None:
        with self._condition:
            if self._mode not in unless:
                self._mode = mode
        self._wake(loop)

    def _wants_keys(self) -> bool:
        return self._mode in (_ENTERING, _INSIDE)

    def _renew(self, loop: Loop) -> None:
        """Renew the TTL of the round's key if this participant has not left the round. Runs on the loop's thread."""
        self._renewal_due = True
        self._advance(loop)

    # On the loop's thread, holding the condition.

    def _plan(self, store: ConfigReader, session: int) -> Command | None:
        self._idle = False
        seats, gate, passed, receipts = self._read_state(store)
        key = self._prefix + self._seat
        record = store.get(key)
        # A seat of an older session is about to be deleted.
        seated = record is not None and record.session == session
        let_through = any((self._seat, revision) in passed for revision in self._written)
        if let_through and self._mode in (_ENTERING, _WITHDRAWING):
            self._mode, self._round = _INSIDE, passed
        if self._mode == _INSIDE:
            return self._plan_renewal(gate, passed) if seated else None
        if self._mode == _ENTERING:
            if not seated or seats[self._seat][0] not in self._written:
                return commands.put, (key, encode_value(self.count), True)
            return self._plan_cleanup(gate, passed, receipts) or self._plan_gate(seats, gate, passed)
        if self._mode != _OUT and seated:
            return self._plan_exit(seats[self._seat][0], gate, passed, receipts)
        self._mode = _OUT
        self._round &= {(seat, revision) for seat, (revision, _) in seats.items()}
        was_last = max(receipts.values(), default=0) in self._written
        cleanup = self._plan_cleanup(gate, passed, receipts) if was_last else None
        self._idle = not self._round and cleanup is None
        return cleanup

    def _plan_exit(self, revision: int, gate: int, passed: set[tuple[str, int]], receipts: dict[str, int]) -> Command:
        """Return the command that deletes this participant's key, which was written at `revision`."""
        operations = [commands.delete_operation(self._prefix + self._seat)]
        # Receipts of an earlier round that did not end cleanly.
        stale = receipts.keys() - {self._receipt(seat_revision) for _, seat_revision in passed}
        operations += map(commands.delete_operation, sorted(stale)[: commands.OPERATIONS_MAX - 2])
        # A full map refuses the receipt, which must not keep this participant from leaving.
        if (self._seat, revision) in passed and self._refusal is None:
            operations.append(commands.put_operation(self._receipt(revision), encode_value(None), ttl=_GATE_TTL))
        # A participant can withdraw only until the gate opens: after that it is in the round.
        unless = (self._gate_is(gate),) if self._mode == _WITHDRAWING else ()
        return commands.transaction, (unless, tuple(operations))

    def _plan_cleanup(self, gate: int, passed: set[tuple[str, int]], receipts: dict[str, int]) -> Command | None:
        """Return the command that deletes the round's keys, or None until every participant has recorded its exit."""
        keys = sorted(self._receipt(revision) for _, revision in passed)
        if not keys or not all(key in receipts for key in keys):
            return None
        operations = tuple(map(commands.delete_operation, [self._prefix + _GATE, *keys]))
        return commands.transaction, ((self._gate_is(gate),), operations)

    def _plan_renewal(self, gate: int, passed: set[tuple[str, int]]) -> Command | None:
        """Return a command that renews the round's key, or None if no renewal is due.

        Without renewals, the key would expire during a long round.
        """
        _schedule_renewal(self._caller, self)
        due, self._renewal_due = self._renewal_due, False
        if not due or not passed:
            return None
        return commands.transaction, ((self._gate_is(gate),), (self._put_gate(sorted(passed)),))

    def _plan_gate(self, seats: _Seats, gate: int, passed: set[tuple[str, int]]) -> Command | None:
        """Return the command that starts a round, or None.

        A round starts if no round is active and this participant is among the first `count` waiting participants.
        """
        mine = seats[self._seat][0]
        other = [count for revision, count in seats.values() if revision < mine and count != self.count]
        if other:
            self._refusal = ConfigurationError(
                f"count={self.count} does not match double barrier {self.name!r}, which is in use with count={other[0]}"
            )
            return None
        taken = {(seat, revision) for seat, (revision, count) in seats.items() if count == self.count}
        first = sorted(taken, key=lambda seat: seat[1])[: self.count]
        if taken & passed or len(first) < self.count or (self._seat, mine) not in first:
            return None
        compares = [commands.compare_revision(self._prefix + seat, revision) for seat, revision in first]
        return commands.transaction, ((*compares, self._gate_is(gate)), (self._put_gate(first),))

    def _gate_is(self, revision: int) -> commands.Command:
        return commands.compare_revision(self._prefix + _GATE, revision)

    def _put_gate(self, passed: list[tuple[str, int]]) -> commands.Command:
        value = encode_value([list(seat) for seat in passed])
        return commands.put_operation(self._prefix + _GATE, value, ttl=_GATE_TTL)

    def _receipt(self, seat_revision: int) -> str:
        return f"{self._prefix}{_RECEIPT}{seat_revision}"

    def _read_state(self, store: ConfigReader) -> tuple[_Seats, int, set[tuple[str, int]], dict[str, int]]:
        """Read the barrier's state from `store`.

        Returns the seats, the gate's revision, the seats of the latest round, and each receipt's revision by key.
        """
        seats: _Seats = {}
        receipts: dict[str, int] = {}
        gate, passed = commands.ABSENT, set()
        for key, record in store.range(self._prefix)[1]:
            part, value = key[len(self._prefix) :], cast("Any", decode_value(record.value))
            if part == _GATE:
                # A list of pairs, unless the key was edited manually.
                pairs = [tuple(pair) for pair in value if type(pair) is list] if type(value) is list else []
                gate, passed = record.revision, {pair for pair in pairs if [type(x) for x in pair] == [str, int]}
            elif record.session and "/" not in part:
                seats[part] = record.revision, value
            elif part.startswith(_RECEIPT) and "/" not in part:
                receipts[key] = record.revision
        return seats, gate, passed, receipts


def _schedule_renewal(caller: Caller, barrier: DoubleBarrier) -> None:
    """Schedule `barrier` to renew its round's key within `_RENEWAL_SECONDS`. Runs on the loop's thread.

    Timers cannot be cancelled, so all barriers of a coordinator share one, which does not keep them alive.
    """
    if (waiting := _RENEWING.get(caller)) is None:
        loop = caller.running_loop()
        waiting = WeakSet()
        _RENEWING.set(caller, waiting)

        def renew_all() -> None:
            _RENEWING.set(caller, None)
            for one in sorted(waiting, key=lambda one: one._seat):
                one._renew(loop)

        loop.later(_RENEWAL_SECONDS, renew_all)
    waiting.add(barrier)
