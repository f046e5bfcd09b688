"""Compare the locks of four `coord.open` workers on one host with those of redis-py, filelock and PostgreSQL."""

import argparse
import importlib.util
import itertools
import os
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

from benchmarks.calls import from_json, joined
from benchmarks.processes import LoadProcess, Ports, temporary_directory
from benchmarks.systems import Terms
from benchmarks.systems.redis import Redis, RedisWithoutSyncs
from benchmarks.workloads import LOW_RATE_INTERVAL, START_SECONDS

WORKERS = 4
#: Milliseconds that the slow disk adds to each sync.
SLOW_SYNC_MS = 2
_SYNCING_REDIS = "Redis"
_POSTGRESQL = "PostgreSQL advisory lock"


class Workload(NamedTuple):
    name: str
    #: "worker lock" for one lock per caller, or "shared lock".
    call: str
    #: The asyncio tasks of each worker, or 0 for calls from its main thread.
    tasks: int = 0
    #: Seconds between the turns of two workers, or 0 for calls without a pause.
    step: float = 0.0

    @property
    def is_rate(self) -> bool:
        return self.call == "worker lock" and not self.step


_LOW_RATE = Workload("lock pair at a low rate, p50", "worker lock", step=LOW_RATE_INTERVAL)
_PAIRS = Workload("pairs", "worker lock")
_WORKLOADS = [
    _LOW_RATE,
    _PAIRS,
    Workload("longest wait for a contended lock", "shared lock"),
    _LOW_RATE._replace(name="asyncio: lock pair at a low rate, p50", tasks=1),
    _PAIRS._replace(name="asyncio: pairs, one task per worker", tasks=1),
    _PAIRS._replace(name="asyncio: pairs, eight tasks per worker", tasks=8),
]
_ON_SLOW_DISK = [workload._replace(name=f"slow disk: {workload.name}") for workload in (_LOW_RATE, _PAIRS)]


def _measure(workers: list[LoadProcess], workload: Workload, seconds: float) -> float:
    """Run the workload in all workers. Return pairs per second if it measures a rate, and otherwise seconds."""
    order = {
        "call": workload.call,
        "start": time.time() + START_SECONDS,
        "interval": workload.step * len(workers),
        "seconds": seconds,
    }
    if workload.tasks:
        order["tasks"] = workload.tasks
    kind = "as tasks" if workload.tasks else "as worker"
    with ThreadPoolExecutor(len(workers)) as pool:
        answers = [
            pool.submit(worker.ask, kind, at="a", offset=workload.step * number, **order)
            for number, worker in enumerate(workers)
        ]
    result = joined(from_json(answer.result()) for answer in answers)
    return result.rate if workload.is_rate else result.took.quantile(0.5 if workload.step else 1)


def _start(stack: ExitStack, directory: Path, dsn: str | None) -> dict[str, list[LoadProcess]]:
    """Start the available systems, and return the workers of each."""
    systems: dict[str, list[LoadProcess]] = {}

    def add(name: str, module: str, settings: dict[str, Any]) -> None:
        for _ in range(WORKERS):
            worker = LoadProcess(module, settings, directory / f"{module}.log")
            stack.callback(worker.stop)
            systems.setdefault(name, []).append(worker)
            worker.ask("closed loop", at="a", call="worker lock", callers=1, seconds=0.02)

    node = {"data_dir": str(directory / "coord")}
    add("coord", "embedded_coord", {"node": node, "options": {}, "workers": WORKERS, "secret": None})
    if missing := Redis.missing():
        print(f"Skipping Redis because it is not installed. Run: {missing}", file=sys.stderr)
    else:
        ports = Ports()
        for name, kind in ((_SYNCING_REDIS, Redis), ("Redis without a log", RedisWithoutSyncs)):
            (directory / kind.__name__).mkdir()
            server = kind(directory / kind.__name__, ports, Terms())
            stack.callback(server.stop)
            server.start()
            server.leader()
            add(name, server.module, {"addresses": server.addresses, "patience": server.terms.patience})
    if importlib.util.find_spec("filelock"):
        add("filelock", "filelock", {"directory": str(directory)})
    else:
        print("Skipping filelock because it is not installed. Run: pip install filelock", file=sys.stderr)
    if dsn is not None:
        add(_POSTGRESQL, "postgresql", {"dsn": dsn})
    return systems


def _compare(
    workloads: list[Workload], rounds: int, seconds: float, dsn: str | None
) -> dict[Workload, dict[str, float]]:
    """Return each system's median for each workload. The systems take turns within each round."""
    results: dict[Workload, dict[str, list[float]]] = {workload: {} for workload in workloads}
    with temporary_directory() as directory, ExitStack() as stack:
        systems = _start(stack, directory, dsn)
        for _, workload, name in itertools.product(range(rounds), workloads, systems):
            if not (workload.tasks and name == _POSTGRESQL):
                results[workload].setdefault(name, []).append(_measure(systems[name], workload, seconds))
    return {workload: {name: statistics.median(row[name]) for name in row} for workload, row in results.items()}


@contextmanager
def _slow_disk() -> Iterator[None]:
    """Delay the syncs of all processes that start in the block."""
    with temporary_directory() as directory:
        library = directory / "slow_disk.so"
        source = Path(__file__).with_name("slow_disk.c")
        subprocess.run(
            ["cc", "-shared", "-fPIC", f"-DDELAY_MS={SLOW_SYNC_MS}", "-o", library, source, "-ldl"], check=True
        )
        with patch.dict(os.environ, LD_PRELOAD=str(library)):
            yield


def _print_table(medians: dict[Workload, dict[str, float]]) -> None:
    names = list(medians[_PAIRS])
    print(f"| | {' | '.join(names)} | ratio to Redis |\n|---|{'---:|' * (len(names) + 1)}")
    for workload, row in medians.items():
        cells = {name: f"{row[name]:,.0f}/s" if workload.is_rate else f"{1000 * row[name]:.3f} ms" for name in row}
        ratio = ""
        if theirs := row.get(_SYNCING_REDIS):
            ratio = f"{row['coord'] / theirs if workload.is_rate else theirs / row['coord']:.2f}x"
        print(f"| {workload.name} | {' | '.join(cells.get(name, '') for name in names)} | {ratio} |")


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.one_host", description=__doc__)
    parser.add_argument("--postgresql", metavar="DSN", help="also measure this running server, which needs psycopg")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.5, help="the duration of each measurement")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or not arguments.seconds > 0:
        parser.error("--rounds and --seconds must be positive")
    medians = _compare(_WORKLOADS, arguments.rounds, arguments.seconds, arguments.postgresql)
    if sys.platform == "linux" and shutil.which("cc"):
        with _slow_disk():  # it cannot affect a PostgreSQL server that is already running
            medians |= _compare(_ON_SLOW_DISK, arguments.rounds, arguments.seconds, None)
    else:
        print("Skipping the slow disk because it needs Linux and a C compiler.", file=sys.stderr)
    _print_table(medians)


if __name__ == "__main__":
    main()
