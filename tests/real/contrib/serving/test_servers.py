"""One application under real servers: which processes serve, and whether their work finishes.

Each setup runs with two entry points, called rules here: `coord.open` with `start`, and `coord.from_env` with the
framework's plugin.
"""

import os
import signal
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest

from real.contrib.serving.events import events
from real.contrib.serving.setups import (
    ASYNC,
    BOTH,
    PLUGIN,
    ROLES,
    Setup,
    await_workers,
    during_a_run,
    pids,
    prepare,
    roles,
    send_tasks,
    serving,
)
from support.ports import free_port
from support.postgres_fixtures import postgres, postgres_template  # noqa: F401
from support.server import Server
from support.server_options import PRELOAD, UVICORN, UWSGI, UWSGI_RECOMMENDED, checked
from support.slow import slow
from support.waiting import MAX_WAIT, until

NEITHER = ()


GUNICORN = "gunicorn --config python:real.contrib.serving.gunicorn_config --bind unix:{socket}"
UVICORN_WORKER = f"{GUNICORN} --worker-class uvicorn.workers.UvicornWorker --workers 2"
WSGI_FILE = Path(__file__).with_name("project") / "wsgi.py"
CELERY = "worker --concurrency 2 --max-tasks-per-child 1 --prefetch-multiplier 1 --without-mingle"
SETUPS = {
    "gunicorn": Setup(f"{GUNICORN} real.contrib.serving.web:wsgi --workers 2", 2, default=NEITHER),
    "gunicorn-preload": Setup(f"{GUNICORN} real.contrib.serving.web:wsgi --workers 2 {PRELOAD}", 2, default=BOTH),
    "gunicorn-max-requests": Setup(f"{GUNICORN} real.contrib.serving.web:wsgi --max-requests 3 {PRELOAD}", 1),
    "gunicorn-max-requests-threads": Setup(
        f"{GUNICORN} real.contrib.serving.web:wsgi --max-requests 3 --threads 2", 1, default=NEITHER
    ),
    "gunicorn-uvicorn": Setup(f"{UVICORN_WORKER} real.contrib.serving.asgi:app", 2, default=NEITHER),
    "gunicorn-uvicorn-preload": Setup(f"{UVICORN_WORKER} real.contrib.serving.asgi:app {PRELOAD}", 2, default=NEITHER),
    "uvicorn": Setup(f"{UVICORN} real.contrib.serving.asgi:app --workers 2", 2, default=NEITHER),
    # With several workers, Hypercorn kills the others when the first has exited. coord logs a warning.
    "hypercorn": Setup("hypercorn real.contrib.serving.asgi:app --bind unix:{socket}", 1, default=NEITHER),
    "hypercorn-wsgi": Setup("hypercorn real.contrib.serving.web:wsgi --bind unix:{socket}", 1, default=NEITHER),
    "daphne": Setup("daphne real.contrib.serving.asgi:app --unix-socket {socket}", 0, default=NEITHER),
    "waitress": Setup(
        "waitress --unix-socket {socket} real.contrib.serving.web:wsgi", 0, default=NEITHER, rules=PLUGIN
    ),
    "coord-worker": Setup("coord worker real.contrib.serving.application:here", 0, default=NEITHER),
    "granian": Setup(
        "granian real.contrib.serving.web:wsgi --interface wsgi --workers 2 --uds {socket}", 2, default=NEITHER
    ),
    "uwsgi": Setup(f"{UWSGI} --module real.contrib.serving.web:wsgi", 2),
    "uwsgi-chain-reload": Setup(
        f"{UWSGI_RECOMMENDED} --module real.contrib.serving.web:wsgi", 2, default=NEITHER, rules=PLUGIN
    ),
    "uwsgi-lazy-apps": Setup(f"{UWSGI} --module real.contrib.serving.web:wsgi --lazy-apps", 2, default=NEITHER),
    "uwsgi-fork-hooks": Setup(
        f"{UWSGI} --module real.contrib.serving.web:wsgi --py-call-uwsgi-fork-hooks", 2, default=NEITHER
    ),
    "flask-gunicorn": Setup(f"{GUNICORN} real.contrib.serving.flask_app:app --workers 2", 2, default=NEITHER),
    "flask-gunicorn-preload": Setup(
        f"{GUNICORN} real.contrib.serving.flask_app:app --workers 2 {PRELOAD}", 2, default=NEITHER
    ),
    "flask-reloader": Setup("flask --app real.contrib.serving.flask_app run --debug --port {port}", 1, default=NEITHER),
    "celery": Setup(f"celery --app real.contrib.serving.tasks {CELERY}", 0, tasks=2),
    "rq": Setup(
        "rq.cli worker -c real.contrib.serving.worker --url unix://{directory}/redis", 0, tasks=1, default=NEITHER
    ),
    "dramatiq": Setup("dramatiq real.contrib.serving.actors --processes 2 --threads 1", 2, default=NEITHER),
    # A management command runs beside this server.
    "django-wsgi": Setup(f"{GUNICORN} real.contrib.serving.project.wsgi --workers 2 {PRELOAD}", 2, tasks=1),
    "django-asgi": Setup(f"{UVICORN} real.contrib.serving.project.asgi:application", 0),
    "django-asgi-daphne": Setup(
        "daphne real.contrib.serving.project.asgi:application --unix-socket {socket}", 0, default=NEITHER, rules=PLUGIN
    ),
    "django-asgi-channels": Setup(
        f"{UVICORN} real.contrib.serving.project.routing:application", 0, default=NEITHER, rules=PLUGIN
    ),
    "django-worker": Setup("real.contrib.serving.project.manage coord worker", 0, rules=PLUGIN),
    "django-uwsgi": Setup(
        f"{UWSGI} --module real.contrib.serving.project.wsgi --py-call-uwsgi-fork-hooks", 2, default=NEITHER
    ),
    "django-uwsgi-file": Setup(f"{UWSGI} --wsgi-file '{WSGI_FILE}' --lazy-apps", 2, default=NEITHER, rules=PLUGIN),
    "django-reloader": Setup("real.contrib.serving.project.manage runserver 127.0.0.1:{port}", 1),
    "django-celery": Setup(
        f"celery --app real.contrib.serving.project.celery {CELERY}", 0, tasks=2, default=NEITHER, rules=PLUGIN
    ),
    "pool-fork": Setup("real.contrib.serving.pool fork", 0, tasks=2),
    "pool-spawn": Setup("real.contrib.serving.pool spawn", 0, tasks=2, default=NEITHER),
    "pool-forkserver": Setup("real.contrib.serving.pool forkserver", 0, tasks=2, default=NEITHER),
}


