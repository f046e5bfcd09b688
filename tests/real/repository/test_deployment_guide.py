"""Run the files and commands of frameworks.md and deployment.md under real servers.

Differences from the page: paths are temporary, servers listen on Unix sockets or loopback, and waits are shorter.
"""

import json
import re
import shlex
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from real.repository import deployment_commands as printed
from real.repository.deployment_commands import (
    FACTORY_WORKER,
    FASTAPI,
    GUNICORN,
    LOCAL_COMMANDS,
    MIGRATING_FASTAPI,
    MIGRATING_WSGI,
    SETTINGS,
    UVICORN,
    WORKER,
)
from support.harness import Harness
from support.pages import ROOT, blocks, inline, read, run_shell
from support.ports import free_port
from support.server import Server
from support.slow import slow
from support.waiting import MAX_WAIT, until

DJANGO_JOBS, FLASK, FACTORY, TASKS = (
    code.replace('"0 2 * * *", tz="Europe/Berlin"', "1")
    for code in (printed.DJANGO_JOBS, printed.FLASK, printed.MIGRATING_FACTORY, printed.TASKS)
)
_, KEYGEN, CONTAINER, REMOTE_COMMAND = blocks(read("kubernetes"), "sh")
JOBS = """
import os

@here.schedule("pid", 1)
def print_pid(due):
    os.write(1, f"job ran in {os.getpid()}\\n".encode())
"""


