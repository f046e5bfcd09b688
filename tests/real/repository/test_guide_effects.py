"""Checks the effects that the guides promise for their snippets and commands, where these need a second process."""

# ruff: noqa: F811

import json
import re
import shlex
import signal
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from real.health import daemon_programs as daemon
from real.metrics.series import needs_promtool, promtool
from real.repository.guide_programs import (  # noqa: F401
    LIFESPAN,
    OPENING,
    await_metric,
    await_waiter,
    command,
    console,
    here,
    host,
    snippet,
    start,
    start_console,
    table,
)
from support.command_line import output, run
from support.pages import blocks, inline, read
from support.ports import free_port
from support.slow import slow, slow_after
from support.waiting import LONG_WAIT, MAX_WAIT, until

ASYNC_OPENING = 'import asyncio, coord.aio\nhere = coord.aio.from_env(data_dir="shared")\n'

# ---------------------------------------------------------------------------------------------------------------------
# elections.md and daemon.md


def test_the_leader_loop_moves_after_a_transfer_a_stop_and_a_kill(here, start):
    code = snippet("elections", "def poll(", {"wait(1)": "wait(0.05)"})
    workers = [start(code) for _ in range(3)]

    def polling_leader():
        leader = here.election("leader").leader()
        if leader and here.config.get("poller") == leader.name:
            return next((each for each in workers if leader.name.endswith(f"-{each.pid}")), None)

    def are_all_listed():
        listed = command("elections", "coord election ls")
        return all(f"-{each.pid}" in listed for each in workers)

    until(are_all_listed, "every worker is a candidate")
    first = until(polling_leader, "the leader polls")
    command("leader-recipes", "coord election transfer", "--timeout", str(MAX_WAIT))
    second = until(polling_leader, "the successor polls")
    assert second is not first
    until(are_all_listed, "the old leader stays a candidate")
    assert second.terminate() == -signal.SIGTERM
    workers.remove(second)
    third = until(polling_leader, "a worker polls after the stop")
    third.kill()
    workers.remove(third)
    until(polling_leader, "the last worker polls after the kill")


def test_the_second_loop_has_its_own_election(here, console):
    code = snippet("elections", "def poll(", {"here.wait()": snippet("elections", "def poll_refunds") + "here.wait()"})
    first = console(code.replace("wait(1)", "wait(0.05)"))
    until(lambda: "poller" in here.config and "refunds/poller" in here.config, "both loops run")
    second = console(code.replace("wait(1)", "wait(0.05)"))
    name = second.ask("here.name").strip("'")
    until(lambda: name in command("elections", "coord election ls").partition("refunds")[2], "a second candidate")
    assert [each.ask("refunds.is_leader") for each in (first, second)] == ["True", "False"]
    first.ask(inline("elections", "refunds.resign"))
    until(lambda: here.config["refunds/poller"] == name, "the second loop moves")
    assert second.ask(inline("elections", "here.election(") + ".name") == first.ask("here.name")


def test_the_async_loop_moves_when_its_worker_stops(here, start):
    code = ASYNC_OPENING + snippet("elections", "def poll_async")
    code += "async def main():\n    async with here:\n        await asyncio.to_thread(input)\nasyncio.run(main())"
    first = start(code)
    until(lambda: here.config.get("poller", "").endswith(f"-{first.pid}"), "the first worker polls")
    second = start(code)
    first.send()
    first.wait()
    until(lambda: here.config["poller"].endswith(f"-{second.pid}"), "the second worker polls")


def test_work_per_host_excludes_only_the_workers_of_that_host(console):
    def worker(host, result='"pruned"'):
        changes = {"socket.gethostname()": repr(host), '"pruned"': result}
        return console(OPENING + snippet("leader-recipes", "def prune_cache", changes))

    busy = worker("a", "print('pruning') or input()")
    neighbor = worker("a")
    busy.send("prune_cache()")
    assert busy.read() == "pruning"
    assert neighbor.ask("prune_cache()") == "None"
    assert worker("b").ask("prune_cache()") == "'pruned'"
    assert busy.ask("done") == "'done'"
    assert neighbor.ask("prune_cache()") == "'pruned'"


