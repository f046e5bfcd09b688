"""A long traceback is stored as whole lines."""

import traceback
from collections.abc import Callable

import pytest

from coord._features.stacks import traceback_of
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


def calling(file: str, name: str, then: Callable[[], object]) -> Callable[[], object]:
    """Return a function that calls `then`, and appears to be defined in `file`."""
    scope = {"then": then}
    exec(compile(f"def {name}():\n    then()", file, "exec"), scope)
    return scope[name]


@pytest.mark.parametrize("application", ["/srv/shop/jobs.py", "/venv/lib/site-packages/shop/jobs.py"])
def test_the_frames_of_libraries_are_omitted_first(application: str) -> None:
    def through_library(call: Callable[[], object]) -> Callable[[], object]:
        for number in range(30):
            call = calling("/venv/lib/site-packages/orm/engine.py", f"step_{number}", call)
        return call

    query = calling(application, "read_partners", through_library(lambda: 1 / 0))
    with pytest.raises(ZeroDivisionError) as raised:
        calling(application, "nightly", through_library(query))()
    error = raised.value.with_traceback(raised.tb.tb_next)
    stored = stored_traceback(traceback_of(error))
    assert len(stored) <= TRACEBACK_LENGTH_MAX and "[...]" not in stored
    assert "in nightly\n  [library frames omitted]\n" in stored
    assert "in read_partners\n  [library frames omitted]\n" in stored
    assert "in step_0\n" in stored, "the innermost frames still fit"


def test_an_installed_application_keeps_its_failing_line_below_a_library_s_decorator() -> None:
    call = lambda: 1 / 0  # noqa: E731
    for number in range(60):
        call = calling("/venv/lib/site-packages/orm/engine.py", f"step_{number}", call)
    job = calling("/venv/lib/site-packages/shop/jobs.py", "nightly", call)
    with pytest.raises(ZeroDivisionError) as raised:
        calling("/venv/lib/site-packages/tracing/spans.py", "wrapper", job)()
    assert "in nightly\n" in stored_traceback(traceback_of(raised.value.with_traceback(raised.tb.tb_next)))
