"""Watches report every change in order, once and without a gap, whatever the reader and the writers do."""

import gc
import logging
import math
import threading
from dataclasses import replace
from itertools import takewhile
from queue import SimpleQueue

import pytest

import coord
from coord._client.watches import BACKLOG
from coord._features.calls import local_view
from real.conformance.deployment import OPTIONS, is_newest, loop_of
from support.waiting import MAX_WAIT, until

COVERS = (coord.ConfigMap, coord.Watch)


def take(watch, count):
    return [next(watch) for _ in range(count)]


def open_watches(here):
    """Return how many watches the background thread serves. A cache counts too."""
    return len(loop_of(here).engine.watches)


@pytest.mark.smoke
def test_initial_state_is_followed_by_updates(entry, cfg):
    b, a = cfg.put("db/b", 1), cfg.put("db/a", 2)
    cfg["other"] = 0
    with cfg.watch("db/") as watch:
        assert take(watch, 2) == [coord.Event("put", "db/b", 1, b), coord.Event("put", "db/a", 2, a)]
        cfg["other"] = 1
        c = cfg.put("db/c", 3)
        cfg.delete("db/a")
        put, deleted = take(watch, 2)
        assert put == coord.Event("put", "db/c", 3, c)
        assert deleted == coord.Event("delete", "db/a", None, deleted.revision)
        assert deleted.revision > c and is_newest(entry, cfg, deleted.revision)


@pytest.mark.only_on("single", "node")
def test_initial_state_with_too_many_keys_to_list_in_one_step(entry, cfg, monkeypatch):
    monkeypatch.setattr(local_view, "_LARGE_WATCH_KEYS", 0)
    test_initial_state_is_followed_by_updates(entry, cfg)
    test_there_is_no_gap_between_initial_state_and_updates(entry, cfg)
    told = threading.Event()
    with cfg.watch("db/", callback=lambda event: told.set() if event.key == "db/c" else None):
        assert told.wait(MAX_WAIT)


def test_initial_false_reports_only_updates(cfg):
    cfg["a"] = 1
    with cfg.watch(initial=False) as watch:
        cfg["a"] = 2
        assert next(watch).value == 2


def test_there_is_no_gap_between_initial_state_and_updates(entry, cfg):
    """Watches that are opened at any moment of a stream of writes end up with the same map."""
    # On a client, each open watch makes every write more expensive.
    writes, most = (300, math.inf) if entry.name == "single" else (30, 10)
    writer = threading.Thread(target=lambda: [cfg.put(f"k{number % 7}", number) for number in range(writes)])
    writer.start()
    watches = []
    while writer.is_alive() and len(watches) < most:
        watches.append(cfg.watch(conflate=len(watches) % 2 == 0))
    writer.join()
    watches.append(cfg.watch())
    last = cfg.put("last", True)
    for watch in watches:
        seen = {}
        revisions = []
        for event in watch:
            seen[event.key] = event.value
            revisions.append(event.revision)
            if event.revision == last:
                break
        watch.close()
        assert seen == cfg.snapshot()
        assert revisions == sorted(set(revisions))


def test_conflating_keeps_the_newest_of_each_key(entry, cfg):
    with cfg.watch() as conflating, cfg.watch(conflate=False) as complete:
        for number in range(20):
            cfg[f"k{number % 2}"] = number
        del cfg["k0"]
        events = take(complete, 21)
        assert [event.value for event in events] == [*range(20), None]
        assert [event.revision for event in events] == sorted({event.revision for event in events})
        newest = list(takewhile(lambda event: event != events[-1], conflating))
        # Only a member's watch has each change when its write returns.
        assert newest == [events[-2]] if entry.is_member else newest[-1] == events[-2]
        assert all(event in events for event in newest)


def test_the_events_of_a_transaction_share_one_revision(cfg):
    with cfg.watch(conflate=False) as watch:
        with cfg.transaction() as t:
            t.put("a", 1)
            t.put("b", 2)
        assert [(event.key, event.revision) for event in take(watch, 2)] == [("a", t.revision), ("b", t.revision)]


def test_from_revision_is_inclusive(cfg):
    revisions = [cfg.put("k", number) for number in range(5)]
    with cfg.watch(from_revision=revisions[2], conflate=False) as watch:
        assert [event.value for event in take(watch, 3)] == [2, 3, 4]
        cfg["k"] = 5
        assert next(watch).value == 5


def test_a_future_revision_is_waited_for(cfg):
    revision = cfg.put("k", 0)
    with cfg.watch(from_revision=revision + 2, conflate=False) as watch:
        # coord's own writes take revisions too, so the first put may already be the awaited revision.
        written = [(cfg.put("k", number), number) for number in range(1, 4)]
        expected = [write for write in written if write[0] >= revision + 2]
        assert [(event.revision, event.value) for event in take(watch, len(expected))] == expected


