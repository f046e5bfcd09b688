"""Finished work is remembered for 40 days, but never takes room that a job or set needs for its last two days."""

from contextlib import ExitStack

import pytest

import coord
from coord._consensus.machine.values import encode_value
from coord._extensions.jobs import retention, rules
from coord._extensions.jobs.records import record_path
from coord._extensions.jobs.sets import handle
from coord._records.job_items import COMPLETED
from simulated.jobs.clients import ClientDeployment
from simulated.jobs.deployment import DAY, HOUR, NOON, Deployment
from simulated.jobs.edits import moment

pytestmark = pytest.mark.quick


@pytest.fixture
def start():
    with ExitStack() as stack:
        yield lambda kind=Deployment, members=1, **options: stack.enter_context(kind(NOON, members=members, **options))


def fail():
    raise OSError("the card was declined")


def call(site, name, keys, function=lambda: None, **options):
    """Call a job with each of `keys`, and return the set of the outcomes."""
    job, outcomes = site["a"].once(name, lock_per_key=True, **options)(function), set()
    for key in keys:
        try:
            outcomes.add(job.run(key=str(key)).outcome)
        except OSError:
            outcomes.add("failed")
    return outcomes


def days_left(site, path):
    return round(site["a"].config.entry(path, linearizable=True).expires / DAY)


def days_of(site, name, keys):
    return [days_left(site, record_path(name, str(key))) for key in keys]


def wait(site, seconds):
    site.skip_to(site.now + seconds)


# -- what is remembered


def test_only_a_key_that_must_not_run_again_outlasts_two_days(start):
    site = start()
    call(site, "done", "k")
    call(site, "used up", "k", fail, attempts=1)
    call(site, "failed", "k", fail)
    call(site, "two attempts", "kk", fail, attempts=2, retry=0)
    call(site, "explicit keep", "k", keep=2 * DAY, attempts=1)
    call(site, lambda: "computed", "k", attempts=1)
    call(site, "long retry", "k", retry=50 * DAY)
    for period in "kl":
        site["a"].once("periods", key=period, attempts=1)(lambda: None)()
    expected = {"done": 40, "used up": 40, "long retry": 50}
    expected |= dict.fromkeys(["failed", "two attempts", "explicit keep", "computed", "periods"], 2)
    assert {name: days_of(site, name, "k")[0] for name in expected} == expected


def test_a_key_runs_again_40_days_after_its_last_call(start):
    site, outcomes = start(), []
    for days in (0, 39, 39, 41):
        wait(site, days * DAY)
        outcomes += call(site, "invoice", "k")
    assert outcomes == ["ran", "done", "done", "ran"]


def test_the_only_attempt_is_remembered_before_it_ends(start):
    site, seen = start(), []
    call(site, "charge", "k", lambda: seen.extend(days_of(site, "charge", "k")), attempts=1)
    assert seen == [40]


def test_a_skipped_call_does_not_use_up_the_only_attempt_for_40_days(start):
    site = start(members=3)
    skipping = site["a"].locked("busy", on_busy="skip")(lambda: None)
    with site["b"].lock("busy"):
        assert call(site, "charge", "k", skipping, attempts=1) == {"busy"}
    assert days_of(site, "charge", "k") == [2]


def test_a_backfill_of_a_schedule_or_an_item_keeps_its_retention(start):
    site = start(ClientDeployment)
    items = site["a"].schedule_set("set")(lambda item: None)
    items.set("a", DAY)
    site["a"].schedule("nightly", DAY)(lambda: None)(due=moment(NOON - 1.5 * DAY))
    for days in (0.5, 1.5):
        items.trigger("a", due=moment(NOON - days * DAY))
    backfills = [entry.key for entry in site["a"].config.entries("coord/once/") if entry.value["explicit"]]
    assert [days_left(site, path) for path in backfills] == [2, 2]


def test_an_explicit_key_that_becomes_a_period_expires_like_one(start):
    site = start()
    site["a"].once("report", key="l")(lambda: None)(key="k")
    assert [site["a"].once("report", key=key)(lambda: None).run().outcome for key in "kl"] == ["done", "ran"]
    assert days_of(site, "report", "k") == [2]


def test_a_remembered_record_is_not_larger(start):
    site = start()
    call(site, "a", "k", retry=0)
    call(site, "b", "k", retry=0, keep=2.0 * DAY)
    remembered, other = (len(encode_value(site["a"].config[record_path(name, "k")])) for name in "ab")
    assert remembered <= other


# -- busy jobs


