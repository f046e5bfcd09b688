"""How long the records of jobs last: with recurring keys, at the quota, across outages, and with wrong clocks."""

import itertools
import sys
from collections import defaultdict
from contextlib import ExitStack

import pytest

import coord
from coord._extensions.jobs import cleanup as job_cleanup
from coord._extensions.jobs.once import JobSettings, records
from coord._extensions.jobs.records import NEWEST, RETRY_DELAYS, record_path
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.callables import Decorated
from coord._features.calls.caller import caller_of
from coord._logs import logs
from coord.testing import Group
from support.slow import slow

pytestmark = pytest.mark.quick

DAY, YEAR = 86_400.0, 365 * 86_400.0


@pytest.fixture
def ahead():
    """How far the wall clock of each member is ahead of virtual time."""
    return defaultdict(float)


@pytest.fixture
def start(ahead, monkeypatch):
    with ExitStack() as stack:

        def start(members=1, **options):
            group = stack.enter_context(Group(members=members, virtual=True, options=coord.Options(**options)))

            def wall_clock(loop):
                (name,) = [node.name for node in group.running if caller_of(node).loop is loop]
                return 1.8e9 + group.now + ahead[name]

            monkeypatch.setattr(type(caller_of(group.leader()).loop), "wall_clock", wall_clock)
            group.run(5.0)
            return group

        yield start


@pytest.fixture
def warnings(caplog):
    def warnings():
        logs.flush(60.0)
        return [record.getMessage() for record in caplog.records if record.name == "coord.jobs"]

    return warnings


def stop_for(group, ahead, seconds):
    """Stop all members while the wall clocks continue, and return the first member."""
    for name in group.names:
        group.kill(name)
        ahead[name] += seconds
    for name in group.names:
        group.restart(name)
    group.leader()
    return group["a"]


def keys(node, name="report"):
    return [record.key for record in records(node.config, name)]


def succeed(key):
    return key


def fail():
    raise OSError("the mail server is down")


def outcome(job, **keywords):
    try:
        return job.run(**keywords).outcome
    except OSError:
        return "failed"


# -- keys that come back


def test_a_key_that_comes_back_is_reported_once_and_expires(start, warnings):
    group, hour = start(), ["first"]
    job = group["a"].once("report", key=lambda: hour[0], keep=20.0, retry=0)(succeed)
    for hour[0] in ("first", "second"):
        assert job()
    hour[0] = "first"
    outcomes = []
    for _ in range(30):
        outcomes.append(job.run().outcome)
        group.run(1.0)
    assert outcomes[:19] == ["done"] * 19 and outcomes.count("ran") == 1
    (warning,) = warnings()
    assert "'first' was reused" in warning


def test_a_recurring_key_runs_again_although_each_call_is_the_first_of_its_process(start, warnings):
    group, runs = start(), []
    for day, hour in itertools.product(range(6), range(3)):
        if group["a"].once("report", key=f"hour {hour}", keep=18.0, retry=0)(succeed)():
            runs.append(day)
        group.run(3.0)
    assert runs[:3] == [0, 0, 0] and runs[3:] and warnings()


@pytest.mark.parametrize("function", [succeed, fail])
def test_a_recurring_key_runs_again_although_the_only_member_runs_only_during_calls(start, ahead, function):
    group, runs = start(), defaultdict(list)
    for day, shift in itertools.product(range(9), ("early", "late", "night")):
        if outcome(group["a"].once("report", key=shift, attempts=1)(function)) in ("ran", "failed"):
            runs[shift].append(day)
        stop_for(group, ahead, DAY / 3)
    assert [len(days) > 1 and days[1] - days[0] >= 2 for days in runs.values()] == [True] * 3


@pytest.mark.parametrize("days", [(1, 2), (1, 8)])
def test_repeated_backfills_between_rare_calls_do_not_repeat_the_current_period(start, days):
    group, outcomes = start(), []

    def call(key):
        return outcome(group["a"].once("report", key=key, keep=4.0, retry=0)(succeed))

    for day in range(14):
        outcomes.append(call("december"))
        if day in days:
            assert call(f"backfill {day}") == "ran"
        group.run(1.5)
    assert outcomes == ["ran", *["done"] * 13]


@pytest.mark.parametrize("function", [succeed, fail])
def test_a_slow_host_keeps_the_record_of_its_period(start, ahead, warnings, function):
    group, day = start(3), {"a": "monday", "b": "monday"}
    ahead["b"] = -2 * DAY
    fast, lagging = (
        group[name].once("report", key=lambda name=name: day[name], keep=10.0, retry=0, attempts=1)(function)
        for name in "ab"
    )
    for day["a"] in ("monday", "tuesday", "wednesday"):
        outcome(fast)
    for day["b"] in ("monday", *["tuesday"] * 8):
        assert {outcome(lagging), outcome(fast)} == {"done" if function is succeed else "given_up"}
        group.run(4.0)
    assert not warnings()


