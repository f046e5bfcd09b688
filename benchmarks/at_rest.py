"""`python -m benchmarks.at_rest`: measure the cost of idle members and clients, and the startup time with a long log.

Linux only.
"""

import gc
import os
import statistics
import time
from contextlib import ExitStack
from pathlib import Path
from shutil import copytree, ignore_patterns

import coord
from benchmarks import calls
from benchmarks.processes import Ports, temporary_directory, usage_of
from benchmarks.systems import Terms
from benchmarks.systems.embedded_coord import Coord

IDLE_SECONDS, SETTLE_SECONDS = 15.0, 3.0
ENTRIES, STARTS = 100_000, 5


def _watch(processes: dict[str, int], each_of: int = 1) -> None:
    time.sleep(SETTLE_SECONDS)
    before = {name: usage_of(pid) for name, pid in processes.items()}
    time.sleep(IDLE_SECONDS)
    for name, pid in processes.items():
        share, wakes = (
            (now - then) / IDLE_SECONDS / each_of for now, then in zip(usage_of(pid), before[name], strict=True)
        )
        print(f"idle {name}: {share:.3%} of a processor, {wakes:.1f} wake-ups a second", flush=True)


def idle(directory: Path) -> None:
    with ExitStack() as stack:
        group = Coord(directory, Ports(), Terms())
        stack.callback(group.stop)
        group.start()
        leader = group.leader()
        _watch({"leader" if name == leader else f"follower {name}": one.pid for name, one in group.running.items()})
        for count in (1, 50):
            with ExitStack() as clients:
                for _ in range(count):
                    clients.enter_context(coord.connect(group.settings(leader)["node"]["peers"]))
                _watch({f"client, one of {count} in its process": os.getpid()}, count)


def start(directory: Path, in_flight: int) -> None:
    """Time a single-member group from startup to its first write.

    The log is copied from a running member, so it is in the state that a crash would leave.
    """
    options, took = coord.Options(snapshot_entries=1 << 30, snapshot_bytes=1 << 40), []
    with coord.Node(data_dir=directory / "filled", options=options, registry=None) as node:
        calls.pipelined(calls.async_puts(calls.CoordTarget(node)), in_flight, calls=ENTRIES)
        for number in range(STARTS):
            copytree(directory / "filled", directory / str(number), ignore=ignore_patterns("*.sock"))
    os.sync()
    for number in range(STARTS):
        del node
        gc.collect()
        began = time.perf_counter()
        with coord.Node(data_dir=directory / str(number), options=options, registry=None) as node:
            node.config["first"] = 1
            took.append(time.perf_counter() - began)
    spread = f"{statistics.median(took):.2f} s ({min(took):.2f} to {max(took):.2f})"
    print(f"start with {ENTRIES:,} entries, written {in_flight} at a time: {spread}", flush=True)


def main() -> None:
    with temporary_directory() as directory:
        idle(directory)
        for in_flight in (calls.WINDOW, 1):
            start(directory / f"log-{in_flight}", in_flight)


if __name__ == "__main__":
    main()