def test_leader_only_runs_the_body_only_in_the_leader(console):
    code = OPENING + snippet("leader-recipes", "def tick")
    leader = console(code)
    assert leader.output == "done\nTrue\nready\n"
    until(lambda: leader.ask("tick()") == "'done'", "the first process leads")
    assert console(code).output == "None\nFalse\nready\n"
    assert leader.ask("tick()") == "'done'"


def test_a_schedule_above_leader_only_runs_in_the_leader(console):
    code = OPENING + snippet("leader-recipes", "def cleanup") + "here.start()\n"
    leader = console(code + 'here.election("leader").volunteer()\n')
    until(lambda: leader.ask("here.election('leader').leader() is not None") == "True", "the first process leads")
    standby = console(code)
    assert standby.ask("cleanup.run().outcome") == "'busy'"
    assert standby.ask("cleanup.trigger().outcome") == "'ran'"
    until(lambda: "on the active machine" in leader.output, "the leader's output")
    assert "on the active machine" not in standby.output


@pytest.mark.parametrize("style", slow_after(1, list(daemon.PROGRAMS)))
def test_the_standby_works_only_after_the_active_daemon_has_stopped(start, style):
    code = daemon.PROGRAMS[style].replace("wait(1)", "wait(0.05)")
    active = start(code)
    assert active.read().endswith("sends the alerts")
    standby = start(code)
    until(lambda: f"-{standby.pid}" in command("elections", "coord election ls"), "the standby is a candidate")
    assert standby.output == ""
    active.terminate()
    assert standby.read().endswith("sends the alerts")


def test_the_handler_of_the_daemon_lets_the_iteration_finish(start):
    # The iteration lasts until the handler has run.
    work = 'print("started"); leadership.stopping.wait(); time.sleep(0.2); print('
    program = start(daemon.PROGRAMS["handler"].replace("wait(1)", "wait(0.05)").replace("print(", work))
    assert program.read() == "started"
    assert program.terminate() == 0
    assert program.read().endswith("sends the alerts")


@pytest.mark.parametrize("style", slow("plain", "asyncio"))
def test_the_standby_replaces_a_daemon_that_hangs(start, style):
    active = start(daemon.PROGRAMS[style].replace("flush=True)", "flush=True); time.sleep(600)").replace("+ 30", "+ 0"))
    active.read()
    standby = start(daemon.PROGRAMS[style])
    active.wait(code=70)
    assert standby.read().endswith("sends the alerts")


# ---------------------------------------------------------------------------------------------------------------------
# locks.md


def test_the_first_lock_excludes_another_process(here, start):
    with here.lock("reports/nightly"):
        waiting = start(snippet("locks", "print(hold.name)", {"timeout=30": f"timeout={MAX_WAIT}"}))
        impatient = start(snippet("locks", "print(hold.name)", {"timeout=30": "timeout=0.2", "with ": "with here, "}))
        assert impatient.wait(code=1) == ""
        assert "LockTimeout" in impatient.errors
        await_waiter()
        assert waiting.output == ""
    assert waiting.wait() == "reports/nightly\n"


def test_locked_takes_one_lock_per_customer(here, console):
    code = snippet("locks", "def charge", {"timeout=5": f"timeout={MAX_WAIT}"})
    worker = console(OPENING + code)
    with here.lock("customer/7"):
        assert worker.ask("charge(8, 10)") == "'charged 10 to 8'"
        worker.send("charge(customer=7, amount=20)")
        await_waiter()
    assert worker.read() == "'charged 20 to 7'"


def test_several_locks_are_taken_in_the_order_of_their_names(here, console):
    worker = console(OPENING + snippet("locks", "def transfer", {"timeout=5": f"timeout={MAX_WAIT}"}))
    assert worker.ask("transfer(1, 1)") == "'transferred from 1 to 1'"
    for source, target in (1, 2), (2, 1):
        with here.lock("account/2"):
            worker.send(f"transfer({source}, {target})")
            await_waiter()
            assert here.lock("account/1").acquire(blocking=False) is None
        assert worker.read() == f"'transferred from {source} to {target}'"


