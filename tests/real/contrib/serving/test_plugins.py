"""When the WSGI, ASGI, Flask and Celery plugins start and stop work. test_servers.py uses production servers."""

import asyncio
import contextlib
import gc
import re
import sys
import weakref
from contextlib import asynccontextmanager
from functools import partial

import pytest

import coord
import coord.aio
import coord.testing
from coord._coordinator.coordinator import backend_of
from coord._features import work
from coord._features.calls.caller import caller_of
from coord._lifecycle import serving
from coord._process import frameworks
from coord.contrib import asgi, wsgi
from real.contrib.serving.declarations import declare
from real.contrib.serving.lifespans import SERVER, run_lifespan
from support.ports import free_port
from support.server import Server
from support.server_options import UWSGI, checked
from support.slow import slow
from support.waiting import MAX_WAIT, until


@pytest.fixture
def here(directory, monkeypatch):
    monkeypatch.setattr(serving, "UNSERVED_SECONDS", 0.3)
    here = coord.from_env(data_dir=directory / "data", registry=None)
    yield here
    here.stop()


@pytest.fixture
def outside_pytest(monkeypatch):
    monkeypatch.setattr(frameworks, "is_pytest", False)


@pytest.mark.parametrize("plugin", [wsgi.serve, partial(asgi.Middleware, None)])
def test_a_plugin_rejects_a_coordinator_that_cannot_restart(plugin):
    with pytest.raises(TypeError, match=r"Pass the result of coord\.from_env"):
        plugin(coord.Node(registry=None))


def test_a_test_that_imports_the_wsgi_module_does_not_serve(here, caplog):
    ran = declare(here)
    wsgi.serve(here)
    here.config.get("key")
    until(lambda: "No process serves" in caplog.text)
    assert not ran


def test_the_work_starts_after_the_rest_of_the_module(here, outside_pytest, directory, monkeypatch, caplog):
    # An import that outlasts this limit may never end, so its work is reported.
    monkeypatch.setattr("coord._lifecycle.serving._STARTUP_SECONDS", 0.1)
    (directory / "late_migration.py").write_text("import sys\nsys.load_application()\n")
    monkeypatch.syspath_prepend(directory)
    ran = declare(here)

    def load_application():
        wsgi.serve(here)
        with here.lock("migration"):
            until(lambda: "No process serves" in caplog.text)
        assert not ran

    monkeypatch.setattr(sys, "load_application", load_application, raising=False)
    __import__("late_migration")
    del sys.modules["late_migration"]
    until(lambda: len(ran) == 3)


def test_the_application_loads_while_the_group_is_down(outside_pytest, directory):
    address = f"ipc://{directory}/member"
    here = coord.from_env(endpoints=address, registry=None)
    ran = declare(here)
    wsgi.serve(here)
    with coord.Node(bind=address, registry=None):
        try:
            until(lambda: len(ran) == 3)
        finally:
            here.stop()


@pytest.mark.parametrize("make", [coord.aio.from_env, coord.aio.open])
def test_the_work_runs_inside_the_applications_lifespan_each_time(directory, outside_pytest, make):
    fastapi = pytest.importorskip("fastapi")
    here, steps = make(data_dir=directory, registry=None), []

    @asynccontextmanager
    async def own(app):
        async with here.election("leader").lead(timeout=MAX_WAIT):  # the hook would never release this
            steps.append("startup")
        yield {"state": 1}
        await here.config.put("stopped", True)
        steps.append("shutdown")

    @here.on_leader
    async def lead(leadership):
        steps.append("elected")
        try:
            await asyncio.Event().wait()
        finally:
            steps.append("finished")

    app = fastapi.FastAPI(lifespan=own)
    app.add_middleware(asgi.Middleware, here=here)
    for _ in range(2):
        state = {}
        run_lifespan(app, SERVER | {"state": state}, lambda: until(lambda: "elected" in steps))
        assert state == {"state": 1}
        assert steps == ["startup", "elected", "finished", "shutdown"]
        steps.clear()


def test_a_second_lifespan_serves_after_the_first_ended_during_the_start(here, outside_pytest, monkeypatch):
    """A short test with a TestClient can end its lifespan before the coordinator has started."""
    starter, backend, steps = caller_of(here).lifecycle, backend_of(here), []
    begin_lifetime, forget_lifetime, reopen = backend.begin_lifetime, backend.forget_lifetime, starter.reopen

    def slow_begin(timeout):
        steps.append("starting")
        until(lambda: "reopening" in steps)
        try:
            begin_lifetime(timeout)
        finally:
            steps.append("ended")

    monkeypatch.setattr("coord._process.stop_limits.GRACE_SECONDS", 0.0)  # the first stop gives up waiting
    monkeypatch.setattr(backend, "begin_lifetime", slow_begin)
    monkeypatch.setattr(backend, "forget_lifetime", lambda forked: (steps.append("reset"), forget_lifetime(forked)))
    ran, app = declare(here), asgi.Middleware(lambda *arguments: asyncio.sleep(0), here)
    run_lifespan(app, meanwhile=lambda: until(lambda: "starting" in steps))
    monkeypatch.setattr(starter, "reopen", lambda: (steps.append("reopening"), reopen()))
    run_lifespan(app, meanwhile=lambda: until(lambda: len(ran) == 3))
    assert steps[:4] == ["starting", "reopening", "ended", "reset"]


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_the_middleware_keeps_the_event_handlers(here):
    fastapi = pytest.importorskip("fastapi")
    app, steps = fastapi.FastAPI(), []
    app.add_middleware(asgi.Middleware, here=here)
    app.on_event("startup")(lambda: steps.append("startup"))

    @app.on_event("shutdown")
    async def shutdown():
        steps.append("shutdown")

    run_lifespan(app, meanwhile=lambda: steps.append("running"))
    assert steps == ["startup", "running", "shutdown"]


