"""Checks a lock, and the file that it protects, after its contenders were killed, paused or partitioned.

The log defines the order of events (`truth.py`). The file and the contenders' records are compared with
it. Each `check_*` function raises AssertionError at a violation, and returns the number of items that it checked. Times
are compared only where their order is causal. Durations are returned for the caller to assess.
"""

import sqlite3
from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass
from itertools import pairwise

from real.campaigns.locks.harness import Fault
from real.campaigns.locks.record import Held, Records
from real.campaigns.locks.truth import Grant, Truth


@dataclass(slots=True)
class Written:
    """One write to the shared file. Writes are listed in commit order."""

    token: int
    contender: str
    counter: int


@dataclass(slots=True)
class File:
    writes: list[Written]
    counter: int


def read_file(path: str) -> File:
    with closing(sqlite3.connect(path, timeout=60.0)) as database:
        rows = database.execute("SELECT token, contender, counter FROM writes ORDER BY number").fetchall()
        (counter,) = database.execute("SELECT value FROM counter").fetchone()
    return File([Written(*row) for row in rows], counter)


def check_all(truth: Truth, file: File, records: Records, faults: list[Fault]) -> dict[str, int]:
    """Run every check, and return the number of items that each covered."""
    return {
        "holds": check_order(truth),
        "writes": check_file(truth, file, records),
        "refusals": check_refusals(truth, records),
        "records": check_records(truth, records),
        "looks": check_looks(truth, records),
        "stopped": check_stopped(records, faults),
    }


def check_replayed(truth: Truth, state_hash: str) -> None:
    """Check that replaying the log produces the members' state."""
    assert truth.state_hash == state_hash, f"the log replays to {truth.state_hash}, and the members have {state_hash}"


def check_order(truth: Truth) -> int:
    """Check that, in log order, each hold ends before the next starts, and tokens increase."""
    assert truth.most <= 1, f"{truth.most} contenders held the lock at once"
    for earlier, later in pairwise(truth.grants):
        assert 0 < earlier.gone <= later.granted, f"{earlier} overlaps {later}"
        assert earlier.token < later.token, f"tokens do not rise from {earlier} to {later}"
    return len(truth.grants)


def check_file(truth: Truth, file: File, records: Records) -> int:
    """Check that tokens increase, that each write increments the counter once, and that each belongs to a hold."""
    by_token = {grant.token: grant for grant in truth.grants}
    newest, noted = 0, {held.token: held for held in records.holds.values()}
    for place, write in enumerate(file.writes, 1):
        assert write.token > newest, f"write {place} has token {write.token} after {newest}"
        newest = write.token
        assert write.counter == place, f"write {place} made the counter {write.counter}: an update was lost"
        assert write.token in by_token, f"write {place} has token {write.token}, which nobody was granted"
        assert write.token in noted, f"write {place} has token {write.token}, which no contender recorded"
        held = noted[write.token]
        assert f"{held.member} {held.contender}" == write.contender, f"write {place} was not made by {held}"
        # "" means that the process was killed after the commit, but before it recorded the write.
        assert held.write in ("written", ""), f"the record of {held} contradicts write {place}"
    assert file.counter == len(file.writes), f"the counter is {file.counter} after {len(file.writes)} writes"
    written = {write.token for write in file.writes}
    for held in noted.values():
        assert held.write != "written" or held.token in written, f"{held} wrote, and the file does not show it"
    return len(file.writes)


def check_refusals(truth: Truth, records: Records) -> int:
    """Check that each rejected writer had lost its hold before the newer token was granted."""
    by_token = {grant.token: grant for grant in truth.grants}
    refused = [held for held in records.holds.values() if held.write == "stale"]
    for held in refused:
        own, other = by_token[held.token], by_token.get(held.newest)
        assert other is not None, f"{held} was refused for token {held.newest}, which nobody was granted"
        assert own.gone and own.gone <= other.granted, f"{held} was fenced off by {other} while it held the lock"
        assert held.release != "ok", f"{held} had lost its hold, but its release succeeded"
    return len(refused)


def check_records(truth: Truth, records: Records) -> int:
    """Check that the holds that contenders recorded match the log."""
    granted = {grant.request: grant for grant in truth.grants}
    for request, held in records.holds.items():
        grant = granted.get(request)
        assert grant is not None, f"{held} was granted a hold that is not in the log"
        assert (grant.token, grant.owner) == (held.token, held.member), f"{held} differs from {grant} in the log"
    for grant in truth.grants:
        assert grant.gone, f"{grant} is still held, although no contender is left"
    return len(records.holds)


