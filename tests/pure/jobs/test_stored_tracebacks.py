"""A long traceback is stored as whole lines."""

from __future__ import annotations

import traceback

from coord._features.jobs.stacks import traceback_of
from coord._records.job_attempts import TRACEBACK_LENGTH_MAX, stored_traceback


def test_only_whole_lines_are_omitted() -> None:
    error = OSError("the cause")
    for number in range(20):
        cause = error
        error = OSError("\n".join(f"line {line} of the message of error {number}" for line in range(40)))
        error.__cause__ = cause
        whole = "".join(traceback.format_exception(error)).splitlines()
        stored = stored_traceback(traceback_of(error))
        assert len(stored) <= TRACEBACK_LENGTH_MAX
        assert set(stored.splitlines()) <= {*whole, "[...]"}
        assert stored.startswith(whole[0]) and stored.endswith(whole[-1] + "\n")


def test_a_line_that_cannot_fit_keeps_both_ends() -> None:
    stored = stored_traceback(f"start{'x' * 5000}end\n")
    assert stored.startswith("start") and stored.endswith("end\n") and len(stored) <= TRACEBACK_LENGTH_MAX
