"""The checkers of the schedule campaign detect each kind of violation, and exempt only the worker that had a fault."""

import pytest

from real.campaigns.schedules.journal import check, missed
from real.jobs.schedules.driver import Event


def journal(text: str) -> list[Event]:
    """Parse events of the form `KIND DUE PID`. Each happens at its due time, except for the kind `early`."""
    rows = [line.split() for line in text.split(", ")]
    return [
        Event(kind.replace("early", "start"), float(due), float(due) - (kind == "early"), int(pid))
        for kind, due, pid in rows
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("early 1 1, end 1 1", "early"),
        ("start 1 1, start 2 2, end 2 2, end 1 1", "overlapped"),
        ("start 1 1, killed 1 3, start 2 2, end 2 2", "overlapped"),
        ("start 1 1, end 1 1, start 1 2, end 1 2", "twice"),
        ("start 1 1, end 1 1, start 2 1, killed 2 1, start 1 2, end 1 2", "twice"),
        ("start 1 1, fault 1 1", "cut off"),
    ],
)
def test_a_violation_is_found(text: str, message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        check(journal(text))


def test_a_killed_run_may_be_repeated() -> None:
    check(journal("start 1 1, killed 1 1, start 1 2, end 1 2"))


def test_only_a_fault_explains_a_missed_due_time() -> None:
    assert missed(journal("end 1 1, end 3 1, fault 4 1, end 6 2, recovered 6 1, end 8 2"), 1) == ([4, 5], [2, 7])