def test_flask_serves_from_the_first_real_request_on_an_unknown_server(here, outside_pytest, caplog):
    flask = pytest.importorskip("flask")
    from coord.contrib.flask import Coord

    app, names = flask.Flask("shop"), []
    Coord(here, app)
    here.on_leader(lambda leadership: (yield names.append(flask.current_app.name)))
    app.test_client().get("/")
    here.config.get("key")
    until(lambda: "No process serves" in caplog.text)
    assert not names
    app.test_client().get("/", environ_base={"SERVER_SOFTWARE": "waitress"})
    until(lambda: names == ["shop"])


def test_flask_keeps_only_the_latest_application_alive_and_enters_each_live_one(here):
    flask = pytest.importorskip("flask")
    from coord.contrib.flask import Coord

    steps = []
    job = here.schedule("report", "0 2 * * *")(lambda: steps.append(f"ran in {flask.current_app.name}"))

    def create_app(name, extension=None):
        app = flask.Flask(name)
        app.teardown_appcontext(lambda error: steps.append(f"left {name}"))
        (extension or Coord(here)).init_app(app)
        return app

    kept = create_app("replaced")
    kept = create_app("kept", kept.extensions["coord"])
    dropped = [weakref.ref(create_app("dropped")) for _ in range(3)]
    create_app("latest")
    gc.collect()
    assert [reference() for reference in dropped] == [None] * 3
    with coord.testing.in_memory(here, serve=False):
        job.trigger()
    assert steps == ["ran in latest", "left latest", "left kept"]
    create_app("next")
    assert len(work._WRAPPERS.get(caller_of(here))) <= 3


@pytest.mark.parametrize("keeps_first", [False, True])
def test_a_wrapper_of_a_flask_factory_keeps_an_application_context(here, keeps_first):
    flask = pytest.importorskip("flask")
    from coord.contrib.flask import Coord

    seen, kept = [], []
    job = here.schedule("report", "0 2 * * *")(lambda: seen.append(flask.current_app.name))

    def logged(work):
        seen.append(flask.current_app.name)
        return contextlib.nullcontext()

    for name in "abcd":
        extension = Coord(here, flask.Flask(name))
        here.wrap_work(logged)
        if keeps_first and not kept:
            kept.append(extension)
        gc.collect()
        with coord.testing.in_memory(here, serve=False):
            job.trigger()
        assert seen[-2:] == ["a" if keeps_first else name, name]
    assert len(work._WRAPPERS.get(caller_of(here))) <= 4


FLASK = """
import os, sys
import flask, coord
from coord.contrib.flask import Coord

here, app = coord.from_env(data_dir=os.environ["DATA"]), flask.Flask(__name__)
Coord(here, app)
here.on_leader(lambda leadership: (yield print("elected in", os.environ.get("WERKZEUG_RUN_MAIN"), flush=True)))
app.run(port=int(sys.argv[1]), debug=sys.argv[2] == "true")
"""


@pytest.mark.parametrize("reloads", [*slow("true"), "None"])
def test_flask_serves_under_app_run_without_a_request(directory, reloads, monkeypatch):
    pytest.importorskip("flask")
    (directory / "shop.py").write_text(FLASK)
    monkeypatch.chdir(directory)
    with Server(directory, "shop", str(free_port()), reloads) as server:
        until(lambda: "elected in" in server.log())
        assert f"elected in {reloads}" in server.log()


def test_celery_beat_leads_without_serving(here, caplog):
    celery = pytest.importorskip("celery")
    from coord.contrib.celery import LeaderScheduler

    app, ran = celery.Celery("shop", set_as_current=False), declare(here)
    app.conf.coordinator = here
    beat = LeaderScheduler(app)
    until(lambda: beat._leadership and "No process serves" in caplog.text)
    beat.close()
    assert not ran


