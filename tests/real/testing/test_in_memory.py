"""`coord.testing.in_memory` gives a module-level handle an empty group for each test."""

import asyncio
import os
import subprocess
import sys
import threading
from unittest import mock

import pytest

import coord
import coord.aio
from coord.testing import in_memory
from support.checkout import search_path
from support.pages import blocks, read
from support.waiting import until
from support.whole_map import all_keys

TIMEOUT = 60.0
#: Nothing listens there.
NOWHERE = "127.0.0.1:1"
HANDLES = {
    "open": lambda path: coord.open(data_dir=path, registry=None),
    "lazy open": lambda path: coord.open(data_dir=path, registry=None, lazy=True, on_fork="attach"),
    "node": lambda path: coord.Node("n" * 100, data_dir=path, registry=None).start(),
    "client": lambda path: coord.Client(f"tcp://{NOWHERE}", group="orders", cache=["db/"]),
    "etcd": lambda path: coord.Client(f"etcd://{NOWHERE}"),
}


@pytest.mark.parametrize("kind", HANDLES)
def test_each_block_has_an_empty_group(kind, tmp_path):
    here = HANDLES[kind](tmp_path / "data")
    name, lock = here.name, here.lock("lock")
    job = here.once("daily", key="today")(lambda: "ran")
    for _ in range(2):
        with in_memory(here) as other:
            assert all_keys(here.config) == []
            assert (job(), job()) == ("ran", None)
            here.config["k"] = 1
            assert other.config["k"] == 1
            assert lock.acquire(timeout=TIMEOUT)
            assert other.lock("lock").acquire(blocking=False) is None
        with pytest.raises(coord.ClosedError):
            here.config.get("k")
    assert here.name == name


def test_the_first_lock_does_not_use_a_mocked_open(tmp_path):
    here = coord.from_env(data_dir=tmp_path, registry=None)
    mocked = mock.mock_open(read_data="a message")
    with in_memory(here, serve=False), mock.patch("builtins.open", mocked), here.lock("mailbox", timeout=TIMEOUT):
        pass
    mocked.assert_not_called()


def test_serve_false_runs_no_hook_or_shard_function_but_a_nested_block_does(tmp_path, monkeypatch):
    monkeypatch.setenv("COORD_SERVE", "1")
    here = coord.from_env(data_dir=tmp_path, registry=None)
    ran = set()
    here.on_leader(lambda leadership: (ran.add("leader"), leadership.stopping.wait()))
    here.shards("feeds", count=1).on_assigned(lambda shard: (ran.add("shard"), shard.stopping.wait()))
    job = here.schedule("sync", "@hourly")(lambda: ran.add("job"))
    with in_memory(here, serve=False):
        with here, here.lock("lock"):
            job.trigger()
            assert not here._caller.serving.active
        assert ran == {"job"}
        with in_memory(here), here:
            until(lambda: ran == {"job", "leader", "shard"})


def test_hooks_run_in_each_block_and_decisions_are_not_remembered(tmp_path):
    here, elected = HANDLES["lazy open"](tmp_path / "data"), threading.Semaphore(0)

    @here.on_leader
    def lead(leadership):
        elected.release()
        leadership.stopping.wait()

    for number in range(2):
        with in_memory(here):
            assert here.decide("winner", number) == number
            assert elected.acquire(timeout=TIMEOUT)
    assert not (tmp_path / "data").exists()


def test_replacing_an_on_revoked_hook_does_not_end_the_term(tmp_path):
    here = HANDLES["lazy open"](tmp_path / "data")
    election = here.election("job")
    elected = threading.Event()
    election.on_elected(elected.set)
    calls = []

    def declare(label):
        election.on_revoked(lambda leadership, reason: calls.append((label, reason)))

    with in_memory(here):
        declare("old")
    with in_memory(here), here:
        election.volunteer()
        until(elected.is_set)  # a term that ends before its hook starts calls no on_revoked hook
        declare("new")
        assert election.is_leader
    until(lambda: calls)
    assert calls == [("new", "closed")]


def test_a_nested_block_does_not_warn_about_the_real_group(tmp_path, caplog):
    here = coord.from_env(data_dir=tmp_path / "data")
    with in_memory(here):
        here.config["k"] = "outer"
        with in_memory(here):
            assert "k" not in here.config
    assert "real group" not in caplog.text


def test_the_real_group_is_unchanged_and_usable_afterwards(tmp_path, caplog):
    here = HANDLES["open"](tmp_path / "data")
    job = here.once("daily", key="today")(lambda: "ran")
    here.config["k"] = "real"
    with in_memory(here):
        here.config["k"] = "test"
        assert job() == "ran"
    until(lambda: "already running in its real group" in caplog.text, "the warning")
    with here:
        assert here.config["k"] == "real"
        assert job() == "ran"


def test_an_async_handle_keeps_its_data_across_lifespans(tmp_path):
    here = coord.aio.open(data_dir=tmp_path / "data", registry=None)

    @here.once("daily", key="today")
    async def job():
        return "ran"

    async def lifespan():
        async with here:
            return await job()

    for _ in range(2):
        with in_memory(here):
            assert [asyncio.run(lifespan()) for _ in range(2)] == ["ran", None]
    assert not (tmp_path / "data").exists()


def test_it_takes_a_coordinator():
    with pytest.raises(TypeError, match="in_memory expects"), in_memory("here"):
        pass


@pytest.mark.parametrize("runner", ["pytest", "django"])
def test_the_documented_setup(runner, tmp_path):
    pytest.importorskip(runner)
    for block in blocks(read("testing")):
        if block.startswith("# "):
            (tmp_path / block.split()[1]).write_text(block)
    (tmp_path / "settings.py").write_text("SECRET_KEY = 'test'")
    command = {
        "pytest": ["--assert=plain", "-p", "no:cacheprovider", "test_reports.py"],
        "django": ["test", "--settings", "settings", "tests"],
    }[runner]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    done = subprocess.run(
        [sys.executable, "-m", runner, *command],
        cwd=tmp_path,
        env={**environment, "PYTHONPATH": search_path()},
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "2 passed" in done.stdout or "Ran 1 test" in done.stderr
    assert not (tmp_path / "state").exists()


def test_a_scheduled_job_runs_only_when_it_is_called(tmp_path):
    here, runs, other_runs = HANDLES["lazy open"](tmp_path / "data"), [], []
    job = here.schedule("job", 1)(lambda due: runs.append(due))
    with in_memory(here) as other:
        here.start()
        other.schedule("other", 1)(lambda due: other_runs.append(due))
        until(lambda: len(other_runs) >= 2, "two due times have passed")
        assert runs == []
        job()
        assert len(runs) == 1
    with here:
        until(lambda: len(runs) > 1, "the timer runs again after the block")
