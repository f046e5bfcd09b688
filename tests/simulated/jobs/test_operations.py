"""Pausing, triggering and cancelling jobs, their time limits and their backoff, in virtual time."""

import random
from contextlib import suppress
from datetime import UTC, datetime
from itertools import pairwise
from urllib.error import HTTPError

import pytest

import coord
from coord._extensions.jobs import operations
from coord._extensions.jobs.check import ScheduleCheck
from coord._extensions.jobs.definition import DECLARED
from coord._extensions.jobs.invocation import JobInvocation
from coord._extensions.jobs.listing import find_job
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord.testing import Group
from simulated.jobs.deployment import DAY, HOUR, MINUTE, NOON
from simulated.jobs.shortcuts import fail, logged, seconds, store
from support.slow import slow_after


def attempts(site):
    return find_job(store(site), "job").attempts


@pytest.mark.parametrize(("grace", "late"), [(None, [3 * HOUR]), (10, [])])
def test_a_pause_survives_a_restart_and_the_rule_for_missed_runs_follows(site, grace, late):
    site.declare(HOUR, grace=grace).pause(reason="outage")
    site.group.run(2)
    site.restart()
    job = site.declare(HOUR, grace=grace)
    site.run_through([NOON + HOUR, NOON + 3 * HOUR + MINUTE])
    assert not site.runs and site.overdue() == 0 and job.run().outcome == "paused"
    assert job.resume() and not job.resume()
    site.group.run(3)
    assert seconds(site) == late and site.overdue() < 5


def test_a_pause_ends_by_itself_and_does_not_interrupt_a_run(single, caplog):
    caplog.set_level("INFO", "coord.jobs")
    job = single.declare(5, work=lambda run: len(single.runs) > 1 or job.pause(17))
    single.run_until(NOON + 26)
    assert seconds(single) == [5, 20, 25] and {attempt.state for attempt in attempts(single)} == {"done"}
    assert logged(caplog).count("is due, but paused") == 1


def test_a_pause_between_the_decision_and_its_commit_prevents_the_run(single, monkeypatch):
    job, commit = single.declare(HOUR), CoordinatorStore.commit_start
    monkeypatch.setattr(CoordinatorStore, "commit_start", lambda *given: (job.pause(), commit(*given)))
    assert job.run().outcome == "paused"


def test_a_trigger_overrides_a_pause_the_retry_delay_and_attempts(site):
    job = site.declare(HOUR, attempts=1, work=lambda run: len(site.runs) > 1 or fail(run))
    job.pause()
    with pytest.raises(coord.CoordError, match=r"(?s)failed in .*no printer.*in fail"):
        job.trigger()
    assert [job.trigger().outcome, job.trigger().outcome, job.trigger(again=True).outcome] == ["ran", "done", "ran"]
    job.trigger(due=datetime.fromtimestamp(NOON - DAY, UTC))
    with pytest.raises(coord.ConfigurationError, match="not a due time"):
        job.trigger(due=datetime.fromtimestamp(NOON - 1, UTC))
    assert seconds(site) == [0, 0, 0, -DAY] and not site["c"].config.keys("coord/once-triggers/")
    assert {attempt.triggered_by for attempt in attempts(site)} == {"c"}


def test_a_worker_that_is_late_for_a_trigger_does_not_take_the_lock(site, monkeypatch):
    job, answer, enter, holders = site.declare(HOUR), ScheduleCheck._answer, JobInvocation.enter, []
    delays = [0.0, 1.0, 2.0]
    site.group.run(5)

    def late_answer(check, trigger):
        check._store.sleep(delays.pop())
        return answer(check, trigger)

    monkeypatch.setattr(ScheduleCheck, "_answer", late_answer)
    monkeypatch.setattr(JobInvocation, "enter", lambda run, *given: (holders.append(run), enter(run, *given)))
    assert job.trigger(again=True).outcome == "ran"
    site.group.run(5)
    assert not delays and len(holders) == len(site.runs) == 1


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (OSError(2, "Missing", "a.txt"), "FileNotFoundError(2, 'Missing', 'a.txt')"),
        (OSError(18, "Other device", "a", None, b"b"), "OSError(18, 'Other device', 'a', None, b'b')"),
        (OSError(2, "Missing"), "FileNotFoundError(2, 'Missing')"),
        (OSError("disk full"), "OSError('disk full')"),
        (HTTPError("http://shop.test", 404, "Not Found", {}, None), "HTTPError: HTTP Error 404: Not Found"),
    ],
)
def test_the_recorded_error_has_the_filenames(single, error, text):
    @single["a"].once("job", key="k")
    def job():
        raise error

    with pytest.raises(type(error)):
        job()
    assert attempts(single)[0].error == text


