"""A schedule set is reported as one job, with at most one problem."""

import math

import pytest

from coord._consensus.names import item_job, slots_job
from coord._records.job_pause import Pause
from coord._records.job_summary import JobSummary
from coord._records.schedule_summary import StoredSchedule
from coord._records.set_summary import TROUBLED_MAX, fold, summarize_sets
from coord._reporting.facts import Facts
from coord._reporting.job_status import with_states
from coord._reporting.rows import Rows
from coord._reporting.work_problems import work_problems

DUE = 10_000
A = item_job("s", "a")


def item(name=A, period=3600, grace=math.inf):
    return StoredSchedule(name, 3600, "UTC", DUE, 0, DUE + period, grace=grace)


def run(name, after, state="running", failures=0):
    return JobSummary(name, 0, failures, "k", state, 1, "w", DUE + after, None, "")


def problems(sets, now, serving=(("coord/serving/w", ["s/set"]),)):
    jobs = with_states({}, [], fold([], [], [], sets, now).schedules, serving, now, sets.values())
    return [problem.kind for problem in work_problems(Facts(locks=Rows([{"name": "once:s/!/slots"}], 1), jobs=jobs))]


@pytest.mark.parametrize(
    ("stored", "jobs", "pauses", "after", "state"),
    [
        (item(), [], [], -1, "scheduled"),
        (item(), [], [], 29, "waiting"),
        (item(), [], [], 31, "overdue"),
        (item(), [run(slots_job("s"), 2900)], [], 3000, "waiting"),
        (item(), [run(slots_job("s"), 0)], [], 601, "overdue"),
        (item(), [run(slots_job("s"), 3600)], [], 3601, "overdue"),
        (item(period=math.inf, grace=60), [run(slots_job("s"), 60)], [], 61, "overdue"),
        (item(), [run(A, 3000)], [], 4000, "running"),
        (item(), [run(A, 0, "failed", 1)], [], 1, "failing"),
        (item(), [run(A, 0, "failed", 1)], [Pause(A, "", "", 0, None, None)], 9000, "paused"),
        (item(), [], [Pause("s", "", "", 0, None, None)], 9000, "paused"),
        (item(), [], [Pause("s", "", "", 0, None, DUE + 8990, "me")], 9000, "waiting"),
    ],
)
def test_the_state_of_an_item(stored, jobs, pauses, after, state):
    now = DUE + after
    sets = summarize_sets([stored], jobs, pauses, now)
    is_bad = state in ("failing", "overdue")
    assert sets["s"].items[A].state == state
    assert bool(sets["s"].schedule(now).overdue) == is_bad
    assert problems(sets, now) == ([state] if is_bad else [])
    assert summarize_sets([stored], jobs, pauses, min(sets["s"].valid_until - 0.5, 1e9)) == sets


def test_many_items_are_one_problem():
    sets = summarize_sets([item(item_job("s", str(n))) for n in range(50)], [], [], DUE + 99)
    assert len(sets["s"].troubled) == TROUBLED_MAX
    assert problems(sets, DUE + 99) == ["overdue"]
    assert problems(sets, DUE + 99, serving=()) == ["unserved"]


def test_the_run_of_a_removed_item_leaves_no_entry():
    jobs = [run(A, 0), run(slots_job("s"), 0)]
    assert not any(fold(jobs, [], [], summarize_sets([], jobs, [], DUE), DUE))
