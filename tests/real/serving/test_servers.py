"""One application under real servers: which processes serve, and whether their work finishes.

Each row runs under two rules: `coord.open` with `start`, and `coord.from_env` with the framework's plugin.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

from real.frameworks.server import UWSGI, Server, environment, run
from real.serving.events import events
from real.transactions import databases
from real.transactions.conftest import postgres, postgres_template  # noqa: F401
from support.ports import free_port
from support.waiting import MAX_WAIT, until

BOTH = ("open", "from_env")
PLUGIN = ("from_env",)
NEITHER = ()


class Setup(NamedTuple):
    command: str
    #: The number of long-lived children that serve. With 0, the process that the command starts serves.
    workers: int
    #: The number of tasks that wait at the same time in processes that must not serve.
    tasks: int = 0
    #: The rules that CI runs. The other rules are slow variants.
    default: tuple[str, ...] = PLUGIN
    rules: tuple[str, ...] = BOTH


GUNICORN = "gunicorn --config python:real.serving.gunicorn_config --bind unix:{socket}"
UVICORN_WORKER = f"{GUNICORN} --worker-class uvicorn.workers.UvicornWorker --workers 2"
WSGI_FILE = Path(__file__).with_name("project") / "wsgi.py"
CELERY = "worker --pool prefork --concurrency 2 --max-tasks-per-child 1 --prefetch-multiplier 1 --without-mingle"
SETUPS = {
    "gunicorn": Setup(f"{GUNICORN} real.serving.web:wsgi --workers 2", 2, default=NEITHER),
    "gunicorn-preload": Setup(f"{GUNICORN} real.serving.web:wsgi --workers 2 --preload", 2, default=BOTH),
    "gunicorn-max-requests": Setup(f"{GUNICORN} real.serving.web:wsgi --max-requests 3 --preload", 1),
    "gunicorn-max-requests-threads": Setup(
        f"{GUNICORN} real.serving.web:wsgi --max-requests 3 --threads 2", 1, default=NEITHER
    ),
    "gunicorn-uvicorn": Setup(f"{UVICORN_WORKER} real.serving.asgi:app", 2, default=NEITHER),
    "gunicorn-uvicorn-preload": Setup(f"{UVICORN_WORKER} real.serving.asgi:app --preload", 2),
    "uvicorn": Setup("uvicorn real.serving.asgi:app --workers 2 --uds {socket}", 2, default=NEITHER),
    # With several workers, Hypercorn kills the others when the first has exited. coord logs a warning.
    "hypercorn": Setup("hypercorn real.serving.asgi:app --bind unix:{socket}", 1),
    "hypercorn-wsgi": Setup("hypercorn real.serving.web:wsgi --bind unix:{socket}", 1, default=NEITHER),
    "daphne": Setup("daphne real.serving.asgi:app --unix-socket {socket}", 0, default=NEITHER),
    "waitress": Setup("waitress --unix-socket {socket} real.serving.web:wsgi", 0, rules=PLUGIN),
    "coord-worker": Setup("coord worker real.serving.application:here", 0),
    "granian": Setup("granian real.serving.web:wsgi --interface wsgi --workers 2 --uds {socket}", 2),
    "uwsgi": Setup(f"{UWSGI} --module real.serving.web:wsgi", 2),
    "uwsgi-lazy-apps": Setup(f"{UWSGI} --module real.serving.web:wsgi --lazy-apps", 2, default=NEITHER),
    "uwsgi-fork-hooks": Setup(f"{UWSGI} --module real.serving.web:wsgi --py-call-uwsgi-fork-hooks", 2, default=NEITHER),
    "flask-gunicorn": Setup(f"{GUNICORN} real.serving.flask_app:app --workers 2", 2),
    "flask-gunicorn-preload": Setup(f"{GUNICORN} real.serving.flask_app:app --workers 2 --preload", 2, default=NEITHER),
    "flask-reloader": Setup("flask --app real.serving.flask_app run --debug --port {port}", 1),
    "celery": Setup(f"celery --app real.serving.tasks {CELERY}", 0, tasks=2),
    "rq": Setup("rq.cli worker -c real.serving.worker --url unix://{directory}/redis", 0, tasks=1),
    "dramatiq": Setup("dramatiq real.serving.actors --processes 2 --threads 1", 2),
    # A management command runs beside this server.
    "django-wsgi": Setup(f"{GUNICORN} real.serving.project.wsgi --workers 2 --preload", 2, tasks=1),
    "django-asgi": Setup("uvicorn real.serving.project.asgi:application --uds {socket}", 0),
    "django-asgi-daphne": Setup("daphne real.serving.project.asgi:application --unix-socket {socket}", 0, rules=PLUGIN),
    "django-asgi-channels": Setup("uvicorn real.serving.project.routing:application --uds {socket}", 0, rules=PLUGIN),
    "django-worker": Setup("real.serving.project.manage coord worker", 0, rules=PLUGIN),
    "django-uwsgi": Setup(f"{UWSGI} --module real.serving.project.wsgi --py-call-uwsgi-fork-hooks", 2),
    "django-uwsgi-file": Setup(f"{UWSGI} --wsgi-file '{WSGI_FILE}' --lazy-apps", 2, default=NEITHER, rules=PLUGIN),
    "django-reloader": Setup("real.serving.project.manage runserver 127.0.0.1:{port}", 1),
    "django-celery": Setup(f"celery --app real.serving.project.celery {CELERY}", 0, tasks=2, rules=PLUGIN),
    "pool-fork": Setup("real.serving.pool fork", 0, tasks=2, default=BOTH),
    "pool-spawn": Setup("real.serving.pool spawn", 0, tasks=2, default=NEITHER),
    "pool-forkserver": Setup("real.serving.pool forkserver", 0, tasks=2, default=NEITHER),
}
#: These rows start and stop the hosts that test_start_and_stop.py lacks.
OLDEST = ("celery", "rq", "dramatiq", "django-reloader")


def marks(name, rule):
    if rule == "open" and name in OLDEST:
        return pytest.mark.oldest
    return () if rule in SETUPS[name].default else pytest.mark.slow


ROWS = [pytest.param(name, rule, marks=marks(name, rule)) for name, setup in SETUPS.items() for rule in setup.rules]
#: The words of a command that need a module of another name.
MODULES = {"real.serving.asgi:app": "starlette", "real.frameworks.run_uwsgi": "pyuwsgi"}
#: The Django rows that have an event loop.
ASYNC = ("django-asgi", "django-asgi-daphne", "django-asgi-channels", "django-worker")
#: The leader loop and the shard items.
ROLES = 7


def pids(server, *kinds):
    return {pid for kind in kinds for pid, _ in events(server, kind)}


def roles(server):
    """Return the number of leader loops and shard functions that are running in each process."""
    return Counter(pid for pid, _ in events(server, "held")) - Counter(pid for pid, _ in events(server, "stopped"))


def children(server):
    """Return the server's descendants. Since Python 3.14, a fork server is the parent of `multiprocessing` children."""
    found = set()
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):  # the process has exited
            state, _, _, session = path.read_text().rpartition(")")[2].split()[:4]
            if int(session) == server.process.pid and state != "Z":
                found.add(int(path.parent.name))
    return found - {server.process.pid}


