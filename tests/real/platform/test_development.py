"""The programs that a developer runs on a laptop, end to end. Other tests cover the same in detail, but need Linux."""

import ctypes
import json
import re
import shutil
import sys
from http.client import HTTPConnection
from pathlib import Path

import pytest

from support.checkout import ROOT
from support.consoles import Console, run
from support.ports import free_port
from support.waiting import LONG_WAIT, MAX_WAIT, until

pytestmark = [pytest.mark.ported, pytest.mark.slow]

IS_WINE = sys.platform == "win32" and hasattr(ctypes.WinDLL("ntdll"), "wine_get_version")
COORD = ("-m", "coord")
SCRIPT = """
from contextlib import suppress
import coord
here = coord.from_env(data_dir="shared", metrics=9464)
@here.on_leader
def lead(leadership):
    print("this worker is the leader")
    yield
@here.schedule("report", 2)
def send_report(due):
    with here.lock("reports"):
        print("report for", due, "goes to", here.config.get("reports/recipient", "everyone"))
with suppress(KeyboardInterrupt):
    here.wait()
"""
RAN = r"worker (\d+) ran the job"
JOBS = """
import os, coord
here = coord.from_env(data_dir="shared")

@here.schedule("tick", 1)
def tick():
    print(f"worker {os.getpid()} ran the job")
"""
FLASK = """
import flask
from coord.contrib.flask import Coord, dashboard
app = flask.Flask(__name__)
Coord(here, app)
app.register_blueprint(dashboard(here, authorize=lambda request: "me"), url_prefix="/coord")
"""


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (path := tmp_path / "my projéct").mkdir()
    return path


def copy_example(name: str, project: Path) -> None:
    # Wine lacks the call that the default, `copy2`, makes.
    shutil.copytree(ROOT / "examples" / name, project, copy_function=shutil.copy, dirs_exist_ok=True)


def get(port: int, path: str) -> str:
    connection = HTTPConnection("127.0.0.1", port, timeout=MAX_WAIT)

    def connect() -> bool:
        try:
            connection.connect()
        except ConnectionRefusedError:  # a job may run before the server listens
            return False
        return True

    try:
        until(connect, "the server listens")
        connection.request("GET", path)
        response = connection.getresponse()
        assert response.status == 200
        return response.read().decode()
    finally:
        connection.close()


def reload_and_stop(server: Console, source: Path) -> None:
    """Check that an edited job runs after a reload, and that Ctrl-C then ends all processes."""
    assert len(set(re.findall(RAN, server.output))) == 1
    edited = source.read_text().replace("ran the job", "ran the new job")

    def has_noticed() -> bool:
        if re.search("[Rr]eloading", server.output):
            return True
        source.write_text(edited)  # repeatedly, because the reloader may not have listed the files yet
        return False

    until(has_noticed, "the reloader notices the edit", LONG_WAIT, 2.0)
    if IS_WINE and "uvicorn" in server.process.args:
        server.press_ctrl_c()  # Wine does not deliver the Ctrl-C with which uvicorn stops its worker
    server.expect("ran the new job")
    # Werkzeug closes its socket while its own thread still waits on it, which is an error on Windows.
    assert server.output.count("Traceback") == server.output.count("(serve_forever)"), server.output
    server.press_ctrl_c()
    server.wait()


def test_a_script_survives_a_kill_and_ends_on_ctrl_c(project: Path) -> None:
    program = SCRIPT.replace("9464", str(free_port()))
    with Console(project, "-c", program) as first:
        first.expect("is the leader")
        with Console(project, "-c", program.replace("here.wait()", "print('attached'); here.wait()")) as second:
            second.expect("attached")
            first.process.kill()
            second.expect("(?s)is the leader.*report for")
            second.press_ctrl_c()
            second.wait()
            assert second.process.returncode == 0
            assert "Traceback" not in second.output