def marks(name, rule):
    return () if rule in SETUPS[name].default else pytest.mark.slow


ROWS = [pytest.param(name, rule, marks=marks(name, rule)) for name, setup in SETUPS.items() for rule in setup.rules]
#: The third-party module that a command needs if it contains this argument.
MODULES = {"real.contrib.serving.asgi:app": "starlette", "real.contrib.run_uwsgi": "pyuwsgi"}


def send_signal(server, target, number, worker):
    os.kill(target, number)
    until(lambda: not roles(server)[worker], "the worker starts to shut down")


def exceed_max_requests(server, worker):
    for _ in range(6):
        server.get()
    assert [pid for pid, _ in events(server, "request")] == [worker] * 6


def edit_the_code(server, worker):
    def reloading():
        if roles(server)[worker] == ROLES:  # a reloader misses an edit that precedes its first scan
            with server.data.with_name("edited.py").open("a") as file:
                file.write("pass\n")
        return not roles(server)[worker]

    until(reloading, "the worker starts to shut down", interval=0.1)


def reload_in_a_chain(server, worker):
    server.data.with_name("reload").touch()
    until(lambda: not roles(server)[worker], "the worker starts to shut down")
    assert server.get() == 0  # another worker responds, although the run has not ended


def replace_workers(name, server, workers):
    """Make the server replace its workers during a run. Returns False if this server cannot do that."""
    if "max-requests" in name:
        during_a_run(server, partial(exceed_max_requests, server))
        until(lambda: server.get() or pids(server, "request") != workers, "the worker is replaced", interval=0.1)
    elif "chain-reload" in name:
        during_a_run(server, partial(reload_in_a_chain, server))
    elif "uwsgi" in name:
        during_a_run(server, partial(send_signal, server, server.process.pid, signal.SIGHUP))
    elif "reloader" in name:
        during_a_run(server, partial(edit_the_code, server))
    else:
        return False
    return True


def await_checks(name, rule, server):
    """Wait for the jobs that use the framework. Django's must run twice in one process, to reuse a connection."""

    def has_run(kind, times):
        return any(count >= times for (_, each), count in Counter(events(server, "checked")).items() if each == kind)

    if "flask" in name:
        until(lambda: has_run("real.contrib.serving.flask_app", 1), "a job has used the application")
    if "django" in name:
        until(lambda: has_run("sync", 2), "a job has reused the pools")
    if name in ASYNC and rule == "from_env":
        until(lambda: has_run("async", 2), "an async job has reused the pools")


def test_the_manual_or_a_reason_explains_each_option():
    for setup in SETUPS.values():
        checked(setup.command)
    with pytest.raises(AssertionError, match="--unheard-of"):
        checked("gunicorn --unheard-of")


