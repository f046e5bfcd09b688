"""A client's watches deliver in order and without gaps, despite lost, duplicated or late messages."""

from typing import Any

import pytest

import coord
from coord._client.remote.subscriptions import BEGINNING, KeyMirror, Subscriptions, WatchSink
from coord._client.watches import Event, Watch
from coord._consensus.machine.values import decode_value, encode_value
from coord._consensus.wire.client_messages import (
    Busy,
    HolderUpdate,
    KeyRow,
    Observe,
    Unwatch,
    WatchAck,
    WatchPosition,
    WatchRequest,
    WatchUpdate,
)

RETRY = 1.0


def row(key: str, revision: int, value: object = 0) -> KeyRow:
    return key, encode_value(value), revision, revision, 1, 0, 0


def gone(key: str, revision: int) -> KeyRow:
    return key, None, revision, 0, 0, 0, 0


class Harness:
    """One client's subscriptions, with a record of the messages that they send."""

    def __init__(self) -> None:
        self.said: list[Any] = []
        self.noted = 0
        self.subscriptions = Subscriptions(self._say, self._note, RETRY)
        self.results: list[Any] = []
        self.now = 0.0

    def _say(self, message: Any) -> bool:
        self.said.append(message)
        return True

    def _note(self, index: int) -> None:
        self.noted = max(self.noted, index)

    def watch(
        self, *, initial: bool = True, conflate: bool = True, place: WatchPosition = BEGINNING, prefix: str = ""
    ) -> Watch:
        watch = Watch(prefix, conflate=conflate, timeout=0.0, decode=_event, notify=None, on_close=lambda _: None)
        sink = WatchSink(watch, initial, conflate, self.results.append, lambda: None)
        stream = self.subscriptions.watch(prefix, place, sink)
        assert stream is not None, "the subscriptions have already ended"
        self.subscriptions.to_send(self.now)
        return watch

    def tell(self, after: WatchPosition, upto: WatchPosition, *rows: KeyRow, number: int = 1) -> None:
        self.subscriptions.on_changes(WatchUpdate(number, after, upto, list(rows)))

    def last(self) -> Any:
        return self.said[-1]


def _event(change: Any) -> Event:
    value = None if change.record is None else decode_value(change.record.value)
    return Event(change.kind, change.key, value, change.revision)


def told(watch: Watch) -> list[tuple[str, str, int]]:
    return [(event.kind, event.key, event.revision) for event in watch]


def test_a_watch_delivers_the_initial_state_and_then_changes() -> None:
    harness = Harness()
    watch = harness.watch()
    assert harness.said == [WatchRequest(1, "", BEGINNING)], "the watch request was not sent"
    harness.tell(BEGINNING, (9, "b", True), row("a", 7), row("b", 3))
    assert not harness.results, "the watch is ready before the initial state is complete"
    harness.tell((9, "b", True), (9, "", False), row("c", 5))
    assert harness.results == [None], "readiness must be reported exactly once"
    assert told(watch) == [("put", "b", 3), ("put", "c", 5), ("put", "a", 7)], "not in revision order"
    harness.tell((9, "", False), (11, "", False), row("a", 10), gone("b", 11))
    assert told(watch) == [("put", "a", 10), ("delete", "b", 11)]
    assert (harness.last(), harness.noted) == (WatchAck(1, (11, "", False)), 11), "the position was not acknowledged"


def test_duplicate_updates_and_updates_after_a_gap_are_ignored() -> None:
    harness = Harness()
    watch = harness.watch()
    harness.tell(BEGINNING, (4, "", False), row("a", 4))
    harness.tell((4, "", False), (6, "", False), row("a", 6))
    assert told(watch) == [("put", "a", 6)], "a conflating watch delivers only the newest value of a key"
    for after, upto in (((4, "", False), (6, "", False)), ((8, "", False), (9, "", False))):
        harness.tell(after, upto, row("a", upto[0]))
        assert harness.last() == WatchAck(1, (6, "", False)), "the member was not sent the position to resume from"
    harness.tell(BEGINNING, (6, "", False), row("a", 6))
    assert told(watch) == [], "an event was delivered twice"


