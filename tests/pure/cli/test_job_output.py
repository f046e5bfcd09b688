"""The times that `coord job ls` and `coord job show` print."""

import pytest

from coord._records.job_attempts import attempts_in
from coord._records.schedule_summary import ScheduleSummary
from coord._reporting.job_status import JobStatus
from coord.cli.jobs import job_output


@pytest.mark.parametrize(
    ("state", "tz", "shown"),
    [
        ("failing", "UTC", "at 1040"),
        ("running", "UTC", "at 1040"),
        ("paused", "UTC", "after the pause"),
        ("overdue", "UTC", "at 1020"),
        ("failing", "Unknown/Zone", "at 1020"),
    ],
)
def test_the_next_due_time_and_the_retry(monkeypatch, state, tz, shown):
    monkeypatch.setattr(job_output, "timestamp", lambda: 1037.0)
    monkeypatch.setattr(job_output, "zoned_time", "at {:.0f}".format)
    record = {"state": "failed", "tries": 1, "by": "a", "began": 1030.0, "ended": 1031.0, "retry": 60.0}
    job = JobStatus(state, ScheduleSummary("j", 10, tz, 1020, 17, 0), attempts=attempts_in("coord/once/j/k", record))
    text = "\n".join(job_output.job_lines("j", job))
    assert f"next:      {shown}" in text and shown in job_output.job_table({"j": job})[1]
    assert ("not before at 1091" in text) == (state == "failing")


@pytest.mark.parametrize(("overdue", "retry"), [(0, "none, because"), (17, "not before")])
def test_a_manual_run_is_retried_only_if_the_schedule_needs_it(overdue, retry):
    record = {"state": "failed", "tries": 1, "by": "a", "began": 1030.0, "ended": 1031.0, "retry": 60.0}
    attempts = attempts_in("coord/once/j/k", record | {"triggered_by": "ada"})
    job = JobStatus("failing", ScheduleSummary("j", 10, "UTC", 1020, overdue, 0), attempts=attempts)
    assert f"retry:     {retry}" in "\n".join(job_output.job_lines("j", job))
