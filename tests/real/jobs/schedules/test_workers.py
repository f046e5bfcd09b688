"""Schedules in real worker processes. `python -m benchmarks.schedules` runs the long forms and measures the times."""

import os
import signal

import pytest

from real.jobs.schedules.driver import ScheduleDriver
from support.waiting import until

#: With these timeouts, load cannot expire a session or fail a call. Either could cause a legitimate second run.
STEADY = {"session_ttl": 300.0, "default_timeout": 60.0}
#: The workers on each machine, and the options. Only a worker on another machine must wait for the session to expire.
KILLS = {
    "same-machine": ([2], STEADY),
    "other-machine": ([1, 1, 1], {**STEADY, "heartbeat": 0.05, "election_timeout": (0.3, 0.6), "session_ttl": 2.0}),
}


@pytest.mark.parametrize(
    ("kind", "machines"),
    [
        pytest.param("processes", [2, 1, 1], marks=pytest.mark.slow),
        pytest.param("uvicorn", [4], marks=pytest.mark.slow),
        pytest.param("gunicorn", [2], marks=pytest.mark.slow),
        ("gunicorn-preload", [2, 2, 2]),
        pytest.param("etcd", [3], marks=pytest.mark.slow),
    ],
    ids=lambda value: value if isinstance(value, str) else f"{sum(value)}-workers",
)
def test_workers_share_the_runs_without_duplicates_or_overlaps(harness, kind, machines):
    driver = ScheduleDriver(harness, kind, machines, options=STEADY)
    driver.start()
    driver.prolong_next_run(1.3)  # The other workers reach the next due time during this run.
    (slow,) = until(lambda: driver.events("prolonged"), "the long run")
    until(lambda: any(end.due > slow.due for end in driver.events("end")), "a run after the long one")
    masters = {program.pid for program in driver.programs} if kind == "gunicorn-preload" else set()
    last = driver.events("end")[-1]
    assert last.pid not in masters
    os.kill(last.pid, signal.SIGTERM)  # The preferred worker would otherwise perform every run.
    until(lambda: driver.events("end")[-1].pid != last.pid, "a run in another worker")
    log = driver.log()
    driver.stop()
    assert not driver.duplicates(), f"due times ran twice: {driver.events('start')}"
    assert not driver.overlaps(), f"runs overlapped: {driver.events('start', 'end')}"
    assert not [start for start in driver.events("start") if start.time < start.due], "a run started early"
    assert "Traceback" not in log


@pytest.mark.parametrize("where", ["same-machine", pytest.param("other-machine", marks=pytest.mark.slow)])
def test_another_worker_completes_a_killed_run(harness, where):
    machines, options = KILLS[where]
    driver = ScheduleDriver(harness, "processes", machines, options=options, overdue=True)
    due = driver.start_and_kill_first_run()
    assert driver.wait_for_record("done").tries >= 2
    assert {end.due for end in driver.events("end")} == {due}


def test_a_killed_run_is_not_repeated_with_one_attempt(harness):
    driver = ScheduleDriver(harness, "processes", [2], options=STEADY, schedule={"attempts": 1}, overdue=True)
    driver.start_and_kill_first_run()
    until(lambda: driver.duplicates() or "was abandoned" in driver.log(), "the other worker to give up")
    assert not driver.duplicates(), f"the run was repeated: {driver.events('start')}"