def test_the_locks_of_all_customers_share_one_series(host):
    code = OPENING + snippet("locks", "def charge", {"timeout=5": f"timeout={MAX_WAIT}"})
    code += "charge(7, 10), charge(8, 10)\n"
    assert set(await_metric(host, code, r'name="(customer/.*?)"')) == {"customer/*"}


@pytest.mark.slow
def test_the_order_of_the_decorators_locks_the_route(console):
    pytest.importorskip("flask")
    code = """\
@app.post("/payments")
@here.locked("payments")
def pay(): return {"is_locked": here.lock("payments").locked()}
"""
    worker = console(f"import flask\n{OPENING}app = flask.Flask('shop')\n{code}")
    assert worker.ask("app.test_client().post('/payments').json") == "{'is_locked': True}"


@pytest.mark.parametrize("flags", [["--keep-session"], *slow([])], ids=["revoked", "as printed"])
def test_a_released_hold_cannot_write(here, start, flags):
    holder = start(OPENING + snippet("locks", "change.require(hold)", {"change.put(": "input('held\\n'); change.put("}))
    assert holder.read() == "held"
    line = inline("failover", "coord lock release").replace("NAME", "reports/nightly")
    output(*line.split()[1:], *flags, "-d", "shared")
    # The hold of a revoked lock ends immediately, and that of an ended session only after its TTL.
    with nullcontext() if flags else here.lock("reports/nightly", timeout=LONG_WAIT):
        holder.send()
        holder.wait(code=1)
    assert "LockLost" in holder.errors
    assert "reports/last" not in here.config


def test_long_work_stops_when_its_hold_ends(here, start):
    holder = start(OPENING + snippet("locks", "hold.stopping.is_set()", {"page)": "page); hold.stopping.wait()"}))
    assert holder.read() == "writing page 0"
    output("lock", "release", "reports/nightly", "--keep-session", "-d", "shared")
    holder.wait(code=1)
    assert "LockLost" in holder.errors
    assert holder.output == "writing page 0\n"


def lock_of_kind(argument):
    """Return the code for a lock with the argument from the table "Other kinds of lock"."""
    (cell,) = (cell for cell in table("locks", "| argument | effect |") if cell.startswith(f"`{argument}="))
    return f"here.lock('report', {cell.strip('`')})"


def test_shared_holders_exclude_only_an_exclusive_holder(here, console):
    readers = [console(f"{OPENING}hold = {lock_of_kind('shared')}.acquire()\n") for _ in range(2)]
    for reader in readers:
        assert here.lock("report").acquire(blocking=False) is None
        reader.ask("hold.release()")
    with here.lock("report", timeout=MAX_WAIT):
        assert readers[0].ask(f"{lock_of_kind('shared')}.acquire(blocking=False)") == "None"


def test_the_fifth_holder_waits_for_a_permit(start, console):
    code = f"{OPENING}hold = {lock_of_kind('permits')}.acquire()\n"
    holders = [console(code) for _ in range(4)]
    fifth = start(code + "print('holds')")
    await_waiter()
    assert fifth.output == ""
    holders[0].ask("hold.release()")
    assert fifth.wait() == "holds\n"


def test_hung_work_loses_a_lock_with_a_ttl(here, console):
    lock = lock_of_kind("ttl").replace("=60", "=2, lock_delay=0")
    holder = console(f"{OPENING}hold = {lock}.acquire()\n")
    with here.lock("report", timeout=MAX_WAIT):
        assert holder.ask("hold.check()") == "LockLost"


@pytest.mark.slow
def test_work_that_renews_keeps_a_lock_beyond_its_ttl(here, console):
    holder = console(f"import time\n{OPENING}hold = {lock_of_kind('ttl').replace('=60', '=20')}.acquire()\n")
    for _ in range(22):
        holder.ask(f"time.sleep(1), {inline('locks', 'hold.renew(')}")
    assert holder.ask("hold.check()") == "None"
    assert here.lock("report").acquire(blocking=False) is None


