"""`jitter`, `immediately`, `replace` and `unschedule`, and what the workers announce."""

import pytest

import coord
from coord._extensions.jobs.definition import DECLARED
from coord._extensions.jobs.invocation import JOB_NAMES
from coord._extensions.jobs.listing import serving_workers
from coord._extensions.jobs.plan import Jitter
from coord._extensions.jobs.timer import TIMER
from coord._extensions.jobs.turn import Turn
from coord._features.calls.caller import caller_of
from coord.testing import Group
from simulated.jobs.deployment import DAY, HOUR, MINUTE, NOON
from simulated.jobs.long_run import memory_of
from simulated.jobs.shortcuts import fail, logged, seconds, store
from support.rewording import reword_errors


def whens(site):
    return sorted(timetable["when"] for timetable in site.timetables())


# -- jitter


@pytest.mark.parametrize("grace", [None, 0.5])
def test_jitter_delays_each_run_by_the_same_time_in_every_worker(site, grace):
    site.declare(10, jitter=8, grace=grace)
    site.run_until(NOON + 45)
    site[site.order()[0]].unschedule("job")
    site.run_until(NOON + 89)
    assert seconds(site) == list(range(10, 81, 10)) and len({run.worker for run in site.runs}) == 2
    assert all(0 <= run.began - Jitter("job", 8).start(run.due, None) < 0.15 for run in site.runs)
    assert max(run.began - run.due for run in site.runs) > 4


def test_a_run_is_overdue_only_after_its_delayed_start(single):
    start = Jitter("job", 3000).start(NOON + 2 * HOUR, None)
    single.skip_to(NOON + HOUR + 1)
    single.declare(HOUR, jitter=3000, work=fail)
    single.group.run(1)
    single.skip_to(start - 2)
    assert single.now > NOON + 2 * HOUR + MINUTE and single.overdue() == 0 and not single.runs
    single.run_until(start + 10)
    assert single.overdue() == pytest.approx(10, abs=0.1)


def test_a_restart_between_the_due_time_and_the_delayed_start_loses_no_run(single):
    start = Jitter("job", 3000).start(NOON + 2 * HOUR, None)
    single.skip_to(NOON + HOUR + 1)
    single.declare(HOUR, jitter=3000)
    single.group.run(1)
    single.outage(start - 30, members_stay=True)
    single.declare(HOUR, jitter=3000)
    single.run_until(start + 1)
    assert seconds(single) == [2 * HOUR] and single.runs[0].began >= start > NOON + 2 * HOUR + MINUTE


# -- immediately


@pytest.mark.parametrize("options", [{}, {"grace": 1, "jitter": 20 * HOUR}], ids=str)
def test_immediately_runs_once_for_the_group_and_again_for_a_changed_timetable(site, options):
    site.declare("0 2 * * *", immediately=True, **options)
    site.group.run(1)
    assert seconds(site) == [-10 * HOUR] and site.overdue() == 0
    site.restart()
    site.declare("0 2 * * *", immediately=True, **options)
    site.group.run(10)
    site.declare("0 3 * * *", immediately=True, replace=True, **options)
    site.group.run(1)
    assert seconds(site) == [-10 * HOUR, -9 * HOUR]


def test_an_immediate_run_is_retried_after_a_restart_and_is_overdue_only_since_the_declaration(single):
    single.declare(DAY, immediately=True, retry=20, work=fail)
    single.group.run(10)
    assert single.overdue() == pytest.approx(10, abs=0.5)
    single.restart()
    single.declare(DAY, immediately=True, retry=20)
    single.group.run(15)
    assert seconds(single) == [-12 * HOUR] * 2 and single.overdue() == 0


def test_immediately_has_no_effect_on_a_timetable_that_the_group_knows(single):
    single.declare(DAY)
    single.group.run(1)
    single.restart()
    single.declare(DAY, immediately=True)
    single.group.run(5)
    assert not single.runs


# -- replace and unschedule


def test_a_replaced_timetable_is_deleted_when_its_last_worker_replaces_it(site, caplog):
    site.declare(4)
    site.run_until(NOON + 5)
    site.declare(7, on="ab", replace=True)
    site.run_until(NOON + 9)
    assert whens(site) == [4, 7]
    site.declare(7, on="c", replace=True)
    site.run_until(NOON + 30)
    assert whens(site) == [7] and site.overdue() == 0
    assert seconds(site) == [4, 8, 15, 22, 29]
    assert "declared again" not in logged(caplog)


def test_replacing_only_the_function_keeps_the_timetable_and_the_pending_retry(single):
    single.declare(20, retry=5, work=fail)
    single.run_until(NOON + 22)
    before = single.timetables()
    single.declare(20, retry=5, replace=True)
    single.run_until(NOON + 24)
    assert single.timetables() == before
    single.run_until(NOON + 27)
    assert [run.ended is not None for run in single.runs] == [False, True]


def test_workers_that_unschedule_together_leave_no_timetable(site):
    site.declare(4)
    site.run_until(NOON + 5)
    assert [site[worker].unschedule("job") for worker in "abca"] == [True, True, True, False]
    site.run_until(NOON + 20)
    assert seconds(site) == [4] and not site.keys("coord/schedule/") and not site.keys("coord/serving/")


def test_a_stop_directly_after_unschedule_leaves_no_timetable(site):
    site.declare(HOUR, on="a")
    site.group.run(1)
    site["a"].unschedule("job")
    site["a"].stop()
    assert not site.keys("coord/schedule/")


