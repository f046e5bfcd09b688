"""The config store: consistent reads from other threads, the key index, frozen views, and key expiry."""

import random
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord._consensus.machine import config_store, key_index
from coord._consensus.machine.config_store import STRIDE, ConfigStore, Frozen, pack, unpack
from coord._consensus.machine.expiry import Expiry
from coord._consensus.machine.key_index import KeyIndex
from coord._consensus.machine.records import Row, Write, make_row

CODE = config_store.__file__


def row(revision: int, key: str = "k") -> Row:
    return make_row(key.encode(), b"%d" % revision, revision, None, 0, 0)


def commit(store: ConfigStore, revision: int, keys: dict[str, bool]) -> None:
    """Put the keys that are True, delete the others."""
    writes: list[Write] = [(key, store.row(key), row(revision, key) if there else None) for key, there in keys.items()]
    store.commit(revision, writes, store.sizes_after(writes)[0])


def at_every_line(step: Callable[[], None], also: Callable[[], None], only: int | None = None) -> int:
    """Run `step`, and call `also` before each line of the store's code. Return the number of lines.

    With `only`, call `also` only before the line at that position.
    """
    lines = 0

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        nonlocal lines
        if frame.f_code.co_filename != CODE:
            return None
        if event == "line":
            lines += 1
            if only is None or only == lines:
                also()
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        step()
    finally:
        sys.settrace(before)
    return lines


def three_keys() -> ConfigStore:
    store = ConfigStore()
    commit(store, 1, {"a": True, "b": True, "c": True})
    return store


def everything(store: ConfigStore) -> list[tuple[int, dict[str, bytes]]]:
    """Read the store in every possible way, and return (revision, values) for each."""
    found: list[tuple[int, dict[str, bytes]]] = []
    revision, rows = store.view()
    found.append((revision, {key: row[0] for key, row in rows.items()}))
    revision, records = store.range("")
    found.append((revision, {key: record.value for key, record in records}))
    assert store.keys() == [key for key, _ in records]
    assert [pair for piece in store.values() for pair in piece] == [(key, record.value) for key, record in records]
    singly = {key: record.value for key in "abcd" if (record := store.get(key)) is not None}
    found.append((store.revision, singly))
    values = {key: value for key in "abcd" if (value := store.value(key)) is not None}
    found.append((store.revision, values))
    assert len(store) == len(values)
    return found


OLD = (1, {"a": b"1", "b": b"1", "c": b"1"})
NEW = (2, {"a": b"2", "c": b"2", "d": b"2"})


def test_a_change_is_atomic_for_a_reader_at_any_point_during_it() -> None:
    store = three_keys()
    seen: list[tuple[int, dict[str, bytes]]] = []
    change = {"a": True, "b": False, "c": True, "d": True}
    lines = at_every_line(lambda: commit(store, 2, change), lambda: seen.extend(everything(store)))
    assert lines > 20
    assert everything(store) == [NEW] * 4
    # Reads return the old state and then the new one. None goes back, even if different methods are mixed.
    switch = seen.index(NEW) if NEW in seen else len(seen)
    assert seen[:switch] == [OLD] * switch
    assert seen[switch:] == [NEW] * (len(seen) - switch)
    assert switch > 20


def test_a_reader_sees_one_version_whenever_a_change_happens_during_its_read() -> None:
    reads: list[Callable[[ConfigStore], Any]] = [
        lambda store: (lambda found: (found[0], {key: row[0] for key, row in found[1].items()}))(store.view()),
        lambda store: (lambda found: (found[0], {key: r.value for key, r in found[1]}))(store.range("")),
    ]
    for read in reads:
        line = 0
        results = []
        while True:
            line += 1
            store = three_keys()
            found: list[Any] = []

            def change(store: ConfigStore = store) -> None:
                commit(store, 2, {"a": True, "b": False, "c": True, "d": True})

            lines = at_every_line(lambda: found.append(read(store)), change, only=line)  # noqa: B023
            results.append(found[0])
            if line > lines:
                break
        assert len(results) > 5
        assert all(result in (OLD, NEW) for result in results)
        assert NEW in results
        assert OLD in results


