"""`python -m benchmarks.durable`: check that a majority syncs each write to disk before it is acknowledged.

strace records the start and end of every sync in each member. The caller records when it sends each write and when it
receives the response. Writes are sequential, so at least two of the three members must start and finish a sync in that
interval. This does not check that the disk itself honors a sync, which would need a power-loss test.
"""

import argparse
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from benchmarks.processes import Failed, Ports, Process, temporary_directory
from benchmarks.systems import Terms
from benchmarks.systems.embedded_coord import Coord

_ATTACH_SECONDS = 20.0
#: The system calls that make data durable. A write counts only if it has this flag.
_CALLS, _FLAG = "fdatasync|fsync|pwritev2", "RWF_DSYNC"
#: Matches the thread ID, the Unix time and the call. strace splits a call over two lines if other calls overlap it.
_LINE = re.compile(rf"(\d+) +(\d+\.\d+) (?:(<\.\.\. )?({_CALLS}))(.*)")
_TOOK = re.compile(r"= \d+ <(\d+\.\d+)>$")


class Sync(NamedTuple):
    """A successful sync. Times are Unix timestamps."""

    began: float
    ended: float


def syncs_in(text: str) -> Iterator[Sync]:
    """Yield the successful syncs in the output of `strace -f -ttt -T`."""
    #: For each thread, whether its unfinished call is a sync.
    begun: dict[str, bool] = {}
    for line in text.splitlines():
        found = _LINE.match(line)
        if not found:
            continue
        thread, moment, resumed, call, rest = found[1], float(found[2]), bool(found[3]), found[4], found[5]
        syncs = begun.pop(thread, False) if resumed else call != "pwritev2" or _FLAG in rest
        took = _TOOK.search(line)
        if not took:
            begun[thread] = syncs
        elif syncs:
            seconds = float(took[1])
            yield Sync(moment - seconds, moment) if resumed else Sync(moment, moment + seconds)


class _Watched:
    """Records the syncs of a process with strace."""

    def __init__(self, process: Process, notes: Path) -> None:
        self._notes = notes
        arguments = [
            "-f",
            "-ttt",
            "-T",
            "-e",
            "trace=" + _CALLS.replace("|", ","),
            "-o",
            str(notes),
            "-p",
            str(process.pid),
        ]
        self._strace = subprocess.Popen(["strace", *arguments], stderr=subprocess.DEVNULL)

    @property
    def begun(self) -> bool:
        """Whether strace has recorded anything yet. Attaching takes a moment."""
        if self._strace.poll() is not None:
            raise Failed("strace cannot attach to the member's process. It may need more permissions; see ptrace(2).")
        return self._notes.exists() and self._notes.stat().st_size > 0

    def stop(self) -> list[Sync]:
        self._strace.send_signal(signal.SIGINT)
        self._strace.wait()
        return list(syncs_in(self._notes.read_text())) if self._notes.exists() else []


def synced_by(writes: int) -> list[int]:
    """Return, for each write, how many of the three members synced between the request and the response."""
    with temporary_directory() as directory:
        group = Coord(directory, Ports(), Terms())
        watched: list[_Watched] = []
        syncs: list[list[Sync]] = []
        try:
            group.start()
            leader = group.leader()
            for member, process in group.running.items():
                watched.append(_Watched(process, directory / f"{member}.strace"))
            deadline = time.monotonic() + _ATTACH_SECONDS
            while not all(each.begun for each in watched):
                group.ask(leader, "moments", calls=1)
                if time.monotonic() > deadline:
                    raise Failed(f"strace did not record any syncs within {_ATTACH_SECONDS:g} s.")
            moments = group.ask(leader, "moments", calls=writes)
        finally:
            syncs = [each.stop() for each in watched]
            group.stop()
    return [
        sum(any(called <= sync.began and sync.ended <= answered for sync in member) for member in syncs)
        for called, answered in moments
    ]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.durable", description=__doc__.splitlines()[0])
    parser.add_argument("--writes", type=int, default=1000)
    arguments = parser.parse_args()
    if shutil.which("strace") is None:
        parser.error("strace is not installed. On Debian, run: apt-get install strace")
    found = synced_by(arguments.writes)
    for members in sorted(set(found)):
        print(f"{found.count(members)} writes: synced by {members} of 3 members before they were answered")
    return int(min(found) < 2)


if __name__ == "__main__":
    sys.exit(main())
