"""The fast path for plain puts and the general path produce equal states after every entry."""

import random
from collections.abc import Iterator, Sequence
from typing import Any

import msgpack
import pytest

from coord._consensus.machine import commands, replies
from coord._consensus.machine.commands import HARMLESS_BYTES, KEY_BYTES_MAX, SIGNED_MAX, WINDOW
from coord._consensus.machine.limits import Limits
from coord._consensus.machine.state_machine import Machine, Outcome
from pure.machine.histories import Historian
from support.sample_sizes import seeds

#: (index, term, time, payload)
Entries = Sequence[tuple[int, int, int, bytes]]


class General(Machine):
    """Applies everything by the general path."""

    def _put_plain(self, index: int, payload: bytes) -> Outcome | None:
        return None


class Counting(Machine):
    """Counts the entries that took the fast path."""

    taken = 0

    def _put_plain(self, index: int, payload: bytes) -> Outcome | None:
        outcome = super()._put_plain(index, payload)
        self.taken += outcome is not None
        return outcome


def seen(machine: Machine) -> dict[str, Any]:
    """Return all state of a machine that can be read without changing it, except its snapshot and its hash."""
    store = machine.store
    return {
        "index and time": (machine.applied_index, machine.time, machine.next_due()),
        "keys": store.view(),
        "order of keys": store.keys(),
        "sizes": (len(store), store.state_bytes, store.revision),
        "history": (machine.compacted, machine.changes_since(machine.compacted)),
        "sessions": {
            id: (session.row(), session.replies, session.reply_value_bytes, session.keys)
            for id, session in machine.sessions.items()
        },
    }


def run_both(entries: Entries, every: int = 1) -> int:
    """Apply `entries` on both paths, compare the results, and return how many took the fast path."""
    short, general = (
        Counting(history_revisions=20, history_bytes=6000),
        General(history_revisions=20, history_bytes=6000),
    )
    for number, entry in enumerate(entries):
        frozen = [machine.store.freeze() for machine in (short, general)]
        assert short.apply(*entry) == general.apply(*entry), f"the replies to {entry} differ"
        assert short.take_changes() == general.take_changes(), f"the key changes of {entry} differ"
        assert short.take_session_events() == general.take_session_events(), f"the session events of {entry} differ"
        assert short.take_lock_events() == general.take_lock_events(), f"the lock events of {entry} differ"
        if number % every == 0:
            assert seen(short) == seen(general), f"the states differ after {entry}"
            assert short.state_hash == general.state_hash, f"the hashes differ after {entry}"
            before = [[(key, one.get(key)) for key in one] for one in frozen]
            assert before[0] == before[1], f"a snapshot in progress saw {entry}"
    assert list(short.capture().chunks()) == list(general.capture().chunks()), "the snapshots differ"
    replayed = Machine()
    for start in range(0, len(entries), 40):
        replayed.replay((term, time, [payload]) for _, term, time, payload in entries[start : start + 40])
    assert seen(replayed) == {**seen(general), "history": (general.store.revision, [])}, "the replayed state differs"
    assert replayed.state_hash == general.state_hash, "the replayed hash differs"
    assert list(replayed.capture().chunks()) == list(general.capture().chunks()), "the replayed snapshot differs"
    return short.taken


def test_both_paths_agree_on_random_histories() -> None:
    taken = 0
    for seed in seeds(60):
        entries = [(one.index, one.term, one.time, one.payload) for one in Historian(random.Random(seed)).entries(150)]
        taken += run_both(entries, every=10)
    assert taken > 100, "too few entries took the fast path"


