"""Only a few jobs that are due together run at once, as each may need a database connection. No run is lost."""

import pytest

from coord._extensions.jobs import crowding
from coord._extensions.jobs.timer import Timer
from simulated.jobs.deployment import HOUR, NOON

JOBS = 9
LIMIT = 6


def declare_crowd(site, monkeypatch, seconds, **options):
    """Declare jobs whose end reaches the timer after `seconds`. Virtual threads share a stack, so few can sleep."""
    on_end = Timer.on_end

    def end_later(timer, name, finding):
        is_long = name != "tick" and timer._checks[name].has_run
        timer._loop.later(seconds if is_long else 0, lambda: on_end(timer, name, finding))

    monkeypatch.setattr(Timer, "on_end", end_later)
    monkeypatch.setattr(crowding, "_RUNS_MAX", LIMIT)
    for number in range(JOBS):
        site.declare(HOUR, name=f"tenant/{number}", **options)


@pytest.mark.parametrize("members", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_jobs_that_are_due_together_take_turns(deploy, monkeypatch, members):
    with deploy(NOON - 5, members=members) as site:
        declare_crowd(site, monkeypatch, 2)
        site.run_until(NOON + 10)
        assert len({run.name for run in site.runs}) == len(site.runs) == JOBS
        assert max(sum(other.began <= run.began < other.began + 2 for other in site.runs) for run in site.runs) <= LIMIT


@pytest.mark.parametrize(("grace", "latest"), [(None, 62), (10, 5)])
def test_long_runs_do_not_make_other_jobs_miss_a_run(deploy, monkeypatch, grace, latest):
    with deploy(NOON - 5, members=1) as site:
        declare_crowd(site, monkeypatch, HOUR, grace=grace)
        site.declare(2, name="tick")
        site.run_until(NOON + latest)
        assert sum(run.name != "tick" for run in site.runs) == JOBS
        assert set(site.dues("tick")) >= {NOON + second for second in range(0, latest, 2)}


def test_a_postponed_run_leaves_time_for_its_retry(deploy, monkeypatch):
    with deploy(NOON - 5, members=1) as site:
        declare_crowd(site, monkeypatch, HOUR, grace=66)  # the default retry delay is 60 s
        site.run_until(NOON + 3)
        assert len(site.runs) == JOBS