def test_unschedule_without_a_quorum_takes_effect_and_the_timetable_is_deleted_later(site):
    site.declare(4, on="a")
    site.group.run(1)
    site.isolate("a")
    site["a"].unschedule("job")
    site.group.run(30)
    site.group.heal()
    site.group.run(20)
    assert not site.runs and not site.keys("coord/schedule/")


@pytest.mark.parametrize("replacement", [None, 2])
def test_a_run_in_progress_finishes_and_is_recorded(single, replacement):
    def work(run):
        single["a"].unschedule("job")
        if replacement:
            single.declare(replacement)
        single.group.run(4)

    single.declare(5, work=work)
    single.run_until(NOON + 13)
    assert seconds(single) == ([5, 10, 12] if replacement else [5]) and whens(single) == [replacement] * bool(
        replacement
    )
    assert single["a"].config["coord/once/job/2026-06-01T12%3A00%3A05%2B00%3A00"]["state"] == "done"


def test_unschedule_while_the_lock_is_being_taken_prevents_the_run(single, monkeypatch):
    acquire = coord.Lock.acquire
    single.declare(5)
    monkeypatch.setattr(coord.Lock, "acquire", lambda *a, **k: (single["a"].unschedule("job"), acquire(*a, **k))[1])
    single.run_until(NOON + 12)
    assert not single.runs and not single.timetables()


def test_changing_schedules_leaks_neither_memory_nor_keys(single):
    node, sizes = single["a"], []
    for number in range(600):
        node.schedule(f"tenant/{number}", HOUR)(lambda: None)
        node.schedule("kept", DAY + number, replace=True)(lambda: None)
        node.unschedule(f"tenant/{number - 3}")
        single.group.run(0.15)
        if number in (299, 599):
            single.group.run(2)
            caller = caller_of(node)
            parts = TIMER.get(caller), DECLARED.get(caller), JOB_NAMES.get(caller), caller._kept
            sizes.append(memory_of(parts, without=(caller, caller.loop, node, caller.view, caller.loop.engine)))
    assert sizes[1] - sizes[0] < 2000 and len(single.keys("coord/schedule/")) == 4


def test_a_lasting_problem_does_not_keep_past_problems_in_memory(single, monkeypatch):
    monkeypatch.setattr("coord._extensions.jobs.timer._REPORT_SECONDS", 5)
    caller = caller_of(single["a"])
    single.declare(2)
    DECLARED.get(caller)["job"].can_run = lambda: False
    single.group.run(3)
    single.declare(2, name="tenant").pause()
    single.group.run(3)
    assert ("tenant", "paused") in TIMER.get(caller)._reported
    single["a"].unschedule("tenant")
    single.group.run(20)
    assert ("tenant", "paused") not in TIMER.get(caller)._reported


# -- what the workers announce


@pytest.mark.parametrize("limit", [600, 65_536])
def test_any_number_of_schedules_is_announced(deploy, limit):
    names = [f"{'ü' * 90}/{number}" for number in range(400 if limit > 600 else 10)]
    with deploy(NOON + 1, members=1, max_value_bytes=limit) as site:
        for name in names:
            site.declare(DAY, name=name)
        site.group.run(20)
        assert serving_workers(store(site)) == {name: ["a"] for name in names}
        assert (
            serving_workers(store(site), without=caller_of(site["a"]).owner) == {}
            and len(site.keys("coord/serving/")) > 2
        )
        for name in names[:-1]:
            site["a"].unschedule(name)
        site.group.run(20)
        assert serving_workers(store(site)) == {names[-1]: ["a"]} and len(site.keys("coord/serving/")) == 1


def test_the_announcement_adapts_to_a_lower_limit_of_the_leader(monkeypatch):
    reword_errors(monkeypatch)
    with Group(members=1, virtual=True, options=coord.Options(max_value_bytes=600)) as group:
        node = group.leader()
        caller_of(node).options = coord.Options()
        for number in range(50):
            node.schedule(f"job/{number}", DAY)(lambda: None)
        group.run(10)
        assert sum(len(value) for _, value in node.config.items("coord/serving/")) == 50


@pytest.mark.parametrize("value", [None, 1, [1, {"declined": 3}], ["job/1", {"declined": [[], 9]}], {"a": 1}], ids=str)
def test_malformed_followed_keys_are_ignored(single, value):
    for key in ("serving/x", "once-triggers/job/1", "once-rests/job/!/paused!"):
        single["a"].config[f"coord/{key}"] = value
    single.declare(5)
    single.run_until(NOON + 6)
    assert seconds(single) == [5]


def test_lasting_differences_between_timetables_are_logged_once_by_each_worker(site, caplog):
    site.declare(HOUR, on="ab")
    site.declare(DAY, on="c")
    site.group.run(40)
    assert "different timetables" not in logged(caplog)
    site.group.run(100)
    assert logged(caplog).count("Schedule 'job' has had different timetables") == 3
    assert "when=86400 and tz='UTC', unlike a, b." in caplog.text


def test_a_rolling_deployment_is_not_logged(site, caplog):
    site.declare(HOUR)
    for worker in site.names:
        site.group.run(15)
        site.restart(worker)
        site.declare(DAY, on=worker)
    site.group.run(100)
    assert "different timetables" not in logged(caplog)


def test_a_trigger_does_not_examine_the_other_schedules(single, monkeypatch):
    jobs = [single.declare(DAY, name=name) for name in ("job", "other")]
    single.group.run(2)
    examined = []
    is_waiting = Turn.is_waiting
    monkeypatch.setattr(Turn, "is_waiting", lambda turn, now: examined.append(turn.name) or is_waiting(turn, now))
    assert jobs[0].trigger(again=True).outcome == "ran"
    single.group.run(1)
    assert "other" not in examined