def test_a_cached_lock_is_reused_until_another_process_needs_it(here, console):
    lock = f"here.lock('report', {inline('guarantees', 'cached=')})"
    worker = console(f"{OPENING}def token():\n    with {lock} as hold:\n        return hold.token\n")
    # Every grant by the group has a new token.
    until(lambda: worker.ask("token() == token()") == "True", "an acquire does not involve the group")
    with here.lock("report", timeout=MAX_WAIT) as hold:
        worker.send("token()")
        await_waiter()
        token = hold.token
    assert int(worker.read()) > token


# ---------------------------------------------------------------------------------------------------------------------
# config-map.md, and the settings in operating-jobs.md


@pytest.mark.slow
def test_concurrent_updates_are_not_lost(here, start):
    code = f"{OPENING}for _ in range(20):\n    {snippet('config-map', 'config.update(')}"
    workers = [start(code) for _ in range(3)]
    assert sorted(int(number) for each in workers for number in each.wait().split()) == list(range(1, 61))


def test_the_command_turns_the_flag_on_for_sync_and_async_workers(console):
    sync_worker = console(OPENING + snippet("config-map", "def checkout_page("))
    async_worker = console(ASYNC_OPENING + snippet("config-map", "def checkout_page_async("))

    def pages():
        return {sync_worker.ask("checkout_page()"), async_worker.ask("asyncio.run(checkout_page_async())")}

    assert pages() == {"'old checkout'"}
    command("config-map", "coord put flags")
    assert pages() == {"'new checkout'"}


def test_a_transaction_with_a_conflict_changes_nothing(here, start):
    here.config["feature/checkout"] = False
    here.config["db/pool"] = 1
    worker = start(OPENING + snippet("config-details", "require_revision"))
    worker.wait(code=1)
    assert "Conflict" in worker.errors
    assert (here.config["feature/checkout"], here.config["db/pool"]) == (False, 1)


def test_a_watch_reports_the_writes_of_another_process(here, start):
    here.config["db/url"] = "old"
    watcher = start(OPENING + snippet("config-map", "config.watch(", {", timeout=0.5": ""}))
    assert watcher.read() == "put db/url old"
    here.config["other"] = 1
    here.config["db/url"] = "new"
    assert watcher.read() == "put db/url new"
    del here.config["db/url"]
    assert watcher.read().startswith("delete db/url")


def test_only_the_key_with_a_ttl_outlives_its_process(here, start):
    worker = start(OPENING + snippet("config-details", "ephemeral=True", {"ttl=60": "ttl=3600"}) + "input()")
    assert worker.read() == "idle"
    party = here.party("workers")
    assert (here.config["import/progress"], list(party.members().values())) == (0.4, ["idle"])
    worker.send()
    worker.wait()
    until(lambda: "import/progress" not in here.config and not party.members(), "the process's keys are deleted")
    assert here.config["maintenance"] is True
    start(OPENING + snippet("config-details", "ephemeral=True", {"ttl=60": "ttl=0.5"})).wait()
    until(lambda: "maintenance" not in here.config, "the key expires")


def test_the_commands_change_and_restore_settings(here, console):
    def flags():
        return json.loads(worker.ask("json.dumps(dict(config.items('flags/')))").strip("'"))

    page = "operating-jobs"
    worker = console("import json\n" + OPENING)
    assert command(page, "coord put flags") == ""
    here.config["flags/checkout"] = True
    assert command(page, "coord put flags") == "true\n"
    assert flags() == {"flags/checkout": False}

    command(page, "coord export")
    here.config["flags/checkout"] = True
    here.config["flags/extra"] = 1
    here.config["other"] = 1
    planned = command(page, "coord import flags.json --prune flags/ --dry-run")
    assert "flags/checkout" in planned and "flags/extra" in planned
    assert flags() == {"flags/checkout": True, "flags/extra": 1}
    command(page, "coord import flags.json --prune flags/ -d")
    assert flags() == {"flags/checkout": False}
    assert "other" in here.config

    Path("flags.json").write_text(*blocks(read(page), "json"))
    command(page, "coord import flags.json --prune flags/ -d")
    assert worker.ask("list(config.values('flags/'))") == repr([True, 1.0, b"\0\xff"])