def check_looks(truth: Truth, records: Records) -> int:
    """Check that `held()` was never true after the lock had been granted to the next holder."""
    checked = 0
    for earlier, later in pairwise(truth.grants):
        held = records.holds.get(earlier.request)
        if held is None:
            continue
        theirs = records.time_of(later.granted)
        for at, good in held.looks:
            assert not good or at < theirs, (
                f"{held.process} {held.contender} saw a valid hold at {at:.4f} with token {held.token}; "
                f"{later.owner} had been granted {later.token} at {theirs:.4f}"
            )
            checked += 1
    return checked


def check_stopped(records: Records, faults: Iterable[Fault]) -> int:
    """Check the holders that were paused until another contender got the lock.

    After such a holder resumes, `held()` must be false from the first call, `lost` must be set, and its release must
    raise NotHeld.
    """
    checked = 0
    by_token = {held.token: held for held in records.holds.values()}
    for fault in faults:
        held = by_token.get(fault.token)
        if held is None or not fault.outlived or not fault.kind.startswith("stop"):
            continue
        after = [good for at, good in held.looks if at >= fault.ended]
        if not after or (held.released is not None and held.released < fault.began):
            # The holder had finished its work before the signal arrived.
            continue
        assert not any(after), f"{held} saw a valid hold after it had been stopped"
        if held.write == "undone":
            # The write timed out, because another process kept the SQLite file locked.
            continue
        assert held.lost is not None, f"{held} was not notified of its loss"
        assert held.release == "NotHeld", f"releasing the lost {held} gave {held.release!r}, not NotHeld"
        checked += 1
    return checked


# ---------------------------------------------------------------------------------------------------------------------
# Durations.


@dataclass(slots=True)
class Wait:
    """The time from when the holder stopped using the lock until the next grant in the log."""

    seconds: float
    #: Why the previous hold ended: a kind of fault, "released", "given up", or "" if the reason is unknown.
    why: str
    earlier: Grant
    later: Grant


def find_waits(truth: Truth, records: Records, faults: list[Fault]) -> list[Wait]:
    """Return, for each grant to a waiter, how long the lock had been without a holder that could use it."""
    waits = []
    for earlier, later in pairwise(truth.grants):
        if not later.asked:
            continue
        free, why = _freed(earlier, records, faults)
        free = max(free, records.time_of(later.asked))
        waits.append(Wait(max(0.0, records.time_of(later.granted) - free), why, earlier, later))
    return waits


def _freed(grant: Grant, records: Records, faults: list[Fault]) -> tuple[float, str]:
    """Return when and why the holder released the lock, or became unable to use it."""
    began, gone = records.time_of(grant.granted), records.time_of(grant.gone)
    held = records.holds.get(grant.request)
    released = held.released if held is not None else None
    own = [fault for fault in faults if fault.member == grant.owner and not fault.kind.startswith("transfer")]
    if held is not None and released is not None and held.release == "ok":
        # During a partition, the release is retried in the background, or the hold expires.
        during = [fault for fault in own if fault.began <= released < fault.ended]
        return released, f"{during[-1].kind}, released meanwhile" if during else "released"
    covering = [fault for fault in own if fault.began < gone and began < fault.ended]
    if covering:
        last = covering[-1]
        free = max(began, last.began)
        return (released, "released") if released is not None and released < free else (free, last.kind)
    if held is None:
        # The acquire had timed out, and was withdrawn.
        return gone, "given up"
    return (released, "released") if released is not None and released < gone else (gone, "")


def find_told(records: Records, truth: Truth, faults: list[Fault]) -> list[float]:
    """Return the delays from a grant in the log until `acquire` returned, for members without a fault."""
    told = []
    for grant in truth.grants:
        held = records.holds.get(grant.request)
        if held is None:
            continue
        time = records.time_of(grant.granted)
        if not any(f.member == grant.owner and f.began < held.granted and time < f.ended for f in faults):
            told.append(held.granted - time)
    return told


def find_lost(records: Records, faults: list[Fault], kind: str) -> list[float]:
    """Return the delays from the end of each fault of this kind until the holder was notified of its loss."""
    by_token = {held.token: held for held in records.holds.values()}
    found: list[float] = []
    for fault in faults:
        held: Held | None = by_token.get(fault.token)
        if held is not None and held.told is not None and fault.kind.startswith(kind):
            found.append(max(0.0, held.told - fault.ended))
    return found