@pytest.fixture
def workdir(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Change to a temporary directory whose path is short enough for Unix sockets."""
    with tempfile.TemporaryDirectory(prefix="coord") as path, monkeypatch.context() as patch:
        patch.chdir(path)
        yield Path(path)


def replace(text: str, changes: dict[str, str]) -> str:
    for old, new in changes.items():
        assert old in text
        text = text.replace(old, new)
    return text


def server_command(block: str) -> list[str]:
    return shlex.split(replace(block.splitlines()[-1], {"--workers 4": "--workers 2"}))


def start_uvicorn(workdir: Path, code: str, **variables: str) -> Server:
    pytest.importorskip("fastapi")
    (workdir / "main.py").write_text(code)
    return Server(workdir, *server_command(UVICORN), "--uds", "{socket}", variables=variables)


def wait_for_workers(server: Server) -> None:
    until(lambda: server.log().count("Application startup complete") == 2, "both workers have started")


def start_gunicorn(workdir: Path, *command: str, **variables: str) -> Server:
    pytest.importorskip("gunicorn")
    # gunicorn creates its control socket in one of these directories.
    variables |= dict.fromkeys(["HOME", "XDG_RUNTIME_DIR"], str(workdir))
    return Server(workdir, *command, "--bind", "unix:{socket}", variables=variables)


def variables_of(block: str) -> dict[str, str]:
    return dict(re.findall(r"^(COORD_\w+)=(.+)", block, re.MULTILINE))


def job_pid(server: Server) -> int:
    return int(until(lambda: re.findall(r"job ran in (\d+)\n", server.log()), "the job runs")[0])


def wait_for_key(data_dir: Path, key: str) -> None:
    with coord.open(data_dir=data_dir, registry=None) as here:
        until(lambda: key in here.config, "the guide's job runs")


def check_clean_exit(server: Server) -> None:
    assert server.stop() == 0
    assert "Traceback" not in server.log()


@pytest.mark.parametrize("code", [*slow(FASTAPI), MIGRATING_FASTAPI], ids=["plain", "migrating"])
def test_the_fastapi_service(workdir: Path, code: str) -> None:
    httpx = pytest.importorskip("httpx")
    with start_uvicorn(workdir, replace(code, {'"report", 10': '"report", 1', "timeout=5": "timeout=0.5"})) as server:
        wait_for_workers(server)
        with (
            coord.open(data_dir=workdir / "shared", registry=None) as here,
            httpx.Client(transport=httpx.HTTPTransport(uds=str(server.socket)), timeout=MAX_WAIT) as web,
        ):
            until(lambda: "reports/last" in here.config, "the job runs")
            leaders = until(lambda: re.findall(r"([\w-]+) polls for orders", server.log()), "the leader loop runs")
            assert len(set(leaders)) == 1
            url = "http://localhost/charge/ada"
            with here.lock("customer/ada"):
                assert web.post(url).status_code == 503
            until(lambda: web.post(url).json() == {"charged": "ada"}, "the request gets the lock")
        assert re.search(r"^report ", run_shell(LOCAL_COMMANDS, workdir), re.MULTILINE)
        check_clean_exit(server)


def test_django_migrates_before_it_runs_the_job(workdir: Path) -> None:
    pytest.importorskip("django")
    (workdir / "shop").mkdir()
    jobs = DJANGO_JOBS + JOBS
    for name, code in {"settings.py": SETTINGS, "shop/jobs.py": jobs, "wsgi.py": MIGRATING_WSGI}.items():
        (workdir / name).write_text(code)
    with start_gunicorn(workdir, "gunicorn", "wsgi", PYTHONUNBUFFERED="1") as server:
        assert job_pid(server) != server.process.pid
        assert "Applying sessions" in server.log().partition("job ran")[0]
        assert (workdir / "coord-data").is_dir()
        wait_for_key(workdir / "coord-data", "sessions/deleted")
        check_clean_exit(server)


@pytest.mark.slow
def test_a_gunicorn_worker_runs_the_job_of_flask(workdir: Path) -> None:
    pytest.importorskip("flask")
    (workdir / "app.py").write_text(FLASK + JOBS)
    with start_gunicorn(workdir, *server_command(GUNICORN)) as server:
        assert job_pid(server) != server.process.pid
        wait_for_key(workdir / "shared", "reports/last")
        check_clean_exit(server)


@pytest.mark.parametrize("line", [*slow(WORKER.splitlines()[-1]), FACTORY_WORKER])
def test_the_dedicated_worker_runs_the_job_of_flask(workdir: Path, line: str) -> None:
    pytest.importorskip("flask")
    (workdir / "app.py").write_text(FLASK + JOBS)
    (workdir / "shop.py").write_text(FACTORY + JOBS)
    with Server(workdir, *shlex.split(line)) as server:
        assert job_pid(server) == server.process.pid
        wait_for_key(workdir / "shared", "reports/last")
        check_clean_exit(server)


@pytest.mark.slow
def test_the_main_process_of_celery_runs_the_job(workdir: Path) -> None:
    pytest.importorskip("celery")
    (workdir / "tasks.py").write_text(TASKS + JOBS)
    with Server(workdir, "celery", "-A", "tasks", "--broker", "memory://", "worker", "--concurrency", "1") as server:
        assert job_pid(server) == server.process.pid
        wait_for_key(workdir / "shared", "reports/last")


def test_one_variable_moves_the_service_to_postgresql(workdir: Path, harness: Harness) -> None:
    pytest.importorskip("flask")
    pytest.importorskip("psycopg")
    (host,) = harness.deploy("postgresql")
    assignment, *command = inline("postgresql", "COORD_ENDPOINTS=").split()
    assignment = replace(assignment, {"$DATABASE_URL": host.variables["COORD_ENDPOINTS"]})
    (workdir / "wsgi.py").write_text(f"{FLASK}\napplication = app\n")
    with start_gunicorn(workdir, *command, **variables_of(assignment)) as server:
        # Until the worker has created the group, the command prints a warning.
        listing = f"{assignment} coord ls 2>&1 || true"
        until(lambda: "reports/last" in run_shell(listing, workdir), "the command sees the job's key")
        assert harness.store.ask("SELECT to_regnamespace('coord')::text", "one") == ["coord"]
        assert not (workdir / "shared").exists()
        check_clean_exit(server)


def test_the_data_of_the_image_outlives_its_container(workdir: Path) -> None:
    """Runs the Dockerfile's command with its variables, twice, in new directories that share only the volume."""
    pytest.importorskip("flask")
    (dockerfile,) = blocks(read("deployment"), "dockerfile")
    instructions = dict(re.findall(r"^(ENV|CMD) (.+)", dockerfile, re.MULTILINE))
    (volume,) = re.findall(r"install -d -o app (\S+)", dockerfile)
    assert f"volume at `{volume}`" in read("deployment")
    variables = variables_of(replace(instructions["ENV"], {f"={volume}/": f"={workdir}/"}))
    command = server_command(replace(shlex.join(json.loads(instructions["CMD"])), {" --bind 0.0.0.0:8000": ""}))
    route = '@app.get("/")\ndef count():\n    return str(here.config.update("n", lambda n: n + 1, default=0))\n'
    container = workdir / "app"
    for count in 1, 2:
        container.mkdir()
        (container / "app.py").write_text(FLASK + route)
        with start_gunicorn(container, *command, "--chdir", str(container), **variables) as server:
            assert server.get() == count
            check_clean_exit(server)
        shutil.rmtree(container)


@pytest.mark.slow
def test_the_first_container_starts_a_group(workdir: Path) -> None:
    httpx = pytest.importorskip("httpx")
    port, metrics = free_port(), f"127.0.0.1:{free_port()}"
    seeds = {"orders-coord:7400": f"localhost:{port}"}
    variables = variables_of(replace(CONTAINER, {"/state/coord": "state", "0.0.0.0:9464": metrics, **seeds}))
    variables["COORD_BIND"] = f"tcp://127.0.0.1:{port}"
    secret = run_shell(KEYGEN + "printenv COORD_SECRET", workdir).split()[-1]
    with (
        start_uvicorn(workdir, FASTAPI, COORD_SECRET=secret, **variables) as server,
        httpx.Client(base_url=f"http://{metrics}", timeout=MAX_WAIT, trust_env=False) as web,
    ):
        wait_for_workers(server)

        def is_ready() -> bool:
            try:
                return bool(web.get("/readyz").is_success)
            except httpx.ConnectError:  # the plugin connects in the background
                return False

        until(is_ready, "the container is ready")
        paths = re.findall(r"^\| `(/\w*)` \|", read("health-checks"), re.MULTILINE)
        assert [web.get(path).status_code for path in paths] == [200] * 5
        until(lambda: "report" in run_shell(replace(REMOTE_COMMAND, seeds), workdir), "the command lists the job")
        check_clean_exit(server)


def test_the_container_settings_match_the_kubernetes_guide() -> None:
    """That guide's files are tested on a real cluster."""
    manifest = (ROOT / "examples" / "kubernetes" / "orders.yaml").read_text()
    assert variables_of(CONTAINER) == dict(re.findall(r'name: (COORD_\w+), value: "?([^"}]+)', manifest)) != {}