def test_a_trigger_that_cannot_start_is_withdrawn(single):
    job = single.declare(HOUR)
    with single["a"].lock("once:job"), pytest.raises(coord.CoordError, match="it is running in a"):
        job.trigger()
    single.group.run(5)
    assert not single.runs


def test_a_trigger_keeps_its_timeout_without_a_quorum(site):
    job = site.declare(HOUR, on="a")
    site.group.run(5)
    site.isolate("a")
    started = site.now
    with pytest.raises((coord.Unavailable, coord.OutcomeUnknown)):
        job.trigger(timeout=1)
    assert site.now - started < 3.5


def test_a_trigger_reports_the_death_of_its_worker(site):
    job = site.declare(HOUR, on="a", work=lambda run: None)
    DECLARED.get(caller_of(site["a"]))["job"].can_run = lambda: False
    site.declare(HOUR, on="b", work=lambda run: site.kill("b"))
    with pytest.raises(coord.CoordError, match="worker died"):
        job.trigger()


def test_a_time_limit_records_the_stack_and_starts_the_retry_delay(site):
    @site["a"].once("job", key="k", time_limit=7)
    def hanging(hold):
        started = site.now
        assert hold.lost.wait(20) and site.now - started == pytest.approx(7, abs=0.2)

    with site["a"].lock("other"), pytest.raises(coord.LockLost, match="time_limit"):
        hanging()
    (attempt,) = attempts(site)
    assert attempt.error == "exceeded its time_limit of 7 s" and attempt.traceback
    assert hanging.run().outcome == "resting"


def test_a_time_limit_frees_a_schedule_whose_hung_run_has_already_lost_its_lock(single):
    def work(run):
        if len(single.runs) == 1:
            single.lose_session("a")
            single.group.run(17)

    single.declare(5, work=work, time_limit=7, fenced=True)
    single.run_until(NOON + 23)
    assert seconds(single) == [5, 10, 15, 20]


def test_a_cancel_frees_the_lock_of_a_holder_that_has_not_started_its_run(single):
    single.declare(HOUR)()
    hold = single["a"].lock("once:job").acquire()
    assert operations.cancel(store(single), "job", "operator") == ("a", None)
    assert hold.lost.wait(5) and [attempt.state for attempt in attempts(single)] == ["done"]
    single.group.run(2)
    with pytest.raises(coord.CoordError, match="not running"):
        operations.cancel(store(single), "job", "operator")


def test_a_cancel_that_the_group_cannot_perform_changes_nothing(single, monkeypatch):
    @single["a"].once("job", key="k")
    def job():
        with pytest.raises(coord.Unsupported):
            operations.cancel(store(single), "job", "operator")
        return attempts(single)[0].state

    monkeypatch.setattr(type(caller_of(single["a"]).running_loop().engine), "protocol_version", 0)  # as on etcd
    assert job() == "running"


def test_retries_back_off_by_default_and_a_success_keeps_the_last_errors(single):
    single.declare("0 13 * * *", work=lambda run: len(single.runs) > 8 or fail(run))
    single.run_through([NOON + HOUR])
    for count, minutes in enumerate([1, 2, 4, 8, 16, 32, 60, 60], 1):
        single.skip_to(single.runs[-1].began + minutes * MINUTE - 1)
        assert len(single.runs) == count
        single.group.run(3)
    latest, *earlier = attempts(single)
    assert (latest.state, [attempt.number for attempt in earlier]) == ("done", [8, 7, 6, 5])
    assert all("in fail" in attempt.traceback for attempt in earlier)


def test_only_the_first_takeover_after_a_crash_is_immediate(single, caplog):
    def crash(run):
        single.lose_session("a")

    single.declare("0 13 * * *", work=crash, fenced=True)
    single.run_through([NOON + HOUR])
    single.group.run(200)
    assert [round((b.began - a.began) / 10) for a, b in pairwise(single.runs)] == [0, 6, 12]
    assert "was interrupted 3 times" in logged(caplog)


