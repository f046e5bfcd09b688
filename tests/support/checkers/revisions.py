"""Checks a history against the revisions in its responses, by sorting instead of searching.

A write's revision is its position in the replicated log, so the order of all writes is known. The checks verify that
this order is consistent with real time, and that each response matches the state at its position. A single pass in time
order tracks the minimum position that a newly started operation must observe.

An operation that returned no revision (a delete through the public API) has an unknown position, so these checks
tolerate its effects without verifying them. To verify it, pass `changes` or use `coord.testing.linearizability`.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable

from coord.testing.history import (
    CONFLICT,
    DELETE,
    GET,
    LOOK,
    OK,
    WRITES,
    Change,
    Found,
    Operation,
    identity,
)
from support.checkers.anomalies import (
    FALSE_CONFLICT,
    FUTURE_READ,
    LOST_UPDATE,
    NEVER_WRITTEN,
    OUT_OF_ORDER,
    OWN_WRITE_NOT_SEEN,
    SPLIT_TRANSACTION,
    STALE_READ,
    TWO_WINNERS,
    WENT_BACK,
    WRONG_DELETE,
    WRONG_VERSION,
    Report,
)
from support.checkers.known_log import KnownLog, never_vanishes


def check_revisions(
    operations: Iterable[Operation],
    changes: Iterable[Change] | None = None,
    *,
    may_vanish: Callable[[str], bool] = never_vanishes,
) -> Report:
    """Run all checks of this module. The config map must start empty.

    changes: the complete log of the keys in these operations, if known. Every write to them must then be recorded.
    may_vanish: returns whether the group itself may delete a key, because it is ephemeral or has a TTL.
    """
    wanted = [op for op in operations if op.kind in WRITES or op.kind in (GET, LOOK)]
    report = Report(checked=len(wanted))
    log = KnownLog(wanted, None if changes is None else list(changes), report, may_vanish)
    _check_order(wanted, log, report)
    _check_sessions(wanted, log, report)
    _check_conditions(log, report)
    _check_conflicts(wanted, report)
    _check_deletes(wanted, log, report)
    _check_versions(wanted, log, report)
    return report


# ---------------------------------------------------------------------------------------------------------------------
# The position of an operation in the log.


def _place_found(log: KnownLog, operation: Operation, found: Found, floor: int) -> tuple[int, int]:
    """Find a read's position in the log. `found` is the key state that the read returned. Return a pair of revisions.

    The first is the revision at which that state was written. The second is the revision of the key's next change if
    the read should have observed that change, and 0 otherwise.
    """
    revision = found.revision or log.revision_of(operation.key, identity(found.value))
    if not revision:
        return 0, 0
    following = log.next_change(operation.key, revision)
    return revision, following if 0 < following <= max(floor, operation.at) else 0


def _place_absent(log: KnownLog, operation: Operation, floor: int) -> tuple[int, int]:
    """Find the log position of a read that found its key missing. Return a pair of revisions.

    The first is the revision of the state that the read observed, searching from `floor`. The second is the revision of
    a change that the read should have observed, or 0 if there is no such change.
    """
    key = operation.key
    least = max(floor, operation.at)
    last = log.last_change(key, least)
    if last == 0 or log.is_deleted(key, last):
        return last, 0
    if log.may_be_deleted(key):
        return 0, 0
    deleted = log.next_delete(key, least)
    author = log.author(deleted)
    in_time = author is None or author.invoked <= operation.returned
    if deleted and in_time and not (operation.at and deleted > operation.at):
        return deleted, 0
    return 0, last


def _place(log: KnownLog, operation: Operation, floor: int) -> tuple[int, int]:
    found = operation.found
    if isinstance(found, Found):
        return _place_found(log, operation, found, floor)
    return _place_absent(log, operation, floor) if found is None else (0, 0)


class _Floor:
    """Tracks the minimum log position that an operation must observe.

    The minimum is the highest position among the operations that returned before this operation started. `witness` is
    the operation at that position. The times passed to `advance` must not decrease.
    """

    __slots__ = ("_places", "_position", "_returned", "place", "witness")

    def __init__(self, operations: Iterable[Operation]) -> None:
        self._returned = [op for op in operations if op.outcome in (OK, CONFLICT)]
        self._returned.sort(key=lambda op: op.returned)
        self._position = 0
        self._places: dict[Operation, int] = {}
        self.place = 0
        self.witness: Operation | None = None

    def advance(self, now: float) -> int:
        returned, position = self._returned, self._position
        while position < len(returned) and returned[position].returned < now:
            operation = returned[position]
            place = self._places.pop(operation, 0)
            if place > self.place:
                self.place, self.witness = place, operation
            position += 1
        self._position = position
        return self.place

    def record(self, operation: Operation, place: int) -> None:
        """Record the log position `place` of `operation`.

        Once the operation has returned, any new operation must observe at least this position.
        """
        self._places[operation] = place


def _check_order(operations: list[Operation], log: KnownLog, report: Report) -> None:
    """Check that each operation is ordered after all operations that returned before it started. Writes are ordered by
    their revision, and reads by the state that they observed."""
    ordered = sorted(operations, key=lambda op: op.invoked)
    floor = _Floor(ordered)
    for operation in ordered:
        place = floor.advance(operation.invoked)
        if operation.kind == LOOK:
            # A local read may be stale, but the state that it observed was committed.
            if isinstance(operation.found, Found):
                floor.record(operation, operation.found.revision)
        elif operation.outcome == CONFLICT or operation.kind == GET:
            if operation.outcome not in (OK, CONFLICT):
                continue
            observed, missed = _place(log, operation, place)
            floor.record(operation, observed)
            if missed:
                _report_missed(operation, missed, floor, log, report)
            _check_served(operation, observed, report)
        elif revision := log.place_of(operation):
            floor.record(operation, revision)
            if place >= revision:
                _report_disorder(operation, revision, floor, report)


def _check_served(operation: Operation, observed: int, report: Report) -> None:
    if operation.at and observed > operation.at:
        report.add(
            FUTURE_READ, f"revision {observed} was read from a replica that was at index {operation.at}", [operation]
        )


def _report_missed(operation: Operation, missed: int, floor: _Floor, log: KnownLog, report: Report) -> None:
    witness, author = floor.witness, log.author(missed)
    involved = [op for op in (author, witness, operation) if op is not None]
    name = STALE_READ
    if author is not None and witness not in (None, author) and len(author.puts) + len(author.deletes) > 1:
        assert witness is not None
        # An earlier operation had seen another part of this transaction.
        if floor.place == missed and witness.key != operation.key:
            name = SPLIT_TRANSACTION
    unique = list(dict.fromkeys(involved))
    report.add(
        name,
        f"the read missed the change to {operation.key} at {missed} after revision {floor.place} was observed",
        unique,
    )


def _report_disorder(operation: Operation, revision: int, floor: _Floor, report: Report) -> None:
    witness = floor.witness
    assert witness is not None
    read = witness.outcome == CONFLICT or witness.kind in (GET, LOOK)
    if read and isinstance(witness.found, Found) and floor.place == revision:
        report.add(FUTURE_READ, f"revision {revision} was read before its write was invoked", [witness, operation])
    else:
        text = f"revision {floor.place} was returned before the write at {revision} was invoked"
        report.add(OUT_OF_ORDER, text, [witness, operation])


def _check_sessions(operations: list[Operation], log: KnownLog, report: Report) -> None:
    """Check that each process's local reads are monotonic, and reflect its earlier reads and writes."""
    by_process: dict[str, list[Operation]] = defaultdict(list)
    for operation in operations:
        by_process[operation.process].append(operation)
    for own in by_process.values():
        if not any(op.kind == LOOK for op in own):
            continue
        own.sort(key=lambda op: op.invoked)
        floor = _Floor(own)
        for operation in own:
            place = floor.advance(operation.invoked)
            if operation.kind not in (LOOK, GET):
                # Conflicts come from the leader, so they imply nothing about the local copy.
                floor.record(operation, log.place_of(operation))
            elif operation.outcome == OK:
                observed, missed = _place(log, operation, place)
                floor.record(operation, observed)
                if operation.kind == LOOK:
                    _check_local_read(operation, observed, missed, floor, log, report)