def test_a_clock_that_steps_back_for_a_moment_does_not_end_the_renewals(start):
    group, day = start(), ["monday"]
    job = group["a"].once("report", key=lambda: day[0])(succeed)
    for day[0] in ("monday", "tuesday", "monday", "tuesday"):
        job()
    group["a"].once("report", key="sunday")(succeed)()
    assert job.run().outcome == "done"
    assert group["a"].config[NEWEST + "report"] == "tuesday"


def test_correcting_a_clock_that_was_a_period_ahead_does_not_repeat_the_current_period(start, ahead):
    group = start()
    job = group["a"].once("report", key=lambda: "february" if ahead["a"] else "january", keep=4.0, retry=0)(succeed)
    outcomes = []
    for ahead["a"] in (0, 31 * DAY, *[0] * 8):
        outcomes.append(outcome(job))
        group.run(1.0)
    assert outcomes == ["ran", "ran", *["done"] * 8]


# -- quotas


@pytest.mark.parametrize("limit", [{"max_keys": 32}, {"max_state_bytes": 1 << 16, "max_value_bytes": 1000}])
def test_at_the_quota_the_oldest_periods_are_deleted(start, limit):
    node, period = start(**limit)["a"], [""]
    job = node.once("report", key=lambda: period[0])(succeed)
    assert job(key="explicit")
    for period[0] in (periods := [f"{number:03}" for number in range(300)]):
        assert job()
    *kept, explicit = keys(node)
    assert explicit == "explicit" and 10 < len(kept) < 160 and kept == periods[-len(kept) :]
    assert node.once("nightly", key="today")(succeed)()
    node.config["db/url"] = "x"


def test_explicit_keys_are_kept_and_only_their_job_is_refused(start):
    group = start(max_keys=32)
    node = group["a"]
    job = node.once("report", key=lambda: None, keep=60.0)(succeed)
    assert all(job(key=f"order {number}") for number in range(32))
    with pytest.raises(coord.QuotaExceeded, match=r"Job 'report' was not started.*max_keys=32"):
        job(key="one more")
    assert len(keys(node)) == 32
    assert node.once("nightly", key="today")(succeed)()
    for number in range(32):
        node.config[f"app/{number}"] = number
    group.run(61.0)
    assert job(key="one more")


def test_computed_names_do_not_stop_the_application_or_existing_jobs(start):
    node, day = start(max_keys=32)["a"], ["0"]
    job = node.once(lambda tenant: f"invoices/{tenant}", key=lambda: day[0])(lambda tenant: True)
    assert all(job(tenant) for tenant in range(16))
    with pytest.raises(coord.QuotaExceeded, match="Raise the limit, or use fewer job names"):
        job(16)
    for day[0] in "1234":
        assert all(job(tenant) for tenant in range(16))
    for number in range(32):
        node.config[f"app/{number}"] = number


def test_far_below_the_quota_a_job_keeps_a_bounded_number_of_periods(start, monkeypatch):
    monkeypatch.setattr(job_cleanup, "PERIODS_MAX", 5)
    monkeypatch.setattr(job_cleanup, "_PERIODS_PER_CLEANUP", 4)
    node, period = start()["a"], [""]
    job, nested = (node.once(name, key=lambda: period[0])(fail) for name in ("report", "report/eu"))
    for period[0] in "ab":
        outcome(nested)
    for period[0] in (periods := [f"{number:02}" for number in range(60)]):
        outcome(job)
    kept = keys(node)
    assert 7 <= len(kept) < 20 and kept == periods[-len(kept) :]
    assert len(node.config.keys(RETRY_DELAYS)) == len(kept) + 2
    assert keys(node, "report/eu") == ["a", "b"]


def test_an_at_most_once_job_deletes_periods_only_at_the_quota(start, monkeypatch):
    monkeypatch.setattr(job_cleanup, "PERIODS_MAX", 5)
    monkeypatch.setattr(job_cleanup, "_PERIODS_PER_CLEANUP", 1)
    node = start(max_keys=32)["a"]

    def charge(orders):
        return {outcome(node.once("charge", key=f"{order:02}", attempts=1)(succeed)) for order in orders}

    assert [charge(range(30)), charge(range(30))] == [{"ran"}, {"done"}]
    assert [charge(range(30, 40)), charge(range(20, 40))] == [{"ran"}, {"done"}]


# -- outages and wrong clocks