def test_a_resume_beyond_the_history_delivers_the_difference() -> None:
    harness = Harness()
    watch = harness.watch()
    harness.tell(BEGINNING, (5, "", False), row("kept", 1), row("changed", 2), row("gone", 3))
    told(watch)
    harness.subscriptions.member_lost()
    harness.subscriptions.to_send(harness.now)
    assert harness.last() == WatchRequest(1, "", (5, "", False)), "the watch does not resume at its position"
    harness.tell((30, "", True), (30, "kept", True), row("changed", 20), row("kept", 1))
    assert told(watch) == [], "events were delivered from an incomplete listing"
    harness.tell((30, "kept", True), (30, "", False), row("new", 25))
    assert told(watch) == [("put", "changed", 20), ("put", "new", 25), ("delete", "gone", 30)]


@pytest.mark.parametrize("why", ["it wants every change", "it began in the past"])
def test_a_watch_that_cannot_get_the_difference_gets_an_error(why: str) -> None:
    harness = Harness()
    if why == "it wants every change":
        watch = harness.watch(conflate=False)
        harness.tell(BEGINNING, (5, "", False), row("a", 5))
    else:
        watch = harness.watch(place=(4, "", False))
        harness.tell((4, "", False), (5, "", False), row("a", 5))
    assert harness.results == [None] and told(watch) == [("put", "a", 5)]
    harness.tell((30, "", True), (30, "", False), row("b", 25))
    with pytest.raises(coord.Compacted) as caught:
        next(watch)
    assert caught.value.revision == 30, "the error lacks the revision to resume from"
    assert (harness.last(), len(harness.subscriptions)) == (Unwatch(1), 0), "the watch was not cancelled at the member"


def test_a_watch_from_a_compacted_revision_fails_to_start() -> None:
    harness = Harness()
    watch = harness.watch(place=(4, "", False))
    harness.tell((30, "", True), (30, "", False), row("b", 25))
    assert [type(result) for result in harness.results] == [coord.Compacted] and told(watch) == []


def test_a_watch_without_initial_events_still_tracks_existing_keys() -> None:
    harness = Harness()
    watch = harness.watch(initial=False)
    harness.tell(BEGINNING, (5, "", False), row("a", 5))
    assert harness.results == [None] and told(watch) == [], "initial events were delivered despite initial=False"
    harness.tell((9, "", True), (9, "", False))
    assert told(watch) == [("delete", "a", 9)]


def test_a_copy_shows_whole_revisions_only() -> None:
    harness = Harness()
    changes: list[int] = []
    mirror = KeyMirror(lambda: changes.append(mirror.copy.revision), lambda error: None)
    harness.subscriptions.watch("p/", BEGINNING, mirror)
    assert mirror.store is None and not mirror.includes(0), "the copy exists before the first update"
    harness.tell(BEGINNING, (3, "", False), row("p/a", 2), row("p/b", 3))
    assert mirror.store is not None and mirror.store.range()[0] == 3 and changes == [3]
    harness.tell((3, "", False), (7, "p/a", False), row("p/a", 7))
    assert [record.revision for _, record in mirror.copy.range()[1]] == [2, 3], "half of a transaction is visible"
    assert mirror.includes(3) and not mirror.includes(7)
    harness.tell((7, "p/a", False), (7, "", False), gone("p/b", 7))
    assert [key for key, _ in mirror.copy.range()[1]] == ["p/a"] and mirror.includes(7)
    harness.tell((7, "", False), (12, "", False))
    assert mirror.includes(12) and mirror.copy.revision == 7, "an empty update did not advance the copy"


def test_only_an_unanswered_request_is_resent() -> None:
    harness = Harness()
    harness.watch()
    harness.subscriptions.to_send(RETRY / 2)
    assert len(harness.said) == 1, "the request was resent too soon"
    assert harness.subscriptions.deadline() == RETRY
    harness.subscriptions.to_send(RETRY)
    assert harness.said == [WatchRequest(1, "", BEGINNING)] * 2
    harness.tell(BEGINNING, (1, "", False))
    assert harness.subscriptions.deadline() == float("inf"), "an answered request would be resent"


def test_an_unreferenced_watch_is_ended() -> None:
    harness = Harness()
    watch = harness.watch()
    harness.tell(BEGINNING, (1, "", False))
    watch.close()
    harness.tell((1, "", False), (2, "", False), row("a", 2))
    assert (harness.last(), len(harness.subscriptions)) == (Unwatch(1), 0)
    harness.tell((1, "", False), (2, "", False), row("a", 2), number=99)
    assert harness.last() == Unwatch(99), "an unknown watch was not cancelled"