def _check_local_read(
    operation: Operation, observed: int, missed: int, floor: _Floor, log: KnownLog, report: Report
) -> None:
    _check_served(operation, observed, report)
    if not missed:
        return
    author, witness = log.author(missed), floor.witness
    involved = [op for op in dict.fromkeys((author, witness, operation)) if op is not None]
    own = author is not None and author.process == operation.process and author.returned < operation.invoked
    name = OWN_WRITE_NOT_SEEN if own else WENT_BACK
    report.add(
        name,
        f"the read missed the change to {operation.key} at {missed} after revision {floor.place} was observed",
        involved,
    )


# ---------------------------------------------------------------------------------------------------------------------
# Responses and conditions.


def _check_conditions(log: KnownLog, report: Report) -> None:
    """Check that the condition of each conditional write was true at the write's position."""
    for place, operation in log.placed():
        for key, required in operation.requires.items():
            last = log.last_change(key, place - 1)
            there = 0 if last == 0 or log.is_deleted(key, last) else last
            if there == required:
                continue
            # An operation whose place is not known may have deleted the key, or put it.
            if required == 0 and log.may_be_deleted(key):
                continue
            if required > last and log.may_be_put(key):
                continue
            author = log.author(last)
            text = f"the write at {place} required {key} to be at revision {required}, but the key was at {there}"
            involved = [op for op in (author, operation) if op is not None]
            if required > last:
                report.add(NEVER_WRITTEN, text, involved)
            elif author is not None and author.requires.get(key) == required:
                report.add(TWO_WINNERS, text, involved)
            else:
                report.add(LOST_UPDATE, text, involved)