NO_REVISIONS = [0, -1, "1", 1.0, True, 2**70]


def test_invalid_revisions(cfg):
    for revision in NO_REVISIONS:
        with pytest.raises(ValueError, match="from_revision"):
            cfg.watch(from_revision=revision)


def test_a_revision_that_is_no_longer_kept_raises_compacted(entry, deployment, create):
    with create(replace(OPTIONS, history_revisions=5)) as node:
        before = open_watches(node)
        revisions = [node.config.put("k", number) for number in range(10)]
        if entry.is_etcd:
            deployment.etcd.call("kv/compaction", revision=str(revisions[4]))
        with pytest.raises(coord.Compacted) as caught:
            node.config.watch(from_revision=revisions[4])
        oldest = caught.value.revision + 1
        assert oldest == revisions[5] if entry.has_copy else oldest > revisions[5]
        node.config.watch(from_revision=oldest).close()
        with node.config.watch(from_revision=revisions[5], conflate=False) as watch:
            assert [event.value for event in take(watch, 5)] == [5, 6, 7, 8, 9]
        until(lambda: open_watches(node) == before, "the end of the watches")


@pytest.fixture
def backlog(size, monkeypatch):
    """The number of events that a watch keeps for its reader."""
    monkeypatch.setattr("coord._client.watches.BACKLOG", size(BACKLOG))
    return size(BACKLOG)


def test_a_reader_that_falls_behind_gets_compacted(cfg, backlog):
    ends = SimpleQueue()
    with cfg.watch(conflate=False, on_end=ends.put) as watch:
        for number in range(0, backlog + 128, 128):
            with cfg.transaction() as t:
                for key in range(128):
                    t.put(f"k{key}", number)
        assert isinstance(ends.get(timeout=MAX_WAIT), coord.Compacted), "reading earlier would make room"
        take(watch, backlog)
        with pytest.raises(coord.Compacted):
            next(watch)


def test_iteration_can_resume_after_a_timeout(cfg):
    with cfg.watch(timeout=0.05) as watch:
        assert list(watch) == []
        cfg["k"] = 1
        assert until(lambda: [event.value for event in watch], "the event") == [1]


def test_close_ends_the_iteration_of_another_thread(cfg):
    watch = cfg.watch()
    seen = []
    reader = threading.Thread(target=lambda: seen.extend(watch))
    reader.start()
    cfg["k"] = 1
    until(lambda: seen, "the event")
    watch.close()
    watch.close()
    reader.join(MAX_WAIT)
    assert not reader.is_alive()
    assert [event.value for event in seen] == [1]
    cfg["k"] = 2
    assert list(watch) == []
    assert watch.closed


def test_stop_ends_watches_with_closed_error(here):
    watch, ended = here.config.watch(), []

    def read():
        try:
            list(watch)
        except coord.ClosedError as error:
            ended.append(error)

    reader = threading.Thread(target=read)
    reader.start()
    here.stop()
    reader.join(MAX_WAIT)
    assert len(ended) == 1
    with pytest.raises(coord.ClosedError):
        next(watch)
    with pytest.raises(coord.ClosedError):
        here.config.watch()


def test_an_abandoned_watch_is_closed(here, cfg):
    """`for event in cfg.watch(): break` is a common way to wait for a key, and does not close the watch."""
    cfg["k"] = 1
    before = open_watches(here)
    for _ in range(20):
        for event in cfg.watch():
            assert event.key == "k"
            break
    gc.collect()
    with cfg.watch():
        until(lambda: open_watches(here) <= before + 1, "the end of the abandoned watches")


def test_a_callback_gets_every_event_in_order_on_its_own_thread(entry, here, cfg):
    seen = []
    threads = set()
    cfg["k"] = 0

    def callback(event):
        threads.add(threading.current_thread().name)
        seen.append(event.value)
        if event.value == 3:
            raise ValueError("callbacks may raise")

    watch = cfg.watch("k", callback=callback, conflate=False)
    for first in range(1, 300, 23):
        with cfg.transaction() as t:
            for number in range(first, first + 23):
                t.put(f"k{number:03}", number)
    until(lambda: len(seen) == 300, "all events")
    assert seen == list(range(300))
    if entry.is_aio:
        assert all(name.startswith("coord-aio") for name in threads), "a plain function must not block the event loop"
    else:
        assert threads == {f"coord-callbacks-{here.name}"}
    watch.close()
    cfg["k"] = -1
    marker = []
    with cfg.watch("k", exact=True, callback=lambda event: marker.append(event.value)):
        until(lambda: marker == [-1], "another watch's event")
    assert seen[-1] == 299


