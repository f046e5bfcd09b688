"""The statements about a run's future are true, and the commands that they recommend work."""

import argparse
import re
import shlex

import pytest

import coord
from coord._consensus.names import item_job
from coord._extensions.dashboard.job_rows import job_row
from coord._extensions.jobs.listing import list_jobs
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._records.job_summary import record_path
from coord._records.timetable import period_key
from coord._reporting.facts import Facts
from coord._reporting.work_problems import work_problems
from coord.cli.jobs import job, job_output, once_ls
from simulated.jobs.clients import ClientDeployment
from simulated.jobs.deployment import DAY, HOUR, NOON
from simulated.jobs.edits import moment
from simulated.jobs.set_items import declare, dues, item_keys
from simulated.jobs.shortcuts import fail, logged


@pytest.fixture
def site(monkeypatch):
    with ClientDeployment(NOON + 1, members=1) as site:
        monkeypatch.setattr(job_output, "timestamp", lambda: site.now)
        monkeypatch.setattr(job_output, "zoned_time", lambda time: f"at {time - NOON:.0f}")
        yield site


@pytest.fixture
def command(site, capsys):
    parser = argparse.ArgumentParser()
    job.add_parser(parser.add_subparsers())

    def run(line):
        args = parser.parse_args(shlex.split(line)[1:], argparse.Namespace(output="text"))
        if args.item:
            args.name = item_job(args.name, args.item)
        (action,) = args.func.args
        assert action(store_of(site), args) == 0
        site.group.run(1)
        return capsys.readouterr().out

    return run


def store_of(site):
    return CoordinatorStore(caller_of(site[site.names[0]]))


def problems(site):
    return "\n".join(map(str, work_problems(Facts(jobs=list_jobs(store_of(site))))))


def remedy(text):
    (line,) = re.findall("`(coord job run .*?)`", text)
    return line


@pytest.mark.parametrize("when", [moment(NOON + 30 * DAY), "@yearly"], ids=["single", "recurring"])
@pytest.mark.parametrize("crashes", [False, True])
def test_a_run_that_has_set_its_next_time_can_be_repeated(site, command, caplog, crashes, when):
    def work(run):
        items.set("a", when)
        if len(site.runs) == 1:
            site.group.run(HOUR) if crashes else fail(run)

    items = declare(site, work, retry=1)
    items.set("a", moment(NOON + 2.25))
    site.run_until(NOON + 4)
    if crashes:
        site.restart()
        items = declare(site, work, retry=1)
    site.group.run(25)
    site.skip_to(NOON + 3 * DAY)
    timetables = items.items()
    assert dues(site) == [2.25]
    assert "due at 2: failing" in command("coord job show set")
    assert "retry:     none" in command("coord job show set --item a")
    assert crashes or remedy(logged(caplog)) == remedy(problems(site))
    command(remedy(problems(site)))
    assert not problems(site)
    assert items.trigger("a", due=moment(NOON + 2.25)).outcome == "done"
    items.set("a", moment(NOON + 2.25))  # from an outdated row
    assert dues(site) == [2.25, 2.25]
    assert items.items() == timetables
    command("coord job remove set --item a")
    assert not item_keys(site)


def test_due_can_select_the_future_run_instead_of_the_failed_one(site, command):
    items = declare(site, lambda run: len(site.runs) > 1 or fail(run))
    items.set("a", moment(NOON))
    site.group.run(2)
    items.set("a", moment(NOON + DAY))
    with pytest.raises(coord.ConfigurationError, match="not a due time"):
        items.trigger("a", due=moment(NOON - 1))
    command(f"coord job run set --item a --due {period_key(NOON + DAY)}")
    assert dues(site) == [0, DAY]
    assert not problems(site)


def test_without_due_the_future_run_starts_and_a_warning_names_the_failed_one(site, command, caplog):
    items = declare(site, lambda run: items.set("a", moment(NOON + 2 * DAY)) if len(site.runs) > 1 else fail(run))
    items.set("a", moment(NOON))
    site.group.run(2)
    items.set("a", moment(NOON + DAY))
    command("coord job run set --item a")
    assert dues(site) == [0, DAY]
    command(remedy(logged(caplog).partition("starts the future run")[2]))
    assert dues(site) == [0, DAY, 0]


@pytest.mark.parametrize("item", ["a", "-it's a/b"])
def test_an_expired_run_is_not_blamed_on_the_slots(site, command, caplog, item):
    declare(site, grace=HOUR).set(item, moment(NOON - DAY))
    site.group.run(3)
    assert "grace" in problems(site)
    assert "max_running" not in problems(site)
    assert "next:      none" in command("coord job show set")
    assert remedy(logged(caplog)) == remedy(problems(site))
    command(remedy(problems(site)))
    assert dues(site, item) == [-DAY]
    assert not problems(site)


