"""The text of a `coord.Problem`."""

import pytest

import coord


@pytest.mark.parametrize(
    ("text", "remedy", "expected"),
    [
        ("It is late.", "Check the logs.", "It is late. Check the logs."),
        ("It failed: KeyError", "Check the logs.", "It failed: KeyError. Check the logs."),
        ("Paused by ann: one\ntwo", "", "Paused by ann: one two"),
    ],
)
def test_a_problem_is_one_readable_line(text, remedy, expected):
    assert str(coord.Problem("failing", "report", text, remedy, "warning", "group")) == f"failing: report: {expected}"
