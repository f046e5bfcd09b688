"""Checks linearizability by searching for a sequential order of operations that explains a history.

This is the Wing and Gong algorithm with Lowe's improvements, as in porcupine. Calls and returns form a linked list. The
search removes ("lifts") a call that precedes every remaining return if the model accepts it, and caches the set of
lifted calls with the resulting state. It backtracks when it reaches a return whose call could not be lifted.

The problem is NP-complete, so the number of steps is limited. Beyond the limit, the result is UNDECIDED, which counts
as a failure. Keep histories small, at about ten clients per key and a few hundred operations.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from coord.testing.history import (
    CONFLICT,
    DELETE,
    FAILED,
    FOREVER,
    GET,
    HOLDER,
    LOCKS,
    LOOK,
    OK,
    RELEASE,
    TRY_ACQUIRE,
    UNKNOWN,
    WRITES,
    Found,
    HistoryViolation,
    Operation,
    identity,
)
from coord.testing.models import ConfigModel, LockModel, Model

LINEARIZABLE, VIOLATION, UNDECIDED = "linearizable", "not linearizable", "undecided"

STEPS_MAX = 1_000_000
#: The maximum number of searches, and of steps in total, for minimizing a counterexample.
_SHRINK_SEARCHES, _SHRINK_STEPS = 300, 300_000
#: Operations of the failing part that are printed.
_SHOWN = 20


@dataclass(slots=True)
class Judgement:
    """The result of the search. Tests call `require_ok`."""

    verdict: str = LINEARIZABLE
    #: The keys, or the lock, of the part that failed.
    partition: tuple[str, ...] = ()
    #: A minimized subset of that part's operations that has no valid order.
    window: list[Operation] = field(default_factory=list)
    #: The last operation in `window` to return. The search could not get past it.
    stuck: Operation | None = None
    steps: int = 0
    #: How many operations were checked.
    checked: int = 0

    @property
    def ok(self) -> bool:
        return self.verdict == LINEARIZABLE

    def require_ok(self) -> None:
        if not self.ok:
            raise HistoryViolation(str(self))

    def __str__(self) -> str:
        if self.ok:
            return f"linearizable: {self.checked} operations, {self.steps} steps"
        where = ", ".join(self.partition)
        if self.verdict == UNDECIDED:
            return f"undecided: {where}: no result after {self.steps} steps. Use a smaller history."
        lines = [f"not linearizable: {where}; these operations have no valid order:"]
        omitted = len(self.window) - _SHOWN
        if omitted > 0:
            lines.append(f"  ({omitted} earlier operations omitted)")
        mark = self.stuck
        lines += [f"{'>' if operation is mark else ' '} {operation}" for operation in self.window[-_SHOWN:]]
        return "\n".join(lines)


def check_config(operations: Iterable[Operation], *, steps_max: int = STEPS_MAX) -> Judgement:
    """Check config map operations, one key at a time. Keys that share a transaction are checked together.

    Local reads are ignored. The map must start empty, and only clients may delete keys, so exclude ephemeral keys and
    keys with a TTL.
    """
    wanted = [op for op in operations if op.kind in WRITES or op.kind == GET]
    return _check_parts(_components(wanted), lambda keys: ConfigModel(keys), steps_max)


def check_locks(operations: Iterable[Operation], *, steps_max: int = STEPS_MAX) -> Judgement:
    """Check the linearizability of lock operations, one lock at a time."""
    by_lock: dict[tuple[str, ...], list[Operation]] = defaultdict(list)
    for operation in operations:
        if operation.kind in LOCKS:
            by_lock[operation.key,].append(operation)
    return _check_parts(by_lock, lambda _: LockModel(), steps_max)


def check(
    operations: Iterable[Operation], model: Model, *, partition: tuple[str, ...] = (), steps_max: int = STEPS_MAX
) -> Judgement:
    """Check `operations` against a single model. The search takes at most `steps_max` steps."""
    items = _items(list(operations))
    verdict, steps, end = _search(items, model, steps_max)
    judgement = Judgement(verdict, partition, steps=steps, checked=len(items))
    if verdict == VIOLATION:
        window = _shrink(items, model, end)
        judgement.window = [item.operation for item in sorted(window, key=lambda item: item.operation.invoked)]
        judgement.stuck = max(window, key=lambda item: (item.returned != FOREVER, item.returned)).operation
    return judgement


def _check_parts(
    parts: dict[tuple[str, ...], list[Operation]], model: Callable[[Sequence[str]], Model], steps_max: int
) -> Judgement:
    """Check each part of the history separately, and return one overall result.

    This is the first violation if there is one. Failing that, it is the first undecided result, or else a success that
    covers all parts.
    """
    whole, undecided = Judgement(), None
    for names, operations in sorted(parts.items()):
        judgement = check(operations, model(names), partition=names, steps_max=steps_max)
        if judgement.verdict == VIOLATION:
            return judgement
        if judgement.verdict == UNDECIDED and undecided is None:
            undecided = judgement
        whole.steps += judgement.steps
        whole.checked += judgement.checked
    return undecided or whole


def _components(operations: list[Operation]) -> dict[tuple[str, ...], list[Operation]]:
    """Split the operations into independent groups by key. Keys that appear in the same transaction share a group."""
    parent: dict[str, str] = {}

    def root(key: str) -> str:
        parent.setdefault(key, key)
        while parent[key] != key:
            parent[key] = parent[parent[key]]
            key = parent[key]
        return key

    for operation in operations:
        first, *others = operation.keys
        for other in others:
            parent[root(other)] = root(first)
        root(first)
    keys: dict[str, list[str]] = defaultdict(list)
    for key in parent:
        keys[root(key)].append(key)
    names = {top: tuple(sorted(members)) for top, members in keys.items()}
    parts: dict[tuple[str, ...], list[Operation]] = defaultdict(list)
    for operation in operations:
        parts[names[root(next(iter(operation.keys)))]].append(operation)
    return parts


# ---------------------------------------------------------------------------------------------------------------------
# Preparing the operations for the search.


@dataclass(slots=True, eq=False)
class _Item:
    """An operation and the interval in which it took effect. An operation that never returned may have taken effect at
    any time after `invoked`, or not at all."""

    operation: Operation
    invoked: float
    returned: float


def _is_read_only(operation: Operation) -> bool:
    """Return whether the operation leaves the state unchanged at any position in the order."""
    if operation.outcome != OK:
        return operation.outcome == CONFLICT
    if operation.kind == TRY_ACQUIRE:
        return not operation.token
    return operation.kind in (GET, HOLDER) or (operation.kind == RELEASE and operation.existed is False)


def _is_unknown_write(operation: Operation) -> bool:
    return operation.outcome == UNKNOWN and operation.kind in WRITES


def _items(operations: list[Operation]) -> list[_Item]:
    """Return the operations that the search must put in order, omitting those with no effect and no result.

    A write with an unknown outcome must precede the first read of its value. Such a write is omitted if no operation
    could have observed it.
    """
    wanted = [op for op in operations if op.outcome != FAILED and op.kind != LOOK]
    wanted = [op for op in wanted if op.outcome != UNKNOWN or op.kind not in (GET, HOLDER)]
    seen = _ObservedValues(wanted)
    items = []
    for operation in wanted:
        returned = operation.returned
        if _is_unknown_write(operation):
            if seen.can_be_omitted(operation):
                continue
            returned = seen.first_seen(operation)
        elif operation.outcome == UNKNOWN:
            returned = FOREVER
        items.append(_Item(operation, operation.invoked, returned))
    return items


class _ObservedValues:
    """Tracks which values have only one writer, and which values were read."""

    def __init__(self, operations: list[Operation]) -> None:
        self._writers: dict[Any, int] = defaultdict(int)
        #: When the first read that found a value returned, by key and value.
        self._found: dict[Any, float] = {}
        #: The keys on which an unknown put is observable even if its value was never read, and the same for deletes.
        self._puts_observable: set[str] = set()
        self._deletes_observable: set[str] = set()
        #: When the last operation returned that found a key absent, or required it to be absent.
        self._absent: dict[str, float] = defaultdict(lambda: -FOREVER)
        revisions = {op.revision for op in operations} | {0}
        for operation in operations:
            if operation.outcome != CONFLICT:
                for key, value in operation.puts.items():
                    self._writers[key, identity(value)] += 1
            if isinstance(operation.found, Found):
                revisions.add(operation.found.revision)
                name = (operation.key, identity(operation.found.value))
                self._found[name] = min(self._found.get(name, FOREVER), operation.returned)
        for operation in operations:
            self._record(operation, revisions)

    def _record(self, operation: Operation, revisions: set[int]) -> None:
        absent = self._absent
        if operation.found is None:
            absent[operation.key] = max(absent[operation.key], operation.returned)
        if operation.kind == DELETE and operation.existed is not None:
            (key,) = operation.deletes
            if operation.existed:
                self._puts_observable.add(key)
            else:
                absent[key] = max(absent[key], operation.returned)
        if operation.outcome == CONFLICT:
            if operation.found is not None and not isinstance(operation.found, Found):
                self._puts_observable.update(operation.requires)
                self._deletes_observable.update(operation.requires)
            return
        for key, required in operation.requires.items():
            if required == 0:
                absent[key] = max(absent[key], operation.returned)
            elif required not in revisions:
                # A condition on a revision that no response contained may refer to any unknown write.
                self._puts_observable.add(key)

    def first_seen(self, operation: Operation) -> float:
        """Return the earliest time at which a read returned a value written by `operation`, or FOREVER if no read did.

        Values that another operation also wrote are ignored.
        """
        names = [(key, identity(value)) for key, value in operation.puts.items()]
        seen = min((self._found.get(name, FOREVER) for name in names if self._writers[name] == 1), default=FOREVER)
        return seen if seen >= operation.invoked else FOREVER

    def can_be_omitted(self, operation: Operation) -> bool:
        """Return whether a write with an unknown outcome was never observed, and can therefore be omitted.

        This is the case if no operation read its values, saw its deletes, or could detect it in another way.
        """
        if not self._puts_observable.isdisjoint(operation.puts) or not self._deletes_observable.isdisjoint(
            operation.deletes
        ):
            return False
        if any(self._absent.get(key, -FOREVER) >= operation.invoked for key in operation.deletes):
            return False
        return not any((key, identity(value)) in self._found for key, value in operation.puts.items())


# ---------------------------------------------------------------------------------------------------------------------
# The search.


def _search(items: list[_Item], model: Model, steps_max: int) -> tuple[str, int, float]:
    """Search for a valid order, and return (verdict, number of steps, time).

    If the search got stuck at an operation, the time is when that operation returned.
    """
    search = _Search(items, model)
    verdict = search.run(steps_max)
    return verdict, search.steps, search.stuck_at


class _Search:
    """A single search for a valid order. The linked list holds the calls and returns of completed operations. An
    operation that never returned may not have taken effect, so it is tried only when the search is blocked."""

    def __init__(self, items: list[_Item], model: Model) -> None:
        self._model = model
        self._prepared = [model.prepare(item.operation) for item in items]
        self._is_read_only = [_is_read_only(item.operation) for item in items]
        events = [(item.invoked, 0, number) for number, item in enumerate(items)]
        # Sort calls first, because operations that end and start at the same instant are concurrent.
        events += [(item.returned, 1, number) for number, item in enumerate(items) if item.returned != FOREVER]
        events.sort()
        size = len(events) + 1
        #: For the event at each place from 1 on: its operation, and the place of its return (0 for a return).
        self._number = [0] * (size + 1)
        self._return = [0] * (size + 1)
        self._times = [0.0] * (size + 1)
        calls: dict[int, int] = {}
        for place, (time, is_return, number) in enumerate(events, 1):
            self._number[place], self._times[place] = number, time
            if is_return:
                self._return[calls[number]] = place
            else:
                calls[number] = place
        self._open = [(place, number) for number, place in calls.items() if not self._return[place]]
        self._open.sort()
        omitted = {place for place, _ in self._open}
        inside = [place for place in range(1, size) if place not in omitted]
        self._next = [0] * (size + 1)
        self._previous = [0] * (size + 1)
        for before, after in zip([0, *inside], [*inside, 0], strict=True):
            self._next[before], self._previous[after] = after, before
        self._remaining = len(items) - len(self._open)
        self._farthest = 0
        self.steps = 0

    @property
    def stuck_at(self) -> float:
        return self._times[self._farthest]

    def run(self, steps_max: int) -> str:
        step, prepared, read_only = self._model.step, self._prepared, self._is_read_only
        numbers, returns, following = self._number, self._return, self._next
        state, taken, seen = self._model.initial(), 0, set()
        #: (place, state before, taken before, next open operation to try; for a call that changed nothing -1: go back)
        stack: list[tuple[int, Any, int, int]] = []
        at, next_open = following[0], 0
        while self._remaining:
            if self.steps >= steps_max:
                return UNDECIDED
            if returns[at]:
                self.steps += 1
                number = numbers[at]
                after = step(state, prepared[number])
                if after is not None:
                    bits = taken | 1 << number
                    if (bits, after) not in seen:
                        seen.add((bits, after))
                        # A read-only operation gains nothing from being ordered later, so there is no need to
                        # backtrack to it, unless it revealed a previously unknown revision.
                        stack.append((at, state, taken, -1 if read_only[number] and after == state else 0))
                        self._lift(at)
                        state, taken, at = after, bits, following[0]
                        continue
                at = following[at]
                continue
            found = self._try_open(at, state, taken, next_open, seen)
            if found is not None:
                next_open, after, bits = found
                stack.append((at, state, taken, next_open))
                state, taken, at, next_open = after, bits, following[0], 0
                continue
            self._farthest = max(self._farthest, at)
            while True:
                if not stack:
                    return VIOLATION
                at, state, taken, next_open = stack.pop()
                if not returns[at]:
                    break
                self._unlift(at)
                if next_open == 0:
                    at = following[at]
                    break
        return LINEARIZABLE

    def _try_open(
        self, at: int, state: Any, taken: int, first: int, seen: set[tuple[int, Any]]
    ) -> tuple[int, Any, int] | None:
        """Find the next operation to try among those that never returned.

        The operation must have been invoked before the event at position `at`, and must change the state.
        """
        for position in range(first, len(self._open)):
            place, number = self._open[position]
            if place > at:
                return None
            if taken >> number & 1:
                continue
            self.steps += 1
            after = self._model.step(state, self._prepared[number])
            if after is None or after == state:
                continue
            bits = taken | 1 << number
            if (bits, after) not in seen:
                seen.add((bits, after))
                return position + 1, after, bits
        return None

    def _lift(self, call: int) -> None:
        following, previous = self._next, self._previous
        for place in (call, self._return[call]):
            following[previous[place]] = following[place]
            previous[following[place]] = previous[place]
        self._remaining -= 1

    def _unlift(self, call: int) -> None:
        following, previous = self._next, self._previous
        for place in (self._return[call], call):
            following[previous[place]] = place
            previous[following[place]] = place
        self._remaining += 1


# ---------------------------------------------------------------------------------------------------------------------
# Minimizing a counterexample.


def _shrink(items: list[_Item], model: Model, end: float) -> list[_Item]:
    """Return a smaller list of items that fails for the same reason, using a bounded number of searches.

    Drops everything after `end`, and then every operation that the failure does not need. Removing a read or an
    unobserved write cannot introduce a new violation.
    """
    cut = [item for item in items if item.invoked <= end]
    cut = [replace(item, returned=FOREVER) if item.returned > end else item for item in cut]
    cut = [item for item in cut if item.returned != FOREVER or not _is_read_only(item.operation)]
    budget = _Budget()
    if not budget.fails(cut, model):
        return items
    size = len(cut) // 2
    while size:
        position = len(cut)
        while position > 0 and budget.left():
            part = cut[max(0, position - size) : position]
            position -= size
            removable = {item for item in part if _is_removable(item)}
            rest = [item for item in cut if item not in removable]
            if removable and _are_unobserved(removable, rest) and budget.fails(rest, model):
                cut = rest
        size //= 2
    return cut


class _Budget:
    def __init__(self) -> None:
        self._searches, self._steps = 0, 0

    def left(self) -> bool:
        return self._searches < _SHRINK_SEARCHES and self._steps < _SHRINK_STEPS

    def fails(self, items: list[_Item], model: Model) -> bool:
        # The read that observed an unknown write may have been removed, so recompute when that write was first seen.
        seen = _ObservedValues([item.operation for item in items])
        items = [
            replace(item, returned=seen.first_seen(item.operation)) if _is_unknown_write(item.operation) else item
            for item in items
        ]
        verdict, steps, _ = _search(items, model, _SHRINK_STEPS)
        self._searches += 1
        self._steps += steps
        return verdict == VIOLATION


def _is_removable(item: _Item) -> bool:
    """Return whether the item is a candidate for removal from a counterexample.

    Before removing a write, the caller must also check that no remaining operation observes the write.
    """
    return _is_read_only(item.operation) or item.operation.kind in WRITES


def _are_unobserved(gone: set[_Item], rest: list[_Item]) -> bool:
    """Return True if none of the operations in `rest` can observe the writes in `gone`."""
    writes = [item.operation for item in gone if not _is_read_only(item.operation)]
    seen = _ObservedValues([item.operation for item in rest]) if writes else None
    return seen is None or all(seen.can_be_omitted(operation) for operation in writes)