def _check_conflicts(operations: list[Operation], report: Report) -> None:
    """Check that each conflict was genuine. The key's reported state must differ from the required state."""
    for operation in operations:
        if operation.outcome != CONFLICT or not operation.key:
            continue
        required, found = operation.requires[operation.key], operation.found
        same = required == 0 if found is None else isinstance(found, Found) and found.revision == required != 0
        if same:
            report.add(FALSE_CONFLICT, f"{operation.key} was at the required revision", [operation])


def _check_deletes(operations: list[Operation], log: KnownLog, report: Report) -> None:
    """Check that each delete correctly reported whether its key existed."""
    for operation in operations:
        if operation.kind != DELETE or operation.existed is None or not operation.revision:
            continue
        key = operation.deletes[0]
        last = log.last_change(key, operation.revision - 1)
        there = last != 0 and not log.is_deleted(key, last)
        if there == operation.existed or (log.may_be_deleted(key) if there else log.may_be_put(key)):
            continue
        text = f"{key} was {'' if there else 'not '}present before revision {operation.revision}"
        author = log.author(last)
        report.add(WRONG_DELETE, text, [op for op in (author, operation) if op is not None])


def _check_versions(operations: list[Operation], log: KnownLog, report: Report) -> None:
    """Check each key's `created` revision and its `version`, the number of puts since then. Some puts may be
    unknown."""
    reported: dict[str, dict[int, tuple[Found, Operation]]] = defaultdict(dict)
    for operation in operations:
        found = operation.found
        if isinstance(found, Found) and found.revision and (found.created or found.version):
            known, first = reported[operation.key].setdefault(found.revision, (found, operation))
            if _differ(known.created, found.created) or _differ(known.version, found.version):
                text = f"{operation.key} at {found.revision} was reported with inconsistent metadata"
                report.add(WRONG_VERSION, text, [first, operation])
    for key, by_revision in reported.items():
        before: Found | None = None
        for revision in sorted(by_revision):
            found, operation = by_revision[revision]
            if reason := _wrong_version(log, key, found, before):
                report.add(WRONG_VERSION, f"{key} at {revision}: {reason}", [operation])
            before = found


def _differ(one: int, other: int) -> bool:
    return one != 0 and other != 0 and one != other


def _wrong_version(log: KnownLog, key: str, found: Found, before: Found | None) -> str:
    created, version, revision = found.created, found.version, found.revision
    if created and created > revision:
        return f"the key was reportedly created at revision {created}, which is after this write"
    if created and version and (version == 1) != (created == revision):
        return f"version {version} is inconsistent with creation at revision {created}"
    if created:
        deleted = log.next_delete(key, created - 1)
        if 0 < deleted < revision:
            return f"the key was reportedly created at revision {created}, but it was deleted at revision {deleted}"
        puts = log.count_changes(key, created, revision)
        if version and (version < puts or (log.is_complete and version != puts)):
            return f"the key has version {version}, but {puts} puts are known since its creation at revision {created}"
        last = log.last_change(key, created - 1)
        if last and not log.is_deleted(key, last) and not log.may_be_deleted(key):
            return f"the key was reportedly created at revision {created}, but it already existed at revision {last}"
    if before is not None and before.created and created and before.created < created <= before.revision:
        return (
            f"the key was reportedly created at revision {created}, but at revision {before.revision} its creation "
            f"revision was {before.created}"
        )
    return ""
