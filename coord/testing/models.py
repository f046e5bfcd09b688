"""Sequential models of a config map and a lock, against which the linearizability checker tests histories.

A model's `prepare` converts an operation once into the input for `step`. `step` returns the state after the operation,
or None if the operation's result is impossible in the given state. For an operation with an unknown outcome, `step`
assumes that it takes effect at this point. States are tuples, so that they can be compared and stored in sets.
"""

from collections.abc import Hashable, Sequence
from typing import Any, Protocol

from coord.testing.history import (
    ACQUIRE,
    CONFLICT,
    DELETE,
    EXPIRE,
    GET,
    HOLDER,
    LOCKS,
    OK,
    TRY_ACQUIRE,
    WRITES,
    Found,
    Operation,
    identity,
)

State = Any


class Model(Protocol):
    def initial(self) -> State:
        """Return the state before the first operation."""

    def prepare(self, operation: Operation) -> Any:
        """Convert the operation into the input for `step`."""

    def step(self, state: State, prepared: Any) -> State | None:
        """Return the state after the operation, or None if the operation is impossible in `state`."""


ABSENT = sentinel("ABSENT")


class ConfigModel:
    """Models keys with revisions that support put, get, delete, compare-and-set and transactions.

    The state is (position, entries). `position` is the log index of the last write, or a lower bound for it, and each
    entry is a key's (value, revision). A revision that no response contained is stored as a negative lower bound, so -7
    means revision 7 or later. It becomes exact when a response contains it or a condition on it succeeds. It must also
    be below the revision of the next write to another key, which this model does not check.
    """

    def __init__(self, keys: Sequence[str]) -> None:
        self._slots = {key: slot for slot, key in enumerate(keys)}

    def initial(self) -> State:
        return (0, ((ABSENT, 0),) * len(self._slots))

    def prepare(self, operation: Operation) -> Any:
        """Convert the operation into the input for `step`.

        The tuple contains the read (slot, value and revision), the conditions that held, the conditions of which at
        least one failed, the writes, the revision, and whether the deleted key existed.
        """
        slots = self._slots
        found = operation.found
        reads = None
        if operation.kind == GET or (operation.outcome == CONFLICT and (found is None or isinstance(found, Found))):
            revision = found.revision if isinstance(found, Found) else 0
            reads = (slots[operation.key], value_found(operation), revision)
        elif operation.kind not in WRITES:
            raise ValueError(f"Not a config map operation: {operation}")
        conditions = tuple((slots[key], revision) for key, revision in operation.requires.items())
        if operation.outcome == CONFLICT:
            if operation.key:
                conditions = ((slots[operation.key], operation.requires[operation.key]),)
            return reads, (), conditions, (), 0, None
        writes = [(slots[key], identity(value)) for key, value in operation.puts.items()]
        writes += [(slots[key], ABSENT) for key in operation.deletes]
        existed = operation.existed if operation.outcome == OK and operation.kind == DELETE else None
        return reads, conditions, (), tuple(writes), operation.revision, existed

    def step(self, state: State, prepared: Any) -> State | None:
        reads, conditions, failing, writes, revision, existed = prepared
        position, entries = state
        if reads is not None:
            slot, value, found = reads
            state = _learn(state, slot, found) if entries[slot][0] == value else None
            if state is None or not failing:
                return state
        if failing:
            return state if any(_may_differ(state[1][slot], required) for slot, required in failing) else None
        for slot, required in conditions:
            absent = state[1][slot][0] is ABSENT
            if absent != (required == 0):
                return None
            state = _learn(state, slot, required)
            if state is None:
                return None
        position, entries = state
        if not writes:
            return state
        if existed is not None and existed != (entries[writes[0][0]][0] is not ABSENT):
            return None
        if revision == 0:
            position, known = position + 1, -position - 1
        elif revision > position:
            position = known = revision
        else:
            return None
        if len(entries) == 1:
            value = writes[0][1]
            return position, ((value, 0 if value is ABSENT else known),)
        changed = list(entries)
        for slot, value in writes:
            changed[slot] = (value, 0 if value is ABSENT else known)
        return position, tuple(changed)


def _learn(state: State, slot: int, revision: int) -> State | None:
    """Return a copy of `state` with the entry in `slot` set to `revision`.

    Returns None if the entry cannot have that revision. A revision of 0 means unknown, and leaves the state unchanged.
    """
    position, entries = state
    _, known = entries[slot]
    if revision == 0 or known == revision:
        return state
    if known >= 0 or revision < -known:
        return None
    # Unknown revisions increase in write order, and are equal within one write.
    becomes, least = {known: revision}, revision
    for later in sorted({other for _, other in entries if other < known}, reverse=True):
        least = max(-later, least + 1)
        becomes[later] = -least
    return max(position, least), tuple((value, becomes.get(other, other)) for value, other in entries)


def _may_differ(entry: tuple[Any, int], required: int) -> bool:
    value, revision = entry
    return (value is not ABSENT) if required == 0 else (value is ABSENT or revision != required)


def value_found(operation: Operation) -> Hashable:
    return identity(operation.found.value) if isinstance(operation.found, Found) else ABSENT


class LockModel:
    """Models one exclusive lock.

    Tokens strictly increase. `try_acquire` fails only if the lock is held. Only the holder can release the lock. A
    process may lose the lock at any time after its `EXPIRE` operation has started.

    The state is (lowest possible next token, current token, holding process). The current token is -1 while the lock is
    free, and 0 if no response contained it. The order in which waiters get the lock is not checked.
    """

    def initial(self) -> State:
        return (1, -1, "")

    def prepare(self, operation: Operation) -> Any:
        if operation.kind not in LOCKS:
            raise ValueError(f"Not a lock operation: {operation}")
        known = operation.outcome == OK
        return operation.kind, operation.token, operation.process, known, operation.existed

    def step(self, state: State, prepared: Any) -> State | None:
        kind, token, process, known, existed = prepared
        least, held, holder = state
        if kind in (ACQUIRE, TRY_ACQUIRE):
            if known and not token:
                return state if held != -1 else None
            if held != -1 or (token and token < least):
                return None
            return (token or least) + 1, token, process
        if kind == HOLDER:
            return self._step_holder_query(state, token)
        mine = held != -1 and holder == process and (held in (0, token) or (kind == EXPIRE and not token))
        if held == 0 and token and token < least - 1:
            mine = False
        if known and existed is False:
            # If no response contained the current token, it may differ from the released token.
            return state if not mine or held == 0 else None
        if not mine:
            return None
        return max(least, token + 1), -1, ""

    def _step_holder_query(self, state: State, token: int) -> State | None:
        least, held, holder = state
        if not token:
            return state if held == -1 else None
        if held == 0 and token >= least - 1:
            return token + 1, token, holder
        return state if held == token else None
