"""Compares the machine with the reference on random histories, and with itself after a snapshot and restore."""

import random
from typing import Any

import pytest

from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.state_snapshot import read_state
from pure.machine.comparison import (
    check_inside,
    compare_entries,
)
from pure.machine.histories import SMALL, WIDE, Historian, newest_machine
from support.sample_sizes import seeds


@pytest.mark.parametrize("newest", [False, True])
def test_every_reply_and_state_matches_the_reference(newest: bool) -> None:
    for seed in seeds(12):
        print("seed", seed)
        limits = SMALL if seed % 2 else WIDE
        entries = Historian(random.Random(seed), limits, 1 if seed % 3 else 10, newest).entries(400)
        compare_entries(entries, newest_machine(limits) if newest else Machine(limits))


def test_restoring_a_snapshot_and_applying_the_rest_equals_applying_everything() -> None:
    for seed in seeds(4):
        cut_anywhere(seed)


def cut_anywhere(seed: int) -> None:
    entries = list(Historian(random.Random(seed)).entries(150))
    whole = Machine(WIDE)
    cuts = []
    for entry in entries:
        cuts.append(whole.capture())
        whole.apply(entry.index, entry.term, entry.time, entry.payload)
    final = b"".join(whole.capture().chunks())
    for number, cut in enumerate(cuts):
        # The capture is encoded only now, and must not include the entries applied since.
        restored = Machine(SMALL)
        restored.restore(cut.chunks())
        assert (restored.applied_index, restored.state_hash) == (cut.index, cut.state_hash)
        if number % 5 == 0:
            for entry in entries[number:]:
                restored.apply(entry.index, entry.term, entry.time, entry.payload)
            assert restored.state_hash == whole.state_hash
            assert b"".join(restored.capture().chunks()) == final
            assert restored.next_due() == whole.next_due()
            check_inside(restored)


def test_pitfall_52_a_difference_anywhere_shows_in_the_state_hash() -> None:
    """One wrong bit in any row of a table, and the hash differs."""
    machine = Machine(WIDE)
    for entry in Historian(random.Random(3)).entries(200):
        machine.apply(entry.index, entry.term, entry.time, entry.payload)
    original = machine.state_hash
    state = read_state(machine.capture().chunks())
    session = next(iter(state.sessions.live.values()))
    hashes = {original}
    for name in ("ttl", "opened", "low_water", "instance"):
        setattr(session, name, getattr(session, name) + 1)
        state.sessions.touch(session)
        hashes.add(state.digest())
    session.replies[1 << 40] = (0, 1, 1)
    state.sessions.touch(session)
    hashes.add(state.digest())
    state.time += 1
    hashes.add(state.digest())
    state.index += 1
    hashes.add(state.digest())
    state.limits_index += 1
    hashes.add(state.digest())
    state.sessions.remember_ended(5, 1)
    hashes.add(state.digest())
    assert len(hashes) == 10


def test_the_histories_reach_every_reply_and_event() -> None:
    """Random histories that miss the interesting cases would prove little."""
    seen: set[Any] = set()
    for seed in seeds(12):
        limits = SMALL if seed % 2 else WIDE
        machine = Machine(limits)
        for entry in Historian(random.Random(seed), limits, 1 if seed % 3 else 10).entries(400):
            granted = {name for name in machine.locks.names() if machine.locks.holders(name)}
            delayed = {name for name in machine.locks.names() if machine.locks.delayed(name)}
            outcome = machine.apply(entry.index, entry.term, entry.time, entry.payload)
            if outcome is not None:
                seen.add(outcome[2][1] if outcome[2][0] == 6 else outcome[2][0])
            seen.update(event for _, event in machine.take_session_events())
            seen.update(rarities(entry.logical, outcome, granted, delayed, machine))
    events = {"opened", "closed", "expired", "superseded"}
    quotas = {"value_bytes", "transaction_bytes", "state_bytes", "keys", "sessions", "lock_requests"}
    rare = {"joined", "reclaimed", "closed for a while", "opened again", "served after a wait", "removed by cancel"}
    assert seen >= {0, 2, 3, 4, 5, *range(7, 17)} | events | quotas | rare


def rarities(logical: Any, outcome: Any, granted: set[str], delayed: set[str], machine: Machine) -> set[str]:
    """Return the rare lock events of this entry. `granted` and `delayed` name the locks in those states before it."""
    found = set()
    name = logical[0] if logical else ""
    reply: tuple[Any, ...] = outcome[2] if outcome else (None,)
    if name == "acquire" and reply[0] == 9:
        lock, shared, reclaim = logical[4], logical[5], logical[10]
        found.add("joined" if shared and lock in granted else "granted")
        if reclaim and lock in delayed and not machine.locks.delayed(lock):
            found.add("reclaimed")
    elif name == "cancel" and reply[0] == 0 and reply[2] == 1:
        found.add("removed by cancel")
    now = {lock for lock in machine.locks.names() if machine.locks.delayed(lock)}
    if now - delayed:
        found.add("closed for a while")
    if name == "tick" and delayed - now:
        found.add("opened again")
    events = machine.take_lock_events()
    if name != "acquire" and any(kind.lower() == "granted" for kind, *_ in events):
        found.add("served after a wait")
    return found
