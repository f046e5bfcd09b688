"""The checker of the fault runs accepts a correct history, and rejects each kind of violation."""

import copy
from collections.abc import Callable
from typing import Any

import pytest

from coord.testing.history import HistoryViolation
from coord.testing.linearizability import UNDECIDED, Judgement
from real.campaigns.faults import checker, second_opinion
from real.campaigns.faults.checker import Alone
from real.campaigns.faults.record import CONFLICT, OK, REFUSED, UNKNOWN, Call, Event, Recorded, Role, Watched


def call(process: str, op: str, invoked: float, returned: float, outcome: str = OK, **more: Any) -> Call:
    answer = more.pop("answer", {})
    return Call(process, f"{process} client", op, invoked, more, outcome, returned, answer)


@pytest.fixture
def good() -> Recorded:
    """`x` is "one" at revision 5, "two" at 7, and deleted at 9. An unacknowledged write of `y` took effect at 8."""
    writes = [
        call("a/1", "put", 1.0, 2.0, key="x", value="one", answer={"revision": 5}),
        call("b/1", "cas", 3.0, 4.0, key="x", value="two", expected=5, answer={"revision": 7}),
        call("a/1", "transaction", 4.0, float("inf"), UNKNOWN, puts={"y": "three"}, requires={}),
        call("b/1", "delete", 6.0, 7.0, key="x", answer={"revision": 9}),
        call("b/1", "put", 6.0, 7.0, REFUSED, key="y", value="never"),
        call("a/1", "cas", 4.5, 5.5, CONFLICT, key="x", value="no", expected=5, answer={"revision": 7, "value": "two"}),
    ]
    reads = [
        call("a/1", "read", 4.5, 4.6, key="x", answer={"value": "two", "revision": 7}),
        call("a/1", "look", 2.1, 2.2, key="x", answer={"value": "one", "revision": 5}),
        call("a/1", "look", 4.7, 4.8, key="x", answer={"value": "two", "revision": 7}),
        call("a/1", "read", 8.0, 8.1, key="x", answer={"value": None, "revision": 0}),
    ]
    events = [
        Event("x", "one", 5, 2.0),
        Event("x", "two", 7, 4.0),
        Event("y", "three", 8, 5.0),
        Event("x", None, 9, 7.0),
    ]
    watches = [Watched("a/1 watch", 1, events), Watched("b/1 watch", 1, list(events))]
    return Recorded([*writes, *reads], watches, [Role("a", 0.5, "leader", 1), Role("b", 5.5, "leader", 2)])


END = {"y": ["three", 8]}


def test_a_correct_history_is_accepted(good: Recorded) -> None:
    checked = checker.check_all(good)
    assert checked == {
        "changes": 4,
        "writes": 3,
        "order": 3,
        "reads": 2,
        "conflicts": 1,
        "local reads": 2,
        "watched": 8,
        "terms": 2,
    }
    assert checker.check_end(good, [END, END]) == 1
    assert second_opinion.check_shared(good) == {"searched": 6, "by revision": 10, "watched too": 8}


def change(position: int, **values: Any) -> Callable[[Recorded], None]:
    """Return a function that sets `values` in the request or the response of the call at `position`."""

    def do(recorded: Recorded) -> None:
        one = recorded.calls[position]
        for name, value in values.items():
            if name in ("invoked", "returned", "outcome"):
                setattr(one, name, value)
            elif name in one.asked and name not in one.answer:
                one.asked[name] = value
            else:
                one.answer[name] = value

    return do


def forget(watch: int, event: int) -> Callable[[Recorded], None]:
    def do(recorded: Recorded) -> None:
        recorded.watches[watch].events.pop(event)

    return do


def swap_events(recorded: Recorded) -> None:
    events = recorded.watches[0].events
    events[0], events[1] = events[1], events[0]


def tell_twice(recorded: Recorded) -> None:
    recorded.watches[0].events.insert(1, recorded.watches[0].events[0])


def tell_another_value(recorded: Recorded) -> None:
    recorded.watches[0].events[2] = Event("y", "else", 8, 5.0)


def never_deleted(recorded: Recorded) -> None:
    for watched in recorded.watches:
        watched.events.pop()
    recorded.calls.pop(3)


def both_lead(recorded: Recorded) -> None:
    recorded.roles.append(Role("c", 6.0, "leader", 2))