def test_only_the_busy_job_forgets_sooner(start):
    site = start(max_keys=32)
    call(site, "billing/cards", range(30))
    days = days_of(site, "billing/cards", range(30))
    assert days == sorted(days, reverse=True) and set(days) == {40, 7, 2}
    call(site, "billing", "k")
    assert days_of(site, "billing", "k") == [40]


def test_a_busy_job_shortens_the_retention_of_its_only_attempt_only_when_that_ends(start):
    """An attempt cannot resume after an outage if its record differs from the one that it wrote."""
    site, seen = start(max_keys=32), []
    call(site, "charge", range(20))
    call(site, "charge", "k", lambda: seen.extend(days_of(site, "charge", "k")), attempts=1)
    assert seen + days_of(site, "charge", "k") == [40, 2]


@pytest.mark.parametrize("timeout", [0, 30])
def test_a_renewal_does_not_wait_for_a_member_that_stops_answering(start, monkeypatch, timeout):
    monkeypatch.setattr(retention, "_RECOUNT_SECONDS", 0)  # the renewal must count the job's keys
    site = start(ClientDeployment)
    call(site, "invoice", "k")
    wait(site, 3 * DAY)
    key_renewal, cut_at = rules.key_renewal, []

    def cut_off_after_reading(*arguments):
        renewal = key_renewal(*arguments)
        site.drop_frames("a")
        cut_at.append(site.now)
        return renewal

    monkeypatch.setattr(rules, "key_renewal", cut_off_after_reading)
    assert call(site, "invoice", "k", timeout=timeout) == {"done"}
    assert site.now - cut_at[0] <= min(timeout, 1) + 0.1


def test_a_client_that_does_not_wait_still_renews_its_key(start, monkeypatch):
    monkeypatch.setattr(retention, "_RECOUNT_SECONDS", 0)  # the renewal must count the job's keys
    site = start(ClientDeployment)
    call(site, "invoice", "k")
    wait(site, 3 * DAY)
    assert call(site, "invoice", "k", timeout=0) == {"done"}
    site.run_until(site.now + 1)
    assert days_of(site, "invoice", "k") == [40]


def test_the_size_of_the_records_also_makes_a_job_busy(start):
    site = start(max_state_bytes=1 << 16, max_value_bytes=1000)
    keys = [f"{number:0200}" for number in range(80)]
    call(site, "charge", keys)
    assert set(days_of(site, "charge", keys)) == {40, 7, 2}


@pytest.mark.parametrize("daily", [3, 6, 16])
def test_a_steady_job_fits_without_deletions_through_an_upgrade_and_a_rollback(start, monkeypatch, daily):
    monkeypatch.setattr(retention.Retention, "make_room", lambda *arguments: False)
    site = start(max_keys=32)
    for day in range(9):
        options = {} if 2 <= day < 6 else {"keep": 2 * DAY}  # an older release writes this TTL
        assert call(site, "charge", range(day * daily, (day + 1) * daily), **options) == {"ran"}
        wait(site, DAY + HOUR)


# -- full quotas


def test_jobs_that_fit_for_two_days_still_fit_and_remember_those_days(start):
    site = start(max_keys=32)
    for day in range(4):
        for name in "xyz":
            assert call(site, name, range(day * 8, day * 8 + 8)) == {"ran"}
        for name in "xyz":
            assert call(site, name, range(max(0, day * 8 - 8), day * 8), keep=DAY) <= {"done"}  # renews nothing
        wait(site, DAY + HOUR)


@pytest.mark.parametrize("options", [{}, {"keep": 2 * DAY}])
def test_a_quiet_job_gives_up_its_room_before_a_small_one_but_not_within_two_days(start, options):
    site = start(members=3, max_keys=32)
    call(site, "small", "k")
    call(site, "quiet", range(20))
    wait(site, 2 * DAY - HOUR)
    with pytest.raises(coord.QuotaExceeded, match="'new' was not started"):
        call(site, "new", range(31), **options)
    assert len(site.keys("coord/once/quiet/")) == 20
    wait(site, 2 * HOUR)
    assert call(site, "new", range(31), **options) == {"done", "ran"}
    assert call(site, "small", "k") == {"done"}


def test_a_search_finds_old_keys_that_the_sample_misses(start, monkeypatch):
    site = start(max_keys=32)
    call(site, "quiet", "k")
    wait(site, 3 * DAY)
    monkeypatch.setattr(retention, "select_records", lambda *arguments: [])
    assert call(site, "new", range(32)) == {"ran"}