@pytest.mark.skipif(sys.platform != "linux", reason="platform: reads the process tree from /proc")
@pytest.mark.parametrize(("name", "rule"), ROWS)
def test_only_long_lived_workers_serve_and_their_work_finishes(directory, request, name, rule):
    setup = SETUPS[name]
    command = checked(setup.command.format(socket="{socket}", directory=directory, port=free_port()))
    for module in {name.partition("-")[0], *map(MODULES.get, command)} - {None, "pool", "uwsgi"}:
        pytest.importorskip(module)
    with ExitStack() as stack:
        variables = prepare(name, rule, directory, stack, request)
        server = stack.enter_context(Server(directory, *command, variables=variables, cwd=directory))
        stack.callback(lambda: print(server.log(), (directory / "events").read_text()))

        # No request has been sent so far.
        workers = all_workers = await_workers(server, setup)
        send_tasks(name, server, variables, stack)
        until(lambda: len(events(server, "waiting")) == setup.tasks, "the tasks use coord")
        # This takes a period or two, in which a process that wrongly serves would announce itself.
        runs = len(events(server, "ended"))
        until(lambda: len(events(server, "ended")) >= runs + 1 + bool(setup.tasks), "the job runs")
        await_checks(name, rule, server)
        assert serving(server) == dict.fromkeys(workers, ["schedules", "election leader", "shards items"])  # noqa: RUF024
        (directory / "inspecting").unlink()
        until(lambda: pids(server, "waiting") <= pids(server, "task"), "the tasks finish")

        if replace_workers(name, server, workers):
            workers = await_workers(server, setup, replaced=workers)
            all_workers = all_workers | workers
            assert set(serving(server)) == workers

        # A reloader would kill its child.
        target = min(workers) if "reloader" in name else server.process.pid
        during_a_run(server, partial(send_signal, server, target, signal.SIGTERM))
        server.process.wait(MAX_WAIT)

        assert pids(server, "began", "held", "checked") <= all_workers
        assert events(server, "ended") == events(server, "began")
        assert not roles(server)
        assert "Traceback" not in server.log()
        assert "No process serves" not in server.log()


@contextmanager
def uwsgi(directory, options="", duplicate_seconds=MAX_WAIT):
    """Run one worker with the manual's options."""
    pytest.importorskip("pyuwsgi")
    command = checked(f"{UWSGI_RECOMMENDED} --module real.contrib.serving.web:wsgi --processes 1 {options}")
    variables = prepare("uwsgi", "from_env", directory, None, None)
    variables |= {"DUPLICATE_SECONDS": str(duplicate_seconds)}
    with ThreadPoolExecutor() as pool, Server(directory, *command, variables=variables, cwd=directory) as server:
        until(lambda: roles(server).total() == ROLES, "the worker has all roles")
        yield server, partial(start_request, server, pool)


def start_request(server, pool):
    """Keep the worker in a request until the file "busy" is deleted. Returns the future of the response."""
    server.data.with_name("busy").touch()
    response = pool.submit(server.get)
    until(lambda: events(server, "request"), "the worker handles the request")
    return response


@pytest.mark.parametrize("options", ["", pytest.param("--threads 2", marks=pytest.mark.slow)])
@pytest.mark.parametrize("signalled", ["busy", *slow("worker-first", "master-first")])
def test_uwsgi_stops_on_sigterm_after_its_work_has_finished(directory, signalled, options):
    def terminate(worker):
        master = server.process.pid
        if signalled == "busy":
            response = request()
            os.kill(master, signal.SIGTERM)
            until(lambda: "Gracefully killing worker" in server.log(), "the worker has the master's signal")
            (directory / "busy").unlink()
            assert response.result() == 0
        else:
            first, second = (worker, master) if signalled == "worker-first" else (master, worker)
            send_signal(server, first, signal.SIGTERM, worker)
            os.kill(second, signal.SIGTERM)
        until(lambda: "graceful shutdown triggered" in server.log(), "the master starts to shut down")
        until(lambda: not roles(server), "the worker starts to shut down")

    with uwsgi(directory, options) as (server, request):
        during_a_run(server, terminate)
        assert server.process.wait(MAX_WAIT) == 0
        assert events(server, "ended") == events(server, "began")
        assert "Traceback" not in server.log()


@pytest.mark.parametrize("first", [pytest.param("worker", marks=pytest.mark.slow), "master"])
def test_a_later_sigterm_ends_a_uwsgi_worker_that_waits_for_a_run(directory, first):
    with uwsgi(directory, duplicate_seconds=0) as (server, _):
        (directory / "prolong").touch()
        ((worker, _),) = until(lambda: events(server, "prolonged"), "a run is in progress")
        send_signal(server, worker if first == "worker" else server.process.pid, signal.SIGTERM, worker)
        os.kill(worker, signal.SIGTERM)
        until(lambda: f"(pid: {worker}) died, killed by signal 15" in server.log() or server.process.poll() == 0)
        assert "did not finish" not in server.log()  # the worker has not used up its grace period


@pytest.mark.slow
def test_sigterm_ends_a_uwsgi_worker_that_is_stuck_in_a_request(directory):
    with uwsgi(directory) as (server, request):
        request()
        os.killpg(server.process.pid, signal.SIGTERM)
        assert server.process.wait(MAX_WAIT) == 0


@pytest.mark.slow
def test_uwsgi_stops_although_a_run_is_stuck(directory):
    with uwsgi(directory) as (server, _):
        (directory / "prolong").touch()
        until(lambda: events(server, "prolonged"), "a run is in progress")
        assert server.stop() == 0
        assert "did not finish" in server.log()
