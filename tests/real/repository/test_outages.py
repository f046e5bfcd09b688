"""The programs that people copy from the manual resume after an outage, and exit cleanly on a signal.

In the slow tests, all programs share each outage. Pass `-rP` to see the result of every program.
"""

import faulthandler
import signal
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace

import pytest

from real.repository.printed_programs import PROGRAMS, WORKER, Database, Running, ThreeHosts
from support.databases import Postgres
from support.postgres_fixtures import postgres_template  # noqa: F401

#: Longer than a session and its grace period.
OUTAGE = 70
#: Longer than the timeouts of `start()` and of gunicorn.
BOOT_OUTAGE = 35


@pytest.fixture
def three_hosts():
    with tempfile.TemporaryDirectory(prefix="coord") as directory:
        hosts = ThreeHosts(directory)
        yield hosts
        hosts.stop()


@pytest.fixture
def postgresql(postgres_template):  # noqa: F811
    with Postgres(template=postgres_template) as server:
        server.stop(signal.SIGINT)
        yield Database(server)


@pytest.fixture(params=["three_hosts", "postgresql"])
def store(request):
    """A store that is not running yet."""
    for module in "celery", "django", "fastapi", "flask", "gunicorn", "uvicorn":
        pytest.importorskip(module)
    # These tests can exceed the suite's time limit. Each of their waits has its own deadline.
    faulthandler.cancel_dump_traceback_later()
    return request.getfixturevalue(request.param)


class Programs(ExitStack):
    """Runs every program, and collects the failures so that one program does not hide the results of the others."""

    def __init__(self, store):
        super().__init__()
        self.failures = {}
        self._store = store
        self._running = {}

    def start(self, names=PROGRAMS):
        for name in names:
            self._running[name] = self.enter_context(Running(name, PROGRAMS[name], self._store))

    def check(self, fault, function):
        with ThreadPoolExecutor(len(PROGRAMS)) as pool:
            results = {name: pool.submit(function, self._running[name]) for name in self._running}
        for name, result in results.items():
            print(f"| {name} | {fault} | {result.exception() or 'passed'} |")
            if result.exception():
                self.failures[name, fault] = result.exception()
                self._running.pop(name).close()


def await_warning(running):
    running.await_output("cannot use")


def check_exits_at_boot(running):
    await_warning(running)
    running.check_exits()


def check_exits_quietly(running):
    assert "Traceback" not in running.check_exits()


@pytest.mark.slow
@pytest.mark.alone
def test_every_program_resumes(store):
    with Programs(store) as programs:
        programs.start()
        programs.check("warning at boot", await_warning)
        time.sleep(BOOT_OUTAGE)
        store.start()
        programs.check("boot", Running.check_works)
        store.stop()
        time.sleep(OUTAGE)
        store.start()
        programs.check("outage", Running.check_works)
        programs.check("SIGTERM", check_exits_quietly)
    assert not programs.failures


@pytest.mark.slow
@pytest.mark.alone
def test_sigterm_ends_every_program_without_its_store(store):
    with Programs(store) as programs:
        # uvicorn ignores signals during its startup. On a member without a majority, the migration's lock never fails.
        programs.start([name for name in PROGRAMS if name != "fastapi" or isinstance(store, Database)])
        programs.check("SIGTERM at boot", check_exits_at_boot)
        store.start()
        programs.start()
        programs.check("start", Running.check_works)
        store.stop()
        time.sleep(5)  # lets the programs' next calls block
        programs.check("SIGTERM in an outage", Running.check_exits)
    assert not programs.failures


@pytest.mark.slow
def test_the_worker_of_the_tutorial_resumes(postgresql, tmp_path):
    # A worker that only waits for the lock gets no error, so this file makes an invoice last into the outage.
    stall = tmp_path / "stall"
    pause = f"while os.path.exists({str(stall)!r}): log.info('stalls'); time.sleep(0.2)"
    code = "import os\ntimeouts = [1]\n" + WORKER.replace(
        "here.start()", "here.start(timeouts.pop() if timeouts else 30)"
    ).replace("time.sleep(0.2)", pause)
    program = replace(PROGRAMS["tutorial"], files={"main.py": code})
    options = "session_ttl=2 session_grace=1 default_timeout=2"
    with Running("tutorial", program, postgresql, COORD_OPTIONS=options) as worker:
        worker.await_output("continues after an error")
        postgresql.start()
        worker.check_works()
        stall.touch()
        worker.await_output("stalls")
        offset = len(worker.output())
        postgresql.stop(signal.SIGINT)
        worker.await_output("stops leading", offset)
        stall.unlink()
        worker.await_output("continues after an error", offset)
        postgresql.start()
        worker.check_works()
        worker.await_output("is the leader", offset)
        check_exits_quietly(worker)
