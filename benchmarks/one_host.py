"""Compare the locks of four `coord.open` workers on one host with redis-py's lock and PostgreSQL's advisory lock."""

from __future__ import annotations

import argparse
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from benchmarks.calls import from_json, joined
from benchmarks.processes import LoadProcess, Ports, temporary_directory
from benchmarks.systems import Terms
from benchmarks.systems.redis import Redis, RedisWithoutSyncs
from benchmarks.workloads import LOW_RATE_INTERVAL, START_SECONDS
from coord.cli.load import Result

WORKERS = 4
_SYNCING_REDIS = "redis-py, Redis syncing every write"


def _run(workers: list[LoadProcess], call: str, seconds: float, step: float = 0.0) -> Result:
    """Run `call` in all workers. They take turns every `step` seconds, or call without a pause if `step` is 0."""
    order = {"call": call, "start": time.time() + START_SECONDS, "interval": step * len(workers), "seconds": seconds}
    with ThreadPoolExecutor(len(workers)) as pool:
        answers = [
            pool.submit(worker.ask, "as worker", at="a", offset=step * number, **order)
            for number, worker in enumerate(workers)
        ]
    return joined(from_json(answer.result()) for answer in answers)


def _measure(workers: list[LoadProcess], seconds: float) -> tuple[float, float, float]:
    """Return the median seconds of a pair at a low rate, the pairs per second, and the longest contended pair."""
    paced = _run(workers, "worker lock", seconds, LOW_RATE_INTERVAL)
    busy = _run(workers, "worker lock", seconds)
    contended = _run(workers, "shared lock", seconds)
    return paced.took.quantile(0.5), len(busy.took) / busy.seconds, contended.took.quantile(1)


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
        for name, kind in ((_SYNCING_REDIS, Redis), ("redis-py, Redis without a log", RedisWithoutSyncs)):
            (directory / kind.__name__).mkdir()
            server = kind(directory / kind.__name__, ports, Terms())
            stack.callback(server.stop)
            server.start()
            server.leader()
            add(name, server.module, {"addresses": server.addresses, "patience": server.terms.patience})
    if dsn is not None:
        add("PostgreSQL advisory lock", "postgresql", {"dsn": dsn})
    return systems


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.one_host", description=__doc__)
    parser.add_argument("--postgresql", metavar="DSN", help="also measure this running server, which needs psycopg")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.5, help="the duration of each measurement")
    arguments = parser.parse_args()
    if arguments.rounds < 1 or not arguments.seconds > 0:
        parser.error("--rounds and --seconds must be positive")
    with temporary_directory() as directory, ExitStack() as stack:
        systems = _start(stack, directory, arguments.postgresql)
        rounds = [
            {name: _measure(workers, arguments.seconds) for name, workers in systems.items()}
            for _ in range(arguments.rounds)
        ]
    medians = {
        name: [statistics.median(column) for column in zip(*(each[name] for each in rounds), strict=True)]
        for name in systems
    }
    print("| | lock pair at a low rate, p50 | pairs | longest wait for a contended lock |\n|---|---:|---:|---:|")
    for name, (latency, rate, wait) in medians.items():
        print(f"| {name} | {1000 * latency:.2f} ms | {rate:,.0f}/s | {1000 * wait:,.0f} ms |")
    if theirs := medians.get(_SYNCING_REDIS):
        latency, rate, _ = medians["coord"]
        print(f"\nRatio to the syncing Redis: latency {theirs[0] / latency:.2f}x, throughput {rate / theirs[1]:.2f}x")


if __name__ == "__main__":
    main()
