"""Reconstructs the log from a history: which operation wrote what, and at which revision.

An acknowledged write reports its revision. The revision of a write with an unknown outcome is inferred from later reads
and from the log's changes, if they are given. This works only if no other write has the same value, so write each value
once. Contradictions found along the way are reported, such as a revision used twice, a value that no client wrote, or a
value from a failed write.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator

from coord.testing.history import (
    CONFLICT,
    DELETE,
    FAILED,
    OK,
    UNKNOWN,
    WRITES,
    Change,
    Found,
    Operation,
    identity,
)
from support.checkers.anomalies import (
    DIRTY_READ,
    FUTURE_READ,
    LOST_WRITE,
    NEVER_WRITTEN,
    REVISION_REUSED,
    SPLIT_TRANSACTION,
    WRITTEN_TWICE,
    WRONG_VALUE,
    Report,
)


def never_vanishes(key: str) -> bool:
    """Return False. This is the `may_vanish` function for a config map in which only clients delete keys."""
    return False


class _Deleted:
    def __repr__(self) -> str:
        return "DELETED"


_DELETED = _Deleted()


def _show(value: Hashable) -> str:
    """Format a value that `identity` returned, for use in a report."""
    return str(value[1]) if isinstance(value, tuple) else repr(value)


class KnownLog:
    """The known changes, by revision and by key, and the operations that made them."""

    def __init__(
        self,
        operations: list[Operation],
        changes: list[Change] | None,
        report: Report,
        may_vanish: Callable[[str], bool],
    ) -> None:
        self._report = report
        self._changes = changes
        self._may_vanish = may_vanish
        self._operations = operations
        self._authors: dict[int, Operation] = {}
        #: The inferred revisions of operations whose responses did not contain one.
        self._places: dict[Operation, int] = {}
        #: Changes known from readers or from the log: the value, and the reader if there was one.
        self._reported: dict[tuple[str, int], tuple[Hashable, Operation | None]] = {}
        #: Writes that may have happened, at an unknown revision: by key and value; then puts, and deletes, by key.
        self._unplaced: dict[tuple[str, Hashable], list[Operation]] = defaultdict(list)
        self._unplaced_puts: dict[str, list[Operation]] = defaultdict(list)
        self._unplaced_deletes: dict[str, list[Operation]] = defaultdict(list)
        self._ambiguous: dict[tuple[str, Hashable], set[int]] = defaultdict(set)
        #: Built on first use.
        self._values: dict[tuple[str, Hashable], list[int]] | None = None
        self._by_value: dict[tuple[str, Hashable], list[Operation]] | None = None
        self._collect_writes()
        self._collect_reported()
        for (key, revision), (value, reader) in self._reported.items():
            self._attribute(key, revision, value, reader)
        self._place_required()
        self._check_ambiguous()
        self._states = self._build_states()
        self._revisions = {key: sorted(states) for key, states in self._states.items()}
        self._deletes = {
            key: [revision for revision in revisions if self._states[key][revision] is _DELETED]
            for key, revisions in self._revisions.items()
        }
        if changes is not None:
            self._check_complete(changes)

    # -- queries

    @property
    def is_complete(self) -> bool:
        """Whether every change is known."""
        return self._changes is not None

    def place_of(self, operation: Operation) -> int:
        """Return the revision of a write, or 0 if it is unknown."""
        return operation.revision or self._places.get(operation, 0)

    def placed(self) -> Iterator[tuple[int, Operation]]:
        return iter(sorted(self._authors.items(), key=lambda pair: pair[0]))

    def author(self, revision: int) -> Operation | None:
        return self._authors.get(revision)

    def last_change(self, key: str, up_to: int) -> int:
        """Return the last revision at or below `up_to` at which `key` changed, or 0."""
        revisions = self._revisions.get(key)
        position = bisect_right(revisions, up_to) if revisions else 0
        return revisions[position - 1] if revisions and position else 0

    def next_change(self, key: str, after: int) -> int:
        """Return the first revision above `after` at which `key` changed, or 0."""
        revisions = self._revisions.get(key, ())
        position = bisect_right(revisions, after)
        return revisions[position] if position < len(revisions) else 0

    def next_delete(self, key: str, after: int) -> int:
        revisions = self._deletes.get(key, ())
        position = bisect_right(revisions, after)
        return revisions[position] if position < len(revisions) else 0

    def count_changes(self, key: str, first: int, last: int) -> int:
        revisions = self._revisions.get(key, ())
        return bisect_right(revisions, last) - bisect_left(revisions, first)

    def is_deleted(self, key: str, revision: int) -> bool:
        return self._states[key][revision] is _DELETED

    def may_be_deleted(self, key: str) -> bool:
        """Return whether `key` may have been deleted at an unknown revision."""
        deletes = self._unplaced_deletes.get(key, ())
        return not self.is_complete and (self._may_vanish(key) or any(not self.place_of(op) for op in deletes))

    def may_be_put(self, key: str) -> bool:
        """Return whether `key` may have been put at an unknown revision."""
        puts = self._unplaced_puts.get(key, ())
        return not self.is_complete and any(not self.place_of(operation) for operation in puts)

    def revision_of(self, key: str, value: Hashable) -> int:
        """Return the revision at which `key` was set to `value`. Return 0 unless it was set to that value exactly
        once."""
        if self._values is None:
            self._values = defaultdict(list)
            for name, states in self._states.items():
                for revision, state in states.items():
                    self._values[name, state].append(revision)
        revisions = self._values.get((key, value), ())
        unplaced = [op for op in self._unplaced.get((key, value), ()) if not self.place_of(op)]
        return revisions[0] if len(revisions) == 1 and not unplaced else 0

    # -- reconstruction

    def _collect_writes(self) -> None:
        for operation in self._operations:
            if operation.kind not in WRITES or operation.outcome not in (OK, UNKNOWN):
                continue
            if operation.revision:
                other = self._authors.setdefault(operation.revision, operation)
                if other is not operation:
                    self._report.add(
                        REVISION_REUSED, f"two writes have revision {operation.revision}", [other, operation]
                    )
                continue
            for key, value in operation.puts.items():
                self._unplaced[key, identity(value)].append(operation)
                self._unplaced_puts[key].append(operation)
            if operation.existed is not False:
                for key in operation.deletes:
                    self._unplaced_deletes[key].append(operation)

    def _collect_reported(self) -> None:
        reported = self._reported
        for change in self._changes or ():
            reported[change.key, change.revision] = (_DELETED if change.deleted else identity(change.value), None)
        for operation in self._operations:
            found = operation.found
            if not isinstance(found, Found):
                continue
            value = identity(found.value)
            if not found.revision:
                self._check_value(operation, value)
                continue
            name = (operation.key, found.revision)
            known = reported.setdefault(name, (value, operation))
            if known[0] != value:
                text = f"{operation.key} at {found.revision} was reported with two different values"
                self._report.add(WRONG_VALUE, text, [op for op in (known[1], operation) if op is not None])

    def _attribute(self, key: str, revision: int, value: Hashable, reader: Operation | None) -> None:
        """Find the write that set `key` to `value` at `revision`. `reader` is the read that reported this change, or
        None if the change comes from the log."""
        author = self._authors.get(revision)
        if author is not None:
            put = identity(author.puts[key]) if key in author.puts else _DELETED if key in author.deletes else None
            if (put is None and key not in author.puts) or put != value:
                self._report_foreign(key, revision, value, reader, author)
            return
        if value is _DELETED:
            self._attribute_delete(key, revision)
            return
        candidates = self._unplaced.get((key, value), ())
        if len(candidates) == 1:
            self._put_at(candidates[0], key, revision)
        elif candidates:
            self._ambiguous[key, value].add(revision)
        else:
            self._report_foreign(key, revision, value, reader, None)

    def _attribute_delete(self, key: str, revision: int) -> None:
        candidates = self._unplaced_deletes.get(key, [])
        if not candidates and not self._may_vanish(key):
            self._report.add(NEVER_WRITTEN, f"{key} was deleted at {revision}, but no client deleted it")
        elif len(candidates) == 1 and not self._may_vanish(key):
            self._put_at(candidates[0], key, revision)

    def _put_at(self, operation: Operation, key: str, revision: int) -> None:
        """Record that `operation`, which changed `key`, was applied at `revision`."""
        place = self._places.setdefault(operation, revision)
        if place == revision:
            self._authors[revision] = operation
        elif self._reported.get((key, place)) is None:
            # Another key of this transaction changed at `place`, and `key` did not.
            self._report.add(
                SPLIT_TRANSACTION,
                f"part of the transaction was applied at revision {place}, but {key} changed at revision {revision}",
                [operation],
            )
        else:
            self._report.add(WRITTEN_TWICE, f"{key} was written at revisions {place} and {revision}", [operation])

    def _report_foreign(
        self, key: str, revision: int, value: Hashable, reader: Operation | None, author: Operation | None
    ) -> None:
        """Report that no write explains why `key` had `value` at `revision`.

        If an operation wrote a different value at that revision, `author` is that operation.
        """
        wrote = [op for op in self._operations if key in op.puts and identity(op.puts[key]) == value]
        shown = _show(value)
        reported = [reader] if reader is not None else []
        failed = [op for op in wrote if op.outcome in (FAILED, CONFLICT)]
        if failed and len(failed) == len(wrote):
            text = f"{key} was {shown} at revision {revision}, but the write was reported to have had no effect"
            self._report.add(DIRTY_READ, text, [*failed, *reported])
        elif author is not None:
            text = f"{key} was {shown} at {revision}, but a different value was written at that revision"
            self._report.add(WRONG_VALUE, text, [author, *reported])
        elif placed := [op for op in wrote if op.outcome == OK and op.revision]:
            text = f"{key} was {shown} at revision {revision}, but that value was written at {placed[0].revision}"
            self._report.add(WRITTEN_TWICE, text, [placed[0], *reported])
        else:
            self._report.add(NEVER_WRITTEN, f"{key} = {shown} was read at {revision} but never written", reported)

    def _check_value(self, operation: Operation, value: Hashable) -> None:
        """Check a read that returned `value` without a revision.

        A write of that value must have been invoked before the read returned.
        """
        wrote = [op for op in self._writers(operation.key, value) if op.outcome in (OK, UNKNOWN)]
        if any(op.invoked <= operation.returned for op in wrote):
            return
        if wrote:
            self._report.add(FUTURE_READ, "the value was read before its write was invoked", [operation, *wrote])
        else:
            self._report_foreign(operation.key, 0, value, operation, None)

    def _writers(self, key: str, value: Hashable) -> list[Operation]:
        if self._by_value is None:
            self._by_value = defaultdict(list)
            for operation in self._operations:
                for name, put in operation.puts.items():
                    self._by_value[name, identity(put)].append(operation)
        return self._by_value.get((key, value), [])

    def _place_required(self) -> None:
        """Infer the unknown revisions of writes, using the conditions of later successful writes.

        If a successful write required a key to be at some revision, then that key was written at that revision.
        """
        for operation in list(self._authors.values()):
            for key, required in operation.requires.items():
                if not required or required in self._authors or (key, required) in self._reported:
                    continue
                candidates = [op for op in self._unplaced_puts.get(key, ()) if not self.place_of(op)]
                if len(candidates) == 1:
                    self._put_at(candidates[0], key, required)

    def _check_ambiguous(self) -> None:
        """Check that no value was written more often than clients requested."""
        for (key, value), revisions in self._ambiguous.items():
            candidates = self._unplaced[key, value]
            if len(revisions) > len(candidates):
                text = (
                    f"{key} = {_show(value)} was written at revisions {sorted(revisions)}, but was requested only "
                    f"{len(candidates)} times"
                )
                self._report.add(WRITTEN_TWICE, text, candidates)

    def _build_states(self) -> dict[str, dict[int, Hashable]]:
        states: dict[str, dict[int, Hashable]] = defaultdict(dict)
        for (key, revision), (value, _) in self._reported.items():
            states[key][revision] = value
        if self.is_complete:
            return states
        for revision, operation in self._authors.items():
            for key, value in operation.puts.items():
                states[key][revision] = identity(value)
            if operation.existed is not False:
                for key in operation.deletes:
                    states[key][revision] = _DELETED
        return states

    def _check_complete(self, changes: list[Change]) -> None:
        """Check that the log holds every acknowledged write, with all of its changes."""
        by_revision: dict[int, set[str]] = defaultdict(set)
        for change in changes:
            by_revision[change.revision].add(change.key)
        for revision, operation in self.placed():
            there = by_revision.get(revision, set())
            missing = set(operation.puts) - there
            if missing and there:
                text = f"revision {revision} changed only {sorted(there)}, but not {sorted(missing)}"
                self._report.add(SPLIT_TRANSACTION, text, [operation])
            elif missing:
                self._report.add(
                    LOST_WRITE, f"a write acknowledged at revision {revision} is not in the log", [operation]
                )
            elif operation.kind == DELETE and operation.existed and not there:
                self._report.add(LOST_WRITE, f"a delete acknowledged at {revision} is not in the log", [operation])
            for key in set(operation.deletes) - there:
                last = self.last_change(key, revision)
                if last and not self.is_deleted(key, last) and operation.kind != DELETE:
                    text = f"revision {revision} changed {sorted(there)}, but did not delete {key}"
                    self._report.add(SPLIT_TRANSACTION, text, [operation])
        for operation in self._operations:
            acknowledged = operation.kind in WRITES and operation.outcome == OK and not self.place_of(operation)
            for key, value in operation.puts.items() if acknowledged else ():
                if (key, identity(value)) not in self._ambiguous:
                    self._report.add(LOST_WRITE, f"{key} = {value!r} is not in the log", [operation])
