"""When a server gets SIGTERM, a lock or leadership passes on only after the function that holds it has ended.

The applications run no job, because a stop that waits for a job would also protect the function.
"""

from contextlib import contextmanager

import pytest

import coord
from real.contrib.serving.events import events
from support.server import Server
from support.slow import slow
from support.waiting import MAX_WAIT, until

PRELUDE = """
import threading, time
import coord
from real.contrib.serving.notes import DATA, note

here = coord.from_env(data_dir=DATA)

def work(hold, seconds=1):
    note("step", "started")
    hold.stopping.wait()
    time.sleep(seconds)  # a handover that does not wait for the function is faster than this
    note("step", "ended")
"""
FASTAPI = """
import asyncio
from fastapi import BackgroundTasks, FastAPI
from coord.contrib.asgi import Middleware

api = FastAPI()
api.add_middleware(Middleware, here=here)
ended = threading.Event()

@here.locked("export")
def export(hold):
    work(hold, {seconds})
    ended.set()

@api.get("/")
def index(tasks: BackgroundTasks):
    tasks.add_task(export)

async def app(scope, receive, send):
    # Like a middleware with a slow shutdown. Otherwise, uvicorn would kill the task right after coord has stopped.
    async def send_late(message):
        if message["type"] == "lifespan.shutdown.complete":
            await asyncio.to_thread(ended.wait)
        await send(message)

    await api(scope, receive, send_late)
"""
WORKER = """
@here.locked("export")
def export(hold):
    work(hold)

@here.on_leader
def lead():
    threading.Thread(target=export, daemon=False).start()
    yield
"""
CELERY = """
from celery import Celery
from coord.contrib.celery import serve

app = Celery("export", broker="memory://")
serve(app, here)

@app.task
@here.leader_only("leader")
def export(leadership):
    work(leadership)

@here.on_leader
def lead(leadership):
    export.delay()
    leadership.stopping.wait()
"""


@pytest.fixture
def successor(directory):
    """Run the member in this process, because a takeover of the member would delay the successor."""
    with coord.from_env(data_dir=directory / "data") as here:
        here.wait_ready(MAX_WAIT)
        yield here


@contextmanager
def running(directory, source, command):
    (directory / "export.py").write_text(PRELUDE + source)
    with Server(directory, *command.split(), cwd=directory) as server:
        try:
            yield server
        finally:
            print(server.log())


def check_handover(server, block):
    def steps():
        return [step for _, step in events(server, "step")]

    until(lambda: steps() or server.process.poll() is not None)
    server.process.terminate()
    with block:
        assert steps() == ["started", "ended"]
    server.process.wait(MAX_WAIT)


@pytest.mark.parametrize("seconds", [*slow(1), 4], ids=["short", "outlasts-the-stop"])
def test_uvicorn_keeps_the_lock_of_a_background_task(directory, successor, seconds):
    pytest.importorskip("fastapi")
    pytest.importorskip("uvicorn")
    # Without a timeout, uvicorn itself waits for background tasks before it stops the application.
    command = "uvicorn export:app --uds {socket} --timeout-graceful-shutdown 1"
    with running(directory, FASTAPI.format(seconds=seconds), command) as server:
        server.get()
        check_handover(server, successor.lock("export", timeout=MAX_WAIT))


def test_coord_worker_keeps_the_lock_of_a_function_on_a_thread(directory, successor):
    with running(directory, WORKER, "coord worker export:here") as server:
        check_handover(server, successor.lock("export", timeout=MAX_WAIT))


@pytest.mark.slow
def test_a_warm_shutdown_of_celery_keeps_the_leadership_of_a_task(directory, successor):
    pytest.importorskip("celery")
    with running(directory, CELERY, "celery -A export worker --pool threads") as server:
        check_handover(server, successor.election("leader").lead(MAX_WAIT))