@pytest.mark.parametrize(("options", "delay"), [({}, 10), ({"lock_delay": 3}, 3), ({"fenced": True}, 0)])
def test_the_lock_delay_can_be_set(site, options, delay):
    site.declare(40, work=lambda run: len(site.runs) > 1 or site.kill(run.worker), **options)
    site.run_until(NOON + 70)
    assert 9 < site.runs[1].began - site.runs[0].began - delay < 15


def test_a_failure_is_recorded_without_a_traceback_that_does_not_fit():
    with Group(members=1, virtual=True, options=coord.Options(max_value_bytes=600)) as group:
        job = group.leader().once("job", key="k")(lambda: open("\udcff" + "x" * 200).close())
        with pytest.raises(FileNotFoundError):
            job()
        assert job.run().outcome == "resting"


def test_a_withdrawn_timetable_affects_neither_the_summary_nor_a_missed_run(site):
    site.declare("0 2 * * *", on="a")
    site.group.run(5)
    site.declare("0 5 * * *", on="b")
    site.group.run(5)
    site.restart("b")
    site.group.run(15)
    assert find_job(store(site), "job").schedule.when == "0 2 * * *"
    assert site.summary().when == "0 2 * * *"
    site.outage(NOON + 14 * HOUR + 3 * MINUTE, members_stay=True)
    site.declare("0 2 * * *", on="a")
    site.group.run(5)
    assert seconds(site) == [14 * HOUR]


@pytest.mark.parametrize("when", ["0 */48 * * *", "1,*/90 * * * *"])
def test_a_step_beyond_its_field_is_refused(single, when):
    with pytest.raises(coord.ConfigurationError, match="more often than intended"):
        single.declare(when)
    single.declare("0 */24 * * *")


@pytest.mark.parametrize("seed", slow_after(1, range(60)))
def test_operations_under_faults(deploy, seed):
    with deploy(NOON + 1, seed=seed) as site:
        _Faults(site, random.Random(seed)).run()


class _Faults:
    """Performs random operations, each with a fault at a random moment.

    Jobs record overlaps for `run` to check, because an assertion in a job would not fail the test.
    """

    def __init__(self, site, rng):
        self.site, self.group, self.rng = site, site.group, rng
        self.holds, self.overlaps, self.cancels, self.cancelled = [], [], False, []
        self.jobs = {name: self.declare(name) for name in site.names}

    def declare(self, name):
        return self.site[name].schedule("job", DAY, fenced=True)(self.work)

    def work(self, hold):
        self.overlaps += [other for other in self.holds if other.held() and hold.held()]
        self.holds.append(hold)
        if self.cancels:
            self.cancels = False
            with suppress(coord.CoordError):
                self.fault()
                operator = self.site[self.rng.choice(self.site.names)]
                operations.cancel(CoordinatorStore(caller_of(operator)), "job", "operator")
                self.cancelled.append(hold)
                with self.group.leader().lock("once:job", timeout=60, fenced=True):
                    self.overlaps += [hold] * hold.held()

    def fault(self):
        group, (name, other) = self.group, self.rng.sample(self.site.names, 2)
        action = self.rng.choice([(self.site.isolate, name), (group.cut, name, other), (setattr, group, "loss", 0.2)])
        group.after(self.rng.expovariate(50), *action)
        group.after(self.rng.choice([1, 5, 15]), lambda: (group.heal(), setattr(group, "loss", 0.0)))

    def run(self):
        self.group.run(2)
        for operation in [self.pause, self.trigger, self.cancel] * 3:
            before = len(self.holds)
            least, most = operation(self.jobs[self.rng.choice(self.site.names)])
            self.group.run(16)
            assert least <= len(self.holds) - before <= most, operation
            assert not self.overlaps and not any(hold.held() for hold in self.cancelled)
            self.site.restart(name := self.rng.choice(self.site.names))
            self.jobs[name] = self.declare(name)
            self.group.run(5)
        assert self.trigger(self.jobs["a"], fault=False) == (1, 1) and self.cancelled

    def pause(self, job):
        job.resume()
        self.fault()
        while True:
            with suppress(coord.Unavailable, coord.OutcomeUnknown):
                job.pause()
                break
        self.group.run(16)
        self.site.skip_to(self.site.now + DAY)
        return 0, 0

    def trigger(self, job, fault=True):
        if fault:
            self.fault()
        try:
            job.trigger(again=True)
        except coord.CoordError as error:
            return 0, "was not run" not in str(error)
        return 1, 1

    def cancel(self, job):
        self.cancels = True
        return self.trigger(job, fault=False)
