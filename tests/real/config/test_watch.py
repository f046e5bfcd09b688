"""Watches of a member: their internals, and what they report while the group changes.

The behaviour that all entry points share is tested in `tests/real/conformance/test_watches.py`.
"""

import gc
import threading
import weakref
from collections.abc import Callable
from typing import Any

import pytest

import coord
from coord._client.watches import Watch, Watches
from coord._concurrency.threads import Waitable
from support.node_group import Group
from support.waiting import MAX_WAIT, until


def take(watch: coord.Watch, count: int) -> list[coord.Event]:
    return [next(watch) for _ in range(count)]


def test_one_reader_cannot_take_the_event_that_woke_another() -> None:
    """Otherwise the slower of two threads that iterate over one watch would find no event and stop."""
    taken: list[Any] = []

    def meanwhile(bell: Waitable, has_news: Callable[[], bool], timeout: float | None) -> None:
        bell.wait_for(has_news, timeout)
        taken.append(watch.take())

    watch = Watch(
        "", conflate=False, timeout=None, decode=lambda change: change, notify=None, on_close=id, wait_for=meanwhile
    )
    change = coord.Event("put", "k", 1, 1)
    watch.put([change])
    assert next(watch) == change
    assert taken == [None]


def test_a_watch_opened_during_the_stop_is_closed() -> None:
    for _ in range(20):
        node = coord.Node(registry=None).start()
        begun = threading.Event()
        ended: list[BaseException] = []

        def watch_forever(node: coord.Node = node, begun: threading.Event = begun, ended: list[Any] = ended) -> None:
            try:
                while True:
                    begun.set()
                    for _ in node.config.watch(timeout=0.001):
                        pass
            except coord.ClosedError as error:
                ended.append(error)

        reader = threading.Thread(target=watch_forever)
        reader.start()
        begun.wait(MAX_WAIT)
        node.stop()
        reader.join(MAX_WAIT)
        assert len(ended) == 1


def test_a_watch_opened_after_the_stop_raises_closed_error() -> None:
    """The request to open the watch may be in flight when the background thread ends."""
    watches = Watches()
    watches.end(coord.ClosedError("stopped"))
    watch = Watch("", conflate=True, timeout=5.0, decode=pytest.fail, notify=None, on_close=watches.discard)
    watches.add(watch)
    with pytest.raises(coord.ClosedError):
        next(watch)
    assert len(watches) == 0


def test_a_watch_that_is_closed_before_its_registration_is_freed() -> None:
    """The caller may close a watch while the request to open it is in flight. The callback must not leak."""
    watches = Watches()
    watch = Watch("", conflate=True, timeout=None, decode=pytest.fail, notify=lambda: None, on_close=watches.discard)
    watch.close()
    watches.add(watch)
    assert len(watches) == 0
    reference = weakref.ref(watch)
    del watch
    gc.collect()
    assert reference() is None


def test_a_watch_outlives_a_change_of_leader_and_the_restart_of_others(make_group: Callable[..., Group]) -> None:
    group = make_group(durable=True)
    group.start()
    leader = group.leader().name
    follower = next(node for name, node in group.nodes.items() if name != leader)
    with follower.config.watch("k", conflate=False) as watch:
        follower.config["k1"] = 1
        group.stop(leader)
        group.leader()
        follower.config["k2"] = 2
        group.start(leader)
        group.nodes[leader].config["k3"] = 3
        assert [event.value for event in take(watch, 3)] == [1, 2, 3]


def test_a_watch_continues_after_a_snapshot_is_installed(make_group: Callable[..., Group]) -> None:
    """A conflating watch reports the difference. A watch that needs every change ends with `Compacted`."""
    group = make_group(snapshot_entries=20, history_revisions=1000)
    group.start()
    late = group.followers()[0]
    others = [name for name in group.nodes if name != late.name]
    writer = group.leader().config
    writer["gone"], writer["changed"], writer["kept"] = 1, 1, 1
    watch, complete = late.config.watch(), late.config.watch(conflate=False)
    before = take(watch, 3)
    assert take(complete, 3) == before
    late.cut_off()
    group.leader(among=others)
    writer = group.nodes[others[0]].config
    del writer["gone"]
    for number in range(200):
        writer["changed"] = number
    leader = group.leader(among=others)
    until(lambda: leader.status().first_index > 100, "the log to be compacted")
    late.reconnect()
    until(lambda: late.config.get("changed") == 199, "the late member")
    assert late._caller.running_loop().engine.counters.snapshots_installed == 1
    writer["after"] = 1
    events = []
    for event in watch:
        events.append(event)
        if event.key == "after":
            break
    seen = {event.key: (event.kind, event.value) for event in [*before, *events]}
    assert seen == {"gone": ("delete", None), "changed": ("put", 199), "kept": ("put", 1), "after": ("put", 1)}
    revisions = [event.revision for event in [*before, *events]]
    assert revisions == sorted(revisions)
    with pytest.raises(coord.Compacted, match="installed a snapshot at revision"):
        next(complete)
