"""Background work still runs if coord misidentifies its server, or cannot inspect it. Test runs start no real work."""

import os
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

import coord
from coord._platform import instances, modules
from coord._process import frameworks, gunicorn, uwsgi
from coord.contrib import _wsgi_start, wsgi
from real.contrib.serving.declarations import declare, script
from support.server import Server, run
from support.slow import slow
from support.waiting import until


@pytest.fixture
def here(directory, monkeypatch):
    monkeypatch.setattr(frameworks, "is_pytest", False)
    here = coord.from_env(data_dir=directory / "data", registry=None)
    yield here
    here.stop()


def test_a_real_request_overrules_any_role(here, monkeypatch):
    flask = pytest.importorskip("flask")
    from coord.contrib.flask import Coord

    monkeypatch.setattr(frameworks, "role", lambda: frameworks.Role("supervisor", "of a wrong guess"))
    ran = declare(here)
    app = flask.Flask("shop")
    Coord(here, app)
    app.test_client().get("/", environ_base={"wsgi.file_wrapper": iter})  # uWSGI may set no other marker
    until(lambda: len(ran) == 3)


def test_the_name_of_a_package_is_not_enough_to_ignore_requests(here, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["/srv/ward/__main__.py"])
    assert not frameworks.is_test_run()


def test_a_stop_before_the_delayed_start_is_final(here, monkeypatch):
    monkeypatch.setattr(_wsgi_start.delayed, "call_later", lambda seconds, function, **conditions: function())
    monkeypatch.setattr(_wsgi_start, "sleep", lambda seconds: here.stop())
    wsgi.serve(here)
    with pytest.raises(coord.ClosedError):
        here.config.get("key")


def test_the_children_of_a_uwsgi_worker_are_not_taken_for_workers(here, monkeypatch):
    monkeypatch.setattr(uwsgi, "_api", lambda: SimpleNamespace(worker_id=lambda: 1, has_threads=1))
    _wsgi_start.serve_in_forked_workers(here._caller)
    assert here._caller not in _wsgi_start._loaded_in


@pytest.mark.parametrize("missing", ["pid", "booted", "alive", "nr", "max_requests", "log"])
def test_jobs_run_without_an_attribute_of_gunicorn(here, monkeypatch, missing):
    worker = SimpleNamespace(pid=os.getpid(), booted=True, alive=True, nr=0, max_requests=9, log=None)
    delattr(worker, missing)
    monkeypatch.setattr(gunicorn, "is_host", lambda: True)
    monkeypatch.setattr(gunicorn, "instances", lambda module, name: [worker] * (name == "Worker"))
    ran = declare(here)
    wsgi.serve(here)
    until(lambda: len(ran) == 3)


def test_a_worker_past_max_requests_continues_its_other_schedules_during_a_long_run(here, monkeypatch):
    worker = SimpleNamespace(pid=os.getpid(), booted=True, alive=True, nr=0, max_requests=9, log=None)
    monkeypatch.setattr(gunicorn, "_recycled_worker", lambda: worker)
    ticks = []
    here.schedule("tick", 1)(lambda: ticks.append(worker.nr))
    with gunicorn.recycling_postponed(0):
        try:
            worker.nr = 9
            here.start()
            until(lambda: len(ticks) >= 2)
        finally:
            worker.nr = 0  # otherwise this process would get SIGTERM


def test_overlapping_runs_do_not_postpone_recycling_forever(monkeypatch):
    worker = SimpleNamespace(alive=True, nr=0, max_requests=9)
    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(gunicorn, "_recycled_worker", lambda: worker)
    monkeypatch.setattr(gunicorn, "time", clock)
    with ExitStack() as later:
        with gunicorn.recycling_postponed(60):
            worker.nr = 9
            admitted = [later.enter_context(gunicorn.recycling_postponed(60))]
        clock.monotonic = lambda: 59
        admitted += [gunicorn.admits_run(1), gunicorn.admits_run(30)]
        worker.alive = False
        admitted.append(gunicorn.admits_run(1))
    assert admitted == [True, True, False, False]


def test_objects_without_their_attributes_are_tolerated(monkeypatch):
    monkeypatch.setenv("RQ_JOB_ID", "1")
    monkeypatch.setattr(frameworks, "instances", lambda module, name: [object()])
    assert frameworks.role() is None
    assert not modules.is_importing(SimpleNamespace(__spec__=object()))
    assert not frameworks._target_module(object()) and not frameworks._is_importing_main(object())
    monkeypatch.setattr(gunicorn, "is_host", lambda: True)
    monkeypatch.setattr(gunicorn, "instances", lambda module, name: [object()])
    assert frameworks.role().kind == "master"


