"""The rules of `schedule_set`. The workers are clients, whose runs can overlap in virtual time."""

from collections import Counter

import pytest

import coord
from coord._extensions.jobs.listing import find_job
from coord._extensions.jobs.plan import Jitter
from coord._extensions.jobs.sets import feed, handle, store
from coord._extensions.jobs.timer import TIMER
from coord._features.calls.caller import caller_of
from coord._features.calls.outage_monitor import OutageMonitor
from simulated.jobs.clients import ClientDeployment
from simulated.jobs.deployment import DAY, HOUR, NOON
from simulated.jobs.edits import Edits, moment
from simulated.jobs.set_items import declare, dues, item_keys
from simulated.jobs.shortcuts import fail, logged


@pytest.fixture
def site():
    with ClientDeployment(NOON + 1) as site:
        yield site


@pytest.fixture
def single():
    with ClientDeployment(NOON + 1, members=1) as site:
        yield site


def most_at_once(site):
    return max(sum(one.began <= run.began < (one.ended or site.now) for one in site.runs) for run in site.runs)


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 20))])
def test_edits_race_against_runs_and_faults(seed):
    assert Edits(seed).run()["runs"] > 10


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "name", "replacement", "violation"),
    [
        (store, "check_edit", lambda value, edit: value, "was started under"),
        (store.ItemStore, "_new_transaction", store.CoordinatorStore._new_transaction, "after its item was removed"),
        (feed.Feed, "update", lambda *arguments: None, "never ran"),
    ],
    ids=["unconditional start", "unconditional end", "no runs"],
)
def test_the_races_find_a_mutant(monkeypatch, owner, name, replacement, violation):
    monkeypatch.setattr(owner, name, replacement)
    with pytest.raises(AssertionError, match=violation):  # noqa: PT012
        for seed in range(20):
            Edits(seed).run()


def test_an_edit_applies_from_now_on_and_keeps_the_history_and_the_pause(single):
    items = declare(single, immediately=True)
    items.set("a", 4)
    single.run_until(NOON + 5)
    revision = single.group.leader().config.revision
    items.set("a", 4.0, tz="UTC")
    assert single.group.leader().config.revision == revision
    items.set("a", 3)
    single.run_until(NOON + 7)
    items.pause("a")
    items.set("a", 2)
    single.run_until(NOON + 11)
    assert dues(single) == [0, 4, 6]
    assert len(single.keys("coord/once/")) == 3
    assert items.resume("a")
    single.run_until(NOON + 15)
    assert dues(single) == [0, 4, 6, 10, 12, 14]
    assert len(single.keys("coord/once/")) == 3
    assert items.items() == {"a": (2, "UTC", moment(NOON + 16))}
    assert items.remove("a")
    assert not item_keys(single)
    assert not items.remove("a")


def test_a_worker_with_an_outdated_copy_starts_no_run(single, monkeypatch):
    items = declare(single)
    items.set("a", 4)
    items.set("b", 4)
    commit_start = store.ItemStore.commit_start

    def overtaken(self, period, update):
        items.set("a", HOUR)
        items.remove("b")
        commit_start(self, period, update)

    monkeypatch.setattr(store.ItemStore, "commit_start", overtaken)
    single.run_until(NOON + 9)
    assert not single.runs
    assert len(item_keys(single)) == 1


@pytest.mark.parametrize("ending", ["success", "failure", "time limit"])
def test_an_item_that_is_removed_during_its_run_leaves_nothing(single, ending):
    def work(run):
        items.remove("a")
        single.group.run(3 if ending == "time limit" else 1)
        assert ending != "failure"

    items = declare(single, work, time_limit=2)
    items.set("a", 2)
    single.run_until(NOON + 8)
    assert dues(single) == [2]
    assert not item_keys(single)
    with pytest.raises(coord.CoordError, match="has no item 'a'"):
        items.pause("a")


