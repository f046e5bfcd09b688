"""One application under real servers: which processes serve, and whether their work finishes."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
from contextlib import ExitStack
from typing import NamedTuple

import pytest

from frameworks.server import Server, run
from support.ports import free_port
from support.slow import slow_after
from support.waiting import MAX_WAIT, until


class Setup(NamedTuple):
    command: str
    #: The number of processes that serve, and of tasks that other processes must have finished.
    workers: int
    tasks: int = 0


GUNICORN = "gunicorn serving.web:wsgi --config python:serving.gunicorn_config --bind unix:{socket}"
SETUPS = {
    "gunicorn-preload": Setup(f"{GUNICORN} --workers 2 --preload", 2),
    "gunicorn-max-requests": Setup(f"{GUNICORN} --max-requests 3 --preload", 1),
    "pool-fork": Setup("serving.pool fork", 1, tasks=4),
    "gunicorn": Setup(f"{GUNICORN} --workers 2", 2),
    "gunicorn-max-requests-threads": Setup(f"{GUNICORN} --max-requests 3 --threads 2", 1),
    "uvicorn": Setup("uvicorn serving.asgi:app --workers 2 --uds {socket}", 2),
    "granian": Setup("granian serving.worker:wsgi --interface wsgi --workers 2 --uds {socket}", 2),
    "celery": Setup("celery -A serving.tasks worker -c 2 --max-tasks-per-child 1 --without-mingle", 1, tasks=6),
    "dramatiq": Setup("dramatiq serving.actors --processes 2 --threads 1", 2),
    "rq": Setup("rq.cli worker -c serving.worker --url unix://{directory}/redis", 1, tasks=2),
    "django-runserver": Setup("serving.manage runserver 127.0.0.1:{port}", 1),
    "django-shell": Setup(GUNICORN, 1, tasks=1),
    "pool-spawn": Setup("serving.pool spawn", 1, tasks=4),
    "pool-forkserver": Setup("serving.pool forkserver", 1, tasks=4),
}


def events(server, kind):
    path = server.data.with_name("events")
    rows = [line.split() for line in path.read_text().splitlines()] if path.exists() else []
    return [(int(row[1]), row[2]) for row in rows if len(row) == 3 and row[0] == kind]


def pids(server, *kinds):
    return {pid for kind in kinds for pid, _ in events(server, kind)}


def serving(server):
    try:
        rows = json.loads(run("-m", "coord", "session", "ls", "-d", str(server.data), "-o", "json"))
    except AssertionError as error:  # the member has not started, or is moving to another worker
        print(error)
        return {}
    return {int(row["owner"].rpartition("-")[2]): row["serves"] for row in rows if row["serves"]}


def start_redis(stack, directory):
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed")
    import redis
    import rq

    command = ["redis-server", "--port", "0", "--unixsocket", f"{directory}/redis", "--save", ""]
    process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
    stack.callback(process.kill)
    until((directory / "redis").exists, "Redis listens")
    with redis.Redis(unix_socket_path=f"{directory}/redis") as connection:
        for _ in range(SETUPS["rq"].tasks):
            rq.Queue(connection=connection).enqueue("serving.application.task")


def await_new_run(server):
    before = len(events(server, "began"))
    return until(lambda: events(server, "began")[before:], "a run begins")[0]


def recycle_during_a_run(server):
    """The only worker must handle more than `max_requests` requests during a run, and be replaced after the run."""
    (prolong := server.data.with_name("prolong")).touch()
    pid, due = until(lambda: events(server, "prolonged"), "a run is in progress")[0]
    for _ in range(6):
        server.get()
    assert [each for each, _ in events(server, "request")] == [pid] * 6
    prolong.unlink()
    until(lambda: (pid, due) in events(server, "ended"), "the run ends")
    until(lambda: server.get() or len(pids(server, "worker")) > 1, "the worker is replaced", interval=0.1)


@pytest.mark.parametrize("name", slow_after(2, list(SETUPS)))
def test_only_long_lived_workers_serve_and_their_work_finishes(directory, name):
    setup = SETUPS[name]
    command = setup.command.format(socket="{socket}", directory=directory, port=free_port()).split()
    pytest.importorskip("django" if name.startswith("django") else command[0].partition(".")[0])
    with ExitStack() as stack:
        if name == "rq":
            start_redis(stack, directory)
        # gunicorn creates its control socket in one of these directories.
        variables = dict.fromkeys(["HOME", "XDG_RUNTIME_DIR"], str(directory))
        server = stack.enter_context(Server(directory, *command, variables=variables))
        stack.callback(lambda: print(server.log()))
        until(lambda: len(pids(server, "worker")) == setup.workers, "the workers start")
        if name == "django-shell":
            script = "from serving.application import task; task()"
            run("-m", "serving.manage", "shell", "-c", script, DATA=str(server.data))
        if "max-requests" in name:
            recycle_during_a_run(server)
        workers = [pid for pid, _ in events(server, "worker")][-setup.workers :]
        expected = dict.fromkeys(workers, ["schedules", "election leader", "shards items"])  # noqa: RUF024
        until(lambda: serving(server) == expected, "exactly the workers serve", interval=0.5)
        until(lambda: len(events(server, "task")) == setup.tasks, "the tasks finish")
        until(lambda: len(events(server, "held")) - len(events(server, "stopped")) == 7, "all roles are held")

        await_new_run(server)
        # The autoreloader would kill its child.
        os.kill(workers[0] if name == "django-runserver" else server.process.pid, signal.SIGTERM)
        server.process.wait(MAX_WAIT)

        assert pids(server, "began", "held") <= pids(server, "worker")
        assert events(server, "ended") == events(server, "began")
        assert sorted(events(server, "stopped")) == sorted(events(server, "held"))
        assert "No process serves" not in server.log()