def puts(rng: random.Random, count: int) -> Iterator[bytes]:
    """Yield plain puts and near misses: a wrong type, a number out of range, or an extra byte."""
    keys = [f"k/{number}" for number in range(12)]
    odd = ["é", "k" * KEY_BYTES_MAX, "k" * (KEY_BYTES_MAX + 1), ""]
    sequence = rng.choice([2, 2 + WINDOW])
    yield commands.open_session(1, "one", 1, 10)
    yield commands.open_session(7, "seven", 1, 10)
    yield commands.put(7, 1, 0, "k/0", b"owned", True)
    yield commands.put(7, 2, 0, "k/1", b"ends", False, 10**6)
    for _ in range(count):
        if rng.random() < 0.04:
            yield rng.choice([commands.tick(), commands.delete(7, sequence + 3, sequence, rng.choice(keys))])
            yield commands.set_limits(Limits(value_bytes=40, state_bytes=rng.choice([2800, 4000]), keys=9), 0)
        sequence += rng.choice([1, 1, 1, 1, 1, 2, 0, -1])
        low = sequence - rng.choice([1, 1, 1, 1, 1, 1, 1, 2, 2, 5, 5, 0, WINDOW + 1])
        key, value = rng.choice(odd if rng.random() < 0.1 else keys), rng.randbytes(rng.choice([0, 3, 30, 40, 41]))
        fields: list[Any] = [32, 7, sequence, low, key, value, False, 0, -1]
        if rng.random() < 0.3:
            at = rng.randrange(len(fields))
            others = [
                True,
                False,
                None,
                0,
                1,
                -1,
                7.0,
                float(sequence),
                -1.0,
                0.0,
                1,
                8,
                "7",
                b"7",
                [],
                {},
                [1],
                2**64 - 1,
            ]
            fields[at] = rng.choice(others)
        elif rng.random() < 0.02:
            fields[2:4] = rng.choice([[SIGNED_MAX + 1, SIGNED_MAX], [SIGNED_MAX + 1, SIGNED_MAX - 1]])
        payload: bytes = msgpack.packb(fields)
        yield rng.choice([payload] * 30 + [payload + b"\0", payload[:-1], b"\x99" + payload[1:-1] + b"\xd0\xff"])


def test_both_paths_agree_on_nearly_plain_puts() -> None:
    taken = 0
    for seed in seeds(40):
        rng, time, entries = random.Random(seed), 0, []
        for index, payload in enumerate(puts(rng, 150), 1):
            time += rng.choice([0, 1, 5, -3, 20_000])
            entries.append((index, 1, max(0, time), payload))
        taken += run_both(entries, every=5)
    assert taken > 1000, "too few entries took the fast path"


@pytest.mark.parametrize("size", [0, 1, HARMLESS_BYTES - 40, HARMLESS_BYTES, 1 << 16, (1 << 16) + 1])
def test_values_of_all_sizes(size: int) -> None:
    opened = commands.open_session(7, "a", 1, 10)
    entries = [(1, 1, 1, opened), (2, 1, 1, commands.put(7, 1, 0, "k", bytes(size)))]
    assert run_both(entries) == (size < HARMLESS_BYTES - 20)


def test_a_reader_during_a_fast_put_sees_one_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    """Until the fast path finishes, a reader gets the previous values and the previous revision."""
    machine = Machine()
    store = machine.store
    machine.apply(1, 1, 1, commands.open_session(7, "a", 1, 10))
    machine.apply(2, 1, 1, commands.put(7, 1, 0, "a", b"old"))
    found: list[Any] = []

    class Rows(dict[str, bytes]):
        def __setitem__(self, key: str, packed: bytes) -> None:
            super().__setitem__(key, packed)
            found.append((store.revision, store.value("a"), store.value("b"), len(store), store.range()))

    rows = Rows(store._rows)
    monkeypatch.setattr(store, "_rows", rows)
    monkeypatch.setattr(store, "_version", (2, (), rows, *store._version[3:]))
    for index, key in ((3, "a"), (4, "b")):
        before = (store.revision, store.value("a"), store.value("b"), len(store), store.range())
        assert machine.apply(index, 1, 1, commands.put(7, index, 0, key, b"new")) == (7, index, (replies.OK, index, 1))
        assert found.pop() == before
