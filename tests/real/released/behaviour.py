"""Runs one of the files in `programs`, and returns the behaviour that its user would notice.

Each program prints the line "exiting" just before its stop or exit starts, and sends its signals to itself. It can read
three reserved loopback ports from `FREE_PORTS`.
"""

import os
import time
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

import coord
from support.harness import Harness
from support.ports import free_port
from support.programs import Program
from support.waiting import LONG_WAIT

PROGRAMS = {path.stem: path for path in sorted(Path(__file__).with_name("programs").glob("*.py"))}
EXITING = "exiting"

_OBSERVER = Path(__file__).with_name("observer")
_SETTINGS = {
    # No session expires and no call times out on a busy machine.
    "COORD_OPTIONS": "session_ttl=60 default_timeout=60",
    # In a container, every program would log a warning without this.
    "COORD_SINGLE_MACHINE": "1",
    # The order of a parent's and a child's output must not depend on the user's setting.
    "PYTHONUNBUFFERED": "1",
}
#: An exit that uses up the grace period takes at least 20 s, however fast the machine is. Other exits wait for at most
#: 5 s, so the limit is close to 20 s to leave them the widest margin.
_GRACE_SECONDS = 19.0
#: For each word in a program's source, the optional module that the program then needs.
_MODULES = {
    "celery": "celery",
    "fastapi": "fastapi",
    "flask": "flask",
    "gevent": "gevent",
    "gunicorn": "gunicorn",
    "playwright": "playwright",
    "postgresql": "psycopg",
}

#: This logger reports each kind of mistake once, so its warnings are counted. Other counts can depend on timing.
_USAGE = "coord.usage WARNING"
#: Whether these warnings appear depends on the speed of the disk, of the CPU and of retries.
_TIMING_KINDS = ("coord.net WARNING", "coord.raft WARNING", "coord.wal WARNING")
_TIMING_MESSAGES = (
    "the background thread woke",
    "the background thread is still busy",
    "is still starting",
    "CPU-bound threads",
    "while a start was in progress",
    "stopped before the group confirmed",
    "the port opens as soon as it is available",
)
#: In these programs, a block ends during the 2 s that the stop gives it. On a busy machine, `coord.locks` may warn.
_RACES_WITH_STOP = (
    "async_generator_break",
    "daemon_short_blocks",
    "daemon_short_blocks_retrying",
    "daemon_watches_stopping",
)


class Behaviour(NamedTuple):
    #: None if the program hangs.
    exit_code: int | None
    output: list[str]
    traceback: bool
    #: Each kind is a logger with a level, or a category of the module `warnings`.
    warnings: list[str]
    used_grace_period: bool


def missing_modules(name: str) -> list[str]:
    source = PROGRAMS[name].read_text()
    return [module for word, module in _MODULES.items() if word in source and not find_spec(module)]


def observe(name: str, release: Path | None = None) -> Behaviour:
    """Run a program in a new interpreter. release: the directory of an earlier release, or None for this one."""
    package = release or Path(coord.__file__).parents[1]
    # The test modules are not on the path, because the programs must be standalone.
    variables = {"PYTHONPATH": f"{_OBSERVER}{os.pathsep}{package}", **_SETTINGS}
    if "FREE_PORTS" in PROGRAMS[name].read_text():
        variables["FREE_PORTS"] = " ".join(str(free_port()) for _ in range(3))
    with Harness() as harness:
        warnings = harness.directory / "warnings"
        warnings.touch()
        started = time.monotonic()
        program = harness.host("a").start(PROGRAMS[name], forked=False, OBSERVED_WARNINGS=warnings, **variables)
        exit_seconds = _time_exit(program, started)
        return Behaviour(
            exit_code=program.exit_code,
            output=program.output.splitlines(),
            traceback="Traceback (most recent call last)" in program.errors,
            warnings=_kinds_of_warning(name, warnings.read_text()),
            used_grace_period=exit_seconds >= _GRACE_SECONDS,
        )


def _time_exit(program: Program, started: float) -> float:
    """Wait for the program, and return an upper bound of the seconds from its line "exiting" to its end.

    The clock is read before the output, so a delay of this process cannot make a long exit seem short.
    """
    before_exit = started
    while program.is_running and (now := time.monotonic()) < started + LONG_WAIT:
        if EXITING not in program.output.splitlines():
            before_exit = now
        time.sleep(0.05)
    return time.monotonic() - before_exit


def _kinds_of_warning(name: str, observed: str) -> list[str]:
    ignored = [*_TIMING_KINDS, "coord.locks WARNING"] if name in _RACES_WITH_STOP else _TIMING_KINDS
    kinds = []
    for line in observed.splitlines():
        kind, message = line.split("\t")
        if kind in ignored or any(words in message for words in _TIMING_MESSAGES):
            continue
        if kind == _USAGE or kind not in kinds:
            kinds.append(kind)
    return sorted(kinds)
