"""Schedules in real worker processes. `python -m benchmarks.schedules` runs the long forms and measures the times."""

from __future__ import annotations

import os
import signal

import pytest

from real.jobs.schedules.fleet import Fleet

#: A busy machine neither ends a session nor fails a call. Either could cause a legitimate second run.
STEADY = {"session_ttl": 300.0, "default_timeout": 60.0}
#: The workers on each machine, and the options. Only a worker on another machine has to wait for the session's end.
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
def test_workers_share_the_runs_without_duplicates_or_overlaps(kind, machines):
    with Fleet(kind, machines, options=STEADY) as fleet:
        fleet.start()
        fleet.prolong_next_run(1.3)  # The other workers reach the next due time during this run.
        (slow,) = fleet.wait(lambda: fleet.events("prolonged"), "the long run")
        fleet.wait(lambda: any(end.due > slow.due for end in fleet.events("end")), "a run after the long one")
        masters, last = fleet.server_pids() if kind == "gunicorn-preload" else set(), fleet.events("end")[-1]
        assert last.pid not in masters
        os.kill(last.pid, signal.SIGTERM)  # The preferred worker would otherwise perform every run.
        fleet.wait(lambda: fleet.events("end")[-1].pid != last.pid, "a run in another worker")
        log = fleet.log()
        fleet.stop()
        assert not fleet.duplicates(), f"due times ran twice: {fleet.events('start')}"
        assert not fleet.overlaps(), f"runs overlapped: {fleet.events('start', 'end')}"
        assert not [start for start in fleet.events("start") if start.time < start.due], "a run started early"
        assert "Traceback" not in log


@pytest.mark.parametrize("where", ["same-machine", pytest.param("other-machine", marks=pytest.mark.slow)])
def test_another_worker_completes_a_killed_run(where):
    machines, options = KILLS[where]
    with Fleet("processes", machines, options=options, overdue=True) as fleet:
        due = fleet.start_and_kill_first_run()
        assert fleet.wait_for_record("done").tries >= 2
        assert {end.due for end in fleet.events("end")} == {due}


def test_a_killed_run_is_not_repeated_with_one_attempt():
    with Fleet("processes", [2], options=STEADY, schedule={"attempts": 1}, overdue=True) as fleet:
        fleet.start_and_kill_first_run()
        fleet.wait(lambda: fleet.duplicates() or "was abandoned" in fleet.log(), "the other worker to give up")
        assert not fleet.duplicates(), f"the run was repeated: {fleet.events('start')}"