def test_a_watch_beyond_the_limit_is_refused() -> None:
    harness = Harness()
    harness.watch()
    harness.subscriptions.shed(Busy("watch", 1, "watches"), harness.now)
    assert [type(result) for result in harness.results] == [coord.QueueFull]
    assert len(harness.subscriptions) == 0


def test_a_started_watch_is_retried_if_the_next_member_reports_the_limit() -> None:
    harness = Harness()
    watch = harness.watch()
    harness.tell(BEGINNING, (1, "", False))
    harness.subscriptions.member_lost()
    harness.subscriptions.to_send(harness.now)
    harness.subscriptions.shed(Busy("watch", 1, "watches"), harness.now)
    harness.said.clear()
    harness.subscriptions.to_send(RETRY)
    assert harness.said == [WatchRequest(1, "", (1, "", False))]
    harness.tell((1, "", False), (2, "", False), row("a", 2))
    assert told(watch) == [("put", "a", 2)]


def test_an_observer_beyond_the_limit_is_refused() -> None:
    harness = Harness()
    ended: list[coord.CoordError] = []
    harness.subscriptions.observe("election:x", lambda leader: None, ended.append)
    harness.subscriptions.to_send(harness.now)
    harness.subscriptions.shed(Busy("watch", 1, "watches"), harness.now)
    assert [type(error) for error in ended] == [coord.QueueFull]
    assert len(harness.subscriptions) == 0


def test_the_end_reaches_current_and_later_watches() -> None:
    harness = Harness()
    watch = harness.watch()
    harness.tell(BEGINNING, (1, "", False))
    ended: list[coord.CoordError] = []
    harness.subscriptions.observe("election:x", lambda sighting: None, ended.append)
    error = coord.ClosedError("stopped")
    harness.subscriptions.end(error)
    with pytest.raises(coord.ClosedError):
        next(watch)
    harness.subscriptions.observe("election:x", lambda sighting: None, ended.append)
    assert ended == [error, error] and len(harness.subscriptions) == 0


def test_leader_changes_are_delivered_in_order() -> None:
    harness = Harness()
    seen: list[Any] = []
    end = harness.subscriptions.observe("election:x", seen.append, lambda error: None)
    harness.subscriptions.to_send(harness.now)
    assert harness.last() == Observe(1, "election:x")
    for index, holder in ((5, None), (7, ("b~0a0b0c0d", 4, b"", 2_000_000_000)), (6, None)):
        harness.subscriptions.on_holder_update(
            HolderUpdate(1, index, holder), lambda function, *arguments: function(*arguments)
        )
    assert seen[0] is None and len(seen) == 2, "an older update was delivered after a newer one"
    assert (seen[1].name, seen[1].token, seen[1].since) == ("b", 4, 2.0), "the owner is not shown by its public name"
    end()
    end()
    assert harness.last() == Unwatch(1) and len(harness.subscriptions) == 0


def test_an_observer_gets_the_leader_of_a_recreated_group() -> None:
    harness = Harness()
    seen: list[Any] = []
    harness.subscriptions.observe("election:x", seen.append, lambda error: None)
    for index, owner in ((50, "old~0a0b0c0d"), (3, "new~0a0b0c0d")):
        harness.subscriptions.to_send(harness.now)
        harness.subscriptions.on_holder_update(
            HolderUpdate(1, index, (owner, index, b"", 0)), lambda function, *arguments: function(*arguments)
        )
        harness.subscriptions.member_lost()
        harness.subscriptions.start_over(goes_back=True)
    assert [leader.name for leader in seen] == ["old", "new"]


def test_a_watch_from_a_revision_gets_an_error_in_a_recovered_group() -> None:
    harness = Harness()
    watch = harness.watch(place=(4, "", False))
    harness.tell((4, "", False), (5, "", False))
    harness.subscriptions.member_lost()
    harness.subscriptions.start_over(goes_back=False)
    harness.tell((30, "", True), (30, "", False), row("b", 25))
    with pytest.raises(coord.Compacted):
        next(watch)
