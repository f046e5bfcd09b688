"""Problems and their log, in virtual time and with the default thresholds."""

import re
from contextlib import suppress
from unittest import mock

import pytest

import coord
import coord.testing
from coord._backends.control.errors import CommandError
from coord._features.calls.caller import caller_of
from coord._member.replica import member_of
from coord._records.schedule_summary import ScheduleSummary
from coord._reporting import monitor
from coord._reporting.facts import Facts, facts_in
from coord._reporting.job_status import JobStatus, with_states
from coord._reporting.problem_kinds import KINDS
from coord._reporting.problems import find_problems, find_unchecked, grant_delay
from coord.cli.cluster import ok_to_stop
from support.checkout import ROOT

pytestmark = pytest.mark.quick


class Observed:
    """A group whose periodic tasks run once a second, which virtual time does not do by itself."""

    def __init__(self, group):
        self.group = group
        self.lines = []
        self.stopped = set()

    def log(self, level, message, *arguments, **fields):
        self.lines.append(message % arguments)

    def advance(self, seconds):
        for _ in range(seconds):
            self.group.run(1)
            for name in sorted(set("abc") - self.stopped):
                for task in caller_of(self.group[name]).loop.periodic_tasks:
                    if isinstance(task, monitor.ProblemMonitor):
                        task()

    def kill(self, name):
        self.stopped.add(name)
        self.group.kill(name)

    def restart(self, name):
        self.stopped.remove(name)
        self.group.restart(name)

    def kinds(self, name):
        return {kind for kind, count in member_of(caller_of(self.group[name]).loop).counters.problems.items() if count}

    def headings(self):
        return sorted(re.match(r"(.*?: ){3}[^:.]*", line)[0] for line in self.lines)


@pytest.fixture
def site(monkeypatch):
    with coord.testing.Group(virtual=True) as group:
        group.leader()
        observed = Observed(group)
        monkeypatch.setattr(monitor, "_log", observed)
        observed.advance(2)
        yield observed


@pytest.mark.parametrize(("cpu_seconds", "checks"), [(0.001, 7), (0.5, 2)])
def test_only_cpu_time_delays_the_next_check_of_the_work(site, monkeypatch, cpu_seconds, checks):
    def find():
        loop.clock.return_value += 0.5
        cpu.thread_time.return_value += cpu_seconds
        return []

    loop = mock.Mock(engine=caller_of(site.group["a"]).loop.engine, **{"clock.return_value": 0.0})
    loop.failed_writes.count = 0
    cpu = mock.Mock(**{"thread_time.return_value": 0.0})
    monkeypatch.setattr(monitor, "time", cpu, raising=False)
    task = monitor.ProblemMonitor(loop, "coord", loop.engine)
    task._find_work_problems = mock.Mock(side_effect=find)
    for second in range(65):
        loop.clock.return_value = second
        task()
    assert task._find_work_problems.call_count == checks


def test_a_grant_delay_is_not_reported_throughout_an_outage(site, monkeypatch):
    delay = grant_delay("coord", 1)
    found = [delay, delay._replace(kind="failing")]
    monkeypatch.setattr(monitor.ProblemMonitor, "_find_work_problems", lambda self: found)
    monkeypatch.setattr(monitor, "_WORK_SECONDS_MAX", 10)
    site.advance(11)
    assert site.kinds("a") == {"delayed", "failing"}
    site.kill("b")
    site.kill("c")
    site.advance(20)
    assert site.kinds("a") == {"quorum", "failing"}


def test_a_new_monitor_counts_a_failing_job_but_not_the_effects_of_a_start(site, monkeypatch):
    kinds = {"failing", "lock wait", "delayed", "unserved", "no candidate", "overdue"}
    found = [grant_delay("coord", 1)._replace(kind=kind) for kind in kinds]
    monkeypatch.setattr(monitor.ProblemMonitor, "_find_work_problems", lambda self: found)
    for _ in range(3):
        site.kill("a")
        site.restart("a")
        site.advance(7)
        assert site.kinds("a") == {"failing", "lock wait"}
    site.advance(5)
    assert site.kinds("a") == kinds


def test_mixed_candidates_are_logged_but_have_no_metric_that_could_fire_an_alert(site):
    site.group["a"].on_leader(id)
    site.group["b"].on_leader(repr)
    site.advance(100)
    assert any("problem: mixed candidates: election 'leader'" in line for line in site.lines)
    assert site.kinds("a") == set()


def test_a_rolling_restart_logs_nothing(site):
    for name in "abc":
        site.kill(name)
        site.advance(29)
        site.restart(name)
        site.advance(2)
    site.advance(60)
    assert site.lines == []


def test_a_dead_member_is_logged_once_on_each_host_even_across_an_election(site):
    site.kill("c")
    site.advance(40)
    site.group.partition(["a"], ["b"])
    site.advance(10)
    site.group.heal()
    site.advance(60)
    assert site.headings() == ["a: problem: member down: c", "b: problem: member down: c"]
    site.lines.clear()
    site.restart("c")
    site.advance(10)
    assert site.headings() == ["a: problem cleared: member down: c", "b: problem cleared: member down: c"]


def test_a_partitioned_host_reports_only_its_own_state(site):
    site.group.partition(["c"], ["a", "b"])
    site.advance(15)
    facts = caller_of(site.group["c"]).view.group_facts(1)
    late = JobStatus("overdue", ScheduleSummary("report", 5, "UTC", 1000, 15, 0, 5), workers=["a"])
    (problem,) = find_problems(Facts(members=facts, jobs={"report": late}))
    assert (problem.kind, problem.scope) == ("quorum", "host")
    assert "may still have a quorum" in problem.remedy
    assert site.kinds("a") == site.kinds("b") == {"member down"}