@pytest.mark.parametrize("members", [1, 3])
def test_the_retry_delay_passes_while_no_member_runs(start, ahead, members):
    group = start(members)

    def call(node):
        return outcome(node.once("report", key="today", retry=600.0)(fail))

    assert call(group["a"]) == "failed"
    assert [call(stop_for(group, ahead, 310.0)) for _ in range(2)] == ["resting", "failed"]


def test_a_failure_that_is_dated_in_the_future_does_not_stall_the_job(start, ahead):
    group = start()
    assert outcome(group["a"].once("report", key="today", retry=600.0)(fail)) == "failed"
    assert stop_for(group, ahead, -YEAR).once("report", key="today", retry=600.0)(succeed)()


@pytest.mark.parametrize("error", [-YEAR, *slow(-90.0, 90.0), YEAR])
def test_a_wrong_clock_does_not_change_the_retry_delay(start, ahead, error):
    group, ahead["a"] = start(3), error
    wrong, right = (group[name].once("report", key="today", retry=10.0)(fail) for name in "ab")
    for first, second in ((wrong, right), (right, wrong)):
        assert outcome(first) == "failed"
        group.run(8.0)
        assert [outcome(first), outcome(second)] == ["resting"] * 2
        group.run(3.0)


def test_records_expire_while_the_only_member_is_stopped(start, ahead):
    group = start()
    node = group["a"]
    node.once("report", key="unused", keep=30 * DAY)(succeed)(key="kept longer")
    for day in range(8):
        assert outcome(node.once("report", key=f"day {day}")(fail)) == "failed"
        node.once("orders", key="unused", keep=2 * DAY)(succeed)(key=f"order {day}")
        node = stop_for(group, ahead, DAY)
    assert keys(node) == ["day 5", "day 6", "day 7", "kept longer"]
    assert len(node.config.keys(RETRY_DELAYS)) == 3
    assert keys(node, "orders") == ["order 6", "order 7"]


@pytest.mark.parametrize("members", [1, 3])
def test_a_clock_that_jumps_ahead_deletes_no_record(start, ahead, members):
    group = start(members)
    group["a"].once("report", key="today")(succeed)(key="order")
    ahead["a"] = YEAR
    node = group["a"] if members == 1 else stop_for(group, ahead, 0.0)
    assert node.once("report", key="next year")(succeed)()
    assert keys(node) == ["next year", "order"]


def test_a_wrong_clock_deletes_explicit_keys_of_an_at_most_once_job_only_at_the_quota(start, ahead):
    group = start(max_keys=32)

    def charge(node, orders):
        job = node.once("charge", key="unused", attempts=1, keep=2 * DAY)(succeed)  # no call renews a record
        return {outcome(job, key=f"order {order}") for order in orders}

    assert charge(group["a"], range(10)) == {"ran"}
    node = stop_for(group, ahead, YEAR)
    assert [charge(node, range(10, 20)), charge(node, range(20))] == [{"ran"}, {"done"}]
    assert [charge(node, range(20, 40)), charge(node, range(10, 40))] == [{"ran"}, {"done"}]


# -- renewing explicit keys


def invoice(node, key="acme", **options):
    return outcome(node.once("invoice", lock_per_key=True, **options)(succeed), key=key)


def record_of_invoice(node):
    return node.config.entry(record_path("invoice", "acme"), linearizable=True)


@pytest.mark.parametrize(("options", "reruns"), [({}, 0), ({"keep": 2 * DAY}, 2)])
def test_a_key_that_is_called_daily_runs_again_only_with_an_explicit_keep(start, ahead, options, reruns):
    group = start()
    outcomes = []
    for day in range(6):
        node = stop_for(group, ahead, DAY)
        invoice(node, f"new on day {day}")  # deletes the expired records
        outcomes.append(invoice(node, **options))
    assert outcomes[0] == "ran" and outcomes[1:].count("ran") == reruns


@pytest.mark.parametrize("keep", [2 * DAY, 40 * DAY])
def test_a_key_is_renewed_once_a_quarter_of_its_time_has_passed(start, ahead, keep):
    group = start()
    node = group["a"]
    assert invoice(node, keep=keep) == "ran"
    for _ in range(2):
        before = record_of_invoice(node)
        group.run(100)
        ahead["a"] += 0.24 * keep
        assert (invoice(node), record_of_invoice(node).revision) == ("done", before.revision)
        ahead["a"] += 0.02 * keep
        assert invoice(node) == "done"
        after = record_of_invoice(node)
        assert 40 * DAY - 10 < after.expires <= 40 * DAY and after.value["ended"] == before.value["ended"]


