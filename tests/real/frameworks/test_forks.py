"""Servers that load the application and then fork their workers: whatever its members do in that moment.

COORD_FORKS=50 runs the full form. `opening.test_fork` is the same for a program's own forks.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

import coord
from frameworks.server import Server
from opening.forking import CASES, Found, expected, place
from opening.test_fork import ROUNDS
from support.waiting import until

#: Ask `ROUNDS` workers what they found.
Ask = Callable[[], list[Found]]


def by_gunicorn(folder: Path) -> tuple[Server, Ask]:
    """Each worker answers one request, and is replaced."""
    options = ["--preload", "--workers", "2", "--max-requests", "1", "--bind", "unix:{socket}"]
    server = Server(folder, "gunicorn", "frameworks.forked", *options)

    def ask() -> list[Found]:
        told = [server.get() for _ in range(ROUNDS)]
        assert all(forked for forked, _ in told)
        return [found for _, found in told]

    return server, ask


def by_celery(folder: Path) -> tuple[Server, Ask]:
    """Each process of the pool does one task, and is replaced."""
    from frameworks.broker import app_at

    options = ["--concurrency", "2", "--max-tasks-per-child", "1", "--without-gossip", "--without-mingle"]
    server = Server(folder, "celery", "-A", "frameworks.forked_tasks", "worker", *options)

    def ask() -> list[Found]:
        app = app_at(folder)
        for number in range(ROUNDS):
            app.send_task("find", [number])
        done = folder / "found"

        def has(count: int) -> bool:
            return done.is_dir() and len(list(done.iterdir())) >= count

        for number in range(ROUNDS):
            until(partial(has, number + 1), "one more task is done")
        told = [json.loads(each.read_text()) for each in done.iterdir()]
        used = {pid for pid, _ in told}
        assert len(used) == ROUNDS

        def are_replaced() -> bool:
            tasks = Path(f"/proc/{server.process.pid}/task").iterdir()
            workers = {int(pid) for task in tasks for pid in (task / "children").read_text().split()}
            return len(workers) == 2 and not workers & used

        # Celery tells none to end that is forked while it stops, and waits for it for ever.
        until(are_replaced, "the last workers are replaced")
        return [found for _, found in told]

    return server, ask


def check_parent(here: coord.Client, moment: str) -> None:
    """It goes on as before."""
    if moment == "writing":
        before = here.config["busy/0"]
        until(lambda: here.config["busy/0"] != before, "the parent writes")
    assert bool(here.lock("parent's").describe().holders) is (moment == "holding a lock")


@pytest.mark.parametrize("way", [by_gunicorn, by_celery])
def test_what_a_worker_finds(folder: Path, way: Callable[[Path], tuple[Server, Ask]]) -> None:
    pytest.importorskip(way.__name__.removeprefix("by_"))
    server, ask = way(folder)
    with server:
        assert ask() == [expected(forked=True)] * ROUNDS, server.log()
        for (moment, on_fork), what in zip(CASES, expected(forked=True), strict=True):
            with coord.open(data_dir=place(str(server.data), moment, on_fork), registry=None) as here:
                assert here.config.get("children", 0) == ROUNDS * (what == "attached")
                check_parent(here, moment)
        assert server.stop() == 0, server.log()
        assert "Traceback" not in server.log()
    # Nothing is kept by anybody.
    for case in CASES:
        with coord.open(data_dir=place(str(server.data), *case), registry=None) as here:
            assert here.lock("parent's").acquire(blocking=False)
