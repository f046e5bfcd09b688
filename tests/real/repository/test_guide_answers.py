"""Checks the guides' recipes for broadcasts, rate limits and time zones, and their advice on replacing local locks."""

# ruff: noqa: F811

import os
import signal

import pytest

from real.repository.guide_programs import CONSOLE, OPENING, console, here, host, snippet, start  # noqa: F401
from support.command_line import output
from support.pages import inline
from support.waiting import MAX_WAIT, until


def test_a_broadcast_reaches_every_running_worker_each_time(here, console):
    here.config["cache/forget"] = "earlier"
    changes = {"cache.pop(event.value, None)": "seen.append(event.value)", 'config["cache/forget"] = "user/7"': ""}
    workers = [console(f"{OPENING}seen = []\n{snippet('config-details', 'def forget', changes)}") for _ in range(2)]
    for _ in range(3):
        workers[0].ask("config.put('cache/forget', 'user/7')")
    until(lambda: all(each.ask("seen") == repr(["user/7"] * 3) for each in workers), "each worker has every message")


def test_the_rate_limit_counts_the_calls_of_all_workers_in_each_period(host, here, console):
    code = f"{OPENING}now = [0]\n" + snippet("config-details", "def allow_login", {"time.time()": "now[-1]"})
    # As on another machine, the second worker has its own seed for hash().
    first, second = console(code), host.start("-c", code + CONSOLE, forked=False, PYTHONHASHSEED="random")
    assert second.read() == "ready"
    assert [each.ask("allow_login('ada')") for each in (first, second) * 3] == ["True"] * 5 + ["False"]
    assert first.ask("allow_login('bob')") == "True"
    first.ask("now.append(60)")
    assert first.ask("allow_login('ada')") == "True"


@pytest.mark.parametrize("counters", [16, pytest.param(4096, marks=pytest.mark.slow)])
def test_visitors_cannot_fill_the_map_through_the_rate_limit(here, console, counters):
    code = snippet("config-details", "def allow_login", {"time.time()": "0", "ttl=120": "ttl=3600"})
    worker = console(OPENING + code.replace("COUNTERS = 4096", f"COUNTERS = {counters}"))
    for first in range(0, counters + 100, 100):
        assert worker.ask(f"len([allow_login(f'visitor {{n}}') for n in range({first}, {first} + 100)])") == "100"
    assert len(here.config.keys("logins/")) <= counters
    for name in ("'x' * 500", "'x' * 10**6", "''", "'a/../b'", r"'\0\n'", r"'\ud800'"):
        assert worker.ask(f"allow_login({name})") in ("True", "False")
    assert all(len(key) < 20 and isinstance(count, int) for key, count in here.config.items("logins/"))


def test_the_counters_of_the_rate_limit_expire(here, console):
    worker = console(OPENING + snippet("config-details", "def allow_login", {"ttl=120": "ttl=0.5"}))
    assert worker.ask("allow_login('ada')") == "True"
    until(lambda: not here.config.keys("logins/"), "the counter expires")


def test_a_schedule_refuses_the_local_offset_as_its_zone(console):
    worker = console(f"import os, time\nos.environ['TZ'] = 'Asia/Tokyo'\ntime.tzset()\n{OPENING}")
    zone = inline("job-details", "datetime.now()").replace("datetime", "__import__('datetime').datetime")
    assert worker.ask(f"here.schedule('job', '@daily', tz={zone})(lambda: None)") == "ConfigurationError"


def test_the_subprocess_of_a_killed_holder_runs_beside_the_next_holder(here, start):
    child = """
import coord, os, time
here = coord.from_env(data_dir="shared")
parent = os.getppid()
print("started", flush=True)
deadline = time.monotonic() + float(os.environ["LIMIT"])
while "next holder" not in here.config and time.monotonic() < deadline:
    time.sleep(0.1)
here.config["orphaned"] = os.getppid() != parent
"""
    code = f"import os, subprocess, sys\nos.environ['LIMIT'] = '{MAX_WAIT}'\n{OPENING}"
    holder = start(f"{code}with here.lock('export'):\n    subprocess.run([sys.executable, '-c', {child!r}])")
    assert holder.read() == "started"
    os.kill(holder.pid, signal.SIGKILL)
    with here.lock("export", timeout=MAX_WAIT):
        here.config["next holder"] = True
        until(lambda: here.config.get("orphaned"), "the subprocess writes")


def test_acquire_returns_a_hold_and_the_release_of_a_lost_lock_raises(here, console):
    worker = console(f"{OPENING}lock = here.lock('export')\nhold = lock.acquire()\n")
    assert worker.ask("isinstance(hold, coord.Hold), here.lock('export').acquire(timeout=0.1)") == "(True, None)"
    output("lock", "release", "export", "--keep-session", "-d", "shared")
    until(lambda: worker.ask("hold.lost.is_set()") == "True", "the holder learns of the loss")
    assert worker.ask("lock.release()") == "NotHeld"