def test_a_single_run_survives_downtime_and_a_kill_and_is_remembered_for_40_days(single):
    declare(single).set("a", moment(NOON + 60))
    single.outage(NOON + 3 * DAY, members_stay=True)
    declare(single, lambda run: single.group.run(HOUR))
    single.group.wait_until(lambda: single.runs)
    single.restart()
    items = declare(single)
    single.group.run(25)
    assert dues(single) == [60, 60]
    single.skip_to(NOON + 43 * DAY - HOUR)
    items.set("a", moment(NOON + 60))
    assert not items.items()
    single.skip_to(NOON + 43 * DAY + HOUR)
    assert not item_keys(single)


def test_a_single_run_may_set_its_own_item_again(single):
    items = declare(single, lambda run: items.set("a", moment(min(run.due + 2, NOON + 6))))
    items.set("a", moment(NOON + 2))
    single.run_until(NOON + 5)
    items.set("a", moment(NOON + 2))  # from an outdated row
    single.run_until(NOON + 9)
    assert dues(single) == [2, 4, 6]
    assert not items.items()


def test_a_single_run_without_attempts_left_stays_until_it_is_triggered(single):
    items = declare(single, lambda run: len(single.runs) > 2 or fail(run), attempts=2, retry=1)
    items.set("a", moment(NOON + 2))
    single.run_until(NOON + 12)
    assert dues(single) == [2, 2]
    assert list(items.items()) == ["a"]
    assert items.trigger("a").outcome == "ran"
    single.group.run(1)
    assert not items.items()


def test_runs_that_are_due_together_share_the_slots_and_the_workers(site):
    items = declare(site, lambda run: site.group.run(1), max_running=4)
    for number in range(24):
        items.set(str(number), moment(NOON + 5))
    site.run_until(NOON + 14)
    assert sorted(int(run.name) for run in site.runs) == list(range(24))
    assert most_at_once(site) == 4
    assert {run.worker for run in site.runs} == set(site.names)
    for worker in site.names:
        timer = TIMER.get(caller_of(site[worker]))
        assert not (timer._entries or timer._wake or timer._stuck or timer._feeds["set"]._revisions)


def test_an_overloaded_set_starves_no_item_and_reports_the_missed_runs(site, caplog):
    items = declare(site, lambda run: site.group.run(1) or run.name != "a" or fail(run), max_running=1, retry=0)
    items.pause()  # an earlier pause must not explain the missed runs
    items.resume()
    for item in "abcdef":
        items.set(item, 2)
    site.run_until(NOON + 35)
    counts = Counter(run.name for run in site.runs)
    assert min(counts[item] for item in "abcdef") >= 2
    assert "missed its run before" in logged(caplog)
    assert "or raise max_running" in logged(caplog)


def test_a_set_with_a_slot_for_each_item_is_not_advised_to_raise_max_running(single, caplog):
    declare(single, lambda run: single.group.run(5), max_running=1).set("a", 2)
    single.run_until(NOON + 20)
    assert "missed its run before" in logged(caplog)
    assert "max_running" not in logged(caplog)


def test_a_run_that_waits_beyond_its_grace_is_reported(single, caplog):
    items = declare(single, lambda run: single.group.run(3), max_running=1, grace=2)
    items.set("a", moment(NOON + 2))
    items.set("b", moment(NOON + 2))
    single.run_until(NOON + 9)
    assert len(single.runs) == len(items.items()) == 1
    assert "its grace period has passed" in logged(caplog)
    assert [value["grace"] for _, value in single.group.leader().config.items("coord/schedule/")] == [2]


def test_a_pause_of_the_set_also_stops_the_waiting_runs(single, caplog):
    items = declare(single, lambda run: len(single.runs) > 1 or items.pause(), max_running=1)
    for item in "abc":
        items.set(item, 4)
    single.run_until(NOON + 9)
    assert len(single.runs) == 1
    items.resume()
    single.run_until(NOON + 11)
    assert len(single.runs) == 4
    assert "missed" not in logged(caplog)


