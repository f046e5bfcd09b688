"""The change history from which a watch resumes, and its limits."""

import random
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from unittest.mock import patch

import pytest

from coord._consensus.machine import commands, history
from coord._consensus.machine.config_store import STRIDE, ConfigStore
from coord._consensus.machine.history import ChangeHistory, Difference, InitialEvents
from coord._consensus.machine.records import CHANGE_OVERHEAD_BYTES, PUT, KeyChange, Write, changes_of, make_row
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.state_snapshot import nothing
from support.sample_sizes import seeds


def put(key: str, revision: int, value: bytes = b"") -> Write:
    return key, None, make_row(key.encode(), value, revision, None, 0, 0)


def kept(history: ChangeHistory, revision: int) -> list[int] | None:
    found = history.since(revision)
    return None if found is None else [number for number, _ in found]


def test_a_watch_resumes_from_any_revision_still_known() -> None:
    history = ChangeHistory()
    for revision in (3, 7, 8):
        history.append(revision, [put("k", revision)])
    assert kept(history, 0) == kept(history, 2) == [3, 7, 8]
    assert kept(history, 3) == kept(history, 6) == [7, 8]
    assert kept(history, 8) == kept(history, 100) == []


def test_revisions_are_bounded_and_the_boundary_loses_nothing() -> None:
    history = ChangeHistory(revisions_max=2)
    history.append(3, [put("a", 3)])
    deletion: Write = ("a", put("a", 3)[2], None)
    history.append(5, [deletion])
    history.append(6, [put("b", 6)])
    # Compacted to 3: a watch that has seen exactly revision 3 can resume, and gets the delete at 5.
    assert history.compacted == 3
    assert history.since(3) == [(5, [deletion]), (6, [put("b", 6)])]
    assert history.since(2) is None
    history.append(9, [put("c", 9)])
    assert history.compacted == 5
    assert history.since(5) == [(6, [put("b", 6)]), (9, [put("c", 9)])]
    assert history.since(4) is history.since(3) is None


