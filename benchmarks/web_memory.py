"""Measure the private memory that coord adds to each worker of an application with FastAPI and SQLAlchemy.

Each server runs four workers twice: without coord, and with a leader hook, a lock, a watch and a schedule. The bytecode
is cached, and each worker makes a full garbage collection before it is measured. Linux only.
"""

import argparse
import re
import signal
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple
from urllib.request import ProxyHandler, build_opener

from benchmarks.processes import ANSWER_SECONDS, Ports, Process, temporary_directory, use_default_environment

WORKERS = 4
_REQUESTS = 200

_APPLICATION = """
import asyncio, gc, os, pathlib
from contextlib import asynccontextmanager

import sqlalchemy, sqlalchemy.orm
from fastapi import FastAPI

directory = pathlib.Path(__file__).parent
engine = sqlalchemy.create_engine("sqlite://")

def report(step):
    (directory / f"{os.getpid()}.{step}").touch()

async def obey(server):
    collected = False
    while os.getppid() == server:
        if not collected and (directory / "collect").exists():
            gc.collect()
            collected = True
            report("collected")
        await asyncio.sleep(0.1)
    os._exit(1)  # uvicorn's workers would outlive a killed server

@asynccontextmanager
async def lifespan(app):
    app.state.tasks = [asyncio.create_task(obey(os.getppid())), asyncio.create_task(work())]
    with sqlalchemy.orm.Session(engine) as session:
        session.execute(sqlalchemy.select(1))
    yield

app = FastAPI(lifespan=lifespan)

@app.get("/")
def index():
    return {}

async def work():
    report("ready")
"""
_WITH_COORD = """
import coord.aio, coord.contrib.asgi

here = coord.aio.from_env(data_dir=directory / "shared")
app.add_middleware(coord.contrib.asgi.Middleware, here=here)

@here.on_leader
async def lead(leadership):
    await asyncio.Event().wait()

@here.schedule("report", 1)
async def send_report(due):
    await here.config.put("reports/last", due.isoformat())

async def work():
    async with here.lock("migrate"):
        pass
    async with here.config.watch("reports/") as changes:
        async for change in changes:
            report("ready")
"""


class Server(NamedTuple):
    title: str
    #: The module and its arguments, with fields for the port and gunicorn's settings.
    #: The application's directory is appended.
    command: str
    #: The last line of the application's module.
    last_line: str = ""


_GUNICORN = "gunicorn --preload -k uvicorn.workers.UvicornWorker -c {settings} -b 127.0.0.1:{port} --pythonpath"
_SERVERS = {
    "uvicorn": Server("uvicorn, which spawns its workers", "uvicorn --port {port} --app-dir"),
    "preload": Server("`gunicorn --preload`", _GUNICORN),
    "freeze": Server("`gunicorn --preload`, with `gc.freeze()`", _GUNICORN, "gc.freeze()"),
}


def _private_megabytes(pid: int) -> float:
    sizes = re.findall(r"Private_(?:Clean|Dirty): +(\d+) kB", Path(f"/proc/{pid}/smaps_rollup").read_text())
    return sum(map(int, sizes)) * 1024 / 1e6


def _member(data_dir: Path) -> int:
    """Return the ID of the process that runs the member."""
    return int((data_dir / "LOCK").read_text())


def _wait_for(step: str, directory: Path, process: Process) -> list[int]:
    """Wait until all workers have reported a step, and return their process IDs."""
    deadline = time.monotonic() + ANSWER_SECONDS
    while len(reports := list(directory.glob(f"*.{step}"))) < WORKERS:
        process.check()
        if time.monotonic() > deadline:
            raise process.died(f"has only {len(reports)} workers that reported {step!r}")
        time.sleep(0.1)
    return [int(report.stem) for report in reports]


def _measure(server: Server, bytecode: Path, seconds: float, *, with_coord: bool) -> tuple[float, float]:
    """Return the median private MB of the workers that do not run the member, and the MB of the one that does, or 0."""
    python, port = [sys.executable, "-X", f"pycache_prefix={bytecode}"], Ports().take()
    with temporary_directory() as directory:
        (directory / "main.py").write_text(_APPLICATION + _WITH_COORD * with_coord + server.last_line)
        subprocess.run([*python, "-c", "import main"], cwd=directory, check=True)  # compiles the bytecode
        # gunicorn would create a socket in the home directory. Unlike an option, an unknown setting is ignored.
        (settings := directory / "settings.py").write_text("control_socket_disable = True")
        arguments = [word.format(port=port, settings=settings) for word in server.command.split()]
        arguments += [str(directory), "--workers", str(WORKERS), "main:app"]
        process = Process([*python, "-m", *arguments], directory / "server.log")
        try:
            _wait_for("ready", directory, process)
            time.sleep(seconds)
            opener = build_opener(ProxyHandler({}))
            for _ in range(_REQUESTS):
                opener.open(f"http://127.0.0.1:{port}/", timeout=ANSWER_SECONDS).close()
            (directory / "collect").touch()
            private = {pid: _private_megabytes(pid) for pid in _wait_for("collected", directory, process)}
            in_member = private.pop(_member(directory / "shared")) if with_coord else 0.0
            process.signal(signal.SIGTERM)
            process.wait()
        finally:
            process.stop()
    return statistics.median(private.values()), in_member


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.web_memory", description=__doc__)
    parser.add_argument("--servers", nargs="+", choices=_SERVERS, default=list(_SERVERS))
    parser.add_argument("--seconds", type=float, default=5.0, help="how long the workers run before they are measured")
    arguments = parser.parse_args()
    if not arguments.seconds > 0:
        parser.error("--seconds must be positive")
    if sys.platform != "linux":
        parser.error("this benchmark needs Linux")
    use_default_environment()
    print("| private memory added to | a worker that attaches | the worker that runs the member |\n|---|---:|---:|")
    with temporary_directory() as bytecode:
        # A worker that compiles a module keeps more memory, and coord imports some modules only when it starts.
        _measure(_SERVERS[arguments.servers[0]], bytecode, 0.1, with_coord=True)
        for server in map(_SERVERS.__getitem__, arguments.servers):
            without, _ = _measure(server, bytecode, arguments.seconds, with_coord=False)
            attached, member = _measure(server, bytecode, arguments.seconds, with_coord=True)
            print(f"| {server.title} | {attached - without:.1f} MB | {member - without:.1f} MB |", flush=True)


if __name__ == "__main__":
    main()
