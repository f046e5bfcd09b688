"""Starts a real server with the test application, and observes its workers."""

import json
import shutil
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from real.contrib.serving.events import events
from support import databases
from support.fork_server import WITH_DJANGO
from support.server import environment, run
from support.waiting import until

BOTH = ("open", "from_env")
PLUGIN = ("from_env",)


class Setup(NamedTuple):
    command: str
    #: The number of long-lived children that serve. With 0, the process that the command starts serves.
    workers: int
    #: The number of tasks that wait at the same time in processes that must not serve.
    tasks: int = 0
    #: The rules that CI runs. The others are slow variants. A rule is the application's entry point: "open" or
    #: "from_env".
    default: tuple[str, ...] = PLUGIN
    rules: tuple[str, ...] = BOTH


#: The Django setups that have an event loop.
ASYNC = ("django-asgi", "django-asgi-daphne", "django-asgi-channels", "django-worker")
#: The leader loop and the shard items.
ROLES = 7


def pids(server, *kinds):
    return {pid for kind in kinds for pid, _ in events(server, kind)}


def roles(server):
    """Return the number of leader loops and shard functions that are running in each process."""
    return Counter(pid for pid, _ in events(server, "held")) - Counter(pid for pid, _ in events(server, "stopped"))


def children(server):
    """Return the server's descendants. A fork server is the parent of `multiprocessing` children."""
    found = set()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # the process has exited
            state, _, _, session = (process / "stat").read_text().rpartition(")")[2].split()[:4]
            if int(session) == server.process.pid and state != "Z":
                found.add(int(process.name))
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
                pytest.importorskip("rq").Queue(connection=connection).enqueue(
                    "real.contrib.serving.application.task", waits
                )
    elif name == "django-wsgi":
        script = "from real.contrib.serving.application import task; task()"
        command = [sys.executable, "-m", "real.contrib.serving.project.manage", "shell", "--command", script]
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


def prepare(name, rule, directory, stack, request):
    """Start the servers that the setup `name` needs, and return the application's environment variables."""
    variables = {"RULE": rule}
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
        for database in databases.NAMES:  # each setup runs its own migrations
            server.ask("DROP OWNED BY app", database)
        variables |= {
            "DJANGO_SETTINGS_MODULE": "real.contrib.serving.project.settings",
            "POSTGRES_PORT": str(server.port),
        }
        if rule == "open" or name in (*ASYNC, "django-celery"):  # otherwise wsgi.py migrates
            run("-m", "django", "migrate", forked=WITH_DJANGO, DATA=str(directory / "data"), **variables)
        if name == "django-wsgi":
            variables["PRELOADS"] = "1"
        if name in ASYNC:
            variables["ASYNC"] = "1"
    return variables