def test_bytes_are_bounded_old_values_included() -> None:
    size = 1000
    history = ChangeHistory(bytes_max=3 * (size + CHANGE_OVERHEAD_BYTES + 1) + size // 2)
    for revision in (1, 2, 3):
        history.append(revision, [put("k", revision, bytes(size))])
    assert kept(history, 0) == [1, 2, 3]
    # The deleted value counts towards the byte limit.
    history.append(4, [("k", put("k", 3, bytes(size))[2], None)])
    assert kept(history, history.compacted) == [2, 3, 4]
    history.append(5, [put("k", 5, bytes(10 * size))])
    assert (kept(history, 5), kept(history, 4), history.compacted) == ([], None, 5)


def test_the_history_respects_its_limits_and_returns_whole_revisions() -> None:
    machine = Machine(history_revisions=2)
    machine.apply(1, 1, 1, commands.open_session(7, "a", 1, 10))
    both = [commands.put_operation("a", b"1"), commands.put_operation("b", b"2")]
    machine.apply(2, 1, 1, commands.transaction(7, 1, 0, [], both))
    machine.apply(3, 1, 1, commands.delete(7, 2, 1, "none"))
    machine.apply(4, 1, 1, commands.transaction(7, 3, 2, [], [*map(commands.delete_operation, "ab")]))
    found = machine.changes_since(0)
    assert found is not None
    assert [(c.kind, c.key, c.revision, c.record and c.record.value) for c in found] == [
        ("put", "a", 2, b"1"),
        ("put", "b", 2, b"2"),
        ("delete", "a", 4, None),
        ("delete", "b", 4, None),
    ]
    assert machine.changes_since(2) == machine.changes_since(3) == found[2:]
    machine.apply(5, 1, 1, commands.put(7, 4, 3, "a", b"3"))
    assert machine.compacted == 2
    assert machine.changes_since(1) is None
    assert [change.revision for change in machine.changes_since(2) or []] == [4, 4, 5]
    # `take_changes` does not depend on the history, so a live watch still gets every change.
    assert len(machine.take_changes()) == 5
    assert machine.take_changes() == []


def test_no_history_at_all() -> None:
    machine = Machine(history_revisions=0)
    machine.apply(1, 1, 1, commands.open_session(7, "a", 1, 10))
    machine.apply(2, 1, 1, commands.put(7, 1, 0, "a", b"1"))
    assert machine.changes_since(1) is None
    assert machine.changes_since(2) == []
    assert len(machine.take_changes()) == 1


# ---------------------------------------------------------------------------------------------------------------------
# The difference between the state and a snapshot that replaces it.


def commit(store: ConfigStore, revision: int, keys: dict[str, bool]) -> None:
    """Put the keys that are True, delete the others."""
    writes: list[Write] = []
    for key, there in keys.items():
        before = store.row(key)
        if there:
            writes.append((key, before, make_row(key.encode(), b"%d" % revision, revision, before, 0, 0)))
        elif before is not None:
            writes.append((key, before, None))
    if writes:
        store.commit(revision, writes, store.sizes_after(writes)[0])


class Pair:
    """A store and its replacement. The tests apply the same changes to both, and more to the replacement."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.keys = [str(number) for number in range(rng.randrange(1, 40))]
        self.old, self.new = ConfigStore(), ConfigStore()
        self.revision = 0

    def step(self, *stores: ConfigStore) -> None:
        self.revision += self.rng.choice((1, 1, 1, 50))
        count = self.rng.choice((1, 1, 3))
        changes = {self.rng.choice(self.keys): self.rng.random() < 0.7 for _ in range(count)}
        for store in stores:
            commit(store, self.revision, changes)


def told(difference: Difference, at_a_time: int) -> list[KeyChange]:
    found: list[KeyChange] = []
    while piece := difference.take(at_a_time):
        assert len(piece) <= at_a_time
        found += piece
    return found


def test_a_difference_computed_in_the_background_equals_the_final_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """The old store changes during the comparison, and the new one changes after it has replaced the old."""
    monkeypatch.setattr(history, "_SORTED_MAX", 4)
    monkeypatch.setattr(history, "_BUCKET_BITS", 2)
    for seed in seeds(100):
        compare_beside(seed)


def compare_beside(seed: int) -> None:
    rng = random.Random(seed)
    pair = Pair(rng)
    for _ in range(rng.randrange(20)):
        pair.step(pair.old, pair.new)
    meanwhile: list[tuple[int, dict[str, bool]]] = []
    for _ in range(rng.randrange(4)):
        pair.revision += 1
        meanwhile.append((pair.revision, {rng.choice(pair.keys): rng.random() < 0.7}))
        commit(pair.new, *meanwhile[-1])
    for _ in range(rng.randrange(30)):
        pair.step(pair.new)
    difference = Difference(pair.old.freeze(), pair.new)
    difference.compare(nothing)
    for revision, changes in meanwhile:
        commit(pair.old, revision, changes)
    wanted = [
        change for revision, writes in pair.old.differences(pair.new) for change in changes_of(revision, writes, True)
    ]
    difference.settle(pair.old)
    pair.old.become(pair.new)
    pair.step(pair.old)
    pair.step(pair.old)
    assert told(difference, rng.randrange(1, 5)) == wanted


def test_a_diverged_member_reports_every_difference_without_lowering_the_revision() -> None:
    for seed in seeds(25):
        diverge(seed)


def diverge(seed: int) -> None:
    rng = random.Random(seed)
    pair = Pair(rng)
    for _ in range(20):
        pair.step(*rng.choice(((pair.old, pair.new), (pair.old,), (pair.new,))))
    difference = Difference(pair.old.freeze(), pair.new)
    difference.compare(nothing)
    pair.step(pair.old)
    seen = pair.old.revision
    held = {key: row[1] for key, row in pair.old.view()[1].items()}
    difference.settle(pair.old)
    changes = told(difference, 3)
    for change in changes:
        if change.record is None:
            del held[change.key]
        else:
            held[change.key] = change.record.revision
    assert held == {key: row[1] for key, row in pair.new.view()[1].items()}
    revisions = [change.revision for change in changes]
    assert revisions == sorted(revisions)
    assert not revisions or revisions[0] > seen or revisions[0] == max(seen, pair.new.revision)


def test_a_store_is_not_compared_twice() -> None:
    old, new = ConfigStore(), ConfigStore()
    commit(new, 3, {"a": True})
    assert len(old.differences(new)) == 1
    new.compared = True
    assert old.differences(new) == []


def test_a_long_comparison_yields_the_gil() -> None:
    old, new = ConfigStore(), ConfigStore()
    for number in range(20 * STRIDE):
        commit(new, number + 1, {f"{number % 7}/{number}": True})
    breaths = 0

    def breathe() -> None:
        nonlocal breaths
        breaths += 1

    difference = Difference(old.freeze(), new)
    difference.compare(breathe)
    assert breaths >= 20
    difference.settle(old)
    assert [change.revision for change in told(difference, 100)] == list(range(1, 20 * STRIDE + 1))


def test_the_initial_events_of_a_watch_are_the_current_state() -> None:
    """The events are in revision order, even if keys change while they are prepared."""
    for seed in seeds(40):
        rng, store, revision = random.Random(seed), ConfigStore(), 0

        def change(store: ConfigStore = store, rng: random.Random = rng) -> None:
            nonlocal revision
            revision += rng.choice([1, 1, 5000])
            keys = {
                f"{rng.choice('ab')}/{rng.randrange(200)}": rng.random() < 0.7 for _ in range(rng.choice([1, 1, 4]))
            }
            commit(
                store, revision, {key: there for key, there in keys.items() if there or store.row(key)} or {"c": True}
            )

        for _ in range(400):
            change()
        with patch.multiple(history, STRIDE=16, _SORTED_MAX=rng.choice([8, 1000])):
            present = InitialEvents(store, "a/", change)
            change()
            found = present.settle()
        expected = sorted(store.range("a/")[1], key=lambda pair: (pair[1].revision, pair[0]))
        change()
        assert found is not None
        told = [(one.kind, one.key, one.record, one.revision, one.resync) for one in found]
        assert told == [(PUT, key, record, record.revision, False) for key, record in expected]


def test_several_threads_may_consume_the_initial_events() -> None:
    """Simulates a thread switch: a key's `__hash__` advances the same iterator."""
    readers, found = [], []

    class Key(str):
        __slots__ = ()

        def __hash__(self) -> int:
            if readers and self == "b":
                found.append(next(readers.pop()))
            return super().__hash__()

    store = ConfigStore()
    commit(store, 1, {Key("a"): True})
    commit(store, 2, {Key("b"): True})
    present = InitialEvents(store, "", lambda: None)
    commit(store, 3, {Key("b"): True})
    commit(store, 4, {Key("c"): True})
    changes = present.settle()
    assert changes is not None
    readers.append(changes)
    found += changes
    assert sorted((change.key, change.revision) for change in found) == [("a", 1), ("b", 3), ("c", 4)]


def test_parallel_threads_get_each_initial_event_once() -> None:
    """Without the GIL, they would lose or duplicate the items of a shared iterator."""
    store = ConfigStore()
    keys = [f"{number:05}" for number in range(20_000)]
    commit(store, 1, dict.fromkeys(keys, True))
    changes = InitialEvents(store, "", lambda: None).settle()
    with ThreadPoolExecutor(4) as pool:
        assert sorted(change.key for some in pool.map(list, [changes] * 4) for change in some) == keys


def test_a_watch_does_not_begin_with_a_state_that_was_replaced() -> None:
    for early in (True, False):
        store, newer = ConfigStore(), ConfigStore()
        commit(store, 1, {"a": True})
        commit(newer, 2, {"b": True})
        replace = partial(store.become, newer)
        present = InitialEvents(store, "", replace if early else lambda: None)
        replace()
        assert present.settle() is None
