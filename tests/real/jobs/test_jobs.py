"""Jobs in real processes: every period is completed, even if the worker that runs it is killed at a random moment.

COORD_JOB_KILLS=200 runs the long version.
"""

from __future__ import annotations

import contextlib
import os
import random
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from coord._features.jobs.once import records
from support.fork_server import ForkedProcess
from support.waiting import until

KILLS = int(os.environ.get("COORD_JOB_KILLS", "12"))
#: The range of seconds from the start of a run to the kill, which covers the time before, during and after the work.
MOMENTS = (0.0, 0.04)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "journal").touch()
    return tmp_path


class Workers:
    """Three worker processes. A killed worker is replaced."""

    def __init__(self, directory: Path) -> None:
        self._command = [str(Path(__file__).with_name("worker.py")), str(directory / "d")]
        self._journal = directory / "journal"
        self.processes = [self._start() for _ in range(3)]

    def _start(self) -> ForkedProcess:
        with self._journal.with_name("log").open("a+") as log:
            return ForkedProcess(*self._command, self._journal, stdin=log, stdout=log, stderr=log)

    def pids(self, kind: str, key: str) -> list[int]:
        """Return the process ids that have written this event to the journal."""
        lines = [line.split() for line in self._journal.read_text().splitlines()]
        return [int(pid) for event, of, pid in lines if (event, of) == (kind, key)]

    def kill(self, pid: int) -> None:
        (process,) = [process for process in self.processes if process.pid == pid]
        process.send_signal(signal.SIGKILL)
        process.wait()
        self.processes[self.processes.index(process)] = self._start()

    def close(self) -> None:
        for process in self.processes:
            process.send_signal(signal.SIGKILL)
        for process in self.processes:
            process.wait()


@pytest.fixture
def workers(directory: Path) -> Iterator[Workers]:
    made = Workers(directory)
    with contextlib.closing(made):
        yield made


def test_each_period_is_completed_once_although_its_worker_is_killed(directory: Path, workers: Workers) -> None:
    rng, done = random.Random(KILLS), []
    with coord.open(data_dir=directory / "d", registry=None) as here:
        watch = here.config.watch("coord/once/job/", conflate=False)
        for number in range(KILLS):
            key = here.config["period"] = f"{number:04}"
            until(lambda key=key: workers.pids("start", key), f"a worker starts {key}")
            victim = workers.pids("start", key)[0]
            time.sleep(rng.uniform(*MOMENTS))
            workers.kill(victim)
            until(
                lambda key=key: any(run.state == "done" for run in records(here.config, "job") if run.key == key), key
            )
            assert workers.pids("end", key), "the period is recorded as done, but no run finished"
        states: dict[str, list[tuple[str, int]]] = {}
        while (event := watch.take()) is not None:
            if event.value is not None and (recorded := (event.value["state"], event.value["ended"])):
                seen = states.setdefault(event.key, [])
                seen += [recorded] if recorded not in seen else []
        done = [[state for state, _ in seen].count("done") for seen in states.values()]
        assert max(done) <= 1, "a period was recorded as done twice"
    assert done == [1] * KILLS
