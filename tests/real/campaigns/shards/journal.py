"""The journal of a run with shards: its reader, its checkers and its measurements.

All processes run on one machine, so their times are comparable.
"""

import json
import math
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path


@dataclass(eq=False)
class Run:
    """One call of the work function."""

    pid: int
    item: int
    token: int
    #: The `count` of the worker.
    layout: int
    started: float
    #: The last time at which `held()` was seen to be true, and when the function returned. A kill sets both.
    held_until: float = math.inf
    ended: float = math.inf


class Journal:
    def __init__(self, path: Path) -> None:
        path.touch()
        self._path, self._offset = path, 0
        #: The host of every process that was started as a worker.
        self.hosts: dict[int, str] = {}
        self.runs: list[Run] = []
        #: The runs that have not ended, by process, item and token.
        self.active: dict[tuple[int, int, int], Run] = {}
        #: Whether the fenced resource accepted each write that a process made after it had lost the item.
        self.late_writes: dict[tuple[int, int, int], bool] = {}

    def read(self) -> None:
        """Apply the lines that were added since the last call."""
        with self._path.open("rb") as file:
            file.seek(self._offset)
            lines = [line for line in file if line.endswith(b"\n")]
        self._offset += sum(map(len, lines))
        for kind, pid, *fields in map(json.loads, lines):
            key = pid, *fields[:2]
            if kind == "worker":
                self.hosts[pid] = fields[0]
            elif kind == "start":
                self.active[key] = Run(pid, *fields)
                self.runs.append(self.active[key])
            elif kind == "late":
                self.late_writes[key] = fields[2]
            else:
                run = self.active.pop(key)
                run.held_until, run.ended = fields[2:]

    def record_kill(self, pid: int, when: float) -> None:
        """End the runs of a process that is dead."""
        self.read()
        for key in [key for key in self.active if key[0] == pid]:
            run = self.active.pop(key)
            run.held_until = run.ended = when

    def started_after(self, since: float) -> list[Run]:
        return [run for run in self.runs if run.started > since]


def check(runs: Iterable[Run]) -> None:
    """Check that no item had two owners, that its tokens rose, and that two layouts never ran at the same time."""
    runs = list(runs)
    for earlier, later in _successions(runs):
        assert earlier.held_until <= later.started, f"two owners: {earlier} and {later}"
        assert earlier.token < later.token, f"the token did not rise: {earlier}, then {later}"
    longest: dict[int, Run] = {}
    for run in sorted(runs, key=lambda run: run.started):
        for other in longest.values():
            assert other.layout == run.layout or other.held_until <= run.started, f"two layouts: {other} and {run}"
        longest[run.layout] = max(longest.get(run.layout, run), run, key=lambda run: run.held_until)


def gaps(runs: Iterable[Run], since: float) -> list[float]:
    """Return the seconds without an owner before each run that started after `since` and had a predecessor."""
    return [later.started - earlier.ended for earlier, later in _successions(runs) if later.started > since]


def _successions(runs: Iterable[Run]) -> list[tuple[Run, Run]]:
    by_item = defaultdict(list)
    for run in sorted(runs, key=lambda run: run.started):
        by_item[run.item].append(run)
    return [pair for same_item in by_item.values() for pair in pairwise(same_item)]
