"""Real servers in which a new worker fails to load the application, while another worker is healthy."""

import os
import re
import signal
from importlib.util import find_spec

import pytest

import coord
from coord._process import boot_errors
from support.server import Server
from support.server_options import PRELOAD, UVICORN, UWSGI, checked
from support.slow import slow
from support.waiting import MAX_WAIT, until

#: A worker that finds the file `fault` runs the code in it, during its migration.
SETUP = """
import os
from pathlib import Path
import coord, coord.contrib.asgi
from coord._process import boot_errors

boot_errors._DELAY_SECONDS = float(os.environ.get("DELAY", 0))
here = coord.from_env(data_dir=os.environ["DATA"], registry=None)

def migrate():
    with here.lock("migrate"):
        if Path("fault").exists():
            code = Path("fault").read_text()
            Path("fault").unlink()
            exec(code)
    os.write(1, b"<migrated %d>" % os.getpid())

def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [b"%d" % os.getpid()]
"""
MODULE = "migrate()\napp = wsgi"
FACTORY = "def create():\n    migrate()\n    return wsgi"
LIFESPAN = """
import asyncio
from contextlib import asynccontextmanager
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route

@asynccontextmanager
async def lifespan(app):
    await asyncio.to_thread(migrate)
    yield

app = Starlette(routes=[Route("/", lambda request: JSONResponse(os.getpid()))], lifespan=lifespan)
app.add_middleware(coord.contrib.asgi.Middleware, here=here)
"""
GUNICORN = "gunicorn --bind unix:{socket} --workers 2"
UVICORN_WORKERS = f"{GUNICORN} shop:app -k uvicorn.workers.UvicornWorker"
SERVERS = {
    "factory": (FACTORY, f"{GUNICORN} shop:create()", ["gunicorn"]),
    "gthread": (MODULE, f"{GUNICORN} shop:app --threads 2", ["gunicorn"]),
    "gevent": (MODULE, f"{GUNICORN} shop:app -k gevent", ["gunicorn", "gevent"]),
    "preload": (MODULE, f"{GUNICORN} shop:app {PRELOAD}", ["gunicorn"]),
    "lifespan": (LIFESPAN, UVICORN_WORKERS, ["gunicorn", "uvicorn", "starlette"]),
    "preloaded-lifespan": (LIFESPAN, f"{UVICORN_WORKERS} {PRELOAD}", ["gunicorn", "uvicorn", "starlette"]),
    "asgi": (LIFESPAN, f"{GUNICORN} shop:app -k asgi", ["gunicorn", "gunicorn.workers.gasgi", "starlette"]),
    "uvicorn": (LIFESPAN, f"{UVICORN} --workers 2 shop:app", ["uvicorn", "starlette"]),
    "uwsgi": (MODULE, f"{UWSGI} --lazy-apps --module shop:app", ["pyuwsgi"]),
    # A second worker would miss the master's stop while it is loading.
    "uwsgi-one": (MODULE, f"{UWSGI} --lazy-apps --processes 1 --module shop:app", ["pyuwsgi"]),
}
REPLACED = "could not start because of a temporary error"


def serve(directory, kind, **variables):
    source, command, modules = SERVERS[kind]
    for name in modules:
        if find_spec(name) is None:
            pytest.skip(f"needs {name}")
    (directory / "shop.py").write_text(SETUP + source)
    return Server(directory, *checked(command), variables=variables, cwd=directory)


def await_migrations(server, count):
    """Return the ids of the processes that have migrated, once there are `count`."""
    until(lambda: server.log().count("<migrated") >= count or server.process.poll() is not None, "the migrations")
    assert server.process.poll() is None, server.log()
    return [int(pid) for pid in re.findall(r"<migrated (\d+)>", server.log())]


@pytest.mark.parametrize(
    "kind", [*slow("factory"), "lifespan", "uwsgi", *slow("gthread", "gevent", "preloaded-lifespan", "asgi", "uvicorn")]
)
def test_a_temporary_error_ends_only_the_new_worker(directory, kind):
    (directory / "fault").write_text("raise coord.LockLost('the migration lost its lock')")
    with serve(directory, kind) as server:
        workers = await_migrations(server, 2)
        assert server.get() in workers
        assert server.log().count(REPLACED) == 1
        assert "coord.LockLost: the migration lost its lock" in server.log()


def test_a_failed_worker_delays_its_replacement_but_not_a_stop(directory):
    (directory / "gunicorn.conf.py").write_text("def worker_exit(server, worker):\n    open('exited', 'w').close()")
    with serve(directory, "factory", DELAY="3600") as server:
        healthy = await_migrations(server, 2)
        (directory / "fault").write_text("raise coord.LockTimeout")
        server.process.send_signal(signal.SIGTTIN)
        until(lambda: REPLACED in server.log(), "the third worker has failed")
        assert (directory / "exited").exists(), "the application's own hook has run"
        assert server.get() in healthy
        failed = int(re.findall(r"Booting worker with pid: (\d+)", server.log())[2])
        assert server.log().count("Booting worker") == 3
        os.kill(failed, signal.SIGTERM)
        await_migrations(server, 3)


@pytest.mark.parametrize(
    ("kind", "error"),
    [
        ("factory", "KeyError"),
        *slow(
            ("preload", "coord.LockLost"),
            ("factory", "coord.QuotaExceeded"),
            ("lifespan", "KeyError"),
            ("uwsgi-one", "KeyError"),
        ),
    ],
)
def test_any_other_failure_stops_the_server(directory, kind, error):
    (directory / "fault").write_text(f"raise {error}('the migration failed')")
    with serve(directory, kind) as server:
        assert server.process.wait(MAX_WAIT) != 0
        assert "the migration failed" in server.log()
        assert REPLACED not in server.log()


def test_only_errors_that_a_restart_can_cure_are_temporary():
    temporary = coord.Unavailable(), coord.OutcomeUnknown(), coord.LockLost(), coord.TransactionAborted(retryable=True)
    others = coord.ConfigurationError(), coord.HandshakeFailed(), coord.TransactionAborted(), TimeoutError()
    assert all(map(boot_errors.is_temporary, temporary))
    assert not any(map(boot_errors.is_temporary, others))


def test_a_group_is_temporary_if_all_its_errors_are():
    assert boot_errors.is_temporary(ExceptionGroup("", [coord.LockLost(), coord.Unavailable()]))
    assert not boot_errors.is_temporary(ExceptionGroup("", [coord.LockLost(), KeyError()]))
