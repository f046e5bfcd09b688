"""No report blames the application for a state whose cause it knows, and all reports give the same reasons."""

import re
from dataclasses import replace

import pytest

import coord
import coord.testing
from coord._backends.metric_readers import MemberReader
from coord._extensions.jobs.listing import list_jobs
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._member.replica import member_of
from coord._records.schedule_summary import ScheduleSummary
from coord._reporting.facts import Facts, facts_in, report_fields
from coord._reporting.job_status import JobStatus
from coord._reporting.monitor import ProblemMonitor
from coord._reporting.problems import find_problems, find_unchecked
from coord._reporting.state_report import work_facts
from coord._reporting.survey_problems import clock_error
from simulated.jobs.deployment import DAY, NOON, Deployment
from simulated.jobs.set_items import declare
from simulated.jobs.shortcuts import fail
from simulated.reporting.surveyed import Surveyed

pytestmark = pytest.mark.quick

LATE = {"report": JobStatus("overdue", ScheduleSummary("report", 5, "UTC", 1000, 15, 0, 5), workers=["a"])}


def kinds(facts):
    return [problem.kind for problem in find_problems(facts)]


def monitor_of(node):
    (monitor,) = (task for task in caller_of(node).loop.periodic_tasks if isinstance(task, ProblemMonitor))
    return monitor


@pytest.fixture
def site():
    with coord.testing.Group(virtual=True) as group:
        yield Surveyed(group)


@pytest.mark.parametrize(
    ("cause", "kind"),
    [({}, "overdue"), ({"moved_to": "etcd://new"}, "moved"), ({"grant_delay": 20.0}, "delayed")],
)
def test_a_group_that_starts_no_job_does_not_blame_the_workers(cause, kind):
    assert kinds(Facts(jobs=LATE, **cause)) == [kind]


def test_a_full_disk_hides_a_late_job_in_the_report_and_in_the_metric(site):
    members = site.facts(site.leader)
    monitor = monitor_of(site.group[site.leader])
    monitor._facts = lambda: members
    monitor._find_work_problems = lambda: find_problems(Facts(jobs=LATE))
    counters = site.replica(site.leader).counters
    site.advance(11)
    monitor()
    assert counters.problems["overdue"] == 1

    members["assessment"]["tolerance"] = -1
    members["assessment"]["conditions"] |= dict.fromkeys(site.followers, "disk")
    facts = Facts(members=members, jobs=LATE)
    assert kinds(facts) == ["quorum", "disk", "disk"]
    assert any("overdue" in part.kinds for part in find_unchecked(facts))
    monitor()
    assert counters.problems["overdue"] == 0


@pytest.mark.parametrize(
    ("others", "error"),
    [([], 0), ([-600, -601], 600), ([600, 601], -600), ([0, -600], 0), ([-50, -50], 0), ([-600], 600), ([600], 0)],
)
def test_only_a_clock_that_the_others_contradict_is_corrected(others, error):
    assert clock_error(dict(zip("bc", others, strict=False))) == error


@pytest.mark.parametrize(("late", "expected"), [(0, []), (400, ["overdue"])])
def test_a_host_whose_clock_is_ahead_measures_lateness_as_the_others_do(site, monkeypatch, late, expected):
    node = site.group["a"]
    caller = caller_of(node)
    now = caller.loop.wall_clock()
    schedule = {"when": 60, "tz": "UTC", "next": now + 30 - late, "following": now + 90 - late, "renewed": now}
    node.config["coord/schedule/report/1"] = schedule
    node.config["coord/serving/worker"] = ["report/1"]
    true_time = caller.loop.wall_clock

    def ahead():
        return true_time() + 600

    replica = site.replica("a")
    replica.survey._wall_clock = lambda: replica.wall_clock() + 600
    monkeypatch.setattr(caller.loop, "wall_clock", ahead)
    for module in "jobs.config_source", "dashboard.job_cache":
        monkeypatch.setattr(f"coord._extensions.{module}.timestamp", ahead)
    # Only the test's own thread can use a group in virtual time.
    monkeypatch.setattr("coord._extensions.dashboard.job_cache.start_thread", lambda thread, now: thread.run())
    site.advance(12)

    monitor_of(node)()
    assert [kind for kind, count in site.replica("a").counters.problems.items() if count] == ["clock", *expected]
    (schedule,) = MemberReader(caller, caller.loop, node.status).read().schedules
    assert schedule.overdue == pytest.approx(max(0, late - 18), abs=3)
    report = node.health()._overview(60)
    assert [problem["kind"] for problem in report["problems"]] == ["clock", *expected]


