"""The FastAPI and Django examples, under real servers. They run from a copy, with a period of one second."""

import json
import re
import shutil
from datetime import datetime

import pytest

from support.checkout import ROOT
from support.fork_server import WITH_DJANGO
from support.server import Server, run
from support.server_options import UVICORN_OPTIONS
from support.waiting import until

EXAMPLES = ROOT / "examples"


def copy_example(name, directory):
    shutil.copytree(
        EXAMPLES / name, directory, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*data", "db.sqlite3")
    )
    (path,) = [path for path in directory.rglob("*.py") if "@here.schedule" in path.read_text()]
    code, replaced = re.subn(r'(@here\.schedule\("[\w/]+"), 5\)', r"\1, 1)", path.read_text())
    assert replaced == 1
    path.write_text(code)


@pytest.fixture
def fastapi_app(directory):
    pytest.importorskip("fastapi")
    copy_example("fastapi_app", directory)
    return directory


@pytest.fixture
def django_app(directory):
    pytest.importorskip("django")
    copy_example("django_app", directory)
    return directory


def runs(server):
    """Return the pid and the due time of each run so far."""
    found = re.findall(r"worker (\d+) ran the job for (\S+?\+00:00)", server.log())
    return [(int(pid), datetime.fromisoformat(due).timestamp()) for pid, due in found]


def check_each_due_time_runs_once(server, data, migrated):
    """Check that workers run each due time once, and only after the migration has printed the text `migrated`."""

    def all_workers_serve():
        (job,) = json.loads(run("-m", "coord", "job", "ls", "-d", str(data), "-o", "json"))
        return len(job["workers"]) == 3

    def consecutive_runs():
        # An overloaded machine may skip a due time, because only the newest one runs.
        times = {due for _, due in runs(server)[before:]}
        return any({due + 1, due + 2} <= times for due in times)

    # No request is sent before this: idle workers must run the job too.
    until(lambda: runs(server), "the job runs")
    until(all_workers_serve, "all workers serve")
    before = len(runs(server))
    until(consecutive_runs, "three consecutive due times have run")
    served = until(server.get, "the result is served")
    until(lambda: f"ran the job for {served['due']}" in server.log(), "the served result comes from a run")
    pids, times = zip(*runs(server), strict=True)
    server.stop()
    assert len(set(times)) == len(times), server.log()
    assert server.process.pid not in pids
    assert "Traceback" not in server.log()
    assert server.log().count(migrated) == 1
    assert server.log().index(migrated) < server.log().index("ran the job")


def test_fastapi_under_uvicorn(fastapi_app):
    command = ["uvicorn", "main:app", "--app-dir", str(fastapi_app), "--uds", "{socket}", "--workers", "3"]
    with Server(fastapi_app, *command, *UVICORN_OPTIONS) as server:
        check_each_due_time_runs_once(server, fastapi_app / "data", "migrated the schema")


@pytest.mark.parametrize("flags", [[], pytest.param(["--preload"], marks=pytest.mark.slow)], ids=["default", "preload"])
def test_django_under_gunicorn(django_app, flags):
    command = ["gunicorn", "wsgi", "--chdir", str(django_app)]
    command += ["--bind", "unix:{socket}", "--workers", "3", *flags]
    with Server(django_app, *command) as server:
        until(lambda: runs(server), "the job runs")
        assert "sessions/clear" in run("manage.py", "coord", "job", "ls", directory=django_app, forked=WITH_DJANGO)
        check_each_due_time_runs_once(server, django_app / "coord-data", "Applying sessions.0001_initial")


@pytest.mark.slow
def test_the_tests_of_the_fastapi_example(fastapi_app):
    arguments = "-m", "pytest", "-p", "no:cacheprovider"
    printed = run(*arguments, directory=fastapi_app, forked=False, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert "2 passed" in printed
    assert not (fastapi_app / "data").exists()


@pytest.mark.slow
def test_the_tests_of_the_django_example(django_app):
    assert "Found 2 test(s)" in run("manage.py", "test", directory=django_app, forked=False)
    assert not (django_app / "coord-data").exists()
