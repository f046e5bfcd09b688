"""Real servers whose application takes a migration's lock, or uses the config map, while the group is unavailable."""

import os
import re
import signal
import subprocess
from importlib.util import find_spec

import pytest

import coord
from support.server import Server
from support.server_options import PRELOAD, UVICORN, UWSGI, checked
from support.slow import slow
from support.waiting import MAX_WAIT, until

SETUP = """
import os
import coord, coord.aio, coord.contrib.asgi

here = coord.from_env(registry=None)
if "SHORT_ATTEMPTS" in os.environ:
    lifecycle = here._caller.lifecycle
    begin_lifetime = lifecycle.backend.begin_lifetime
    # A busy machine may need the whole timeout once the member listens.
    lifecycle.backend.begin_lifetime = lambda timeout: begin_lifetime(timeout if os.path.exists("member") else 1.0)
"""
WSGI = """
with here.lock("migrate"):
    os.write(1, b"<migrated %d>" % os.getpid())

def app(environ, start_response):
    start_response("200 OK", [])
    return [b"%d" % os.getpid()]
"""
READ = WSGI.replace('with here.lock("migrate"):', 'if not here.config.get("migrated"):')
ASGI = """
from contextlib import asynccontextmanager
from fastapi import FastAPI

@asynccontextmanager
async def migrate(app):
    async with coord.aio.Coordinator(here).lock("migrate"):
        os.write(1, b"<migrated %d>" % os.getpid())
    yield

app = FastAPI(lifespan=migrate)
app.add_middleware(coord.contrib.asgi.Middleware, here=here)
app.get("/")(lambda: os.getpid())
"""
GUNICORN = "gunicorn shop:app --bind unix:{socket}"
SERVERS = {
    "gunicorn": (WSGI, f"{GUNICORN} --workers 2", ["gunicorn"]),
    "read": (READ, f"{GUNICORN} --workers 2", ["gunicorn"]),
    "preload": (WSGI, f"{GUNICORN} {PRELOAD}", ["gunicorn"]),
    "gevent": (WSGI, f"{GUNICORN} -k gevent", ["gunicorn", "gevent"]),
    "lifespan": (ASGI, f"{GUNICORN} --workers 2 -k uvicorn.workers.UvicornWorker", ["gunicorn", "uvicorn", "fastapi"]),
    "uvicorn": (ASGI, f"{UVICORN} shop:app", ["uvicorn", "fastapi"]),
    "uwsgi": (WSGI, f"{UWSGI} --lazy-apps --module shop:app", ["pyuwsgi"]),
    "uwsgi-master": (WSGI, f"{UWSGI} --py-call-uwsgi-fork-hooks --module shop:app", ["pyuwsgi"]),
    "uwsgi-single": (
        WSGI,
        "real.contrib.run_uwsgi --enable-threads --need-app --http-socket {socket} --module shop:app",
        ["pyuwsgi"],
    ),
}
FAILED_ATTEMPT = "cannot use its group"


def serve(directory, kind, **variables):
    source, command, modules = SERVERS[kind]
    if missing := [name for name in modules if find_spec(name) is None]:
        pytest.skip(f"needs {missing}")
    (directory / "shop.py").write_text(SETUP + source)
    variables["COORD_ENDPOINTS"] = f"ipc://{directory}/member"
    return Server(directory, *checked(command), variables=variables, cwd=directory)


def member(directory):
    return coord.Node(bind=f"ipc://{directory}/member", data_dir=directory / "data", registry=None)


def await_log(server, text, count=1):
    until(lambda: server.log().count(text) >= count or server.process.poll() is not None, text)
    assert server.process.poll() is None, server.log()


@pytest.mark.parametrize("kind", ["gunicorn", *slow("read", "preload", "gevent", "lifespan", "uwsgi")])
def test_a_server_boots_once_its_group_is_available(directory, kind):
    with serve(directory, kind, SHORT_ATTEMPTS="1") as server:
        await_log(server, FAILED_ATTEMPT)
        with member(directory):
            await_log(server, "<migrated")
            assert server.get()
            assert "Traceback" not in server.log()


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "number"), [("gunicorn", signal.SIGINT), ("preload", signal.SIGTERM)])
def test_a_signal_ends_a_waiting_server(directory, kind, number):
    with serve(directory, kind, SHORT_ATTEMPTS="1") as server:
        await_log(server, FAILED_ATTEMPT)
        assert server.stop(number) in (0, -number)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["uvicorn", "uwsgi-master", "uwsgi-single"])
def test_a_server_that_would_ignore_signals_fails_its_startup(directory, kind):
    with serve(directory, kind, SHORT_ATTEMPTS="1") as server:
        assert server.process.wait(MAX_WAIT) != 0
        assert "Unavailable" in server.log()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["gunicorn", "lifespan"])
def test_a_healthy_worker_survives_with_the_default_timeouts(directory, kind):
    with serve(directory, kind) as server:
        with member(directory) as node:
            await_log(server, "<migrated", 2)
            until(lambda: not node.lock("migrate").locked())
            healthy = server.get()
        (killed,) = set(map(int, re.findall(r"<migrated (\d+)>", server.log()))) - {healthy}
        os.kill(killed, signal.SIGKILL)
        with pytest.raises(subprocess.TimeoutExpired):
            server.process.wait(45)  # longer than an attempt, whose error would stop gunicorn
        assert server.get() == healthy
        with member(directory):
            await_log(server, "<migrated", 3)