def test_workers_with_different_limits_exceed_neither(site):
    for worker, limit in zip(site.names, [1, 2, 2], strict=True):
        items = declare(site, lambda run: site.group.run(1), on=[worker], max_running=limit)
    for item in "abcdef":
        items.set(item, moment(NOON + 3))
    site.run_until(NOON + 18)
    assert len(site.runs) == 6
    assert most_at_once(site) <= 2


def test_a_run_keeps_counting_after_an_outage(single):
    items = declare(single, lambda run: single.group.run(45), max_running=1)
    items.set("a", moment(NOON + 2))
    single.run_until(NOON + 3)
    single.drop_frames(single.runs[0].worker)
    single.group.run(15)
    single.group.heal()
    single.run_until(NOON + 50)
    assert dues(single) == [2]
    assert not items.items()


def test_jitter_spreads_the_items(single):
    items = declare(single, jitter=4)
    with pytest.raises(coord.ConfigurationError, match="jitter=4"):
        items.set("a", 3)
    for item in "abcd":
        items.set(item, 5)
    single.run_until(NOON + 9.5)
    assert [run.due for run in single.runs] == [NOON + 5] * 4
    assert all(0 <= run.began - Jitter(f"set/!/item={run.name}", 4).start(run.due, None) < 0.15 for run in single.runs)


def test_a_worker_whose_clock_is_behind_repeats_no_run(single):
    declare(single).set("a", 1)
    single.run_until(NOON + 8.5)
    single.set_clock(single.names[0], -6)
    single.run_until(NOON + 16.5)
    assert dues(single) == list(range(2, 11))


@pytest.mark.parametrize(("limit", "when"), [("ITEMS_MAX", HOUR), ("COMPLETED_MAX", moment(NOON))])
def test_a_full_group_refuses_only_new_items(single, monkeypatch, limit, when):
    monkeypatch.setattr(handle, limit, 3 if when == HOUR else 2)
    items = declare(single)
    items.set("old", HOUR)
    items.set("a", when)
    items.set("b", when)
    single.group.run(1)
    with pytest.raises(coord.QuotaExceeded, match="'c' was not added"):
        items.set("c", when)
    items.set("old", DAY)
    items.remove("a")
    items.set("c", when)


def test_withdrawing_a_set_keeps_its_items(single):
    items = declare(single)
    items.set("a", 2)
    single.run_until(NOON + 3)
    assert single[single.names[0]].unschedule("set")
    single.run_until(NOON + 7)
    assert not single.keys("coord/serving/")
    declare(single)
    single.run_until(NOON + 9)
    assert dues(single) == [2, 6, 8]


def test_the_error_for_a_range_that_ends_on_sunday_has_a_remedy(single):
    items = declare(single)
    with pytest.raises(coord.ConfigurationError, match="as in SAT-7"):
        items.set("a", "0 9 * * sat-sun")
    items.set("a", "0 9 * * SAT-7")
    assert items.items()["a"].next_due.strftime("%a") == "Sat"


def test_an_item_that_a_fast_clock_has_advanced_is_reported_and_repaired(single, caplog):
    items = declare(single)
    items.set("a", 5)
    for error in DAY, 0:
        single.set_clock(single.names[0], error)
        single.group.run(2.5)
    assert "ahead of this one" in logged(caplog)
    assert items.items()["a"].next_due > moment(NOON + DAY)
    items.set("a", 5)
    single.run_until(NOON + 11)
    assert dues(single) == [DAY, 10]


def test_a_pause_during_a_removal_is_removed_too(single, monkeypatch):
    items = declare(single)
    items.set("a", HOUR)
    deletion = store.deletion
    monkeypatch.setattr(store, "deletion", lambda *arguments: (deletion(*arguments), items.pause("a"))[0])
    items.remove("a")
    assert not item_keys(single)