@pytest.mark.parametrize(
    "wait", ["here.lock('a').acquire()", "next(iter(here.config.watch('a')))", "asyncio.run(acquire())"]
)
def test_ctrl_c_ends_a_blocked_call(project: Path, wait: str) -> None:
    program = f"""
import asyncio, threading, coord, coord.aio
async def acquire():
    await coord.aio.Coordinator(here).lock("a").acquire()
with coord.open(data_dir="shared") as other, other.lock("a"), coord.open(data_dir="shared") as here:
    try:
        threading.Timer(0.5, print, ["waiting"]).start()
        {wait}
    except KeyboardInterrupt:
        print("interrupted")
"""
    with Console(project, "-c", program) as console:
        console.expect("waiting")
        console.press_ctrl_c()
        assert console.wait() == 0
        assert "interrupted" in console.output


def test_the_demo(project: Path) -> None:
    output = run(project, *COORD, "demo")
    assert "all three replicas match" in output
    assert not Path(re.search("data in (.*)", output)[1]).exists()


def test_the_worker_and_the_everyday_commands(project: Path) -> None:
    def command(line: str, code: int | None = 0) -> str:
        return run(project, *COORD, *line.split(), "-d", "shared", code=code)

    (project / "jobs.py").write_text(JOBS)
    with Console(project, *COORD, "worker", "jobs:here") as worker:
        worker.expect(RAN)
        command("put clé/日本 value")
        assert command("get clé/日本") == "value\n"
        assert r"clé/\u65e5\u672c" in command("ls")
        assert "leader" in command("status")
        command("job pause tick")
        assert "paused" in command("job show tick")
        for line in ("job ls", "lock ls", "once ls", "session ls", "members"):
            command(line)
        findings = json.loads(command("doctor --seconds 0.2 -o json", code=None))["findings"]
        assert "run by process" in findings[0]["found"]
        worker.press_ctrl_c()
        assert worker.wait() == 0
    assert "paused" in command("job ls")


@pytest.mark.skipif(sys.platform != "win32", reason="platform: only Windows has Ctrl-Break")
def test_ctrl_break_lets_a_job_finish(project: Path) -> None:
    # Wine cannot deliver the console's event, so the job raises the signal that the event would cause.
    job = JOBS + "    import signal, time; signal.raise_signal(signal.SIGBREAK); time.sleep(0.5); print('finished')\n"
    (project / "jobs.py").write_text(job)
    assert "finished" in run(project, *COORD, "worker", "jobs:here")
    program = job.replace('"shared"', '"other", stop_on_sigterm=True').replace('"tick", 1', '"tick", 5')
    assert "finished" in run(project, "-c", program + "here.wait()", code=149)


def test_the_django_example(project: Path) -> None:
    pytest.importorskip("django")
    copy_example("django_app", project)
    with (project / "settings.py").open("a") as settings:
        settings.write("DEBUG = True\n")  # so that Django logs a reload
    assert "no issues" in run(project, "manage.py", "check")
    assert "Ran 2 tests" in run(project, "manage.py", "test")
    run(project, "manage.py", "migrate")
    assert not (project / "coord-data").exists()
    port = free_port()
    with Console(project, "manage.py", "runserver", str(port)) as server:
        server.expect(RAN)
        assert "deleted" in get(port, "/")
        reload_and_stop(server, project / "cleanup/jobs.py")


def test_flask_with_the_dashboard(project: Path) -> None:
    pytest.importorskip("flask")
    (project / "app.py").write_text(JOBS + FLASK)
    port = free_port()
    options = ["--port", str(port), "--exclude-patterns=*[!p].py"]
    with Console(project, "-m", "flask", "run", "--debug", *options) as server:
        server.expect(RAN)
        assert "<html" in get(port, "/coord/")
        until(lambda: "tick" in get(port, "/coord/jobs.json"), "the dashboard lists the job")
        reload_and_stop(server, project / "app.py")


def test_the_fastapi_example(project: Path) -> None:
    pytest.importorskip("fastapi")
    copy_example("fastapi_app", project)
    port = free_port()
    with Console(project, "-m", "uvicorn", "main:app", "--reload", "--port", str(port)) as server:
        server.expect(RAN)
        assert "rate" in get(port, "/")
        reload_and_stop(server, project / "main.py")


def test_the_pytest_plugin_and_in_memory(project: Path) -> None:
    pytest.importorskip("fastapi")
    copy_example("fastapi_app", project)
    shutil.copy(ROOT / "examples/test_with_coord.py", project)
    run(project, "-m", "pytest", "-p", "coord.testing.plugin", PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert not (project / "data").exists()