def serving(server):
    """Return the work that each process serves, according to the group."""
    rows = json.loads(run("-m", "coord", "session", "ls", "-d", str(server.data), "-o", "json"))
    return {int(row["owner"].rpartition("-")[2]): row["serves"] for row in rows if row["serves"]}


def await_workers(server, setup, replaced=frozenset()):
    """Wait until the expected number of long-lived processes share all roles, and return their ids."""

    def workers():
        assert server.process.poll() is None
        held = roles(server)
        candidates = (children(server) if setup.workers else {server.process.pid}) - replaced
        return held.total() == ROLES and len(held) == max(1, setup.workers) and set(held) <= candidates and set(held)

    return until(workers, "the workers share all roles", interval=0.05)


def start_redis(stack, directory):
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed")
    command = ["redis-server", "--port", "0", "--unixsocket", f"{directory}/redis", "--save", ""]
    process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, cwd=directory))
    stack.callback(process.kill)
    until((directory / "redis").exists, "Redis listens")


def send_tasks(name, server, variables, stack):
    """Make processes that must not serve use coord. The waiting tasks come last, so they run in recycled children."""
    place = server.data.with_name("redis")
    if "celery" in name:
        app = pytest.importorskip("celery").Celery(broker=f"redis+socket://{place}", set_as_current=False)
        with app, app.connection_for_write() as connection:
            for done, waits in ((0, False), (2, True)):
                until(lambda done=done: len(events(server, "task")) == done, "the first tasks finish")
                for _ in range(2):
                    app.send_task("task", [waits], connection=connection, ignore_result=True)
    elif name == "rq":
        with pytest.importorskip("redis").Redis(unix_socket_path=str(place)) as connection:
            for waits in (False, True):
                pytest.importorskip("rq").Queue(connection=connection).enqueue("real.serving.application.task", waits)
    elif name == "django-wsgi":
        script = "from real.serving.application import task; task()"
        command = [sys.executable, "-m", "real.serving.project.manage", "shell", "--command", script]
        process = stack.enter_context(subprocess.Popen(command, env=environment(DATA=str(server.data), **variables)))
        stack.callback(process.kill)