@pytest.mark.parametrize("succeeds", [False, True])
def test_a_run_does_not_affect_an_item_that_was_removed_and_added_again(single, succeeds):
    def work(run):
        if len(single.runs) == 1:
            items.remove("a")
            items.set("a", moment(run.due))
            assert succeeds

    items = declare(single, work)
    items.set("a", moment(NOON + 2))
    single.run_until(NOON + 6)
    assert dues(single) == [2, 2]


def test_an_ignored_edit_is_logged_but_a_retry_is_not(single, caplog):
    items = declare(single)
    items.set("a", moment(NOON))
    single.run_until(NOON + 5)
    items.set("a", moment(NOON))
    assert "keeps its timetable" not in logged(caplog)
    items.set("a", HOUR)
    items.set("a", moment(NOON))
    assert items.items()["a"].when == HOUR
    assert "keeps its timetable" in logged(caplog)


def test_runs_that_wait_for_a_hung_run_are_reported(single, caplog):
    items = declare(single, lambda run: single.group.run(HOUR), max_running=1)
    items.set("a", moment(NOON))
    items.set("b", 3)
    single.run_until(NOON + 5)
    assert "wait for a slot" not in logged(caplog)
    single.run_until(NOON + 8)
    assert "1 runs that wait for a slot" in logged(caplog)


def test_an_outage_is_not_blamed_on_max_running(single, caplog):
    caller = caller_of(single["a"])
    check_outage = OutageMonitor(caller.loop, caller.view)  # a simulated loop runs no periodic tasks
    items = declare(single)
    items.set("a", 30)
    single.run_until(NOON + 2)
    single.drop_frames("a")
    for second in range(3, 100):
        single.run_until(NOON + second)
        check_outage()
    assert "cannot use its group" in logged(caplog)
    assert "max_running" not in logged(caplog)


def test_the_hung_threads_of_a_set_are_limited(single, monkeypatch, caplog):
    monkeypatch.setattr(feed, "_STUCK_MAX", 2)
    items = declare(single, lambda run: single.group.run(HOUR), max_running=1, time_limit=1)
    for item in "abcdef":
        items.set(item, moment(NOON + 2))
    single.run_until(NOON + 10)
    assert len(single.runs) == 3  # the third had already requested its slot
    assert "cancelled runs have not returned" in logged(caplog)


def test_an_item_with_an_unknown_zone_hides_no_other(single):
    items = declare(single)
    items.set("a", 2)
    items.set("b", 2)
    config = single.group.leader().config
    path = item_keys(single)[0]
    config[path] |= {"tz": "Mars/Olympus"}
    single.run_until(NOON + 3)
    assert list(items.items()) == ["a", "b"]
    assert [run.name for run in single.runs] == ["b"]


def test_leftover_items_do_not_hide_a_schedule_with_the_name_of_their_set(single):
    declare(single).set("a", HOUR)
    single.restart()
    single.declare(2, name="set", work=fail)
    single.group.run(4)
    job = find_job(store.CoordinatorStore(caller_of(single[single.names[0]])), "set")
    assert (job.schedule.when, job.state) == (2, "failing")


def test_the_log_shows_no_internal_names(single, caplog):
    logged(caplog)  # earlier tests may have queued messages
    caplog.clear()
    caplog.set_level("INFO", "coord")

    def work(run):
        if len(single.runs) == 1:
            single.lose_session(run.worker)
            single.group.run(60)
        raise OSError

    declare(single, work).set("eu/west", 60)
    single.group.run(300)
    text = logged(caplog)
    assert "Job 'set' (item 'eu/west') started" in text
    assert "Schedule 'set' (item 'eu/west'): the run for" in text
    assert "lost lock of job 'set' (item 'eu/west')" in text
    assert "/!/" not in text
    assert "once:" not in text
