"""Checks the histories that the clients of a fault run recorded.

A write's revision is its position in the order that all members share. The checker first builds the log of all changes
from watch events and write results, and then compares every call with that log. Each `check_*` function raises
AssertionError at a violation, and returns the number of items that it checked.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from real.campaigns.faults.record import CONFLICT, OK, REFUSED, WRITES, Call, Recorded, Watched


@dataclass(slots=True, frozen=True)
class Alone:
    """A period in which a member could not reach a majority."""

    member: str
    began: float
    ended: float


@dataclass(slots=True)
class Log:
    """All known changes, indexed by revision and by key."""

    changes: dict[int, dict[str, Any]] = field(default_factory=dict)
    revisions: dict[str, list[int]] = field(default_factory=dict)
    #: The clients and watches that reported each revision.
    told_by: dict[int, set[str]] = field(default_factory=lambda: defaultdict(set))

    def value(self, key: str, revision: int) -> Any:
        return self.changes.get(revision, {}).get(key)

    def at(self, key: str, revision: int) -> int:
        """Return the revision of the latest change of `key` at or before `revision`, or 0."""
        revisions = self.revisions.get(key, [])
        position = bisect_right(revisions, revision)
        return revisions[position - 1] if position else 0


def check_all(recorded: Recorded) -> dict[str, int]:
    """Run the checks that need only the history. Returns the number of items that each check covered."""
    log = build_log(recorded)
    return {
        "changes": len(log.changes),
        "writes": check_writes(recorded, log),
        "order": check_order(recorded, log),
        "reads": check_linearizable_reads(recorded, log),
        "conflicts": check_conflicts(recorded, log),
        "local reads": check_local_reads(recorded, log),
        "watched": check_watches(recorded, log),
        "terms": check_leaders(recorded),
    }


def build_log(recorded: Recorded) -> Log:
    """Build the log from watch events and acknowledged writes, which must agree on each revision."""
    log = Log()

    def add(who: str, revision: int, key: str, value: Any) -> None:
        known = log.changes.setdefault(revision, {})
        log.told_by[revision].add(who)
        assert known.setdefault(key, value) == value, (
            f"{who}: {key} at {revision} is {value!r}, but was also reported as {known[key]!r}"
        )

    for watched in recorded.watches:
        for event in watched.events:
            if not event.resync:
                add(watched.name, event.revision, event.key, event.value)
    for call in recorded.acknowledged():
        for key, value in call.writes.items():
            # Deleting a missing key changes nothing, so there is no event.
            if value is not None or key in log.changes.get(call.revision, {}):
                add(call.client, call.revision, key, value)
    revisions: dict[str, list[int]] = defaultdict(list)
    for revision in sorted(log.changes):
        for key in log.changes[revision]:
            revisions[key].append(revision)
    log.revisions = dict(revisions)
    return log


def check_writes(recorded: Recorded, log: Log) -> int:
    """Check that each change comes from a recorded write that was not rejected, and was applied atomically, once."""
    writers: dict[Any, Call] = {}
    for attempt in recorded.calls:
        for value in attempt.writes.values():
            if value is not None:
                assert value not in writers, f"each value must be written once, but {value!r} was written again"
                writers[value] = attempt
    places: dict[Any, int] = {}
    for revision, changes in sorted(log.changes.items()):
        for key, value in changes.items():
            if value is None:
                continue
            assert value in writers, f"{key} was {value!r} at {revision}, which nobody wrote"
            call = writers[value]
            assert call.outcome not in (REFUSED, CONFLICT), (
                f"{key} was {value!r} at {revision}; {call.client} got {call.outcome}, so the write must have no effect"
            )
            assert call.writes.get(key) == value, f"{value!r} was written to {list(call.writes)}, and found in {key}"
            assert call.outcome != OK or call.revision == revision, (
                f"{value!r} was acknowledged at {call.revision} and happened at {revision}"
            )
            assert call.writes.items() <= changes.items(), (
                f"only part of {call.client}'s {call.writes} was applied at {revision}"
            )
            assert value not in places or places[value] == revision, (
                f"{value!r} was applied twice, at {places[value]} and at {revision}"
            )
            places[value] = revision
            _check_condition(call, revision, log)
    return len(places)


def _check_condition(call: Call, revision: int, log: Log) -> None:
    """Check that a conditional write was applied only if its condition was true."""
    required = call.asked.get("requires", {})
    if call.op == "cas":
        required = {call.asked["key"]: call.asked["expected"]}
    for key, expected in required.items():
        found = _shown(log, key, log.at(key, revision - 1))
        assert found == expected, (
            f"{call.client} wrote at {revision} (reported by {sorted(log.told_by[revision])}) expecting {key} at "
            f"{expected}; "
            f"it was at {found} (reported by {sorted(log.told_by[found])})"
        )


def _shown(log: Log, key: str, revision: int) -> int:
    """Return the revision that a reader sees, which is 0 for a deleted key."""
    return revision if log.value(key, revision) is not None else 0


def check_order(recorded: Recorded, log: Log) -> int:
    """Check that a write that returned before another write started has the lower revision."""
    newest, checked = 0, 0
    returned = recorded.acknowledged()
    position = 0
    for call in sorted(returned, key=lambda call: call.invoked):
        while returned[position].returned < call.invoked:
            newest = max(newest, returned[position].revision)
            position += 1
        assert call.revision > newest, f"{call.client} wrote at {call.revision} after {newest} was acknowledged"
        checked += 1
    return checked


class _Floors:
    """The lowest revision that a read of each key may return, depending on when the read starts."""

    def __init__(self, recorded: Recorded) -> None:
        known: dict[str, list[tuple[float, int]]] = defaultdict(list)
        for call in recorded.calls:
            if call.op == "read" and call.outcome == OK:
                known[call.asked["key"]].append((call.returned, call.revision))
            elif call.outcome == OK and call.writes:
                for key in call.writes:
                    known[key].append((call.returned, call.revision))
        self._times: dict[str, list[float]] = {}
        self._revisions: dict[str, list[int]] = {}
        for key, pairs in known.items():
            pairs.sort()
            newest = 0
            self._times[key] = [time for time, _ in pairs]
            self._revisions[key] = [newest := max(newest, revision) for _, revision in pairs]

    def floor(self, key: str, time: float) -> int:
        position = bisect_left(self._times.get(key, []), time)
        return self._revisions[key][position - 1] if position else 0


def check_linearizable_reads(recorded: Recorded, log: Log) -> int:
    """Check that linearizable reads are neither stale nor premature.

    A read must include everything that was acknowledged or read linearizably before it started, and must not return a
    value whose write had not started yet.
    """
    floors, checked = _Floors(recorded), 0
    begun = _begun(recorded)
    for call in recorded.of("read"):
        if call.outcome != OK:
            continue
        key, checked = call.asked["key"], checked + 1
        floor = log.at(key, floors.floor(key, call.invoked))
        _check_found(call, log, key, call.revision, call.answer["value"], floor)
        assert begun.get(call.answer["value"], 0.0) <= call.returned, f"{call.client} read {key} before it was written"
    return checked


def count_default_reads(recorded: Recorded) -> int:
    """Return how many of the reads that are checked as linearizable had no option."""
    return sum(call.outcome == OK and "is_default" in call.asked for call in recorded.of("read"))


def _begun(recorded: Recorded) -> dict[Any, float]:
    return {value: call.invoked for call in recorded.calls for value in call.writes.values() if value is not None}


def _check_found(call: Call, log: Log, key: str, revision: int, value: Any, floor: int) -> None:
    """Check that the result of a read is in the log, and is not older than `floor`.

    A key may be absent only if it did not exist at `floor`, or was deleted later.
    """
    if revision:
        assert log.value(key, revision) == value, (
            f"{call.client} found {key} {value!r} at {revision}, which is not in the history"
        )
        assert revision >= floor, f"{call.client} found {key} at {revision} after {floor} was acknowledged"
    elif _shown(log, key, floor):
        revisions = log.revisions[key]
        later = revisions[bisect_left(revisions, floor) :]
        assert any(log.value(key, later_one) is None for later_one in later), (
            f"{call.client} did not find {key} after {floor} was acknowledged, and nobody had deleted it"
        )


def check_conflicts(recorded: Recorded, log: Log) -> int:
    """Check that each conflict reports an entry that differs from the expected one, and is not stale."""
    floors, checked = _Floors(recorded), 0
    for call in recorded.calls:
        if call.outcome != CONFLICT:
            continue
        requires = call.asked.get("requires") or {call.asked["key"]: call.asked["expected"]}
        (key, expected) = next(iter(requires.items()))
        found = call.answer["revision"]
        assert found != expected, f"{call.client} got a conflict although {key} was at the expected revision {expected}"
        floor = log.at(key, floors.floor(key, call.invoked))
        _check_found(call, log, key, found, call.answer["value"], floor)
        checked += 1
    return checked


def check_local_reads(recorded: Recorded, log: Log) -> int:
    """Check that the local reads of a process are monotonic, and include its own writes."""
    checked = 0
    by_process: dict[tuple[str, str], list[Call]] = defaultdict(list)
    for call in recorded.calls:
        if call.outcome == OK and call.op in ("look", "read"):
            by_process[call.process, call.asked["key"]].append(call)
        elif call.outcome == OK:
            for key in call.writes:
                by_process[call.process, key].append(call)
    for (_, key), calls in by_process.items():
        calls.sort(key=lambda call: call.returned)
        newest, position = 0, 0
        for call in sorted((call for call in calls if call.op == "look"), key=lambda call: call.invoked):
            while position < len(calls) and calls[position].returned < call.invoked:
                newest = max(newest, calls[position].revision)
                position += 1
            floor = log.at(key, newest)
            _check_found(call, log, key, call.revision, call.answer["value"], floor)
            checked += 1
    return checked


def check_ages(recorded: Recorded, log: Log) -> int:
    """Check that a read with a bounded age includes every write that was acknowledged before its `as_of` time."""
    floors = _Floors(recorded)
    bounded = [call for call in recorded.of("look") if call.outcome == OK and "as_of" in call.asked]
    for call in bounded:
        key = call.asked["key"]
        floor = log.at(key, floors.floor(key, call.asked["as_of"]))
        try:
            _check_found(call, log, key, call.revision, call.answer["value"], floor)
        except AssertionError as error:
            raise AssertionError(f"a read was older than its bound: {error}: {call}") from None
    return len(bounded)


def check_watches(recorded: Recorded, log: Log) -> int:
    """Check that each watch delivers changes in order, without gaps."""
    known = sorted(log.changes)
    for watched in recorded.watches:
        _check_watch(watched, log, known)
    return sum(len(watched.events) for watched in recorded.watches)


def _check_watch(watched: Watched, log: Log, known: list[int]) -> None:
    told: dict[int, set[str]] = defaultdict(set)
    last, replaced = 0, _replaced(watched)
    for event in watched.events:
        assert event.revision >= last, f"{watched.name} delivered revision {event.revision} after {last}"
        assert event.key not in told[event.revision], f"{watched.name} delivered {event.key} at {event.revision} twice"
        told[event.revision].add(event.key)
        last = event.revision
    # The process may have been killed before it recorded all events of the last revision.
    for revision in known[bisect_left(known, watched.since) : bisect_left(known, last)]:
        missing = log.changes[revision].keys() - told.get(revision, set())
        if any(after < revision <= up_to for after, up_to in replaced):
            continue
        assert not missing, f"{watched.name} went from before {revision} to {last} and never delivered {missing}"


def _replaced(watched: Watched) -> list[tuple[int, int]]:
    """Return the ranges of revisions that a snapshot replaced, as (exclusive start, inclusive end)."""
    found: list[tuple[int, int]] = []
    last, resyncing = watched.since - 1, False
    for event in watched.events:
        if event.resync and resyncing:
            found[-1] = (found[-1][0], event.revision)
        elif event.resync:
            found.append((last, event.revision))
        resyncing, last = event.resync, event.revision
    return found


def check_gaps(recorded: Recorded) -> None:
    """Check that no watch of every change silently skips changes because a snapshot was installed."""
    log = build_log(recorded)
    for watched in recorded.watches:
        told = {(event.key, event.revision) for event in watched.events}
        missed = [
            (key, revision)
            for after, up_to in _replaced(watched)
            for revision in range(after + 1, up_to + 1)
            for key in log.changes.get(revision, {})
            if (key, revision) not in told
        ]
        assert not missed, f"{watched.name} never delivered {len(missed)} changes, and reported no gap"


def check_alone(recorded: Recorded, alone: Iterable[Alone]) -> int:
    """Check that a member without a majority decides no write. Returns the number of writes that were attempted."""
    asked = 0
    for one in alone:
        for call in recorded.of(*WRITES):
            if call.process.split("/")[0] == one.member and one.began <= call.invoked < one.ended:
                asked += 1
                decided = call.outcome in (OK, CONFLICT) and call.returned < one.ended
                assert not decided, f"{one.member} could reach no majority, but completed a call: {call}"
    return asked


def check_leaders(recorded: Recorded) -> int:
    """No term has two leaders."""
    leaders: dict[int, set[str]] = defaultdict(set)
    for role in recorded.roles:
        if role.role == "leader":
            leaders[role.term].add(role.member)
    for term, members in leaders.items():
        assert len(members) == 1, f"{sorted(members)} all led in term {term}"
    return len(leaders)


def check_end(recorded: Recorded, everything: Iterable[dict[str, list[Any]]]) -> int:
    """Check that all members end with the same data, which matches the log.

    `everything` has each member's final mapping from key to value and revision. Every acknowledged write must be
    present, unless a later write replaced it.
    """
    found = list(everything)
    assert found, "no member is left to report its final state"
    assert all(one == found[0] for one in found), "the members' final states differ"
    log = build_log(recorded)
    for key, (value, revision) in found[0].items():
        assert log.value(key, revision) == value, f"{key} ends as {value!r} at {revision}, which is not in the history"
    for call in recorded.acknowledged():
        for key in call.writes:
            last = log.revisions.get(key, [0])[-1]
            ends_at = found[0].get(key, [None, 0])[1]
            assert ends_at == _shown(log, key, last), (
                f"{key}: its last change is at {last}, and it ends at {ends_at}; {call.client} wrote it at "
                f"{call.revision} and was acknowledged"
            )
    return len(found[0])