@pytest.mark.parametrize("is_set", [False, True])
@pytest.mark.parametrize("limit", [{"grace": 3}, {"attempts": 1}], ids=str)
def test_a_final_failure_promises_no_retry(site, command, caplog, is_set, limit):
    def work(run):
        assert len(site.runs) > 1

    if is_set:
        declare(site, work, retry=5, **limit).set("a", 20)
    else:
        site.declare(20, name="set", work=work, retry=5, **limit)
    site.run_until(NOON + 21)
    assert "will not be retried" in problems(site)
    shown = command("coord job show set")
    assert "not before" not in shown
    assert "next:      at 40" in shown
    site.run_until(NOON + 30)
    assert "in 5 s" not in logged(caplog)
    assert len(site.runs) == 1
    command(remedy(logged(caplog)))
    assert not problems(site)


def test_a_set_shows_the_last_run_and_the_retry_of_its_item(site):
    declare(site, fail, immediately=True).set("a", DAY)
    site.group.run(2)
    (listed,) = list_jobs(store_of(site)).values()
    assert re.search(r"failed +at \d .* in \d+ s", job_output.job_table({"set": listed})[1])


def test_grace_does_not_prevent_the_retry_of_an_immediate_run(site):
    site.declare(DAY, work=fail, immediately=True, grace=1, retry=5)
    site.group.run(3)
    assert "failing" in problems(site)
    assert "not be retried" not in problems(site)
    site.group.run(5)
    assert len(site.runs) == 2


def test_a_single_run_that_was_triggered_early_is_retried_at_its_time(site, command):
    items = declare(site, fail, retry=2)
    items.set("a", moment(NOON + 10))
    with pytest.raises(coord.CoordError, match="failed in"):
        items.trigger("a")
    assert "retry:     not before at 10\n" in command("coord job show set --item a")
    site.run_until(NOON + 11)
    assert dues(site) == [10, 10]


def test_the_failed_run_of_a_replaced_schedule_can_be_repeated(site, command):
    site.declare(5, work=fail)
    site.run_until(NOON + 6)
    site.restart()
    site.declare(HOUR)
    site.group.run(25)
    command(remedy(problems(site)))
    assert site.dues() == [NOON + 5] * 2
    assert not problems(site)


def test_an_interrupted_manual_run_shows_the_pending_retry_and_no_duration(site, command):
    def declare_job():
        return site.declare(DAY, work=lambda run: site.group.run(HOUR) if len(site.runs) > 1 else fail(run), retry=200)

    def row():
        return job_row("job", list_jobs(store_of(site))["job"], site.now)

    daily = declare_job()
    site.skip_to(NOON + 12 * HOUR + 1)
    site.group.run(5)
    retry_at = row()["retry_at"]
    for _ in range(2):
        with pytest.raises(coord.OutcomeUnknown):
            daily.trigger(timeout=5)
        site.restart()
        daily = declare_job()
        site.group.run(45)
        assert row()["runs"][-1]["state"] == "interrupted"
        assert row()["retry_at"] == retry_at > site.now
        assert f"retry:     not before at {retry_at - NOON:.0f}" in command("coord job show job")
    site.run_until(retry_at + 10)
    # The worker has recorded the repeated interruption as a failure, long after it happened.
    assert [(run["state"], run["seconds"]) for run in row()["runs"][1:]] == [("interrupted", None), ("failed", None)]
    assert command("coord job show job").count("duration -") == 2
    status = list_jobs(store_of(site))["job"]
    assert once_ls._run_row(status.summary)[-2] == "-"
    failed = job_output.as_json("job", status)["attempts"][0]
    assert failed["ended"] > failed["began"], "scripts may rely on the end of a failed attempt"
    site.run_until(row()["retry_at"] + 10)
    assert len(site.runs) == 4


def test_a_manual_run_that_has_ended_stores_no_earlier_delay(site):
    def stored():
        return site[site.names[0]].config.get(record_path("job", period_key(NOON + 12 * HOUR)))

    def work(run):
        delays.append(stored().get("delayed_until"))
        if len(site.runs) == 1:
            fail(run)

    delays = []
    daily = site.declare(DAY, work=work, retry=200)
    site.skip_to(NOON + 12 * HOUR + 1)
    site.group.run(5)
    daily.trigger(timeout=60)
    assert delays[0] is None and delays[1] > site.now
    assert stored()["state"] == "done" and "delayed_until" not in stored()


def test_an_interrupted_run_without_a_delay_is_retried_now(site):
    site.declare(DAY, work=lambda run: site.group.run(HOUR), lock_delay=60)
    site.skip_to(NOON + 12 * HOUR + 1)
    site.group.run(5)
    site.lose_session(site.runs[0].worker)
    site.group.run(30)
    row = job_row("job", list_jobs(store_of(site))["job"], site.now)
    assert (row["runs"][-1]["state"], row["retry_at"]) == ("interrupted", site.now)


def test_a_cancel_reports_that_no_retry_follows(site, command):
    declare(site, lambda run: site.group.run(HOUR), attempts=1).set("a", moment(NOON))
    site.group.run(2)
    assert "will not be retried" in command("coord job cancel set --item a")


def test_an_immediate_item_repeats_its_run_after_a_removal(site):
    items = declare(site, immediately=True)
    for _ in range(2):
        items.set("a", HOUR)
        site.group.run(2)
        items.remove("a")
    assert dues(site) == [0, 0]
