"""Servers that preload the application and then fork workers, while the parent's coordinators are in various states.

COORD_FORKS=50 runs the long version. `real.opening.test_fork` tests the same for direct calls of `fork`.
"""

import json
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

import coord
from real.opening.fork_rounds import ROUNDS
from real.opening.forking import CASES, Found, expected, place
from support.server import Server
from support.waiting import until

#: Returns the results of `ROUNDS` workers.
Ask = Callable[[], list[Found]]


def by_gunicorn(directory: Path) -> tuple[Server, Ask]:
    """Each worker answers one request, and is replaced."""
    options = ["--preload", "--workers", "2", "--max-requests", "1", "--bind", "unix:{socket}"]
    server = Server(directory, "gunicorn", "real.contrib.forked", *options)

    def ask() -> list[Found]:
        results = [server.get() for _ in range(ROUNDS)]
        assert all(forked for forked, _ in results)
        return [found for _, found in results]

    return server, ask


def by_celery(directory: Path) -> tuple[Server, Ask]:
    """Each process of the pool runs one task, and is replaced."""
    from real.contrib.broker import app_at

    options = ["--concurrency", "2", "--max-tasks-per-child", "1", "--without-mingle"]
    server = Server(directory, "celery", "-A", "real.contrib.forked_tasks", "worker", *options)

    def ask() -> list[Found]:
        app = app_at(directory)
        for number in range(ROUNDS):
            app.send_task("find", [number])
        done = directory / "found"

        def has(count: int) -> bool:
            return done.is_dir() and len(list(done.iterdir())) >= count

        for number in range(ROUNDS):
            until(partial(has, number + 1), "one more task is done")
        results = [json.loads(each.read_text()) for each in done.iterdir()]
        used = {pid for pid, _ in results}
        assert len(used) == ROUNDS

        def are_replaced() -> bool:
            tasks = Path(f"/proc/{server.process.pid}/task").iterdir()
            workers = {int(pid) for task in tasks for pid in (task / "children").read_text().split()}
            return len(workers) == 2 and not workers & used

        # Celery does not signal a worker that is forked during the shutdown, and then waits for it forever.
        until(are_replaced, "the last workers are replaced")
        return [found for _, found in results]

    return server, ask


def check_parent(here: coord.Client, moment: str) -> None:
    """Check that the forks did not affect the parent."""
    if moment == "writing":
        before = here.config["busy/0"]
        until(lambda: here.config["busy/0"] != before, "the parent writes")
    assert bool(here.lock("parent's").describe().holders) is (moment == "holding a lock")


@pytest.mark.parametrize("start_server", [by_gunicorn, pytest.param(by_celery, marks=pytest.mark.slow)])
def test_workers_inherit_coordinators_according_to_on_fork(
    directory: Path, start_server: Callable[[Path], tuple[Server, Ask]]
) -> None:
    pytest.importorskip(start_server.__name__.removeprefix("by_"))
    server, ask = start_server(directory)
    with server:
        assert ask() == [expected(forked=True)] * ROUNDS, server.log()
        for (moment, on_fork), what in zip(CASES, expected(forked=True), strict=True):
            with coord.open(data_dir=place(str(server.data), moment, on_fork), registry=None) as here:
                assert here.config.get("children", 0) == ROUNDS * (what == "attached")
                check_parent(here, moment)
        assert server.stop() == 0, server.log()
        assert "Traceback" not in server.log()
    # No process still holds the lock.
    for case in CASES:
        with coord.open(data_dir=place(str(server.data), *case), registry=None) as here:
            assert here.lock("parent's").acquire(blocking=False)
