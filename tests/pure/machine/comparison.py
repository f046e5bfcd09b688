"""Applies the same entries to the state machine and to the reference model, and compares the results."""

import hashlib
import random
from collections.abc import Iterable
from typing import Any

from coord._consensus.machine.limits import Limits
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.state_snapshot import read_state
from pure.machine.histories import Entry, Historian, limits_as_dict
from pure.machine.lock_view import locks_of
from pure.machine.reference import Reference


def contents(machine: Machine) -> dict[str, Any]:
    """Return the machine's whole state in the form that the reference uses."""
    revision, rows = machine.store.view()
    names = ("value", "revision", "created", "version", "session", "expires_at")
    sessions = {
        session.id: {
            "owner": session.owner,
            "instance": session.instance,
            "ttl": session.ttl,
            "opened": session.opened,
            "low": session.low_water,
            "replies": session.replies,
        }
        for session in machine.sessions.values()
    }
    assert revision == machine.store.revision
    return {
        "index": machine.applied_index,
        "time": machine.time,
        "limits": limits_as_dict(machine.limits),
        "limits_index": machine.limits_index,
        "keys": {key: dict(zip(names, row[:6], strict=True)) for key, row in rows.items()},
        "sessions": sessions,
        "epoch": machine.epoch,
        "locks": locks_of(machine.locks),
    }


def expected_contents(reference: Reference) -> dict[str, Any]:
    names = ("index", "time", "limits", "limits_index", "keys", "sessions")
    return {
        **{name: getattr(reference, name) for name in names},
        "epoch": reference.locks.epoch,
        "locks": reference.locks.view(),
    }


class Invariants:
    """Checks invariants of the reference's locks, which must hold after any command."""

    def __init__(self, reference: Reference) -> None:
        self.reference = reference
        #: The highest token that any hold of a lock and slot had in earlier steps.
        self.highest: dict[tuple[str, int], int] = {}
        #: The token of each current hold, by (session, request).
        self.tokens: dict[tuple[int, int], int] = {}

    def check(self) -> None:
        seen: list[tuple[int, int]] = []
        for name, lock in self.reference.locks.view().items():
            assert lock["holders"] or lock["queue"] or lock["delays"], f"the unused lock {name} was not removed"
            for x, s, _ in lock["delays"].values():
                assert s in (0, x) or s <= self.reference.time, (
                    f"{name}: the shared delay ends at {s}, the exclusive at {x}"
                )
            seen += [one[:2] for one in lock["holders"] + lock["queue"]]
            for slot in {hold[4] for hold in lock["holders"]}:
                assert 0 <= slot < lock["permits"], f"{name} has no slot {slot}"
                self._check_slot(name, slot, [hold for hold in lock["holders"] if hold[4] == slot])
            due = self.reference.next_due()
            if due is None or due > self.reference.time:
                free = self.reference.locks.first_free_slot(name, self.reference.time)
                assert free is None, f"lost wake-up: {lock['queue'][0]} waits for slot {free} of {name}, which is free"
        assert len(seen) == len(set(seen)), f"a request is in two places: {sorted(seen)}"
        assert {session for session, _ in seen} <= set(self.reference.sessions), "a dead session holds or waits"
        self._note()

    def _check_slot(self, name: str, slot: int, holders: list[Any]) -> None:
        shared = [hold[3] for hold in holders]
        assert len(holders) == 1 or all(shared), f"slot {slot} of {name} has {holders}"
        highest = self.highest.get((name, slot), 0)
        new_holds = [hold for hold in holders if self.tokens.get(hold[:2]) != hold[5]]
        for hold in new_holds:
            joins = hold[3] and len(new_holds) < len(holders)
            assert hold[5] >= highest if joins else hold[5] > highest, f"{hold} of {name} after token {highest}"

    def _note(self) -> None:
        self.tokens = {}
        for name, lock in self.reference.locks.view().items():
            for hold in lock["holders"]:
                self.tokens[hold[:2]] = hold[5]
                self.highest[name, hold[4]] = max(self.highest.get((name, hold[4]), 0), hold[5])


def recomputed(machine: Machine) -> int:
    """Return the state hash, computed only from a snapshot's bytes."""
    return read_state(machine.capture().chunks()).digest()


def check_inside(machine: Machine) -> None:
    """Check the invariants of the machine's internal fields."""
    _, rows = machine.store.view()
    assert machine.store.state_bytes == sum(len(key.encode()) + len(row[0]) + 256 for key, row in rows.items())
    owned: dict[int, set[str]] = {id: set() for id in machine.sessions}
    for key, row in rows.items():
        if row[4]:
            owned[row[4]].add(key)
    assert {session.id: session.keys for session in machine.sessions.values()} == owned
    for session in machine.sessions.values():
        assert all(session.low_water < sequence for sequence in session.replies)
        kept = [reply[2][0] for reply in session.replies.values() if reply[0] == 4 and reply[2] is not None]
        assert session.reply_value_bytes == sum(len(value) for value in kept if value is not None)
    for name in machine.locks.names():
        for hold in machine.locks.holders(name):
            assert machine.locks.hold(hold.session, hold.request) == hold
            assert machine.locks.waiting(hold.session, hold.request) is None
        for waiting in machine.locks.queue(name):
            assert machine.locks.waiting(waiting.session, waiting.request) == waiting
            assert machine.locks.hold(waiting.session, waiting.request) is None
    revision, found = machine.store.range()
    assert revision == machine.store.revision
    assert [key for key, _ in found] == sorted(rows)


def compare_entries(entries: Iterable[Entry], machine: Machine) -> None:
    """Apply a history to an empty machine and to the reference, and compare them after each entry."""
    reference = Reference(limits_as_dict(machine.limits), machine.protocol)
    invariants = Invariants(reference)
    seen: list[tuple[int, str, bytes | None]] = []
    for entry in entries:
        outcome = machine.apply(entry.index, entry.term, entry.time, entry.payload)
        expected = reference.apply(entry.index, entry.term, entry.time, entry.logical)
        assert outcome == expected, f"{entry}: the machine returned {outcome}, the reference {expected}"
        invariants.check()
        assert contents(machine) == expected_contents(reference), entry
        assert machine.next_due() == reference.next_due(), entry
        for kind, _, session, request in reference.locks.events:
            if kind == "gone":
                assert machine.locks.hold(session, request) is None
                assert machine.locks.waiting(session, request) is None
        events = [(kind.lower(), *rest) for kind, *rest in machine.take_lock_events()]
        assert sorted(events) == sorted(reference.locks.take_events()), entry
        changes = machine.take_changes()
        assert not any(change.resync for change in changes)
        seen += [(c.revision, c.key, None if c.record is None else c.record.value) for c in changes]
        assert seen == reference.changes
        if entry.index % 20 == 0:
            check_inside(machine)
            assert machine.state_hash == recomputed(machine)
    since = machine.changes_since(0)
    assert since is not None
    assert [(c.revision, c.key, None if c.record is None else c.record.value) for c in since] == reference.changes


def digest_of_runs() -> str:
    """A digest of all replies, hashes and snapshot bytes of a few histories."""
    digest = hashlib.sha256()
    for seed in range(5):
        machine = Machine(Limits())
        for entry in Historian(random.Random(seed)).entries(300):
            digest.update(repr(machine.apply(entry.index, entry.term, entry.time, entry.payload)).encode())
            digest.update(repr(machine.take_changes()).encode())
            if entry.index % 50 == 0:
                digest.update(repr((machine.state_hash, machine.take_session_events())).encode())
                digest.update(b"".join(machine.capture().chunks()))
    return digest.hexdigest()
