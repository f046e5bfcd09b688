"""The checkers of the membership campaigns accept correct runs, and reject each kind of violation."""

import copy
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from real.campaigns.membership.checker import check_counter, check_guests
from real.campaigns.membership.harness import Action
from real.campaigns.membership.service import Failure, check_failures, check_kept, longest_gap, read_failures

ACTIONS = [
    Action("add d", 0.0, False, ended=5.0),
    Action("kill -9 of a", 10.0, True, "a", ended=12.0),
    Action("remove b", 20.0, True, ended=21.0),
]


def failure(where: str, error: str, began: float, at: float) -> Failure:
    return Failure(where, error, "why", began, at)


def test_failures_explained_by_an_action_are_accepted() -> None:
    failures = [
        failure("c", "OutcomeUnknown", 9.0, 10.5),
        failure("w.1", "OutcomeUnknown", 20.5, 30.0),
        failure("b", "IdentityError", 22.0, 22.0),
        failure("a", "ClosedError", 11.0, 11.0),
    ]
    assert check_failures(failures, ACTIONS, gone="b") == {"OutcomeUnknown": 2, "IdentityError": 1, "ClosedError": 1}


@pytest.mark.parametrize(
    "bad",
    [
        failure("c", "Unavailable", 10.5, 11.0),
        failure("c", "OutcomeUnknown", 2.0, 4.0),
        failure("c", "OutcomeUnknown", 13.0, 19.0),
        failure("c", "IdentityError", 20.5, 20.6),
        failure("a", "ClosedError", 13.0, 13.0),
        failure("b", "StorageError", 22.0, 22.0),
    ],
    ids=lambda one: f"{one.error} of {one.where} at {one.began}",
)
def test_unexplained_failures_are_rejected(bad: Failure) -> None:
    with pytest.raises(AssertionError, match=r"a write failed|without a disruption"):
        check_failures([bad], ACTIONS, gone="b")


def test_an_election_explains_an_unknown_outcome() -> None:
    """On a busy machine, the leader can change without any injected fault."""
    unknown = failure("c", "OutcomeUnknown", 2.0, 4.0)
    assert check_failures([unknown], ACTIONS, "b", elected=[1.0, 3.0]) == {"OutcomeUnknown": 1}
    with pytest.raises(AssertionError, match="without a disruption"):
        check_failures([unknown], ACTIONS, "b", elected=[1.0, 4.5])


def test_the_longest_gap_is_reported_with_its_actions() -> None:
    gap = longest_gap([1.0, 9.5, 2.0, 12.5, 3.0], ACTIONS)
    assert (gap.seconds, gap.began, gap.meanwhile) == (6.5, 3.0, ("add d",))
    assert longest_gap([9.0, 10.5, 19.5, 20.5], ACTIONS).meanwhile == ("kill -9 of a",)
    assert longest_gap([1.0], ACTIONS).seconds == 0.0
    assert str(longest_gap([13.0, 14.0], ACTIONS)) == "1000 ms, during: nothing"


def test_failures_are_read_except_for_a_truncated_line(tmp_path: Path) -> None:
    line = {"error": "Unavailable", "text": "no", "began": 1.0, "at": 2.0}
    (tmp_path / "w.0-001.history.errors").write_text(json.dumps(line) + "\n" + json.dumps(line)[:9])
    assert read_failures(tmp_path.glob("*.errors")) == [Failure("w.0", "Unavailable", "no", 1.0, 2.0)]


# ---------------------------------------------------------------------------------------------------------------------
# Campaigns with many clients.


def guest(number: int) -> dict[str, Any]:
    return {
        "name": f"guest-{number}",
        "lock": f"crowd/{number}",
        "token": 100 + number,
        "held": True,
        "lost": [],
        "same session": True,
        "states": {"JEOPARDY": 1, "VALID": 1},
        "newest": 7,
        "events": 7,
        "gaps": [],
        "watching": True,
    }


REPORTS = [guest(0), guest(1)]
HOLDERS = {"crowd/0": [["guest-0", 100]], "crowd/1": [["guest-1", 101]]}


def test_correct_client_reports_are_accepted() -> None:
    check_kept(REPORTS, HOLDERS, 7)
    seen = check_guests(REPORTS, HOLDERS, repeats=0)
    assert (seen["guests"], seen["events"], seen["JEOPARDY"]) == (2, 14, 2)
    reports = copy.deepcopy(REPORTS)
    reports[0]["gaps"] = [[3, 3]]
    assert check_guests(reports, HOLDERS, repeats=1)["guests"] == 2


def put(name: str, value: Any) -> Callable[[list[dict[str, Any]], dict[str, Any]], None]:
    def do(reports: list[dict[str, Any]], holders: dict[str, Any]) -> None:
        reports[1][name] = value

    return do


def another_holds(reports: list[dict[str, Any]], holders: dict[str, Any]) -> None:
    holders["crowd/1"] = [["guest-0", 101]]


def nobody_holds(reports: list[dict[str, Any]], holders: dict[str, Any]) -> None:
    holders["crowd/1"] = []


def a_newer_token(reports: list[dict[str, Any]], holders: dict[str, Any]) -> None:
    holders["crowd/1"] = [["guest-1", 200]]


@pytest.mark.parametrize(
    ("harm", "says"),
    [
        (put("token", 100), "same token"),
        (put("gaps", [[3, 5]]), "skipped values"),
        (put("gaps", [[3, 3]]), "repeated values"),
        (another_holds, "is held by"),
        (a_newer_token, "is held by"),
    ],
)
def test_inconsistent_client_reports_are_rejected(
    harm: Callable[[list[dict[str, Any]], dict[str, Any]], None], says: str
) -> None:
    reports, holders = copy.deepcopy(REPORTS), copy.deepcopy(HOLDERS)
    harm(reports, holders)
    with pytest.raises(AssertionError, match=says):
        check_guests(reports, holders, repeats=0)


@pytest.mark.parametrize(
    ("harm", "says"),
    [
        (put("same session", False), "lost its session"),
        (put("states", {"EXPIRED": 1}), "lost its session"),
        (put("held", False), "lost their locks"),
        (put("lost", ["expired"]), "lost their locks"),
        (put("newest", 6), "is at 6 of 7"),
        (put("watching", False), "has ended"),
        (nobody_holds, "lost their locks"),
    ],
)
def test_a_client_that_lost_its_session_lock_or_watch_is_reported(
    harm: Callable[[list[dict[str, Any]], dict[str, Any]], None], says: str
) -> None:
    reports, holders = copy.deepcopy(REPORTS), copy.deepcopy(HOLDERS)
    harm(reports, holders)
    with pytest.raises(AssertionError, match=says):
        check_kept(reports, holders, 7)


def test_a_counter_includes_acknowledged_increments_and_may_include_unknown_ones() -> None:
    added = [{"ok": 3, "OutcomeUnknown": 1}, {"ok": 2, "Unavailable": 4}]
    assert [check_counter(value, added) for value in (5, 6)] == [5, 6]
    for wrong in (4, 7):
        with pytest.raises(AssertionError, match="the counter is"):
            check_counter(wrong, added)
