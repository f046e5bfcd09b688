"""Each check of the table of promises accepts a correct journal and rejects a wrong one."""

import pytest

from real.promises import checker
from real.promises.journal import ROWS, Entry, History

STARTED = "0 old started, 1 old row"
COMPLETED = ", ".join(["20 new started", *["21 new row"] * ROWS])


def history_of(text: str) -> History:
    """Parse entries of the form "TIME HOST EVENT". Each host has one run. The fault lasts from 2 s to 30 s."""
    entries = [Entry(2, "", "fault"), Entry(30, "", "healed")]
    for at, host, event in map(str.split, f"{STARTED}, {text}".split(",")):
        entries.append(Entry(float(at), host, event, "work", host))
    return History(entries)


@pytest.mark.parametrize(
    ("check", "correct", "wrong"),
    [
        (checker.told_before_successor, "19 old told, 20 new started", "20 new started, 21 old told"),
        (checker.told_before_successor, "19 old ended, 20 new started", "20 new started"),
        (checker.told_before_successor, "9 old told, 20 new started", "9 old told, 20 new started, 21 third started"),
        (checker.told_soon_after_successor, "20 new started, 21 old told", "20 new started, 26 old told"),
        (checker.told_soon_after_healing, "20 new started, 31 old told", "20 new started, 36 old told"),
        (checker.told_eventually, "20 new started, 90 old told", "20 new started"),
        (checker.ended_before_successor, "19 old ended, 20 new started", "19 old told, 20 new started, 21 old ended"),
        (checker.done_means_complete, f"{COMPLETED}, 22 new done", "9 old ended, 10 old done"),
        (checker.done_means_complete, f"{COMPLETED}, 22 old done", f"10 old done, {COMPLETED}"),
        (checker.job_resumes, f"{COMPLETED}, 22 new done", COMPLETED),
        (checker.work_resumes, COMPLETED, "20 new started, 21 new row"),
        (checker.work_resumes, COMPLETED, f"{COMPLETED}, 22 third started"),
        (checker.undisturbed, "9 old ended", "9 old ended, 20 new started"),
        (checker.undisturbed, "9 old row", "9 old told"),
    ],
)
def test_a_check_rejects_only_the_wrong_journal(check, correct: str, wrong: str) -> None:
    assert not list(check(history_of(correct), "work"))
    assert list(check(history_of(wrong), "work"))


def test_the_rows_of_two_unfinished_runs_do_not_add_up() -> None:
    history = history_of(", ".join(["20 new started", *["21 new row"] * (ROWS - 1), "22 new done"]))
    assert list(checker.done_means_complete(history, "work")) == [f"done after {ROWS - 1} of {ROWS} rows"]


def test_an_unexpected_error_is_reported() -> None:
    assert not checker.unexpected_errors(history_of("9 old told"))
    assert checker.unexpected_errors(history_of("9 old error"))
