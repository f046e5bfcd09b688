"""Under each server, the work starts after the application's startup and ends before its shutdown."""

import shlex
import signal
from contextlib import suppress
from importlib.util import find_spec
from typing import NamedTuple

import pytest

from real.contrib.serving.events import events
from support.ports import free_port
from support.server import Server
from support.server_options import UVICORN, UWSGI, checked
from support.slow import slow_except
from support.waiting import MAX_WAIT, until

for module in "daphne", "fastapi", "granian", "gunicorn", "hypercorn", "pyuwsgi", "quart", "uvicorn", "waitress":
    if find_spec(module) is None:
        pytest.skip(f"{module} is not installed", allow_module_level=True)


class Row(NamedTuple):
    command: str
    steps: str = "migrated elected finished"
    needs_request: bool = False
    stop: int = signal.SIGTERM
    warning: str = ""


NO_LIFESPAN = "has received no lifespan events"
NO_SIGTERM = "does not handle SIGTERM"
WITH_LIFESPAN = "migrated elected finished closed"
ROWS = {
    "gunicorn": Row("gunicorn real.contrib.serving.shop:flask() --bind unix:{socket}"),
    "gunicorn-custom": Row("real.contrib.serving.shop"),
    "uwsgi": Row(f"{UWSGI} --processes 1 --module real.contrib.serving.shop:flask()"),
    "uwsgi-single": Row(
        "real.contrib.run_uwsgi --enable-threads --http-socket {socket} --module real.contrib.serving.shop:flask()",
        stop=signal.SIGINT,
    ),
    "granian": Row(
        "granian real.contrib.serving.shop:flask --factory --interface wsgi --uds {socket}", needs_request=True
    ),
    "waitress": Row(
        "waitress --unix-socket {socket} --call real.contrib.serving.shop:flask",
        needs_request=True,
        stop=signal.SIGINT,
        warning=NO_SIGTERM,
    ),
    "flask": Row("flask --app real.contrib.serving.shop:flask run --port {port}", stop=signal.SIGINT),
    "hypercorn-wsgi": Row(
        "hypercorn real.contrib.serving.shop:flask() --bind unix:{socket}", needs_request=True, warning=NO_SIGTERM
    ),
    "hypercorn-quart": Row(
        "hypercorn real.contrib.serving.shop:quart() --bind unix:{socket}", WITH_LIFESPAN, warning=NO_SIGTERM
    ),
    "granian-asgi": Row(
        "granian real.contrib.serving.shop:fastapi --factory --interface asgi --uds {socket}", WITH_LIFESPAN
    ),
    "uvicorn": Row(f"{UVICORN} real.contrib.serving.shop:fastapi --factory", WITH_LIFESPAN),
    "uvicorn-no-lifespan": Row(
        f"{UVICORN} real.contrib.serving.shop:fastapi --factory --lifespan off",
        "elected",
        needs_request=True,
        warning=NO_LIFESPAN,
    ),
    "daphne": Row(
        "daphne real.contrib.serving.shop:fastapi_app --unix-socket {socket}", "elected finished", needs_request=True
    ),
    "uvicorn-wsgi-adapter": Row(
        f"{UVICORN} real.contrib.serving.shop:flask_as_asgi --factory",
        needs_request=True,
        stop=signal.SIGINT,
    ),
    "worker": Row("coord worker real.contrib.serving.shop:flask"),
}
#: One row for each server.
IN_CI = "gunicorn", "uwsgi", "granian", "waitress", "flask", "hypercorn-quart", "uvicorn", "daphne", "worker"


@pytest.mark.parametrize("name", slow_except(IN_CI, ROWS))
def test_the_work_runs_between_startup_and_shutdown(directory, name):
    row = ROWS[name]
    command = checked(row.command.replace("{port}", str(free_port())))

    def steps():
        return " ".join(step for _, step in events(server, "step"))

    with Server(directory, *command) as server:
        if row.needs_request:
            assert server.get() == 0
        until(lambda: ("elected" in steps() and row.warning in server.log()) or server.process.poll() is not None)
        server.stop(row.stop)
        assert steps() == row.steps, server.log()
        assert "Traceback" not in server.log()
        assert [text for text in (NO_LIFESPAN, NO_SIGTERM) if text in server.log()] in ([], [row.warning])


@pytest.mark.slow
def test_daphne_waits_for_a_hook_whose_code_the_signal_has_interrupted(directory):
    command = shlex.split(ROWS["daphne"].command)
    with Server(directory, *command, variables={"SIGTERM_IN_HOOK": "1"}) as server:
        with suppress(AssertionError):  # this request starts the work, which may end the server before the response
            server.get()
        server.process.wait(MAX_WAIT)
        assert [step for _, step in events(server, "step")] == ["elected", "finished"], server.log()