@pytest.mark.parametrize("is_set", [False, True])
@pytest.mark.parametrize("reason", ["the run was manual", "no attempt is left"])
def test_the_log_gives_the_same_reason_as_the_status_for_a_run_without_a_retry(is_set, reason):
    limit = {} if "manual" in reason else {"attempts": 1}
    with Deployment(NOON + 1, members=1) as site:
        if is_set:
            items = declare(site, fail, **limit)
            items.set("a", DAY)
        else:
            job = site.declare(DAY, work=fail, **limit)
        site.group.run(2)
        with pytest.raises(Exception, match="fail"):
            items.trigger("a") if is_set else job.trigger()
        site.group.run(2)
        node = site[site.names[0]]
        (logged,) = monitor_of(node)._find_work_problems()
        assert [logged] == find_problems(Facts(jobs=list_jobs(CoordinatorStore(caller_of(node)))))
        assert reason in logged.remedy


def is_refused(job, key):
    try:
        job(key=key)
    except coord.QuotaExceeded:
        return True
    return False


def quota_facts(node):
    return work_facts(member_of(caller_of(node).loop))


@pytest.mark.parametrize("limit", [{"max_keys": 50}, {"max_state_bytes": 66 << 10}], ids=str)
def test_a_job_whose_calls_exceed_its_quota_is_a_problem_that_hides_no_other(limit):
    with coord.testing.Group(["a"], virtual=True, options=coord.Options(**limit)) as group:
        node = group.leader()
        charge = node.once("charge", lock_per_key=True)(lambda key: None)
        states = []
        while not is_refused(charge, f"order-{len(states)}"):
            states.append(re.findall("is (full|nearly full)", str(find_problems(quota_facts(node)))))
        assert states[0] == [] and ["nearly full"] in states and states[-1] == ["full"]
        quota, late = find_problems(replace(quota_facts(node), jobs=LATE))
    assert (quota.kind, quota.name, late.kind) == ("writes", "charge", "overdue")
    ((option, value),) = limit.items()
    assert quota.remedy.startswith(f"To raise the limit, set {option}={2 * value} in COORD_OPTIONS ")


def test_too_many_job_names_are_a_problem():
    with coord.testing.Group(["a"], virtual=True, options=coord.Options(max_keys=10)) as group:
        node = group.leader()
        jobs = [node.once(f"job-{number}", lock_per_key=True)(lambda key: None) for number in range(17)]
        refused = [is_refused(job, "a") for job in jobs]
        assert refused == [False] * 16 + [True]
        report = report_fields(quota_facts(node))
    (problem,) = find_problems(facts_in(report))
    assert problem.text.startswith("The quota for job names is full: 16 of 16.")
    assert report["scarce_quotas"] == [], "the application's own quota is not full"


def test_a_job_that_deletes_its_old_periods_is_not_a_problem():
    with coord.testing.Group(["a"], virtual=True, options=coord.Options(max_keys=10)) as group:
        node = group.leader()
        periods = iter(range(100, 999))
        job = node.once("sweep", key=lambda: str(next(periods)))(lambda: None)
        for _ in range(40):
            job()
            assert not find_problems(quota_facts(node))