class PausedCommit:
    """A commit on its own thread, which pauses before a given line of the store's code until `finish` is called."""

    def __init__(self, store: ConfigStore, line: int) -> None:
        self._stopped = threading.Event()
        self._go = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(store, line))
        self._thread.start()
        self._stopped.wait()

    def _run(self, store: ConfigStore, line: int) -> None:
        def pause() -> None:
            self._stopped.set()
            self._go.wait()

        at_every_line(lambda: commit(store, 2, {"c": True, "b": False, "a": True}), pause, only=line)
        self._stopped.set()

    def finish(self) -> None:
        self._go.set()
        self._thread.join()


def test_a_read_during_a_commit_is_never_newer_than_the_next_read() -> None:
    """A commit starts during a read and pauses halfway. A reader that saw one new value must see all the others."""
    lines = at_every_line(lambda: commit(three_keys(), 2, {"c": True, "b": False, "a": True}), lambda: None)
    for writer_line in range(1, lines + 1):
        reader_line = 0
        while True:
            reader_line += 1
            store = three_keys()
            started: list[PausedCommit] = []
            found: list[bytes | None] = []

            def begin(store: ConfigStore = store, line: int = writer_line, to: list[PausedCommit] = started) -> None:
                to.append(PausedCommit(store, line))

            def read(store: ConfigStore = store, to: list[bytes | None] = found) -> None:
                to.append(store.value("c"))

            read_lines = at_every_line(read, begin, only=reader_line)
            after = store.view()[0], store.value("a"), store.value("b")
            for paused in started:
                paused.finish()
            assert after in ((1, b"1", b"1"), (2, b"2", None))
            assert found[0] == b"1" or after[0] == 2
            if reader_line > read_lines:
                break


def test_a_range_read_ends_although_the_store_keeps_changing() -> None:
    store = three_keys()
    revision = 1

    def change() -> None:
        nonlocal revision
        revision += 1
        commit(store, revision, {"a": True, "b": revision % 2 == 0 if store.row("b") else True})

    found: list[Any] = []
    for only in range(1, 60):
        # Commit a change before each of the first lines of `range` in turn.
        at_every_line(lambda: found.append(store.range("")), change, only=only)
        number, records = found[-1]
        assert {record.value for key, record in records if key == "a"} == {b"%d" % number}


def test_readers_and_a_writer_on_threads_of_their_own() -> None:
    """A writer moves a token between keys. Every reader finds exactly one token, and revisions never decrease."""
    store = ConfigStore()
    commit(store, 1, {"0": True, **{f"other{n}": True for n in range(50)}})
    stop = threading.Event()
    wrong: list[Any] = []
    counts = [0, 0, 0]

    def read(number: int, look: Callable[[], tuple[int, list[str]]]) -> None:
        last = 0
        while not stop.is_set() or not counts[number]:
            revision, tokens = look()
            if len(tokens) != 1 or revision < last:
                wrong.append((number, last, revision, tokens))
                return
            last = revision
            counts[number] += 1

    def by_view() -> tuple[int, list[str]]:
        revision, rows = store.view()
        return revision, [key for key in rows if not key.startswith("other")]

    def by_range() -> tuple[int, list[str]]:
        revision, records = store.range()
        return revision, [key for key, _ in records if not key.startswith("other")]

    def by_key() -> tuple[int, list[str]]:
        # A key that a view contains may be missing from a later read only if the revision has increased.
        revision, tokens = by_view()
        if store.value(tokens[0]) is None and store.revision <= revision:
            wrong.append(("by key", revision, tokens))
        return revision, tokens

    threads = [threading.Thread(target=read, args=pair) for pair in enumerate((by_view, by_range, by_key))]
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        for thread in threads:
            thread.start()
        commit(store, 2, {"0": False, "2": True})
        for revision in range(3, 2000):
            commit(store, revision, {str(revision - 1): False, str(revision): True})
    finally:
        stop.set()
        for thread in threads:
            thread.join()
        sys.setswitchinterval(interval)
    assert wrong == []
    assert all(counts)


