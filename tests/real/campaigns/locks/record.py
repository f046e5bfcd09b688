"""Reads the JSON lines that the contenders of all processes recorded.

Times come from `coord._platform.clock`, which all processes of a machine share.
"""

from bisect import bisect_left
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from real.campaigns.faults.record import read_lines

#: Identifies a lock request on all members: the session and the request's number.
RequestId = tuple[int, int]


@dataclass(slots=True)
class Held:
    """One hold, as its contender recorded it. Fields keep their defaults if the process was killed first."""

    process: str
    contender: str
    request: RequestId
    token: int
    #: When `acquire` was called, and when it returned.
    asked: float
    granted: float
    #: For each call to `held()`, the time just before it and its result.
    looks: list[tuple[float, bool]] = field(default_factory=list)
    #: "" before the attempt, then "written", "stale" (rejected by the guard), or "undone" (the file was locked).
    write: str = ""
    #: The new counter after a successful write, and the guard's newest token after a rejected write.
    counter: int = 0
    newest: int = 0
    #: When the `on_lost` callback ran, and when the contender saw that `lost` was set.
    told: float | None = None
    lost: float | None = None
    #: When `release` was called, and its outcome: "ok", or the name of the exception.
    released: float | None = None
    release: str = ""
    #: When `release` had returned.
    end: float | None = None

    @property
    def member(self) -> str:
        return self.process.split("/")[0]


@dataclass(slots=True)
class Records:
    """The records of all processes."""

    holds: dict[RequestId, Held] = field(default_factory=dict)
    #: The acquires that timed out: (process, contender, timeout, seconds taken).
    given_up: list[tuple[str, str, float, float]] = field(default_factory=list)
    #: Unexpected exceptions, each with its process and contender.
    failures: list[str] = field(default_factory=list)
    #: By process: (index applied, time), both rising.
    applied: dict[str, list[tuple[int, float]]] = field(default_factory=dict)

    def time_of(self, index: int) -> float:
        """The earliest time at which any member is known to have applied `index`; infinite if none is."""
        times = []
        for steps in self.applied.values():
            place = bisect_left(steps, (index, 0.0))
            if place < len(steps):
                # A restarted process applies old entries again, so only the earliest time counts.
                times.append(steps[place][1])
        return min(times, default=float("inf"))


def read_records(paths: Iterable[Path]) -> Records:
    records = Records()
    for path in sorted(paths):
        _read_process(path, records)
    return records


def _read_process(path: Path, records: Records) -> None:
    process = ""
    holds: dict[int, Held] = {}
    steps: list[tuple[int, float]] = []
    for line in read_lines(path):
        if "applied" in line:
            steps.append((line["applied"], line["at"]))
        elif "granted" in line:
            session, number = line["request"]
            held = Held(process, line["contender"], (session, number), line["token"], line["asked"], line["at"])
            holds[line["granted"]] = records.holds[session, number] = held
        elif "hold" in line:
            _note(holds[line["hold"]], line)
        elif "gave_up" in line:
            records.given_up.append((process, line["contender"], line["gave_up"], line["took"]))
        elif "failure" in line:
            records.failures.append(f"{process} {line['contender']}: {line['failure']}")
        else:
            process = line["process"]
    records.applied[process] = steps


def _note(held: Held, line: dict[str, Any]) -> None:
    if "held" in line:
        held.looks.append((line["at"], line["held"]))
    elif "write" in line:
        held.write, held.counter, held.newest = line["write"], line["counter"], line["newest"]
    elif "told" in line:
        held.told = line["at"]
    elif "lost" in line:
        held.lost = line["at"] if line["lost"] else None
    elif "releasing" in line:
        held.released = line["at"]
    else:
        held.release, held.end = line["release"], line["at"]
