"""Runs a job through `coord once` and through the library, and compares the two."""

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import coord
from coord._records.timetable import Timetable
from support.command_line import run
from support.waiting import until

#: Schedules that are not due during a test.
RARE, DECADE = "0 2 29 2 *", 3650 * 86_400


def declare(node, name, when, tz="UTC"):
    """Declare a schedule. Once its timetable is stored, return the job and the fields that `once ls` must show."""
    job, timetable = node.schedule(name, when, tz=tz)(lambda: None), Timetable(when, tz)
    until(lambda: timetable.path(name) in node.config, "the timetable is stored")
    return job, {"when": when, "tz": tz, "next": timetable.after(time.time()), "overdue": 0}


#: `call(name, key, backfill, fails)` calls a job, and returns whether the job ran.
Call = Callable[[str, str, bool, bool], bool]

#: Calls as (key, backfill, fails), and whether each runs the job.
CALLS = [
    (("2026-12", False, False), True),
    (("2026-11", False, False), True),
    (("2026-12", False, False), False),
    (("2026-10", True, False), True),
    (("2026-10", True, False), False),
    (("2026-09", True, True), True),
    (("2026-09", True, False), False),
    (("2027-01", False, True), True),
    (("2026-12", False, False), False),
]


def by_library(node: coord.Coordinator) -> Call:
    def call(name: str, key: str, backfill: bool, fails: bool) -> bool:
        job = node.once(name, key=key)(lambda: 1 / (not fails))
        with suppress(ZeroDivisionError):
            return job.run(key=key if backfill else None).outcome == "ran"
        return True

    return call


def by_command(at: tuple[str, ...], marker: Path) -> Call:
    def call(name: str, key: str, backfill: bool, fails: bool) -> bool:
        marker.unlink(missing_ok=True)
        flags, script = ["--backfill"] * backfill, f"touch {marker}; exit {fails:d}"
        done = run("once", "run", *flags, name, key, *at, "--", "sh", "-c", script)
        assert (done.returncode, done.stderr) == (int(fails), "")
        return marker.exists()

    return call


def stored(node: coord.Coordinator, name: str) -> dict[str, Any]:
    """Return each key of a job with its value and whether it expires, without what differs between two runs."""
    node.config.get("any", linearizable=True)
    found = {}
    for path, value in node.config.items("coord/once"):
        if f"/{name}" in path:
            essence = (value["state"], value["tries"], sorted(value)) if isinstance(value, dict) else value
            found[path.replace(f"/{name}", "/")] = essence, node.config.entry(path).expires is not None
    return found


def check_agreement(node: coord.Coordinator, command: Call) -> None:
    """Make the same calls through the library, through the command, and through both in alternation."""
    library = by_library(node)
    for number, (arguments, runs) in enumerate(CALLS):
        assert library("library", *arguments) is runs, arguments
        assert command("command", *arguments) is runs, arguments
        assert (library if number % 2 else command)("mixed", *arguments) is runs, arguments
        assert stored(node, "command") == stored(node, "mixed") == stored(node, "library"), arguments
    assert node.config.entry("coord/once/command/2026-12").expires is None
