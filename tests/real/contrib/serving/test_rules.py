"""`serve=` and COORD_SERVE, the reports about work that no process serves, and how a process finishes its work."""

import re
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from prometheus_client import CollectorRegistry

import coord
import coord.aio
from coord._features.calls.caller import caller_of
from coord._lifecycle import serving
from coord._process import frameworks, gunicorn
from real.contrib.serving.declarations import declare, script
from support.server import run
from support.slow import slow
from support.waiting import until

PROGRAMS = Path(__file__).with_name("programs")


@pytest.mark.parametrize(
    ("argument", "variable", "serves"),
    [(None, "", True), (False, "", False), (True, "0", False), (False, "1", True), (False, "auto", True)],
)
def test_the_variable_overrides_the_argument(directory, monkeypatch, argument, variable, serves):
    monkeypatch.setenv("COORD_SERVE", variable)
    with coord.open(data_dir=directory, registry=None, serve=argument) as here:
        here.on_leader(lambda leadership: (yield))
        # This candidate queues behind the hook's candidate, which campaigns only if the process serves.
        other = here.election("leader")
        try:
            with other.lead(timeout=0):
                assert not serves
        except coord.LockTimeout:
            assert serves


ENTRY_POINTS = {
    "from_env": lambda path, serve: coord.from_env(data_dir=path, serve=serve),
    "from_env as a client": lambda path, serve: coord.from_env(endpoints=f"ipc://{path}/member", serve=serve),
    "open": lambda path, serve: coord.open(data_dir=path, lazy=True, serve=serve),
    "connect": lambda path, serve: coord.connect(f"ipc://{path}/member", serve=serve),
    "Client": lambda path, serve: coord.Client(f"ipc://{path}/member", serve=serve),
    "Node": lambda path, serve: coord.Node(serve=serve),
    "aio.from_env": lambda path, serve: coord.aio.from_env(data_dir=path, serve=serve),
    "aio.open": lambda path, serve: coord.aio.open(data_dir=path, serve=serve),
    "aio.connect": lambda path, serve: coord.aio.connect(f"ipc://{path}/member", serve=serve),
    "aio.Node": lambda path, serve: coord.aio.Node(serve=serve),
}


@pytest.mark.parametrize("name", ENTRY_POINTS)
def test_every_entry_point_takes_the_argument(directory, monkeypatch, name):
    monkeypatch.setattr(coord.Client, "start", lambda client, timeout: client)
    make = ENTRY_POINTS[name]
    with pytest.raises(coord.ConfigurationError, match="serve='no'"):
        make(directory, "no")
    for serve, variable in ((True, "0"), (False, "1")):
        monkeypatch.delenv("COORD_SERVE", raising=False)
        here = make(directory, serve)
        assert caller_of(here).serving.decision().serves == serve
        monkeypatch.setenv("COORD_SERVE", variable)
        assert caller_of(here).serving.decision().serves != serve


def test_invalid_settings_are_rejected(directory, monkeypatch):
    with pytest.raises(coord.ConfigurationError, match="serve='no'"):
        coord.open(data_dir=directory, serve="no")
    monkeypatch.setenv("COORD_SERVE", "maybe")
    with pytest.raises(coord.ConfigurationError, match="COORD_SERVE='maybe'"):
        coord.open(data_dir=directory)


def test_unserved_work_is_reported_until_a_process_serves_it(directory, monkeypatch, caplog):
    monkeypatch.setattr(serving, "UNSERVED_SECONDS", 0.5)
    registry = CollectorRegistry()

    def unserved():
        samples = (sample for family in registry.collect() for sample in family.samples)
        return sum(sample.value for sample in samples if sample.name == "coord_unserved_work")

    with coord.open(data_dir=directory, registry=registry, serve=False) as script:
        ran = declare(script)
        until(lambda: "No process serves election 'leader', schedule 'job', shards 'items'" in caplog.text)
        until(lambda: unserved() == 3)
        assert script.leader_only("calls")(lambda: "still work")() == "still work"
        with coord.open(data_dir=directory, registry=None) as worker:
            served = declare(worker)
            until(lambda: len(served) == 3 and unserved() == 0)
    assert not ran


