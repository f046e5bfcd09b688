"""Measure what many `once` records cost a worker: in a takeover of the member, and at its start on PostgreSQL.

The records are copies of a real one, under random keys. All options have their defaults. Linux only.
"""

import argparse
import secrets
import statistics
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.processes import JsonProcess, temporary_directory, use_default_environment


@contextmanager
def _worker(directory: Path, *place: str) -> Iterator[JsonProcess]:
    """Start a worker, and wait until it has written. `place` is a data directory, or a database and a group."""
    python = [sys.executable, "-X", f"pycache_prefix={directory / 'bytecode'}"]
    worker = JsonProcess([*python, "-m", "benchmarks.records_worker", *place], directory / "worker.log")
    try:
        worker.ask("write")
        yield worker
    finally:
        worker.stop()


def _takeover(directory: Path, records: int) -> float:
    """Return the seconds from the kill of the member's worker to another worker's next write."""
    data_dir = str(directory / secrets.token_hex(4))
    with _worker(directory, data_dir) as member, _worker(directory, data_dir) as successor:
        member.ask("fill", records=records)
        killed = time.monotonic()
        member.stop()
        successor.ask("write")
        return time.monotonic() - killed


def _start(directory: Path, url: str, group: str) -> tuple[float, float]:
    """Return the CPU time in seconds and the resident memory in MB of a new process, after its first write."""
    with _worker(directory, url, group) as worker:
        seconds, memory = worker.processor(), worker.memory()
        if seconds is None or memory is None:
            raise worker.died()
        return seconds, memory / 1e6


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.records", description=__doc__)
    parser.add_argument("--postgresql", metavar="URL", help="also measure this scratch database")
    parser.add_argument("--records", type=int, default=90_000)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    if arguments.records < 1 or arguments.rounds < 1:
        parser.error("--records and --rounds must be positive")
    if sys.platform != "linux":
        parser.error("this benchmark needs Linux")
    use_default_environment()
    print(f"| {arguments.records:,} records | median |\n|---|---:|")
    with temporary_directory() as directory:
        seconds = statistics.median(_takeover(directory, arguments.records) for _ in range(arguments.rounds))
        print(f"| from the kill of the member's worker to the next write | {seconds:.2f} s |", flush=True)
        if arguments.postgresql:
            group = secrets.token_hex(4)
            with _worker(directory, arguments.postgresql, group) as writer:
                writer.ask("fill", records=arguments.records)
                starts = [_start(directory, arguments.postgresql, group) for _ in range(arguments.rounds)]
            seconds, memory = map(statistics.median, zip(*starts, strict=True))
            print(f"| CPU time of a new process on PostgreSQL | {seconds:.2f} s |")
            print(f"| memory of that process | {memory:.0f} MB |")


if __name__ == "__main__":
    main()