CELERY = """
import os
import celery, coord, coord.contrib.celery
from coord._coordinator import unserved
from coord._lifecycle import serving

here = coord.from_env(data_dir=os.environ["DATA"])
app = celery.Celery("shop", broker=f"amqp://127.0.0.1:{os.environ['BROKER_PORT']}")
app.conf.worker_log_format = "%(processName)s: %(message)s"
coord.contrib.celery.serve(app, "shop:here")
coord.contrib.celery.serve(app, "imported_when_ready:here")
if os.environ["WATCHES"] == "True":
    here.config.watch("flags/", callback=print)

@celery.signals.celeryd_after_setup.connect
def declare(**details):  # with this short delay, an earlier declaration could be reported before the worker's setup
    serving.UNSERVED_SECONDS = 0.3
    unserved._TIMEOUT_SECONDS = 0.1
    here.on_leader(lambda leadership: (yield print(leadership)))
"""


@pytest.mark.parametrize("watches", [True, *slow(False)])
def test_celery_without_a_broker_reports_that_reason(directory, monkeypatch, watches):
    pytest.importorskip("celery")
    (directory / "shop.py").write_text(CELERY)
    (directory / "imported_when_ready.py").write_text("open('imported', 'w').close()")
    monkeypatch.chdir(directory)
    monkeypatch.setenv("WATCHES", str(watches))
    monkeypatch.setenv("BROKER_PORT", str(free_port()))
    with Server(directory, "celery", "-A", "shop", "worker", "--concurrency", "1") as server:

        def warning(process):
            return until(lambda: re.search(f"{process}.*declares this work.*", server.log()))[0]

        assert "has connected to its broker. If this process should run it, check that" in warning("MainProcess")
        if watches:  # without a watch, a pool process does not connect
            assert "leave it to the worker's main process" in warning("PoolWorker")
        assert "start()" not in server.log()
    assert not (directory / "imported").exists()


PRELOADED = """
import _thread, os
import coord, coord.contrib.wsgi
from coord._coordinator import unserved
from coord._lifecycle import serving

serving.UNSERVED_SECONDS = 0.3
unserved._TIMEOUT_SECONDS = 0.1
# A thread that has not run yet has no frame, so count the starts.
timers = []
start_new_thread = _thread.start_new_thread
_thread.start_new_thread = lambda *arguments: timers.append(start_new_thread(*arguments))
here = coord.from_env(data_dir=os.environ["DATA"])
here.schedule("report", "0 2 * * *")(print)
here.on_leader(lambda leadership: (yield print("elected", flush=True)))
if os.environ["START"] == "plugin":
    coord.contrib.wsgi.serve(here)
os.register_at_fork(before=lambda: print("timers:", len(timers), flush=True))
application = print
"""


@pytest.mark.parametrize(
    ("start", "result"),
    [("never", "its coordinator has not started"), ("plugin", "elected"), *slow(("variable", "elected"))],
)
def test_a_preloading_gunicorn_master_leaves_the_timer_to_its_workers(directory, monkeypatch, start, result):
    pytest.importorskip("gunicorn")
    (directory / "shop.py").write_text(PRELOADED)
    monkeypatch.chdir(directory)
    monkeypatch.setenv("START", start)
    monkeypatch.setenv("COORD_SERVE", "1" if start == "variable" else "auto")
    with Server(directory, "gunicorn", "shop", "--preload", "--bind", "unix:{socket}") as server:
        until(lambda: result in server.log())
        assert "timers: 0\n" in server.log()


UWSGI_APPLICATION = """
import os, signal, sys
import uwsgi
import coord, coord.contrib.wsgi

def say(*words):
    os.write(1, f"{' '.join(map(str, words))}\\n".encode())

uwsgi.post_fork_hook = lambda: say("own hook")
here = coord.from_env(data_dir=os.environ["DATA"])
try:
    here.start()
except coord.ConfigurationError as error:
    say(error)
with coord.open(data_dir=os.environ["DATA"]) as scoped:
    scoped.config["migrated"] = True
say("threads:", len(sys._current_frames()))

@here.on_leader
def lead(leadership):
    say("blocked:", *(each.name for each in signal.pthread_sigmask(0, ())))
    say("worker", uwsgi.worker_id(), "reads", here.config["migrated"])
    yield

coord.contrib.wsgi.serve(here)
say("threads:", len(sys._current_frames()))
application = print
"""


def test_a_uwsgi_master_without_fork_hooks_keeps_no_thread(directory, monkeypatch):
    pytest.importorskip("pyuwsgi")
    (directory / "shop.py").write_text(UWSGI_APPLICATION)
    monkeypatch.chdir(directory)
    with Server(directory, *checked(f"{UWSGI} --processes 1 --module shop")) as server:
        until(lambda: "worker 1 reads True" in server.log() or "Traceback" in server.log())
        log = server.log()
    assert log.count("threads: 1\n") == 2, log
    assert "Pass --py-call-uwsgi-fork-hooks or --lazy-apps" in log
    assert "own hook" in log
    assert "blocked: SIGHUP\n" in log  # uWSGI's handler would exit on this thread, and interrupt the work
    assert "worker 1 reads True" in log
