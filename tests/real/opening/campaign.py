"""The processes of one machine write and hold locks, while the process that runs the member is killed repeatedly.

Each kill gives one row with the length of the write outage. Acknowledged writes must be kept, and no surviving process
may lose a session, a lock or a call.
"""

import os
import threading
from bisect import bisect_right
from collections import defaultdict
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

from coord._platform.clock import clock
from real.opening.harness import HostProcess, ManyProcesses
from support.waiting import until

#: The key that all processes increment.
TOTAL = "total"
#: Seconds between two writes of one process: to its own key, and to the contended key.
EVERY, EVERY_TOTAL = 0.005, 0.2
#: The average number of writes per process between two kills.
WRITES = 50
HEAD = ("kill", "from", "to", "nobody wrote ms", "some did not ms", "writes", "of all")


class Row(NamedTuple):
    kill: int
    before: str
    after: str
    #: In milliseconds after the kill: the longest gap without any acknowledged write, and the time until every
    #: process had a write acknowledged.
    nobody: float
    some: float
    #: The numbers of writes acknowledged so far: to any key, and to the contended key `TOTAL`.
    writes: int
    total: int

    def cells(self) -> list[str]:
        return [*map(str, self[:3]), f"{self.nobody:.0f}", f"{self.some:.0f}", *map(str, self[5:])]


class Acknowledgements:
    """The acknowledgements that the processes have reported."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        #: The number of acknowledgements by process and key, and their times on the clock that all processes share.
        self.count: dict[tuple[str, str], int] = defaultdict(int)
        self.times: dict[str, list[float]] = defaultdict(list)
        self.rested: set[tuple[str, str]] = set()
        self.errors: list[str] = []

    def take(self, name: str, number: int, key: str, value: int, at: object) -> None:
        with self._lock:
            if value < 0:
                self.errors.append(f"{name}: {key}: {at}")
            elif value == 0:
                self.rested.add((name, key))
            else:
                assert isinstance(at, float)
                self.count[name, key] += 1
                if key != TOTAL:
                    self.times[name].append(at)

    def first_after(self, name: str, moment: float) -> float | None:
        """Return when the process `name` first had a write to its own key acknowledged after `moment`, or None."""
        with self._lock:
            times = self.times[name]
            return times[bisect_right(times, moment)] if times and times[-1] > moment else None

    def longest_pause(self, start: float, end: float) -> float:
        """Return the longest gap in seconds, from `start` to `end`, in which no process had a write acknowledged."""
        with self._lock:
            within = sorted(at for times in self.times.values() for at in times if start < at < end)
        return max(after - before for before, after in pairwise([start, *within, end]))

    def writes(self) -> int:
        with self._lock:
            return sum(self.count.values())

    def total(self) -> int:
        with self._lock:
            return sum(count for (_, key), count in self.count.items() if key == TOTAL)


class Campaign:
    def __init__(self, directory: Path, processes: int, options: dict[str, Any] | None = None) -> None:
        self.host = ManyProcesses(directory, options)
        self._processes = processes
        self._acknowledged = Acknowledgements()
        self._sessions: dict[str, int] = {}
        self._kills = 0

    def __enter__(self) -> Campaign:
        self._add(self._processes)
        return self

    def __exit__(self, *error: object) -> None:
        self.host.__exit__(*error)

    def kill(self) -> Row:
        """Kill the process that runs the member, and check that all others continue."""
        before = self.host.member()
        moment = clock()
        before.kill()
        self._kills += 1
        del self._sessions[before.name]
        survivors = self.host.alive
        firsts = [
            until(partial(self._acknowledged.first_after, process.name, moment), f"a write by {process.name}")
            for process in survivors
        ]
        after = self.host.member()
        enough = self._acknowledged.writes() + WRITES * len(survivors)
        until(lambda: self._acknowledged.writes() >= enough or self._acknowledged.errors, "more writes")
        self._check(survivors)
        pause = self._acknowledged.longest_pause(moment, max(firsts))
        row = Row(
            self._kills,
            before.name,
            after.name,
            1000 * pause,
            1000 * (max(firsts) - moment),
            self._acknowledged.writes(),
            self._acknowledged.total(),
        )
        self._add(1)
        return row

    def finish(self) -> None:
        """Stop writing, and compare the stored counters with the numbers of acknowledged writes."""
        survivors = self.host.alive
        for process in survivors:
            process.call("rest")
        writing = {(process.name, key) for process in survivors for key in (TOTAL, f"own/{process.name}")}
        until(lambda: writing <= self._acknowledged.rested or self._acknowledged.errors, "all writers have stopped")
        self._check(survivors)
        there, _ = survivors[0].call("entry", key=TOTAL, linearizable=True)
        reported = self._acknowledged.total()
        # Each killed process may have had one write in flight or not yet reported.
        assert reported <= there <= reported + self._kills, (
            f"the total is {there}, after {reported} acknowledged increments and {self._kills} kills"
        )
        for process in survivors:
            own = f"own/{process.name}"
            found = process.call("entry", key=own, linearizable=True)
            value = 0 if found is None else found[0]
            reported = self._acknowledged.count[process.name, own]
            assert value == reported, f"{own} is {value}, but {reported} increments were acknowledged"

    def _add(self, count: int) -> None:
        for process in self.host.launch(count):
            process.on_seen = self._acknowledged.take
            process.wait_started()
            process.call("take", lock=f"lock/{process.name}")
            self._sessions[process.name] = process.call("session")[0]
            process.call("count", key=f"own/{process.name}", every=EVERY)
            process.call("count", key=TOTAL, every=EVERY_TOTAL)

    def _check(self, survivors: list[HostProcess]) -> None:
        assert not self._acknowledged.errors, (
            f"a call failed in a surviving process: {self._acknowledged.errors}\n{self.host.tails()}"
        )
        for process in survivors:
            session, states = process.call("session")
            assert session == self._sessions[process.name], f"{process.name} lost its session\n{process.tail()}"
            assert "expired" not in [state.lower() for state in states], f"{process.name}: {states}"
            assert all(process.call("holds").values()), f"{process.name} lost a lock\n{process.tail()}"
        assert len(self.host.running()) <= 1, "two processes run the member"


def run(directory: Path, kills: int, processes: int, options: dict[str, Any] | None = None) -> list[Row]:
    """Run the campaign, and return a row for each kill."""
    with Campaign(directory, processes, options) as campaign:
        rows = [campaign.kill() for _ in range(kills)]
        campaign.finish()
    return rows


def table(rows: list[Row]) -> str:
    cells = [list(HEAD), *(row.cells() for row in rows)]
    widths = [max(len(row[column]) for row in cells) for column in range(len(HEAD))]
    return os.linesep.join(
        "  ".join(cell.rjust(width) for cell, width in zip(row, widths, strict=True)) for row in cells
    )