def test_old_job_names_make_room_for_new_ones_and_a_large_job_keeps_its_keys(start):
    site = start(max_keys=32)
    call(site, "large", range(5))
    for day in range(2):
        for number in range(15):
            assert call(site, f"import {day} {number}", "k") == {"ran"}
        wait(site, 3 * DAY)
    assert call(site, "large", range(5)) == {"done"}


def test_a_job_with_periods_keeps_as_many_of_them_beside_a_quiet_job(start):
    site = start(max_keys=32)
    call(site, "quiet", range(20))
    wait(site, 3 * DAY)
    for period in range(31):
        site["a"].once("report", key=str(period), attempts=1)(lambda: None)()
    assert len(site.keys("coord/once/report/")) == 31


@pytest.mark.parametrize("cause", ["wrong clock", "older release", "explicit keep"])
def test_a_full_quota_deletes_no_key_that_only_looks_old(start, cause):
    site = start(members=3, max_keys=32)
    config, path = site["a"].config, record_path("invoice", "k")
    call(site, "invoice", "k", **({"keep": 40 * DAY} if cause == "explicit keep" else {}))
    if cause == "wrong clock":
        site.set_clock("a", 30 * DAY)
    else:
        wait(site, 3 * DAY)
    if cause == "older release":
        config.put(path, config[path] | {"changed": site.now}, ttl=2 * DAY)  # its renewal
    with pytest.raises(coord.QuotaExceeded):
        call(site, "new", range(32))
    assert path in config


def test_a_full_quota_keeps_a_key_for_as_long_as_its_retry_delay(start):
    site = start(max_keys=32)
    call(site, "invoice", "k", retry=10 * DAY)
    wait(site, 3 * DAY)
    with pytest.raises(coord.QuotaExceeded):
        call(site, "new", range(32))
    assert call(site, "invoice", "k", retry=10 * DAY) == {"done"}


def test_a_value_that_is_too_large_deletes_nothing(start):
    site = start(max_value_bytes=1000)
    call(site, "invoice", "k")
    wait(site, 3 * DAY)
    with pytest.raises(coord.QuotaExceeded, match="max_value_bytes"):
        site["a"].once("other", key="k")(lambda: None).pause(reason="😀" * 256)
    assert site.keys("coord/once/invoice/")


def test_the_only_member_goes_by_its_clock_if_its_ttls_have_paused(start):
    site = start(max_keys=32)
    call(site, "quiet", range(7))
    call(site, "invoice", "k")
    site.set_clock("a", 3 * DAY)
    assert call(site, "new", range(31)) == {"ran"}
    assert call(site, "invoice", "k") == {"done"}


# -- sets


@pytest.fixture
def sets(start, monkeypatch):
    for module in (handle, retention):
        monkeypatch.setattr(module, "COMPLETED_MAX", 16)
    site = start(ClientDeployment)
    handles = {name: site["a"].schedule_set(name)(lambda item: None) for name in ("quiet", "new")}

    def complete(name, items):
        for item in items:
            handles[name].set(str(item), moment(NOON))
            site.group.wait_until(lambda: not site.keys(f"coord/schedule/{name}/"))
        return [days_left(site, f"{COMPLETED}{name}/!/item={item}") for item in items]

    return site, complete


def test_only_the_busy_set_forgets_sooner(sets):
    _, complete = sets
    days = complete("quiet", range(6))
    assert days == sorted(days, reverse=True) and set(days) == {40, 7, 2}
    assert complete("new", "a") == [40]


def test_a_quiet_set_gives_up_its_room_but_not_within_two_days(sets):
    site, complete = sets
    complete("quiet", range(2))
    wait(site, 2 * DAY - HOUR)
    with pytest.raises(coord.QuotaExceeded, match="'14' was not added"):
        complete("new", range(15))
    wait(site, 2 * HOUR)
    complete("new", range(14, 16))


def test_a_run_that_an_older_release_has_just_completed_is_not_deleted(sets):
    site, complete = sets
    complete("quiet", "a")
    config, path = site["a"].config, f"{COMPLETED}quiet/!/item=a"
    config.put(path, [*config[path], NOON + 1], ttl=2 * DAY)
    with pytest.raises(coord.QuotaExceeded):
        complete("new", range(16))
    assert days_left(site, path) == 2


def test_completed_runs_make_room_for_a_job(start):
    site = start(ClientDeployment, max_keys=32)
    items = site["a"].schedule_set("set")(lambda item: None)
    for item in range(10):
        items.set(str(item), moment(NOON))
        site.group.wait_until(lambda: not site.keys("coord/schedule/"))
    wait(site, 3 * DAY)
    assert call(site, "charge", range(32)) == {"ran"}
