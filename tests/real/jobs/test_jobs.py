"""Jobs on real processes: whoever runs one is killed at any moment, and it is done all the same.

COORD_JOB_KILLS=200 runs the full form.
"""

from __future__ import annotations

import contextlib
import os
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from coord.api.once import records
from support.safety import never
from support.waiting import until

KILLS = int(os.environ.get("COORD_JOB_KILLS", "12"))
#: Seconds from the beginning of a run to the kill: before, during and after the work.
MOMENTS = (0.0, 0.04)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "diary").touch()
    return tmp_path


class Workers:
    """So many of them, however many are killed."""

    def __init__(self, folder: Path) -> None:
        self._command = [sys.executable, str(Path(__file__).with_name("worker.py")), str(folder / "d")]
        self._diary = folder / "diary"
        self.processes = [self._start() for _ in range(3)]

    def _start(self) -> subprocess.Popen[bytes]:
        return subprocess.Popen([*self._command, str(self._diary)])

    def said(self, what: str, key: str) -> list[int]:
        """Which processes said so."""
        lines = [line.split() for line in self._diary.read_text().splitlines()]
        return [int(pid) for said, of, pid in lines if (said, of) == (what, key)]

    def kill(self, pid: int) -> None:
        (process,) = [process for process in self.processes if process.pid == pid]
        process.kill()
        process.wait()
        self.processes[self.processes.index(process)] = self._start()

    def close(self) -> None:
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()


@pytest.fixture
def workers(folder: Path) -> Iterator[Workers]:
    made = Workers(folder)
    with contextlib.closing(made):
        yield made


def test_whoever_runs_it_is_killed_and_each_period_is_done(folder: Path, workers: Workers) -> None:
    chance, done = random.Random(KILLS), []
    with coord.open(data_dir=folder / "d", registry=None) as here:
        watch = here.config.watch("coord/once/job/", conflate=False)
        for number in range(KILLS):
            key = here.config["period"] = f"{number:04}"
            until(lambda key=key: workers.said("begins", key), f"somebody begins {key}")
            victim = workers.said("begins", key)[0]
            time.sleep(chance.uniform(*MOMENTS))
            workers.kill(victim)
            until(
                lambda key=key: any(run.state == "done" for run in records(here.config, "job") if run.key == key), key
            )
            assert workers.said("ends", key), "it is noted as done, and was not"
        states: dict[str, list[tuple[str, int]]] = {}
        while (event := watch.take()) is not None:
            if event.value is not None and (noted := (event.value["state"], event.value["ended"])):
                told = states.setdefault(event.key, [])
                told += [noted] if noted not in told else []
        done = [[state for state, _ in told].count("done") for told in states.values()]
        never(max(done) > 1, "a period was noted as done twice")
    assert done == [1] * KILLS