def test_the_search_for_objects_needs_neither_the_heap_nor_frames(monkeypatch):
    monkeypatch.setattr(instances, "gc", None)
    monkeypatch.setattr(instances, "sys", SimpleNamespace(modules=sys.modules))
    assert instances.instances("threading", "Thread") == []


def test_uwsgi_without_its_options_and_its_list_of_applications(monkeypatch):
    api = SimpleNamespace(worker_id=lambda: 1, mule_id=int, masterpid=lambda: 1, workers=lambda: [{}])
    monkeypatch.setattr(uwsgi, "_api", lambda: api)
    assert uwsgi.has_loaded() is None
    api.worker_id = int
    assert uwsgi.forks_without_hooks()


def test_uwsgi_without_threads_is_rejected(here, monkeypatch):
    monkeypatch.setattr(uwsgi, "_api", lambda: SimpleNamespace(worker_id=lambda: 1, has_threads=0))
    with pytest.raises(coord.ConfigurationError, match="--enable-threads"):
        wsgi.serve(here)


def test_fork_hooks_need_neither_frames_nor_the_c_api(directory):
    source = """
import ctypes, os, sys
from coord._platform import forks

forks.after_fork(lambda: print("hook", flush=True))
del sys._getframe, ctypes.pythonapi
if not ctypes.PyDLL(None).fork():
    forks.run_missed_hooks()
    os._exit(0)
os.wait()
"""
    assert script(directory, source, forked=False) == "hook\n"


def test_only_a_running_reloader_makes_a_supervisor(directory):
    pytest.importorskip("werkzeug")
    source = """
import subprocess, werkzeug.serving
import werkzeug._reloader  # as Flask-SocketIO does
from coord._process import frameworks

def report(*arguments, **keywords):
    print(getattr(frameworks.role(), "kind", None))

subprocess.call = werkzeug.serving.BaseWSGIServer.serve_forever = report
for reloads in False, True:
    werkzeug.serving.run_simple("127.0.0.1", 0, print, use_reloader=reloads)
"""
    assert script(directory, source).split() == ["None", "supervisor"]


APPLICATION = """
import coord, coord.contrib.wsgi
from coord._lifecycle import serving

serving.UNSERVED_SECONDS = 0.1
here = coord.from_env(data_dir="real")
here.schedule("job", 1)(lambda: None)
coord.contrib.wsgi.serve(here)
"""
TEST = """
import time, unittest
import shop

class Slow(unittest.TestCase):
    def test(self):
        time.sleep(2.5)

if __name__ == "__main__":
    unittest.main()
"""


@pytest.mark.parametrize("runner", [*slow("-m pytest"), "-m unittest", *slow("test_shop.py")])
def test_a_test_run_does_not_open_the_real_group(directory, runner):
    (directory / "shop.py").write_text(APPLICATION)
    (directory / "conftest.py").write_text("import shop")
    (directory / "test_shop.py").write_text(TEST)
    run(*runner.split(), directory=directory, forked=False)
    assert not (directory / "real").exists()


PATCHES_LATE = """
import coord, flask
from coord.contrib.flask import Coord

here = coord.from_env(data_dir="data")
here.schedule("job", 1)(lambda: print("the job ran", flush=True))
app = flask.Flask("shop")
app.get("/")(lambda: {})
Coord(here, app)

from gevent import monkey
monkey.patch_all()
"""


@pytest.mark.parametrize("first_line", ["", *slow("import gevent")])
def test_gevent_may_patch_after_the_plugin(directory, first_line):
    for name in ("flask", "gevent", "gunicorn"):
        pytest.importorskip(name)
    (directory / "late.py").write_text(first_line + PATCHES_LATE)
    with Server(directory, "gunicorn", "late:app", "--chdir", str(directory), "--bind", "unix:{socket}") as server:
        if not first_line:
            until(lambda: "gevent was imported after coord's plugin" in server.log())
            server.get("/")
        until(lambda: "the job ran" in server.log())


def test_the_log_is_flushed_if_gevent_patches_after_the_import(directory):
    pytest.importorskip("gevent")
    source = """
import logging, os, sys
from coord._logs import logs
from gevent import monkey

monkey.patch_all()
logging.basicConfig(stream=sys.stdout)
logs.Log("coord").warning("last words")
logs.flush(30)
os._exit(0)
"""
    assert "last words" in script(directory, source, forked=False)