def during_a_run(server, action):
    """Call `action` with the id of a process that is running the job. The run continues until `action` returns."""
    before = len(events(server, "prolonged"))
    (prolong := server.data.with_name("prolong")).touch()
    pid, due = until(lambda: events(server, "prolonged")[before:], "a run is in progress")[0]
    action(pid)
    prolong.unlink()
    until(lambda: (pid, due) in events(server, "ended"), "the run ends")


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


def replace_workers(name, server, workers):
    """Make the server replace its workers during a run, if it has a way to do so. Returns whether it has."""
    if "max-requests" in name:
        during_a_run(server, partial(exceed_max_requests, server))
        until(lambda: server.get() or pids(server, "request") != workers, "the worker is replaced", interval=0.1)
    elif "uwsgi" in name:
        during_a_run(server, partial(send_signal, server, server.process.pid, signal.SIGHUP))
    elif "reloader" in name:
        during_a_run(server, partial(edit_the_code, server))
    else:
        return False
    return True


def prepare(name, rule, directory, stack, request):
    """Start the servers that the row needs, and return the application's environment variables."""
    # gunicorn creates its control socket in one of these directories.
    variables = dict.fromkeys(["HOME", "XDG_RUNTIME_DIR"], str(directory)) | {"RULE": rule}
    for file in ("inspecting", "edited.py", "events"):
        (directory / file).touch()
    if "celery" in name or name == "rq":
        start_redis(stack, directory)
    if "max-requests" in name:
        variables["BUSY"] = "1"
    if name == "waitress":
        variables["STOP_ON_SIGTERM"] = "1"
    if "django" in name:
        server = request.getfixturevalue("postgres")
        for database in databases.NAMES:  # each row runs its own migrations
            server.ask("DROP OWNED BY app", database)
        variables |= {"DJANGO_SETTINGS_MODULE": "real.serving.project.settings", "POSTGRES_PORT": str(server.port)}
        if rule == "open" or name in (*ASYNC, "django-celery"):  # otherwise wsgi.py migrates
            run("-m", "django", "migrate", DATA=str(directory / "data"), **variables)
        if name == "django-wsgi":
            variables["PRELOADS"] = "1"
        if name in ASYNC:
            variables["ASYNC"] = "1"
    return variables


def await_checks(name, rule, server):
    """Wait for the framework's own jobs. Django's must run more often in one process than its pools are large."""

    def has_run(kind, times):
        return any(count >= times for (_, each), count in Counter(events(server, "checked")).items() if each == kind)

    if "flask" in name:
        until(lambda: has_run("real.serving.flask_app", 1), "a job has used the application")
    if "django" in name:
        until(lambda: has_run("sync", 2), "a job has reused the pools")
    if name in ASYNC and rule == "from_env":
        until(lambda: has_run("async", 2), "an async job has reused the pools")


@pytest.mark.skipif(sys.platform != "linux", reason="platform: reads the process tree from /proc")
@pytest.mark.parametrize(("name", "rule"), ROWS)
def test_only_long_lived_workers_serve_and_their_work_finishes(directory, request, name, rule):
    setup = SETUPS[name]
    command = shlex.split(setup.command.format(socket="{socket}", directory=directory, port=free_port()))
    for module in {name.partition("-")[0], *map(MODULES.get, command)} - {None, "pool", "uwsgi"}:
        pytest.importorskip(module)
    with ExitStack() as stack:
        variables = prepare(name, rule, directory, stack, request)
        server = stack.enter_context(Server(directory, *command, variables=variables))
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