def test_a_watch_closed_by_its_callback_calls_it_no_more(cfg):
    for number in range(10):
        cfg[f"k{number}"] = number
    seen = []
    told = threading.Event()
    held = []

    def callback(event):
        assert told.wait(MAX_WAIT)
        seen.append(event.key)
        held[0].close()

    held.append(cfg.watch(callback=callback))
    told.set()
    done = []
    with cfg.watch("k9", callback=lambda event: done.append(event.value)):
        until(lambda: done, "a later watch's event")
    assert seen == ["k0"]


def test_a_slow_callback_costs_no_memory(entry, here, size):
    cfg, gate, seen, count = here.config, threading.Event(), [], size(500)

    def callback(event):
        seen.append(event.value)
        assert gate.wait(MAX_WAIT)

    cfg["k"] = -1
    watch = cfg.watch(callback=callback)
    until(lambda: seen, "the first event")
    for number in range(count):
        cfg["k"] = number
    assert loop_of(here).dispatcher._tasks.qsize() <= 1
    gate.set()
    until(lambda: seen[-1] == count - 1, "the newest value")
    assert seen == [-1, count - 1] if entry.is_member else len(seen) < count
    watch.close()


def test_a_callback_may_block_in_any_call(entry, cfg):
    results = []

    def callback(event):
        cfg["copy"] = event.value
        with cfg.transaction() as t:
            t.put("more", 1)
        results.append(cfg.put("later", 2) if entry.is_aio else cfg.put_async("later", 2).result(MAX_WAIT))
        results.append(cfg.get("copy", linearizable=True))

    with cfg.watch("k", callback=callback):
        cfg["k"] = 5
        until(lambda: len(results) == 2, "the callback's end")
    assert results == [cfg.entry("later").revision, 5]
    assert is_newest(entry, cfg, results[0])


def test_no_busy_watch_starves_another(entry, cfg, caplog):
    """One callback keeps triggering itself, while another watch waits for a single event."""
    done = threading.Event()

    def busy(event):
        if not done.is_set():
            cfg["busy"] = event.value + 1

    cfg["busy"] = 0
    with cfg.watch("busy", callback=busy, conflate=False), cfg.watch("quiet", callback=lambda _: done.set()):
        cfg["quiet"] = 1
        assert done.wait(MAX_WAIT)
    assert not (entry.has_copy and "has not caught up" in caplog.text)


def test_a_callback_that_falls_behind_is_logged(cfg, backlog, caplog):
    gate = threading.Event()
    with caplog.at_level(logging.WARNING, "coord.config"):
        watch = cfg.watch(callback=lambda _: gate.wait(MAX_WAIT), conflate=False)
        for number in range(0, backlog + 256, 128):
            with cfg.transaction() as t:
                for key in range(128):
                    t.put(f"k{key}", number)
        gate.set()
        until(lambda: watch.closed, "the end of the watch")
        until(lambda: "events behind" in caplog.text, "the log record")


def test_many_watches(size, here, cfg):
    before = open_watches(here)
    watches = [cfg.watch(f"k{number}/") for number in range(size(200))]
    for number in range(len(watches)):
        cfg[f"k{number}/x"] = number
    assert [next(watch).value for watch in watches] == list(range(len(watches)))
    for watch in watches:
        watch.close()
    until(lambda: open_watches(here) <= before, "the end of the watches")


@pytest.mark.parametrize("replay", [False, True])
def test_a_watch_of_one_key(here, replay):
    config = here.config
    from_revision = config.put("k2", 1) if replay else None
    config["k2"] = config["k"] = 1
    watch = config.watch("k", exact=True, from_revision=from_revision, conflate=False, timeout=MAX_WAIT)
    config["k2"] = config["k"] = 2
    assert [(event.key, event.value) for event in (next(watch), next(watch))] == [("k", 1), ("k", 2)]


@pytest.mark.parametrize("callback", [None, repr])
def test_on_end_is_called_once(here, callback):
    ends = SimpleQueue()
    closed, stopped = (here.config.watch(callback=callback, on_end=ends.put) for _ in range(2))
    closed.close()
    closed.close()
    assert ends.get(timeout=MAX_WAIT) is None
    here.stop()
    assert isinstance(ends.get(timeout=MAX_WAIT), coord.ClosedError)
    stopped.close()
    assert ends.empty()


def test_on_end_is_called_for_an_unreferenced_watch(here):
    ends = SimpleQueue()
    assert list(here.config.watch("none/", timeout=0.01, on_end=ends.put)) == []

    def is_told():
        gc.collect()
        return not ends.empty()

    until(is_told, "on_end to be called")
    assert ends.get() is None


