"""Decides whether a history is possible by trying every order. Slow, simple, and independent of the checkers.

Writes get increasing revisions. A write that returned a revision keeps it. Any other write gets a revision between
those of its neighbours that agrees with what reads returned. Lock tokens are assigned in the same way.
"""

from dataclasses import dataclass, field, replace

from coord.testing.history import CONFLICT, FAILED, GET, HOLDER, LOOK, OK, UNKNOWN, Found, Operation


@dataclass(frozen=True)
class Written:
    """One write in a candidate order: the revision that it must have, and the revisions that it must not have."""

    exactly: int = 0
    not_at: frozenset[int] = frozenset()


@dataclass(frozen=True)
class Model:
    #: (value as text, place in `writes`) by key.
    keys: dict[str, tuple[str, int]] = field(default_factory=dict)
    writes: tuple[Written, ...] = ()

    def is_possible(self) -> bool:
        """Return whether the writes can have increasing revisions. Picks the lowest, to leave room for later writes."""
        last = 0
        for write in self.writes:
            if write.exactly:
                if write.exactly <= last or write.exactly in write.not_at:
                    return False
                last = write.exactly
            else:
                last += 1
                while last in write.not_at:
                    last += 1
        return True

    def at(self, place: int, revision: int) -> Model | None:
        """Record that a client saw `revision` for the write at `place`. Return None if that is a contradiction."""
        write = self.writes[place]
        if write.exactly not in (0, revision):
            return None
        writes = list(self.writes)
        writes[place] = replace(write, exactly=revision)
        return replace(self, writes=tuple(writes))

    def not_at(self, place: int, revision: int) -> Model:
        writes = list(self.writes)
        writes[place] = replace(writes[place], not_at=writes[place].not_at | {revision})
        return replace(self, writes=tuple(writes))


def show(value: object) -> str:
    return f"{type(value).__name__} {value!r}"


def is_possible(operations: list[Operation]) -> bool:
    wanted = [op for op in operations if op.outcome != FAILED and op.kind != LOOK]
    wanted = [op for op in wanted if op.outcome != UNKNOWN or op.kind != GET]
    return _try(wanted, Model())


def _try(left: list[Operation], model: Model) -> bool:
    if all(op.outcome == UNKNOWN for op in left):
        return True
    ends = [op.returned for op in left if op.outcome != UNKNOWN]
    for operation in left:
        if all(operation.invoked <= end for end in ends):
            rest = [op for op in left if op is not operation]
            for after in happen(operation, model):
                if after.is_possible() and _try(rest, after):
                    return True
    return False


def happen(operation: Operation, model: Model) -> list[Model]:
    """Return the possible states after `operation`, given the response that it received."""
    if operation.kind == GET:
        return found(operation, model)
    if operation.outcome == CONFLICT:
        return conflicted(operation, model)
    current: Model | None = model
    for key, required in operation.requires.items():
        assert current is not None
        if (required == 0) != (key not in current.keys):
            return []
        if required:
            current = current.at(current.keys[key][1], required)
        if current is None:
            return []
    assert current is not None
    if operation.existed is not None and operation.existed != (operation.deletes[0] in current.keys):
        return []
    keys = dict(current.keys)
    for key in operation.deletes:
        keys.pop(key, None)
    for key, value in operation.puts.items():
        keys[key] = (show(value), len(current.writes))
    return [Model(keys, (*current.writes, Written(operation.revision)))]


def found(operation: Operation, model: Model) -> list[Model]:
    there = model.keys.get(operation.key)
    if operation.found is None or there is None:
        return [model] if operation.found is None and there is None else []
    assert isinstance(operation.found, Found)
    if there[0] != show(operation.found.value):
        return []
    after = model.at(there[1], operation.found.revision) if operation.found.revision else model
    return [] if after is None else [after]


def conflicted(operation: Operation, model: Model) -> list[Model]:
    told = operation.found is None or isinstance(operation.found, Found)
    worlds = found(operation, model) if told else [model]
    keys = [operation.key] if operation.key else list(operation.requires)
    possible = []
    for current in worlds:
        for key in keys:
            required, there = operation.requires[key], current.keys.get(key)
            if required == 0:
                possible += [current] if there is not None else []
            else:
                possible.append(current if there is None else current.not_at(there[1], required))
    return possible


# ---------------------------------------------------------------------------------------------------------------------
# Locks.


def lock_is_possible(operations: list[Operation]) -> bool:
    wanted = [op for op in operations if op.outcome != FAILED]
    wanted = [op for op in wanted if op.outcome != UNKNOWN or op.kind != HOLDER]
    return _try_lock(wanted, (), None)


#: `grants` has the granted tokens in order, with 0 for a token that no client saw. `holder` holds the last one.
def _try_lock(left: list[Operation], grants: tuple[int, ...], holder: str | None) -> bool:
    if all(op.outcome == UNKNOWN for op in left):
        return True
    ends = [op.returned for op in left if op.outcome != UNKNOWN]
    for operation in left:
        if all(operation.invoked <= end for end in ends):
            rest = [op for op in left if op is not operation]
            for after_grants, after_holder in lock_after(operation, grants, holder):
                if rise(after_grants) and _try_lock(rest, after_grants, after_holder):
                    return True
    return False


def rise(grants: tuple[int, ...]) -> bool:
    last = 0
    for token in grants:
        if token and token <= last:
            return False
        last = token or last + 1
    return True


def lock_after(
    operation: Operation, grants: tuple[int, ...], holder: str | None
) -> list[tuple[tuple[int, ...], str | None]]:
    token, known = operation.token, operation.outcome == OK
    told = [(*grants[:-1], token)] if holder is not None and grants[-1] in (0, token) else []
    if operation.kind in ("acquire", "try_acquire"):
        if known and not token:
            return [(grants, holder)] if holder is not None else []
        return [((*grants, token), operation.process)] if holder is None else []
    if operation.kind == "holder":
        if not token:
            return [(grants, holder)] if holder is None else []
        return [(now, holder) for now in told]
    if operation.kind == "expire" and not token:
        return [(grants, None)] if holder == operation.process else []
    if operation.kind == "release" and known and operation.existed is False:
        not_this = holder != operation.process or grants[-1] != token
        return [(grants, holder)] if not_this else []
    return [(now, None) for now in told if holder == operation.process]