@pytest.mark.parametrize(
    ("spoil", "why"),
    [
        (change(3, revision=6), "after 7 was acknowledged"),
        (change(0, revision=6), "acknowledged at 6 and happened at 5"),
        (change(0, outcome=REFUSED), "got refused, so the write must have no effect"),
        (change(2, puts={"y": "else"}), "which nobody wrote"),
        (change(1, expected=4), "expecting x at 4; it was at 5"),
        (change(2, puts={"y": "three", "z": "four"}), "only part of"),
        (change(4, value="two"), "written once"),
        (change(5, revision=5, value="one"), "was at the expected revision"),
        (never_deleted, "nobody had deleted it"),
        (change(6, revision=5, value="one"), "found x at 5 after 7"),
        (change(6, revision=6, value="one"), "which is not in the history"),
        (change(6, invoked=0.1, returned=0.2), "before it was written"),
        (change(8, revision=5, value="one"), "found x at 5 after 7"),
        (change(9, revision=7, value="two"), "found x at 7 after 9"),
        (forget(0, 2), "never delivered"),
        (swap_events, "delivered revision 5 after 7"),
        (tell_twice, "twice"),
        (tell_another_value, "else"),
        (both_lead, "all led in term 2"),
    ],
)
def test_each_violation_is_rejected(good: Recorded, spoil: Callable[[Recorded], None], why: str) -> None:
    spoiled = copy.deepcopy(good)
    spoil(spoiled)
    with pytest.raises(AssertionError, match=why):
        checker.check_all(spoiled)


@pytest.mark.parametrize(
    ("ends", "why"),
    [
        ([], "no member is left"),
        ([END, {}], "final states differ"),
        ([{"y": ["else", 8]}], "which is not in the history"),
        ([{**END, "x": ["two", 7]}], "its last change is at 9"),
    ],
)
def test_a_wrong_final_state_is_rejected(good: Recorded, ends: list[dict[str, list[Any]]], why: str) -> None:
    with pytest.raises(AssertionError, match=why):
        checker.check_end(good, ends)


@pytest.mark.parametrize(
    "spoil",
    [
        change(1, expected=4),
        change(5, revision=5, value="one"),
        change(6, revision=5, value="one"),
        change(9, revision=7, value="two"),
        change(8, revision=5, value="one"),
        forget(0, 2),
        swap_events,
        tell_twice,
    ],
)
def test_the_second_checker_also_rejects_violations(good: Recorded, spoil: Callable[[Recorded], None]) -> None:
    spoil(good)
    with pytest.raises(HistoryViolation):
        second_opinion.check_shared(good)


def test_a_watch_gap_caused_by_a_snapshot_is_distinguished_from_a_lost_event(good: Recorded) -> None:
    """A delete that a watch derives from a snapshot has the snapshot's revision, so it is not a separate change."""
    events = good.watches[0].events
    events[1:] = [Event("y", "three", 8, 5.0, True), Event("x", None, 10, 7.0, True)]
    assert checker.check_all(good)["changes"] == 4
    with pytest.raises(AssertionError, match="a/1 watch never delivered 2 changes, and reported no gap"):
        checker.check_gaps(good)
    events[0] = Event("y", "three", 8, 5.0)
    del events[1]
    with pytest.raises(AssertionError, match="never delivered"):
        checker.check_all(good)


def test_a_lost_acknowledged_write_is_detected(good: Recorded) -> None:
    good.calls.append(call("a/1", "put", 8.0, 9.0, key="z", value="last", answer={"revision": 12}))
    with pytest.raises(AssertionError, match="z: its last change is at 12, and it ends at 0"):
        checker.check_end(good, [END])


def test_a_member_without_a_majority_must_not_answer(good: Recorded) -> None:
    """Only a call that both starts and returns during the partition is a violation."""
    assert checker.check_alone(good, [Alone("b", 3.5, 5.9), Alone("b", 6.0, 6.9), Alone("a", 9.0, 9.9)]) == 2
    with pytest.raises(AssertionError, match="b could reach no majority, but completed a call"):
        checker.check_alone(good, [Alone("b", 2.9, 4.1)])


def test_an_undecided_search_counts_as_not_searched(good: Recorded, monkeypatch: pytest.MonkeyPatch) -> None:
    assert second_opinion.check_shared(good)["searched"]
    monkeypatch.setattr(second_opinion, "check_config", lambda operations: Judgement(UNDECIDED, ("x",), checked=9))
    assert second_opinion.check_shared(good)["searched"] == 0