def test_a_watch_that_falls_behind_ends_after_its_last_event(here, monkeypatch):
    monkeypatch.setattr("coord._client.watches.BACKLOG", 0)
    here.config["k"] = 1
    told = SimpleQueue()
    here.config.watch(conflate=False, callback=told.put, on_end=told.put)
    here.config["k"] = 2
    assert [type(told.get(timeout=MAX_WAIT)) for _ in range(2)] == [coord.Event, coord.Compacted]


def test_a_watch_reports_the_changes_of_another_coordinator(cfg, other):
    with cfg.watch("k", conflate=False, timeout=MAX_WAIT) as watch:
        assert (watch.prefix, watch.closed) == ("k", False)
        revision = other.config.put("k", 1, ephemeral=True)
        assert next(watch) == coord.Event("put", "k", 1, revision)
        assert cfg.revision >= revision, "a read after an event includes the event"
        other.stop()
        assert (next(watch).kind, cfg.get("k")) == ("delete", None)


def test_a_watch_outlives_the_session(here, cfg, lose_session):
    with cfg.watch("k", conflate=False, timeout=MAX_WAIT) as watch:
        cfg.put("k", 1, ephemeral=True)
        lose_session(here)
        cfg["k"] = 2
        assert [event.value for event in take(watch, 3)] == [1, None, 2]


def test_a_callback_registered_before_the_fork_continues(cfg, other, fork):
    cfg["k"], events, ends = 0, SimpleQueue(), SimpleQueue()
    with cfg.watch("k", callback=events.put, on_end=ends.put):
        assert events.get(timeout=MAX_WAIT).value == 0
        fork()
        other.config["k"] = 1
        until(lambda: events.get(timeout=MAX_WAIT).value == 1)
    assert ends.get(timeout=MAX_WAIT) is None


def test_an_iterator_created_before_the_fork_continues(cfg, other, fork):
    cfg["k"] = 0
    with cfg.watch("k", conflate=False, timeout=MAX_WAIT) as watch:
        assert next(watch).value == 0
        fork()
        other.config["k"] = 1
        assert next(watch).value == 1


def test_the_arguments_of_a_watch_are_checked(cfg):
    with pytest.raises(TypeError, match="callback"):
        cfg.watch(callback=1)
    for timeout in (float("nan"), "1"):
        with pytest.raises(ValueError, match="timeout"):
            cfg.watch(timeout=timeout)


def test_a_watch_of_an_invalid_prefix_is_empty(cfg):
    cfg["k"] = 1
    for start in ("k" * 513, "\ud800"):
        with cfg.watch(start, timeout=0) as watch:
            assert list(watch) == []


@pytest.mark.only_on("postgres-fork")
def test_a_child_receives_the_changes_since_the_fork_or_learns_that_they_are_gone(create, fork):
    cfg = create(replace(OPTIONS, history_revisions=5)).config
    cfg["k1"] = cfg["k2"] = cfg["k3"] = 0
    latest = cfg.watch("k", initial=False, timeout=MAX_WAIT)
    every = cfg.watch("k", initial=False, conflate=False, timeout=MAX_WAIT)

    def in_parent():
        del cfg["k1"]
        for value in range(20):
            cfg["k2"] = cfg["other"] = value

    fork(in_parent)
    assert {(event.key, event.value) for event in take(latest, 2)} == {("k1", None), ("k2", 19)}
    with pytest.raises(coord.Compacted, match="forked"):
        next(every)
    cfg["k4"] = 1
    assert next(latest).key == "k4"


@pytest.mark.only_on("fork")
def test_a_child_receives_each_change_between_the_fork_and_its_start(cfg, fork):
    with cfg.watch("k", conflate=False, timeout=MAX_WAIT) as watch:
        cfg["k"] = 0
        fork(lambda: [cfg.put(key, value) for value in (1, 2) for key in ("k", "other")])
        cfg["k"] = 3
        assert [event.value for event in take(watch, 4)] == [0, 1, 2, 3]


def test_a_watch_with_retry_opens_after_a_failed_attempt(here, cfg, monkeypatch):
    view = type(here._caller.view)
    subscribe = view.watch

    def time_out(*arguments):
        monkeypatch.setattr(view, "watch", subscribe)
        subscribe(*arguments)
        raise coord.Unavailable("The response came too late.")

    cfg["flags/old"] = 1
    monkeypatch.setattr(view, "watch", time_out)
    keys = []
    with cfg.watch("flags/", callback=lambda event: keys.append(event.key), retry=True):
        until(lambda: keys, "the existing key")
        cfg["flags/new"] = 2
        until(lambda: len(keys) > 1, "the new key")
    assert keys == ["flags/old", "flags/new"]