@pytest.mark.slow
def test_the_watch_command_prints_the_history_and_then_waits(host, here):
    here.config["flags/a"] = 1
    here.config["flags/a"] = 2
    line = inline("operating-jobs", "coord watch")
    watcher = host.start("-m", *line.split(), "-d", "shared", forked=True)
    assert [json.loads(watcher.read())["value"] for _ in range(2)] == [1, 2]
    here.config["flags/a"] = 3
    assert json.loads(watcher.read())["value"] == 3


@pytest.mark.slow
def test_a_watch_that_starts_during_an_outage_opens_later(harness):
    first, *others = harness.deploy("three_hosts", PYTHONUNBUFFERED=1)
    watch = inline("config-details", 'config.watch("flags/"')
    worker = start_console(first, f"{OPENING}fn = lambda event: print(event.key)\n{watch}\n")
    for other in others:
        other.start("-c", f"{OPENING}config['flags/a'] = 1\nhere.wait()", forked=True)
    assert worker.read() == "flags/a"


# ---------------------------------------------------------------------------------------------------------------------
# schedules.md, schedule-sets.md and operating-jobs.md


def job_state(name):
    rows = json.loads(command("operating-jobs", "coord job ls", "-o", "json"))
    return next((row["state"] for row in rows if row["name"] == name), None)


@pytest.mark.slow
def test_two_workers_sweep_once_per_due_time(here, start):
    here.config["scratch/a"] = 1
    changes = {'"sweep", 30': '"sweep", 1', "sweep():": "sweep(due):\n    print(due.timestamp())"}
    workers = [start(snippet("schedules", "def sweep", changes)) for _ in range(2)]
    until(lambda: "".join(each.output for each in workers).count("\n") >= 2, "two runs")
    times = [float(due) for each in workers for due in each.output.split()]
    assert len(set(times)) == len(times) and all(due.is_integer() for due in times)
    until(lambda: "scratch/a" not in here.config, "the sweep deletes the key")


def test_the_next_worker_continues_from_the_last_success(here, start):
    code = snippet("operating-jobs", "def send_webhooks", {'"webhooks", 300': '"webhooks", 1'})
    with here.config.watch("webhooks/sent", conflate=False, timeout=MAX_WAIT) as events:
        for _ in range(2):
            before = here.config.get("webhooks/sent")
            worker = start(code)
            until(lambda: here.config.get("webhooks/sent") != before, "the worker runs the job")  # noqa: B023
            assert worker.terminate() == -signal.SIGTERM
        last = here.config["webhooks/sent"]
        sent = [next(events).value]
        while sent[-1] != last:
            sent.append(next(events).value)
    ranges = [re.fullmatch("the events after (.+), up to (.+)", text).groups() for text in sent]
    assert ranges[0][0] == "the beginning"
    for (_, end), (since, _) in pairwise(ranges):
        assert datetime.fromisoformat(since) == datetime.fromisoformat(end)


def test_a_run_whose_inner_lock_is_busy_is_not_a_success(here, console):
    skips = inline("operating-jobs", '@here.locked("export", on_busy')
    waits = inline("operating-jobs", '@here.locked("export", timeout').replace("30", "0.1")
    code = OPENING
    for name, decorator in ("skips", skips), ("waits", waits):
        code += f"@here.schedule({name!r}, '@yearly')\n{decorator}\ndef {name}():\n    config['exported'] = True\n"
    worker = console(code)
    with here.lock("export"):
        assert worker.ask("skips.run().outcome") == "'busy'"
        assert worker.ask("waits()") == "LockTimeout"
    assert worker.ask("skips.last_success(), waits.last_success()") == "(None, None)"
    assert "exported" not in here.config