KEYS = st.text(st.sampled_from("ab/\ud7ff\ue000\U0010ffffé"), min_size=1, max_size=4)


@given(st.lists(st.tuples(KEYS, st.booleans()), max_size=60), KEYS | st.just(""))
def test_a_range_equals_a_scan_of_all_keys(steps: list[tuple[str, bool]], prefix: str) -> None:
    store = ConfigStore()
    for number, (key, there) in enumerate(steps):
        if there or store.row(key):
            commit(store, number + 1, {key: there})
    revision, found = store.range(prefix)
    _, rows = store.view()
    assert [key for key, _ in found] == sorted(key for key in rows if key.startswith(prefix))
    assert all(tuple(record) == rows[key] for key, record in found)
    assert revision == store.revision


@pytest.mark.parametrize("space", [30, 4000, 100_000])
def test_the_index_stays_right_and_small_through_many_changes(space: int) -> None:
    rng = random.Random(space)
    index = KeyIndex()
    existing: set[str] = set()
    for number in range(9000):
        key = str(rng.randrange(space))
        # It grows, then shrinks, then grows again.
        if rng.random() < (0.8, 0.1, 0.6)[number // 3000]:
            if key not in existing:
                existing.add(key)
                index.add(key)
        elif key in existing:
            existing.remove(key)
            index.discard(key)
        if number % 750 == 0:
            assert index.keys() == list(index) == sorted(existing)
            for prefix in ("1", "12", "9", "99999", "x", " "):
                assert index.keys(prefix) == sorted(key for key in existing if key.startswith(prefix)), prefix
    blocks = index.blocks()
    assert [block[0] for block in blocks] == index._firsts
    assert all(0 < len(block) <= 128 for block in blocks)
    assert len(blocks) <= 4 + len(existing) / 16


def test_keys_that_come_in_order_fill_their_blocks() -> None:
    index = KeyIndex()
    for number in range(10_000):
        index.add(f"{number:05d}")
    assert len(index.blocks()) <= 10_000 / 120
    for number in range(10_000):
        index.discard(f"{number:05d}")
    assert index.keys() == []
    assert index.blocks() == []


def test_the_only_key_of_a_block_can_be_removed_next_to_a_full_block() -> None:
    """This once stopped every member of a group at the same entry, and again whenever they were started."""
    index = KeyIndex()
    keys = [f"{number:03d}" for number in range(129)]
    for key in keys:
        index.add(key)
    assert [len(block) for block in index.blocks()] == [128, 1]
    index.discard(keys[-1])
    assert index.keys() == keys[:-1]


def test_the_index_is_right_whatever_is_full_or_empty() -> None:
    """Add and remove keys with tiny blocks, so that every kind of split and merge happens."""
    rng, existing = random.Random(1), set[str]()
    with patch.multiple(key_index, _BLOCK_MAX=6, _BLOCK_FILLED=4, _BLOCK_MIN=2):
        index = KeyIndex()
        for _ in range(10_000):
            key = f"{rng.randrange(40):02d}"
            (index.discard if key in existing else index.add)(key)
            existing ^= {key}
            assert index.keys() == sorted(existing)
            assert [block[0] for block in index.blocks()] == index._firsts
            assert all(0 < len(block) <= 6 for block in index.blocks())


def test_returned_blocks_do_not_change_with_the_index() -> None:
    index = KeyIndex(["b", "a", "c"])
    taken = index.blocks()
    for key in "dxyz":
        index.add(key)
    index.discard("a")
    assert taken == [("a", "b", "c")]
    assert index.keys() == ["b", "c", "d", "x", "y", "z"]


# ---------------------------------------------------------------------------------------------------------------------
# Frozen views of the store.


@given(st.lists(st.lists(st.tuples(st.sampled_from("abcdef"), st.booleans()), min_size=1, max_size=4), max_size=30))
def test_a_frozen_store_behaves_like_a_copy(steps: list[list[tuple[str, bool]]]) -> None:
    store = ConfigStore()
    taken: list[tuple[Frozen, int, dict[str, Row]]] = []
    for number, step in enumerate(steps):
        taken.append((store.freeze(), *store.view()))
        changes = {key: there for key, there in step if there or store.row(key)}
        if changes:
            commit(store, number + 1, changes)
        # Half of the views are read between changes, the others only at the end.
        for frozen, _, rows in taken[::2]:
            assert frozen.get("a") == (pack(rows["a"]) if "a" in rows else None)
    for frozen, revision, rows in taken:
        assert (frozen.revision, len(frozen)) == (revision, len(rows))
        assert list(frozen) == sorted(rows)
        assert {key: unpack(packed) for key in "abcdef" if (packed := frozen.get(key)) is not None} == rows


def test_a_frozen_store_survives_the_replacement_of_the_store() -> None:
    store, newer = three_keys(), ConfigStore()
    commit(newer, 5, {"z": True})
    frozen = store.freeze()
    store.become(newer)
    commit(store, 6, {"z": False, "a": True})
    assert list(frozen) == ["a", "b", "c"]
    assert frozen.get("a") == pack(row(1, "a"))
    assert frozen.get("z") is None
    assert frozen.changed() == []
    assert store.freeze().get("a") == pack(row(6, "a"))


def test_a_frozen_store_is_unaffected_by_a_change_during_a_read() -> None:
    line = 0
    while True:
        line += 1
        store = three_keys()
        frozen = store.freeze()
        found: list[bytes | None] = []

        def change(store: ConfigStore = store) -> None:
            commit(store, 2, {"a": True, "b": False, "c": True, "d": True})

        lines = at_every_line(lambda: found.extend(map(frozen.get, "abcd")), change, only=line)  # noqa: B023
        assert found == [*(pack(row(1, key)) for key in "abc"), None]
        if line > lines:
            break
    assert line > 5
    assert frozen.changed() == []


def test_changes_that_no_reader_needs_are_not_kept() -> None:
    store = three_keys()
    before = store._version[4]
    commit(store, 2, {"a": True})
    assert store._version[4] is not before
    assert store._version[4].next is None


def test_a_frozen_store_frees_its_rows_in_small_steps() -> None:
    store = ConfigStore(1, ((f"{number:04d}", row(1)) for number in range(1000)))
    frozen = store.freeze()
    store.become(ConfigStore())
    pauses: list[int] = []
    frozen.dismantle(lambda: pauses.append(len(frozen._rows)))
    assert pauses == sorted(pauses, reverse=True)
    assert pauses[-1] == 0
    assert max(before - after for before, after in zip([1000, *pauses], pauses, strict=False)) <= STRIDE


# ---------------------------------------------------------------------------------------------------------------------


@given(st.lists(st.tuples(st.sampled_from("abcd"), st.integers(0, 6), st.booleans()), max_size=60))
def test_expiry_returns_due_keys_in_order(steps: list[tuple[str, int, bool]]) -> None:
    expiry = Expiry()
    times: dict[str, int] = {}
    for key, time, take in steps:
        if take:
            due = sorted((due, name) for name, due in times.items() if due <= time)[:2]
            assert expiry.take_due(time, 2) == [name for _, name in due]
            for _, name in due:
                del times[name]
        else:
            expiry.set(key, time)
            times.pop(key, None)
            if time:
                times[key] = time
        assert expiry.next() == min(times.values(), default=None)


def test_renewing_a_key_repeatedly_leaks_nothing() -> None:
    expiry = Expiry()
    for time in range(1, 10_000):
        expiry.set("k", time)
    assert len(expiry._heap) < 100
    assert expiry.next() == 9_999