def test_a_key_from_a_clock_that_was_ahead_is_renewed_once(start, ahead):
    node, ahead["a"] = start()["a"], YEAR
    invoice(node)
    versions = [record_of_invoice(node).version]
    ahead["a"] = DAY
    for _ in range(2):
        assert invoice(node) == "done"
        versions.append(record_of_invoice(node).version)
    assert versions == [2, 3, 3]


def test_the_current_period_gets_no_ttl_from_a_call_with_its_key(start, ahead):
    node = start()["a"]
    job = node.once("invoice", key="acme")(succeed)
    job()
    ahead["a"] = DAY
    assert outcome(job, key="acme") == "done" and record_of_invoice(node).expires is None


@pytest.mark.parametrize("step", ["read", "commit_unchecked"])
def test_a_failed_renewal_does_not_fail_the_call(start, ahead, monkeypatch, step):
    node = start()["a"]
    invoice(node)
    ahead["a"] = DAY
    original = getattr(CoordinatorStore, step)

    def refuse(store, target, *arguments):
        if target != record_path("invoice", "acme"):
            raise coord.Unavailable("no quorum")
        return original(store, target, *arguments)

    with monkeypatch.context() as patch:
        patch.setattr(CoordinatorStore, step, refuse)
        assert (invoice(node), record_of_invoice(node).version) == ("done", 2)
    assert (invoice(node), record_of_invoice(node).version) == ("done", 3)


@pytest.mark.parametrize(("options", "seconds"), [({}, 1.0), ({"timeout": 0.2}, 0.2), ({"timeout": 0}, 0.0)])
def test_a_renewal_during_an_outage_delays_the_call_only_briefly(start, ahead, options, seconds):
    group = start(members=3)
    node = group.followers()[0]
    invoice(node)
    group.wait_converged()
    ahead.update(dict.fromkeys("abc", DAY))
    group.partition("a", "b", "c")
    before = group.now
    assert invoice(node, **options) == "done"
    assert group.now - before == pytest.approx(seconds, abs=0.05)
    group.heal()
    group.run(10.0)
    assert "changed" in record_of_invoice(node).value, "the renewal continues after the call"


# -- polling without the lock


def test_polling_for_obstacles_writes_nothing(start):
    group = start(3)
    job = JobSettings(caller_of(group["b"]), "report", key="today", attempts=2)
    run = job.new_run(Decorated(lambda: None, "once", ()), "report", "today", False)

    def poll():
        group.run(1.0)
        before = group.leader().status().last_index
        found = run.obstacle()
        assert group.leader().status().last_index == before
        return found

    def fail_slowly():
        seen.append(poll())
        fail()

    job, seen = group["a"].once("report", key="today", attempts=2, retry=5.0)(fail_slowly), [poll()]
    for _ in range(2):
        outcome(job)
        seen.append(poll())
        group.run(5.0)
        seen.append(poll())
    assert seen == [None, None, "resting", None, None, "resting", "given_up"]
    path = record_path("report", "today")
    for state, expected in (("running", "given_up"), ("done", "done")):
        group["a"].config[path] |= {"state": state}
        assert poll() == expected


# -- settings and input


def test_all_settings_work_in_later_periods(start):
    node, day = start()["a"], [""]
    times = (0, 1e-12, 5.0, 999_999_999)
    for number, (keep, retry, attempts) in enumerate(itertools.product(times, times, (None, 1))):
        for function, expected in ((succeed, "ran"), (fail, "failed")):
            name = f"{number} {expected}"
            job = node.once(name, key=lambda: day[0], keep=keep, retry=retry, attempts=attempts)(function)
            for day[0] in "12":
                assert outcome(job) == expected
            assert outcome(job, key="0") == expected


@pytest.mark.parametrize("letter", ["a", "/", "%", "=", "ü", "я", "中", "😀"])
def test_names_and_keys_may_have_200_bytes_in_any_script(start, letter):
    node, text = start()["a"], letter * (200 // len(letter.encode()))
    job = node.once(text, key=text)(fail)
    assert [outcome(job), outcome(job)] == ["failed", "resting"]
    assert node.once(text, key="next")(succeed)()
    assert set(keys(node, text)) == {text, "next"}
    for name, key in ((text + letter, "key"), ("name", text + letter)):
        with pytest.raises(coord.ConfigurationError, match="UTF-8"):
            node.once(name, key=key)


@pytest.mark.parametrize(("code", "warns"), [(0, True), (None, True), (1, False)])
def test_a_job_that_exits_is_repeated_with_a_warning_if_it_looks_successful(start, warnings, code, warns):
    job = start()["a"].once("report", key=f"code {code}", retry=0)(lambda: sys.exit(code))
    for _ in range(2):
        with pytest.raises(SystemExit):
            job()
    assert ["sys.exit(0)" in warning for warning in warnings()] == [True] * 2 * warns