def test_the_table_of_timetables(console):
    def is_midnight(due):
        return (due.hour, due.minute, due.second) == (0, 0, 0)

    checks = {
        "30": lambda due: due.second in (0, 30),
        '"*/15 * * * *"': lambda due: (due.minute % 15, due.second) == (0, 0),
        '"0 9 * * MON-FRI"': lambda due: (due.hour, due.minute) == (9, 0) and due.weekday() < 5,
        '"0 0 L * *"': lambda due: is_midnight(due) and (due + timedelta(days=1)).day == 1,
        '"@hourly"': lambda due: (due.minute, due.second) == (0, 0),
        '"@daily"': is_midnight,
        '"@weekly"': lambda due: is_midnight(due) and due.weekday() == 6,
        '"@monthly"': lambda due: is_midnight(due) and due.day == 1,
        '"@yearly"': lambda due: is_midnight(due) and (due.month, due.day) == (1, 1),
    }
    cells = re.findall(r'^\| (`[\d"].*?`) \|', read("schedules"), re.MULTILINE)
    assert re.findall("`(.+?)`", " ".join(cells)) == list(checks)
    worker = console(OPENING)
    for number, (when, check) in enumerate(checks.items()):
        due = worker.ask(f"here.schedule('job{number}', {when})(lambda: None).next_due().timestamp()")
        assert check(datetime.fromtimestamp(float(due), UTC)), when


def nightly_report(head):
    """Return the first program of schedules.md, whose report starts with `head`."""
    # A scheduled run at 02:00 would interfere with the commands, so the test then uses a zone where it is morning.
    zone = "Asia/Tokyo" if 1 <= datetime.now(ZoneInfo("Europe/Berlin")).hour <= 3 else "Europe/Berlin"
    return snippet("schedules", "def sweep", {"send_report(due):": head, "Europe/Berlin": zone})


def test_the_job_commands_operate_the_nightly_report(here, start):
    page = "operating-jobs"
    wait = ("--timeout", str(MAX_WAIT))
    faults = 'send_report(due):\n    print(due.isoformat())\n    exec(here.config.get("fault", ""))'
    worker = start(nightly_report(faults))
    until(lambda: job_state("reports/nightly"), "the worker declares the job")
    command(page, "coord job pause")
    until(lambda: job_state("reports/nightly") == "paused")
    assert "mail outage" in command(page, "coord job show reports")

    command(page, "coord job run reports/nightly -d", *wait)
    due = datetime.fromisoformat(worker.read())
    assert timedelta(0) <= datetime.now(UTC) - due < timedelta(hours=26)
    for _ in range(2):
        here.config.delete("reports/last")
        command(page, "coord job run reports/nightly --due", *wait)
        assert here.config["reports/last"] == "2026-12-20"
    assert re.search(r"2026-12-20T02:00:00\+0[19]:00\n$", worker.output), "the time is in the schedule's zone"

    again = shlex.split(inline(page, "coord job run reports/nightly --due"))[1:]
    here.config["fault"] = "1 / 0"
    assert run(*again, *wait).returncode != 0
    assert re.search(r"(?s)in send_report.*ZeroDivisionError", command(page, "coord job show reports"))

    command(page, "coord job resume")
    assert job_state("reports/nightly") != "paused"
    assert run(*shlex.split(inline(page, "coord job remove"))[1:]).returncode == 1
    assert worker.terminate() == -signal.SIGTERM
    command(page, "coord job remove")
    assert job_state("reports/nightly") is None


@pytest.mark.slow
def test_cancel_ends_a_run_that_hangs(host, here, start):
    page = "operating-jobs"
    hang = "send_report(due, hold):\n    print('hangs')\n    hold.stopping.wait()\n    print('ended')\n    hold.check()"
    worker = start(nightly_report(hang))
    until(lambda: job_state("reports/nightly"), "the worker declares the job")
    caller = host.start("-m", *shlex.split(inline(page, "coord job run reports/nightly -d")), forked=True)
    assert worker.read() == "hangs"
    until(lambda: job_state("reports/nightly") == "running")
    command(page, "coord job cancel")
    assert worker.read() == "ended"
    caller.wait(code=None)
    assert caller.exit_code != 0
    assert "reports/last" not in here.config


