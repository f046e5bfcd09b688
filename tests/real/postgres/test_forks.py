"""Forked workers and gevent, with the URL in COORD_ENDPOINTS."""

import shutil
from pathlib import Path

import pytest

from support.checkout import TESTS
from support.server import Server, run
from support.slow import slow_after
from support.waiting import LONG_WAIT, MAX_WAIT, until

PROGRAMS = Path(__file__).with_name("programs")


@pytest.mark.parametrize("threads", slow_after(1, ["native", "gevent"]))
def test_the_parents_connection_survives_its_children(postgres, threads):
    postgres.ask(f"CREATE DATABASE {threads} OWNER app")
    url = f"postgres://app@127.0.0.1:{postgres.port}/{threads}?connect_timeout=300"
    program = str(Path(__file__).with_name("forking_program.py"))
    assert run(program, threads, str(postgres.port), threads, forked=threads == "native", COORD_ENDPOINTS=url) == "3\n"


def test_the_program_that_runs_on_every_deployment(url, group, tmp_path):
    program = str(TESTS / "real/opening/from_env_program.py")
    assert run(program, "forks_and_restarts", directory=tmp_path, COORD_ENDPOINTS=url, COORD_GROUP=group) == "70\n"


@pytest.fixture
def serve(url, group, tmp_path):
    shutil.copy(PROGRAMS / "counting_application.py", tmp_path / "application.py")
    variables = {"COORD_ENDPOINTS": url, "COORD_GROUP": group}
    return lambda *command: Server(tmp_path, *command, variables={**variables, "FRAMEWORK": command[0]}, cwd=tmp_path)


@pytest.mark.parametrize("kind", [pytest.param("sync", marks=pytest.mark.slow), "gevent"])
def test_a_preloading_gunicorn(serve, kind):
    with serve("gunicorn", "--preload", "--workers=2", "-k", kind, "--bind=unix:{socket}", "application:web") as server:
        server.ask_all(2)
        assert server.stop() == 0
    assert "Traceback" not in server.log() and "cannot use PostgreSQL" not in server.log()


@pytest.mark.slow
def test_celery_prefork(serve, connect):
    here = connect(timeout=MAX_WAIT)
    with serve("celery", "-A", "application:tasks", "worker", "--concurrency=2") as server:
        until(lambda: sum(key.startswith("children/") for key in here.config) >= 2, "both children", LONG_WAIT)
        assert server.stop() == 0
    assert "Traceback" not in server.log() and "cannot use PostgreSQL" not in server.log()