def test_an_election_without_candidates_is_a_problem_until_it_is_retired(site, monkeypatch):
    monkeypatch.setattr("coord._reporting.vacancies.RETIRED_SECONDS", 90)
    with site.group["a"].election("poller").lead():
        site.advance(100)
        assert not site.kinds("b")
    site.advance(70)
    assert site.kinds("b") == {"no candidate"}
    site.advance(35)
    assert not site.kinds("b")


def test_callers_that_time_out_are_a_problem_until_the_next_grant(site):
    def time_out_for(seconds):
        for _ in range(seconds // 5):
            with suppress(coord.LockTimeout), site.group["b"].lock("billing", timeout=1):
                pytest.fail("the lock is held")
            site.advance(4)

    with site.group["a"].lock("billing"):
        site.advance(100)
        time_out_for(50)
        assert not site.kinds("c")
        time_out_for(30)
        assert site.kinds("c") == {"lock wait"}
    with site.group["a"].lock("billing"):
        time_out_for(15)
        assert not site.kinds("c")


def test_an_infrequent_caller_is_reported_once_from_its_third_timeout(site):
    with site.group["a"].lock("billing"):
        for expected in 0, 0, 3, 3:
            with pytest.raises(coord.LockTimeout), site.group["b"].lock("billing", timeout=1):
                pass
            site.advance(150)
            assert len(site.lines) == expected


def test_an_outage_is_logged_as_cleared_under_a_leader_that_sends_no_assessment(site, monkeypatch):
    monkeypatch.setattr("coord._member.assessments.Assessments.on_request", lambda *arguments: None)
    site.group.partition(["c"], ["a", "b"])
    site.advance(40)
    site.group.heal()
    site.advance(10)
    assert any(line.startswith("c: problem cleared: quorum") for line in site.lines)


def test_a_new_leader_does_not_report_a_lost_quorum(site):
    successor = member_of(caller_of(site.group.followers()[0]).loop)
    member_of(caller_of(site.group.leader()).loop).transfer(successor.core.name)
    for _ in range(2000):
        site.group.run(0.0002)
        assessment = successor.assessments.current()
        assert assessment is None or assessment.tolerance >= 0
    assert successor.core.is_established_leader


@pytest.mark.parametrize("asks_leader", [True, False])
def test_ok_to_stop_does_not_count_a_member_that_answered_just_before(site, monkeypatch, asks_leader):
    group = site.group
    leader = group.leader()
    follower, victim = group.followers()
    view = caller_of(leader if asks_leader else follower).view

    class Connection:
        def call(self, operation, timeout=1):
            return {"operations": ["health"]} if operation == "status" else view.group_facts(timeout)

    monkeypatch.setattr(ok_to_stop, "clock", caller_of(leader).loop.clock)
    monkeypatch.setattr(ok_to_stop.time, "sleep", group.run)
    assert ok_to_stop._await_fresh_answers(Connection(), follower.name, 10).tolerance == 0
    group.pause(victim.name)
    assert view.group_facts(1)["assessment"]["tolerance"] == 1
    with pytest.raises(CommandError, match=f"Member {victim.name} does not respond"):
        ok_to_stop._await_fresh_answers(Connection(), follower.name, 10)


@pytest.mark.parametrize(
    ("period", "late", "kinds"), [(60, 30, []), (60, 40, ["overdue"]), (86400, 300, []), (86400, 310, ["overdue"])]
)
def test_a_run_that_may_be_waiting_for_its_turn_is_not_overdue(period, late, kinds):
    schedule = ScheduleSummary("report", period, "UTC", 1000, late, 0, period)
    jobs = with_states({}, [], [schedule], [("coord/serving/worker", ["report/1"])], 1000 + late)
    assert [problem.kind for problem in find_problems(Facts(jobs=jobs))] == kinds


def test_the_manual_lists_each_kind_once():
    tables = (ROOT / "docs/operations/troubleshooting.md").read_text(encoding="utf-8").partition("\n## ")[2]
    assert sorted(re.findall(r"^\| `(.*?)` \|", tables, re.MULTILINE)) == sorted(KINDS)


def test_a_host_with_an_outdated_copy_reports_no_missing_candidates(site):
    report = {"group": "g", "node": "a", "members": [], "vacant_elections": [{"name": "leader", "vacant": 100.0}]}
    assert [problem.kind for problem in find_problems(facts_in(report))] == ["no candidate"]
    health = caller_of(site.group.leader()).view.group_facts(1) | {"leader": None, "assessment": None}
    assert [problem.kind for problem in find_problems(facts_in(report | {"health": health}))] == ["quorum"]


def test_missing_facts_are_declared_for_every_kind():
    unchecked = {kind for part in find_unchecked(Facts()) for kind in part.kinds}
    assert set(KINDS) - unchecked == {"unreachable", "stale"}  # these two describe the check itself


def test_a_job_does_not_hide_an_election_of_the_same_name():
    late = JobStatus("overdue", ScheduleSummary("mail", 5, "UTC", 1000, 15, 0, 5))
    facts = Facts(jobs={"mail": late}, unserved=[coord.Work("schedule", "mail"), coord.Work("election", "mail")])
    assert [problem.name for problem in find_problems(facts)] == ["mail", "election 'mail'"]