@pytest.mark.slow
def test_the_items_of_a_set_run_in_a_later_process(here, start, console):
    code = snippet("schedule-sets", "def report(", {"coord-data": "shared"})
    start(code.replace("hours=1", "hours=-1")).wait()
    declaration = code.partition('report.set("42"')[0] + snippet("schedule-sets", "def invoice(")
    worker = start(declaration + "here.wait()")
    until(lambda: "sending report 44 for" in worker.output, "the single run")
    editor = console(declaration)
    until(lambda: editor.ask("list(report.items())") == "['43']", "the item is deleted after its run")
    worker.kill()

    pause, resume = snippet("schedule-sets", "report.pause").splitlines()
    for line, is_paused in (pause, True), (resume, False):
        editor.ask(line)
        shown = output("job", "show", "reports", "--item", "43", "-d", "shared")
        assert bool(re.search("^state: +paused", shown, re.MULTILINE)) == is_paused

    worker = start(declaration + "due = datetime.now(timezone.utc)\ninvoice.set('7', due)\nhere.wait()")
    is_moved = "invoice.items()['7'].next_due > datetime.now(timezone.utc) + timedelta(days=29)"
    until(lambda: editor.ask(is_moved) == "True", "the invoice sets its next time")
    assert worker.output.count("sending invoice 7") == 1


# ---------------------------------------------------------------------------------------------------------------------
# once.md


def test_the_report_is_sent_once_per_key_by_all_workers(here, start, console):
    code = snippet("once", "def send_report", {"    here.config[": "    print(key)\n    here.config["})
    workers = [start(code) for _ in range(3)]
    keys = "".join(each.wait() for each in workers).split()
    assert len(set(keys)) == len(keys) > 0  # midnight adds a second key
    assert here.config["reports/last"] == max(keys)
    backfill = inline("once", "send_report(key=")
    worker = console(code)
    assert (worker.ask(backfill), worker.read(), here.config["reports/last"]) == ("2026-12-20", "None", "2026-12-20")
    assert worker.ask(backfill) == "None"


def test_keys_run_in_parallel_and_can_be_cancelled(console):
    definition = snippet("once", "def charge").partition("assert")[0]
    slow_worker = console(
        definition.replace("(key, cents):", "(key, cents, hold):\n    print('runs')\n    hold.stopping.wait()")
    )
    worker = console(definition)
    assert slow_worker.ask("charge(key='order-17', cents=1)") == "runs"
    assert worker.ask("charge.run(key='order-17', cents=1).outcome") == "'busy'"
    assert worker.ask("charge(key='order-18', cents=1)") == "'charged 1 for order-18'"
    assert set(re.findall(r"order-\d+", command("once", "coord once ls"))) == {"order-17", "order-18"}
    command("once", "coord job cancel")
    assert slow_worker.read() == "LockLost"
    assert "order-17" in command("once", "coord job show")


@pytest.mark.parametrize("succeeds", [True, False])
def test_a_worker_continues_only_after_the_migration(here, start, succeeds):
    code = snippet("once", "def migrate")
    first = start(code.replace("def migrate():", "def migrate():\n    assert input('migrates\\n') == 'True'"))
    assert first.read() == "migrates"
    second = start(code.replace("= 7", "= 'repeated'") + "print('continues')")
    await_waiter()
    first.send(succeeds)
    assert second.wait(code=0 if succeeds else 1) == ("continues\n" if succeeds else "")
    assert here.config.get("schema") == (7 if succeeds else None)
    assert ("its retry delay is not over" in second.errors) != succeeds


