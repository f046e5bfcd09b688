"""The journal that all processes of a scenario append to. They share the machine's monotonic clock."""

import json
import math
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

#: The hosts. OLD runs all work when the fault begins, NEW waits to take over, and WITNESS only votes.
OLD = "old"
NEW = "new"
WITNESS = "witness"
#: The number of rows that a complete run handles.
ROWS = 4
NEVER = math.inf


class Entry(NamedTuple):
    at: float
    host: str
    event: str
    kind: str = ""
    #: The id of a run, the state of a session, or the text of an error.
    detail: str = ""


@dataclass
class Run:
    """One execution of a protected block, function or program."""

    kind: str
    host: str
    started: float
    told: float = NEVER
    ended: float = NEVER
    rows: list[float] = field(default_factory=list)

    @property
    def completed(self) -> float:
        return self.rows[-1] if len(self.rows) == ROWS else NEVER


class History:
    """The entries of a journal, grouped into runs."""

    def __init__(self, entries: list[Entry]) -> None:
        self.entries = sorted(entries, key=lambda entry: entry.at)
        self._runs: dict[str, Run] = {}
        for entry in self.entries:
            self._add(entry)

    def first(self, event: str, kind: str = "") -> float:
        return next((entry.at for entry in self.entries if entry.event == event and entry.kind == kind), NEVER)

    def session_states(self, host: str) -> list[str]:
        return [entry.detail for entry in self.entries if entry.event == "session" and entry.host == host]

    def runs(self, kind: str) -> list[Run]:
        return [run for run in self._runs.values() if run.kind == kind]

    def victim(self, kind: str) -> Run:
        """Return the last run that the old host started before the fault."""
        fault = self.first("fault")
        return [run for run in self.runs(kind) if run.host == OLD and run.started < fault][-1]

    def succeeded(self, run: Run) -> float:
        """Return when the successor of `run` started."""
        return next((other.started for other in self.runs(run.kind) if other.started > run.started), NEVER)

    def _add(self, entry: Entry) -> None:
        if entry.event == "started":
            self._runs[entry.detail] = Run(entry.kind, entry.host, entry.at)
        elif entry.event == "row":
            self._runs[entry.detail].rows.append(entry.at)
        elif entry.event == "told":
            self._runs[entry.detail].told = entry.at
        elif entry.event == "ended":
            self._runs[entry.detail].ended = entry.at
        elif entry.event == "exited" and (run := self._runs.get(entry.detail)):
            run.ended = min(run.ended, entry.at)


class Journal:
    def __init__(self, directory: Path, host: str = "") -> None:
        self.directory = directory
        self.host = host
        self._path = directory / "journal"
        self._path.touch()

    def write(self, event: str, kind: str = "", detail: str = "") -> None:
        line = json.dumps(Entry(time.monotonic(), self.host, event, kind, detail))
        # One unbuffered append, so that the lines of different processes do not mix.
        with self._path.open("ab", buffering=0) as file:
            file.write(f"{line}\n".encode())

    def read(self) -> History:
        whole_lines = self._path.read_text().split("\n")[:-1]
        return History([Entry(*json.loads(line)) for line in whole_lines])

    def announce(self, step: str) -> None:
        """Record a step of the scenario. It also gets a file, which is cheaper to poll than the journal."""
        self.write(step)
        (self.directory / f"{step}.step").touch()

    def has_reached(self, step: str) -> bool:
        return (self.directory / f"{step}.step").exists()
