"""Implements `check_participant`, which checks that transactions stay atomic under faults.

A fault is injected before and after each call to the participant.

The check uses the real resource, and a group that runs in virtual time.
"""

import asyncio
import secrets
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from typing import Any, NamedTuple

from coord._extensions.transactions.participants.adapt import Mode, adapt, is_asynchronous
from coord._extensions.transactions.participants.base import MARKABLE, Participant
from coord._extensions.transactions.participants.driver import Await
from coord._extensions.transactions.recovery import Branch
from coord._features.usage.callbacks import check_callable, check_result
from coord._platform.own_threads import new_thread
from coord.aio.resources import wait_on
from coord.errors import TransactionAborted, TransactionInDoubt
from coord.options import Options
from coord.testing.group import Group

_NAME = "checked"
_GRACE = 2.0
#: Virtual seconds within which recovery must finish a transaction.
_RECOVERY_SECONDS = 4 * _GRACE
#: The number of steps in a pause. Each step is shorter than a round of recovery.
_PAUSE_STEPS = 16
_FAULTS = ("the coordinator dies", "the coordinator is paused", "the connection is lost", "the group is out of reach")


class HookedParticipant:
    """A participant that calls `hook("before NAME")` and `hook("after NAME")` around each of its methods."""

    def __init__(self, participant: Any, hook: Callable[[str], None]) -> None:
        self._participant, self._hook = participant, hook
        self.guarantee = participant.guarantee

    def __getattr__(self, name: str) -> Any:
        return partial(self._call, name, getattr(self._participant, name))

    def _call(self, name: str, method: Callable[..., Any], *arguments: Any) -> Any:
        self._hook(f"before {name}")
        result = method(*arguments)
        self._hook(f"after {name}")
        return result


def check_participant(
    connect: Callable[[], Any],
    *,
    write: Callable[[Any, str], object],
    read: Callable[[Any, str], object],
    mode: Mode = None,
) -> None:
    """Check that a participant keeps its guarantee under faults. If it does not, raise an AssertionError that names the
    step and the fault.

    The check takes a few seconds, plus any time that the resource waits for its own locks. Use a resource that nothing
    else is using.

    connect: returns a new connection that `enlist` accepts. Its `close()` must have the same effect as a process crash.
    write: `write(connection, key)` stores a new key within the open transaction.
    read: `read(connection, key)` returns whether the key exists.

    For the connections that `coord.aio` takes, all three may be coroutine functions. They run on an event loop that
    belongs to this call.
    """
    with _event_loop() as wait:
        kit = _ParticipantChecker(
            _blocking(connect, "connect", wait),
            _blocking(write, "write", wait),
            _blocking(read, "read", wait),
            mode,
            wait,
        )
        guarantee = kit.check_without_group()
        calls = ["tpc_prepare", *["mark"] * (guarantee == MARKABLE), "tpc_commit"]
        # The seed decides the group's number, and the resource may remember the ids of an earlier check.
        options = Options(transaction_grace=_GRACE, default_timeout=_GRACE)
        with Group(virtual=True, options=options, seed=secrets.randbits(32)) as group:
            group.leader()
            group["b"].transactions.register(_NAME, connect=kit.connect_for_recovery, mode=mode)
            group.run(_GRACE)
            kit.check_without_faults(group)
            outcomes = [
                kit.check(group, f"{when} {call}", fault)
                for call, when, fault in product(calls, ("before", "after"), _FAULTS)
            ]
            group.run(_RECOVERY_SECONDS)  # later rounds of recovery must change none of them
            kit.verify(group, outcomes)


@contextmanager
def _event_loop() -> Iterator[Await]:
    """Start an event loop on another thread, and yield a function for running awaitables on that loop.

    The function returns the awaitable's result. If its argument is not awaitable, it returns the argument unchanged.
    """
    with closing(asyncio.new_event_loop()) as loop:
        thread = new_thread(loop.run_forever, name="coord-check-participant")
        thread.start()
        try:
            yield partial(wait_on, loop, "check_participant")
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()


def _blocking(fn: Callable[..., Any], parameter: str, wait: Await) -> Callable[..., Any]:
    what = f"check_participant({parameter}=...)"
    check_callable(fn, what)
    return lambda *arguments: check_result(wait(fn(*arguments)), what)


class _FaultOutcome(NamedTuple):
    """The outcome of a transaction into which a fault was injected."""

    where: str
    id: str
    key: str
    #: Whether its caller saw a commit; None if it was in doubt.
    reported: bool | None


