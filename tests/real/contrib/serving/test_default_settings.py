"""The servers that other tests tune, with their default settings.

Other tests change these settings:

- gunicorn: a hook that calls `gc.freeze`.
- uWSGI: the options of the manual, which include the effect of SIGTERM.
- Celery, RQ and Dramatiq: mingle, prefetching, recycling, polling intervals and middleware.
"""

import signal
import sys
from contextlib import ExitStack, contextmanager

import pytest

from real.contrib.serving.events import events
from real.contrib.serving.setups import Setup, await_workers, during_a_run, pids, prepare, roles, send_tasks, serving
from support.ports import free_port
from support.server import Server
from support.server_options import checked
from support.waiting import LONG_WAIT, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="platform: reads /proc"),
]

# The numbers of processes are set only where the default depends on the machine.
SETUPS = {
    "gunicorn": Setup("gunicorn real.contrib.serving.web:wsgi --bind unix:{socket}", 1),
    "celery": Setup("celery --app real.contrib.serving.tasks worker --concurrency 2", 0),
    "rq": Setup("rq.cli worker -c real.contrib.serving.worker --url unix://{directory}/redis", 0),
    "dramatiq": Setup("dramatiq real.contrib.serving.actors --processes 2", 2),
    "pyuwsgi": Setup(
        "real.contrib.run_uwsgi --master --http-socket {socket} --module real.contrib.serving.web:wsgi "
        f"--binary-path '{sys.executable}'",
        1,
    ),
}


@contextmanager
def started(name, directory, request):
    pytest.importorskip(name)
    command = checked(SETUPS[name].command.format(socket="{socket}", directory=directory))
    with ExitStack() as stack:
        variables = prepare(name, "from_env", directory, stack, request)
        # Before version 2, Dramatiq's default middleware serves metrics on all interfaces.
        variables |= {"DEFAULTS": "1", "dramatiq_prom_host": "127.0.0.1", "dramatiq_prom_port": str(free_port())}
        server = stack.enter_context(Server(directory, *command, variables=variables))
        stack.callback(lambda: print(server.log()))
        yield server


@pytest.mark.parametrize("name", ["gunicorn", "celery", "rq", "dramatiq"])
def test_the_work_finishes_after_sigterm(name, directory, request):
    def terminate(worker):
        server.process.send_signal(signal.SIGTERM)
        # RQ may wait a minute for one of its own threads.
        until(lambda: not roles(server)[worker], "the worker starts to shut down", LONG_WAIT)

    with started(name, directory, request) as server:
        workers = await_workers(server, SETUPS[name])
        (directory / "inspecting").unlink()  # so that no task waits
        send_tasks(name, server, {}, None)
        until(lambda: len(events(server, "task")) == {"celery": 4, "rq": 2}.get(name, 0), "the tasks finish")
        assert set(serving(server)) == workers
        during_a_run(server, terminate)
        server.process.wait(LONG_WAIT)
        assert pids(server, "began", "held") <= workers
        assert events(server, "ended") == events(server, "began")
        assert "Traceback" not in server.log()


@pytest.mark.slow
def test_the_work_resumes_after_sigterm_has_made_uwsgi_reload(directory, request):
    with started("pyuwsgi", directory, request) as server:
        old = await_workers(server, SETUPS["pyuwsgi"])
        during_a_run(server, lambda _: server.process.send_signal(signal.SIGTERM))
        new = await_workers(server, SETUPS["pyuwsgi"], replaced=old)
        until(lambda: new & pids(server, "ended"), "the new worker runs the job")
        dues = [due for _, due in events(server, "ended")]
        assert len(set(dues)) == len(dues)