@needs_promtool
@pytest.mark.slow
def test_the_custom_alert_fires_if_a_once_job_is_not_called(host):
    code = snippet("once", "def send_report", {"reports/nightly": "export"})
    pattern = r'(coord_job_last_success_timestamp_seconds{[^}]*name="export"[^}]*}) ([1-9][\d.e+]+)'
    ((series, value),) = await_metric(host, code, pattern)
    assert abs(datetime.now().timestamp() - float(value)) < 3600, "the metric is a Unix time"
    checks = [
        {"alertname": "DailyExportMissing", "eval_time": time, "exp_alerts": alerts}
        for time, alerts in (("25h", []), ("27h", [{}]))
    ]
    (rules,) = blocks(read("once"), "yaml")
    promtool(host.directory, [({series: "0x1700"}, {"alert_rule_test": checks})], rules, "1h")


# ---------------------------------------------------------------------------------------------------------------------
# tutorial.md


def test_the_tutorial_continues_its_numbers_after_ctrl_c(host):
    # A shell's background job inherits SIG_IGN, so the test restores the handler that Python has in a terminal.
    code = "import signal\nsignal.signal(signal.SIGINT, signal.default_int_handler)\n"
    code += snippet("tutorial", "def write_invoice", {"9464": str(free_port())})
    numbers = []
    for _ in range(2):
        worker = host.start("-c", code, forked=True)
        until(lambda: "wrote invoice" in worker.errors and "is the leader" in worker.errors)  # noqa: B023
        worker.send_signal(signal.SIGINT)
        worker.wait()
        assert "stops leading" in worker.errors and "Traceback" not in worker.errors
        numbers += map(int, re.findall(r"wrote invoice (\d+)", worker.errors))
    assert numbers == sorted(set(numbers))


# ---------------------------------------------------------------------------------------------------------------------
# shards.md, leader-recipes.md and asyncio.md


@pytest.mark.slow
def test_the_successor_of_a_killed_worker_continues_from_its_checkpoints(here, start):
    consumer = snippet("shards", "def consume", {"        offset += 1": "        print(key, offset); offset += 1"})
    code = snippet("shards", "def work", {"count=64": "count=2", "here.wait()": consumer + "here.wait()"})
    first = start(code)
    until(lambda: len(here.config.keys("offsets/")) == 8, "every item has a checkpoint")
    until(lambda: command("shards", "coord shards ls").count(f"-{first.pid}") >= 2, "the worker owns both items")
    first.kill()
    saved = dict(here.config.items("offsets/", linearizable=True))
    second = start(code)
    until(lambda: all(here.config[key] > offset + 1 for key, offset in saved.items()), "every item continues")
    assert not re.search(r"offsets/\d 0\b", second.output)
    until(lambda: command("shards", "coord shards ls").count(f"-{second.pid}") >= 2, "the successor owns both items")


@pytest.mark.slow
def test_the_next_leader_continues_the_export(here, start):
    batch = "def export_batch(position):\n    print(position)\n    return position + 1\n"
    code = OPENING + batch + snippet("leader-recipes", "def export(") + "here.wait()"
    first = start(code)
    until(lambda: "exports/position" in here.config, "the first checkpoint")
    first.kill()
    assert int(start(code).read()) > 0


@pytest.mark.slow
def test_the_leader_serves_the_request_of_another_worker(here, console):
    code = OPENING + "def rescan(stopping): print('rescans')\n" + snippet("leader-recipes", "def serve_requests")
    code += "here.wait()\n"
    leader = console(code)
    until(lambda: leader.ask("scanner.is_leader") == "True")
    other = console(code)
    other.ask("request_rescan()")
    assert leader.read() == "rescans"
    until(lambda: "scanner/requested" not in here.config, "the request is deleted")
    assert "rescans" not in other.output


@pytest.mark.slow
def test_the_lifespan_keeps_a_copy_of_the_flags(here, start):
    pytest.importorskip("fastapi")
    here.config["flags/a"] = 1
    server = start(snippet("asyncio", "def watch_flags", {"/var/lib/app/coord": "shared"}) + LIFESPAN)
    assert server.read() == "started"
    until(lambda: server.ask("flags") == "{'flags/a': 1}", "the existing flag")
    here.config["flags/b"] = 2
    del here.config["flags/a"]
    until(lambda: server.ask("flags") == "{'flags/b': 2}", "both changes")
    server.send()
    server.wait()