@dataclass(slots=True)
class _ParticipantChecker:
    connect: Callable[[], Any]
    write: Callable[[Any, str], object]
    read: Callable[[Any, str], object]
    mode: Mode
    wait: Await
    #: The calls that recovery has made since the last pause began.
    recovery_steps: set[str] = field(default_factory=set)

    def adapt(self, connection: Any) -> Participant:
        return adapt(connection, self.mode, self.wait if is_asynchronous(connection) else None)

    @contextmanager
    def connected(self) -> Iterator[Any]:
        connection = self.connect()
        try:
            yield connection
        finally:
            self.wait(connection.close())

    @contextmanager
    def connect_for_recovery(self) -> Iterator[HookedParticipant]:
        with self.connected() as connection:
            yield HookedParticipant(self.adapt(connection), self.recovery_steps.add)

    def has(self, key: str) -> bool:
        with self.connected() as connection:
            return bool(self.read(connection, key))

    def prepared(self, connection: Any) -> list[str]:
        return [xid[1] for xid in self.adapt(connection).tpc_recover()]

    def check_without_group(self) -> str:
        """Check the participant's identity, and how it handles an unknown transaction. Return its guarantee."""
        with self.connected() as one, self.connected() as other:
            first, second = (Branch(_NAME, self.adapt(connection)) for connection in (one, other))
            _require(first.key == second.key, "two connections to one resource have different identities")
            never = first.xid(secrets.token_hex(8))
            if first.guarantee == MARKABLE:
                _require(not first.table.decide(never.gtrid), "an unmarked transaction is reported as committed")
                _require(never.gtrid not in first.table.marked(), 'marked() returned an "abort" row for deletion')
            else:
                first.participant.tpc_commit(never)
                first.participant.tpc_rollback(never)
        return first.guarantee

    def check_without_faults(self, group: Group) -> None:
        """Check that a connection can be reused after a transaction, however the transaction ended."""
        with self.connected() as connection:
            for end in ("rollback", "plain commit", "failed requirement", "commit"):
                key = secrets.token_hex(8)
                with suppress(TransactionAborted), group["a"].transaction() as tx:
                    tx.enlist(self.adapt(connection), name=_NAME, mode=self.mode)
                    self.write(connection, key)
                    if end == "rollback":
                        tx.rollback()
                    elif end != "plain commit":
                        (tx.require_empty if end == "commit" else tx.require_exists)(key)
                there = self.has(key)
                _require(
                    there == end.endswith("commit"), f"after a {end} the write is {'there' if there else 'missing'}"
                )

    def check(self, group: Group, step: str, fault: str) -> _FaultOutcome:
        """Run a transaction with `fault` at `step`, let recovery finish it, and verify the outcome."""
        key, where, reached, lost = secrets.token_hex(8), f"{fault} {step}", False, False
        reported: bool | None = True
        with ExitStack() as stack:
            connection = stack.enter_context(self.connected())

            def hook(now: str) -> None:
                nonlocal reached, lost
                if now == step:
                    reached, lost = True, self.cause(fault, group)
                    if lost:
                        stack.close()
                if lost:
                    raise ConnectionError(fault)

            try:
                with group["a"].transaction() as tx:
                    tx.enlist(HookedParticipant(self.adapt(connection), hook), name=_NAME)
                    self.write(connection, key)
                    tx.put(key, True)
            except (TransactionAborted, TransactionInDoubt) as error:
                _require(reached, f"{where}: the transaction failed before that step: {error}")
                reported = False if isinstance(error, TransactionAborted) else None
        group.heal()
        if group["a"] not in group.running:
            group.restart("a")
        # Unlike a read, a write also waits for the commands that the member could not send during the fault.
        group["a"].config.put("reached", True, timeout=_RECOVERY_SECONDS)
        outcome = _FaultOutcome(where, tx.id, key, reported)
        with self.connected() as observer:
            for _ in range(round(_RECOVERY_SECONDS / _GRACE)):
                if not group["b"].transactions.in_doubt() and tx.id not in self.prepared(observer):
                    break
                group.run(_GRACE)
        self.verify(group, [outcome])
        return outcome

    def verify(self, group: Group, outcomes: list[_FaultOutcome]) -> None:
        in_doubt = group["b"].transactions.in_doubt()
        with self.connected() as connection:
            prepared = self.prepared(connection)
            for where, id, key, reported in outcomes:
                _require(not in_doubt, f"{where}: the transaction is still in doubt")
                _require(id not in prepared, f"{where}: the transaction's branch is still prepared")
                in_map = group["b"].config.get(key, False, linearizable=True)
                only = "config map" if in_map else "resource"
                _require(in_map == bool(self.read(connection, key)), f"{where}: only the {only} has the write")
                _require(reported in (None, in_map), f"{where}: the caller got the wrong outcome")

    def cause(self, fault: str, group: Group) -> bool:
        """Inject the fault, and return whether the fault also closes the connection."""
        dies, paused, lost, unreachable = (fault == each for each in _FAULTS)
        if dies:
            group.kill("a")
        elif paused:
            self.pause(group)
        elif unreachable:
            group.partition(["a"])
        return dies or lost

    def pause(self, group: Group) -> None:
        """Simulate a paused transaction by advancing virtual time by twice the grace period.

        Stops early if recovery is blocked by the row that the paused transaction has written. Further recovery rounds
        would only waste real time waiting for the resource's lock timeout.
        """
        self.recovery_steps.clear()
        for _ in range(_PAUSE_STEPS):
            group.run(2 * _GRACE / _PAUSE_STEPS)
            if "before decide" in self.recovery_steps and "after decide" not in self.recovery_steps:
                return


def _require(condition: bool, otherwise: str) -> None:
    if not condition:
        raise AssertionError(otherwise)