def test_a_gunicorn_master_serves_only_until_a_worker_does(directory, monkeypatch):
    monkeypatch.setattr(serving, "UNSERVED_SECONDS", 0.5)
    monkeypatch.setattr(serving, "_CHECK_SECONDS", 0.2)
    monkeypatch.setattr(gunicorn, "is_host", lambda: True)
    monkeypatch.setattr(gunicorn, "instances", lambda _, name: [SimpleNamespace(WORKERS={1})] * (name == "Arbiter"))
    with coord.open(data_dir=directory, registry=None, process="master") as master:
        ran = declare(master)
        until(lambda: len(ran) == 3)
        term = master.election("leader").leader().token
        time.sleep(2)  # the master must not mistake its own record for that of a serving worker
        assert master.election("leader").leader().token == term
        with coord.open(data_dir=directory, registry=None, serve=True) as worker:
            served = declare(worker)
            until(lambda: len(served) == 3 and not caller_of(master).serving.active)


def test_a_process_hands_its_work_over_when_it_stops_serving(directory, monkeypatch):
    with coord.open(data_dir=directory, registry=None) as here:
        ran = declare(here)
        until(lambda: len(ran) == 3 and here.config.keys("coord/serving/"))
        monkeypatch.setenv("COORD_SERVE", "0")
        until(lambda: not here.config.keys("coord/serving/") and here.election("leader").leader() is None)
        until(lambda: here.shards("items", count=1).owners() == {0: None})


def test_a_pool_process_takes_work_that_only_it_declares(directory):
    source = """
import logging, multiprocessing, sys, threading
import coord

def task():
    logging.basicConfig(stream=sys.stdout)
    elected = threading.Event()
    with coord.open(data_dir="data") as here:
        here.on_leader(lambda leadership: (yield elected.set()))
        print(elected.wait(60), flush=True)

with multiprocessing.get_context("fork").Pool(1) as pool:
    pool.apply(task)
"""
    output = script(directory, source)
    assert "now runs its background work, although it is a pool process" in output
    assert "True" in output.split()


@pytest.mark.parametrize("thread", [*slow(""), "thread"])
def test_a_forked_child_finishes_its_work_after_its_own_threads(directory, thread):
    source = """
import multiprocessing, sys, threading, time
import coord

def child():
    here, elected = coord.open(data_dir="data"), threading.Event()
    here.on_leader(lambda leadership: (elected.set(), leadership.stopping.wait(), print("stopped", flush=True)))
    elected.wait(60)
    if sys.argv[1]:
        threading.Thread(target=lambda: (time.sleep(0.5), here.config.put("a", 1), print("used", flush=True))).start()

process = multiprocessing.get_context("fork").Process(target=child)
process.start()
process.join()
"""
    assert script(directory, source, thread, forked=False).split() == ["used"] * bool(thread) + ["stopped"]


def test_no_built_in_command_of_django_serves_except_runserver(monkeypatch):
    django = pytest.importorskip("django")
    pytest.importorskip("django.core.management")
    commands = {path.stem for path in Path(django.__file__).parent.glob("**/management/commands/[a-z]*.py")}
    assert {"migrate", "runserver"} < commands
    monkeypatch.setenv("RUN_MAIN", "true")
    for command in commands:
        monkeypatch.setattr(sys, "argv", ["manage.py", command])
        assert (frameworks.role() is None) == (command == "runserver"), command


@pytest.mark.parametrize("voters", [None, 3])
def test_stop_gives_a_job_the_whole_timeout_and_reports_it(directory, caplog, voters):
    address = f"ipc://{directory}/member"
    elastic = {"bind": address, "seeds": [address], "voters": voters} if voters else {}
    with coord.open("a", data_dir=directory / "data", registry=None, **elastic) as here:
        # A real run would first have to wait until the new elastic group grants locks.
        jobs = caller_of(here).jobs
        jobs.threads["run"] = 0
        jobs.executing.add(("once:slow", 0))
        began = time.monotonic()
        here.stop(timeout=1)
        assert time.monotonic() - began >= 1
    waited = re.search(r"these jobs did not finish within ([\d.]+) s and may run again elsewhere: slow", caplog.text)
    assert waited and float(waited[1]) >= 1


@pytest.mark.parametrize(
    "names",
    [
        "asyncio multiprocessing multiprocessing.process",
        pytest.param("billiard.process celery.signals", marks=pytest.mark.slow),
        pytest.param("gevent gevent.monkey", marks=pytest.mark.slow),
    ],
)
def test_a_module_that_another_thread_is_importing_is_not_inspected(directory, names):
    """Another thread may run at any line of an import. Flask's debugger imports multiprocessing after coord's start."""
    pytest.importorskip(names.split()[-1])
    printed = run(str(PROGRAMS / "inspect_during_import.py"), *names.split(), directory=directory, forked=False)
    assert printed.strip() == names


def test_any_error_in_a_framework_only_hides_the_role(monkeypatch):
    monkeypatch.setitem(sys.modules, "billiard.process", SimpleNamespace(current_process=lambda: 1 / 0))
    assert frameworks.role() is None
