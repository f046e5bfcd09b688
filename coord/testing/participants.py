"""`check_participant`: whether a participant keeps transactions whole, whatever happens before or after each call.

The resource is the real one; the group runs in virtual time.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from itertools import product
from typing import Any

from coord.errors import TransactionAborted, TransactionInDoubt
from coord.options import Options
from coord.system.callbacks import check_result, check_sync
from coord.testing.group import Group
from coord.transactions.participants.adapt import Mode, adapt
from coord.transactions.participants.base import MARKABLE
from coord.transactions.recovery import Branch

_NAME = "checked"
_GRACE = 2.0
_FAULTS = ("the coordinator dies", "the coordinator is paused", "the connection is lost", "the group is out of reach")


class Watched:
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
    """Raise AssertionError, with the step and the fault, unless this participant keeps its guarantee. Takes a few
    seconds, and as long as the resource waits for its own locks. Give it a resource that nothing else uses.

    connect: returns a new connection that `enlist` takes. Its `close()` must do no more than its process's death would.
    write: `write(connection, key)` stores a new key within the open transaction.
    read: `read(connection, key)` tells whether the key is there.
    """
    connect = _checked(connect, "connect")
    kit = _Kit(connect, _checked(write, "write"), _checked(read, "read"), mode)
    with closing(connect()) as one, closing(connect()) as other:
        first, second = (Branch(_NAME, adapt(connection, mode)) for connection in (one, other))
        _demand(first.key == second.key, "two connections to one resource differ in their identity")
        never = first.xid(secrets.token_hex(8))
        if first.guarantee == MARKABLE:
            _demand(not first.table.decide(never.gtrid), "what nobody has marked counts as committed")
            _demand(never.gtrid not in first.table.marked(), 'a row "abort" is offered for deletion')
        else:
            first.participant.tpc_commit(never)
            first.participant.tpc_rollback(never)
    calls = ["tpc_prepare", *["mark"] * (first.guarantee == MARKABLE), "tpc_commit"]
    # The seed decides the group's number, and the resource may remember the ids of an earlier check.
    options = Options(transaction_grace=_GRACE, default_timeout=_GRACE)
    with Group(virtual=True, options=options, seed=secrets.randbits(32)) as group:
        group.leader()
        group["b"].transactions.register(_NAME, connect=connect, mode=mode)
        group.run(_GRACE)
        kit.check_plainly(group)
        for call, when, fault in product(calls, ("before", "after"), _FAULTS):
            kit.check(group, f"{when} {call}", fault)


def _checked(fn: Callable[..., Any], parameter: str) -> Callable[..., Any]:
    what = f"check_participant({parameter}=...)"
    check_sync(fn, what)
    return lambda *arguments: check_result(fn(*arguments), what)


@dataclass(slots=True)
class _Kit:
    connect: Callable[[], Any]
    write: Callable[[Any, str], object]
    read: Callable[[Any, str], object]
    mode: Mode

    def has(self, key: str) -> bool:
        with closing(self.connect()) as connection:
            return bool(self.read(connection, key))

    def check_plainly(self, group: Group) -> None:
        """One connection, which has to be usable again after each end."""
        with closing(self.connect()) as connection:
            for end in ("rollback", "plain commit", "failed requirement", "commit"):
                key = secrets.token_hex(8)
                with suppress(TransactionAborted), group["a"].transaction() as tx:
                    self.write(tx.enlist(connection, name=_NAME, mode=self.mode), key)
                    if end == "rollback":
                        tx.rollback()
                    elif end != "plain commit":
                        (tx.require_empty if end == "commit" else tx.require_exists)(key)
                there = self.has(key)
                _demand(
                    there == end.endswith("commit"), f"after a {end} the write is {'there' if there else 'missing'}"
                )

    def check(self, group: Group, step: str, fault: str) -> None:
        key, connection, lost = secrets.token_hex(8), self.connect(), False

        def hook(now: str) -> None:
            nonlocal lost
            if now == step:
                lost = _cause(fault, group)
                if lost:
                    connection.close()
            if lost:
                raise ConnectionError(fault)

        told: bool | None = True
        try:
            with group["a"].transaction() as tx:
                tx.enlist(Watched(adapt(connection, self.mode), hook), name=_NAME)
                self.write(connection, key)
                tx.put(key, True)
        except (TransactionAborted, TransactionInDoubt) as error:
            told = False if isinstance(error, TransactionAborted) else None
        finally:
            if not lost:
                connection.close()
        group.heal()
        if group["a"] not in group.running:
            group.restart("a")
        group.run(4 * _GRACE)
        where = f"{fault} {step}"
        _demand(not group["b"].transactions.in_doubt(), f"{where}: the transaction stays in doubt")
        with closing(self.connect()) as connection:
            left = [xid for xid in adapt(connection, self.mode).tpc_recover() if xid[1] == tx.id]
        _demand(not left, f"{where}: its branch stays prepared")
        in_map, in_resource = group["b"].config.get(key, False, linearizable=True), self.has(key)
        _demand(in_map == in_resource, f"{where}: only the {'config map' if in_map else 'resource'} has the write")
        _demand(told in (None, in_map), f"{where}: the caller was told the wrong outcome")


def _cause(fault: str, group: Group) -> bool:
    """Returns whether the connection ends with it."""
    dies, paused, lost, unreachable = (fault == each for each in _FAULTS)
    if dies:
        group.kill("a")
    elif paused:
        group.run(2 * _GRACE)
    elif unreachable:
        group.partition(["a"])
    return dies or lost


def _demand(condition: bool, otherwise: str) -> None:
    if not condition:
        raise AssertionError(otherwise)
