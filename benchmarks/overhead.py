"""`python -m benchmarks.overhead REVISION`: compare the cost of this checkout's metrics with a git revision.

Counting cannot be switched off, so the baseline is an older revision. Both sides run at the same time, and take short
rounds of calls in random order, so that other load on the machine affects both alike. Two processes with the same code
can differ by several percent for as long as they live. Therefore each pair of fresh processes gives one sample, and
the confidence intervals are computed over the pairs. Linux only.
"""

import argparse
import math
import os
import random
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import mkdtemp
from typing import NamedTuple

from benchmarks.__main__ import say
from benchmarks.processes import ROOT, JsonProcess, Ports, temporary_directory, usage_of
from coord._consensus.security.keys import generate

WORKER = Path(__file__).with_name("overhead_worker.py")
WORKLOADS = ("put", "one lock", "distinct locks")
#: A round takes a few milliseconds.
ROUND_CALLS = 10
#: More than the limit on lock names, so that "distinct locks" measures the steady state.
WARM_UP_CALLS = 60
#: Longer than any process takes to publish its counts.
SETTLE_SECONDS = 2.5
SCRAPES = 5
#: Further apart than the time for which a scrape may be cached.
SCRAPE_INTERVAL = 0.6


class Host:
    """The processes that run one checkout. They share a single-member group, whose member runs in the first worker."""

    def __init__(self, checkout: Path, directory: Path, stack: ExitStack, script: Path) -> None:
        self._checkout, self._directory, self._stack, self._script = checkout, directory, stack, script
        self.workers: list[JsonProcess] = []
        key_file, address = str(directory / "key"), f"tcp://127.0.0.1:{Ports().take()}"
        generate(key_file)
        self._settings = {
            "name": "a",
            "bind": address,
            "peers": {"a": address},
            "data_dir": str(directory / "data"),
            "key_file": key_file,
        }

    def grow(self, count: int) -> None:
        """Start workers until there are `count`."""
        added = [self._launch(f"worker-{number}") for number in range(len(self.workers), count)]
        for worker in added:
            worker.ask("start", checkout=str(self._checkout), settings=self._settings)
        self.workers += added

    def start_node(self) -> JsonProcess:
        node = self._launch("node")
        node.ask("start", checkout=str(self._checkout), settings=None)
        return node

    def _launch(self, name: str) -> JsonProcess:
        search_path = os.pathsep.join([str(self._checkout), *sys.path])
        command = ["env", f"PYTHONPATH={search_path}", sys.executable, str(self._script)]
        process = JsonProcess(command, self._directory / f"{name}.log")
        self._stack.callback(process.stop)
        return process


@contextmanager
def start_hosts(
    checkouts: Sequence[Path], directory: Path, workers: int, script: Path = WORKER
) -> Iterator[list[Host]]:
    with ExitStack() as stack:
        hosts = [Host(checkout, Path(mkdtemp(dir=directory)), stack, script) for checkout in checkouts]
        for host in random.sample(hosts, len(hosts)):
            host.grow(workers)
        yield hosts


def export(revision: str, directory: Path) -> Path:
    """Write the library's sources at `revision` to a new directory, and return its path."""
    checkout = Path(mkdtemp(dir=directory))
    command = ["git", "archive", revision, "coord", "metrics", "transports"]
    archive = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE)
    if archive.returncode:
        sys.exit(f"Cannot export revision {revision!r} from {ROOT}. Pass a commit of that repository.")
    subprocess.run(["tar", "-x", "-C", checkout], input=archive.stdout, check=True)
    return checkout


# -- latency


class Cost(NamedTuple):
    """Seconds per call. `cpu` includes background threads and the member's process."""

    median: float
    mean: float
    cpu: float


def interleave(sides: Sequence[Sequence[JsonProcess]], workload: str, seconds: float) -> list[Cost]:
    """Measure a workload on each side. The first process of a side makes the calls, and CPU time covers them all."""

    def cpu(side: Sequence[JsonProcess]) -> float:
        return sum(usage_of(process.pid)[0] for process in side)

    for side in sides:
        side[0].ask("time_calls", workload=workload, calls=WARM_UP_CALLS)
    durations: list[list[float]] = [[] for _ in sides]
    before = [cpu(side) for side in sides]
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        # A fixed order could fall in step with a timer.
        for index in random.sample(range(len(sides)), len(sides)):
            durations[index] += sides[index][0].ask("time_calls", workload=workload, calls=ROUND_CALLS)
    return [
        Cost(statistics.median(times), statistics.fmean(times), (cpu(side) - started) / len(times))
        for side, times, started in zip(sides, durations, before, strict=True)
    ]


def measure_pair(hosts: Sequence[Host], seconds: float) -> Iterator[tuple[str, list[Cost]]]:
    entry_points = {
        "open, runs the member": [host.workers[:1] for host in hosts],
        "open, other worker": [host.workers[::-1] for host in hosts],
        "Node, in memory": [[host.start_node()] for host in hosts],
    }
    for entry_point, sides in entry_points.items():
        for workload in WORKLOADS:
            yield f"{entry_point}: {workload}", interleave(sides, workload, seconds)


def format_change(ratios: Sequence[float]) -> str:
    """Format the geometric mean of the ratios, with its 95 % confidence interval, as changes in percent."""
    logs, freedom = [math.log(ratio) for ratio in ratios], len(ratios) - 1
    # The 97.5 % quantile of Student's t. The approximation is within 2 % from 3 degrees of freedom on.
    quantile = {1: 12.71, 2: 4.30}.get(freedom, 1.96 + 2.37 / freedom + 3.5 / freedom**2)
    center, margin = statistics.fmean(logs), quantile * statistics.stdev(logs) / math.sqrt(len(logs))
    change, low, high = (100 * math.expm1(value) for value in (center, center - margin, center + margin))
    return f"{change:+.1f} % ({low:+.1f} to {high:+.1f})"


def report_latency(checkouts: Sequence[Path], directory: Path, pairs: int, seconds: float) -> None:
    samples: dict[str, list[list[Cost]]] = defaultdict(list)
    for number in range(pairs):
        say(f"pair {number + 1} of {pairs}")
        with start_hosts(checkouts, directory, workers=2) as hosts:
            for case, costs in measure_pair(hosts, seconds):
                samples[case].append(costs)
    print(f"Change from the baseline, with 95 % confidence intervals over {pairs} pairs of processes:\n")
    print_row("call", "baseline median", "median", "mean", "CPU time")
    print_row(*["---"] * 5)
    for case, found in samples.items():
        baseline = statistics.median(old.median for old, _ in found)
        changes = [format_change([new[field] / old[field] for old, new in found]) for field in range(len(Cost._fields))]
        print_row(case, f"{baseline * 1e6:.0f} µs", *changes)


# -- series, scrapes and idle processes


def report_series(hosts: Sequence[Host], names: int) -> None:
    time.sleep(SETTLE_SECONDS)
    print_row("series before any lock", *(host.workers[0].ask("scrape")[0] for host in hosts))
    for host in hosts:
        for index, worker in enumerate(host.workers):
            worker.ask("use_locks", names=[f"customer/{number}" for number in range(index, names, len(host.workers))])
    time.sleep(SETTLE_SECONDS)
    print_row(f"series after {names:,} lock names", *(host.workers[0].ask("scrape")[0] for host in hosts))


def report_idle(hosts: Sequence[Host], seconds: float) -> None:
    rows = {"idle worker that runs the member": 0, "idle other worker": 1}
    before = {host.workers[index]: usage_of(host.workers[index].pid) for host in hosts for index in rows.values()}
    time.sleep(seconds)
    results = {}
    for worker, (cpu_before, wakeups_before) in before.items():
        cpu, wakeups = usage_of(worker.pid)
        results[worker] = (
            f"{(cpu - cpu_before) / seconds:.3%} CPU, {(wakeups - wakeups_before) / seconds:.1f} wake-ups/s"
        )
    for row, index in rows.items():
        print_row(row, *(results[host.workers[index]] for host in hosts))


def report_scrape(hosts: Sequence[Host], workers: int) -> None:
    for host in hosts:
        host.grow(workers)
        for worker in host.workers:
            worker.ask("use_locks", names=[f"customer/{number}" for number in range(WARM_UP_CALLS)])
    scrapes = []
    for _ in range(SCRAPES):
        time.sleep(SCRAPE_INTERVAL)
        scrapes.append([host.workers[0].ask("scrape")[1] for host in hosts])
    medians = (statistics.median(times) for times in zip(*scrapes, strict=True))
    print_row(f"CPU time of a scrape, {workers} workers", *(f"{median * 1000:.1f} ms" for median in medians))


def print_row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.overhead", description=__doc__.splitlines()[0])
    parser.add_argument("revision", help="the baseline revision. To measure the noise, pass HEAD in a clean checkout")
    parser.add_argument("--pairs", type=int, default=14, help="number of pairs of fresh processes (default: 14)")
    parser.add_argument("--seconds", type=float, default=0.7, help="duration of each workload per pair (default: 0.7)")
    parser.add_argument(
        "--names", type=int, default=10_000, help="number of lock names to use before counting series (default: 10000)"
    )
    parser.add_argument(
        "--workers",
        type=int,
        nargs="+",
        default=[4, 32],
        help="worker counts for which to time a scrape (default: 4 32)",
    )
    parser.add_argument("--idle", type=float, default=10.0, help="seconds to measure idle processes (default: 10)")
    arguments = parser.parse_args()
    if min(arguments.pairs, *arguments.workers) < 2 or min(arguments.seconds, arguments.idle) <= 0:
        parser.error("--pairs and --workers must be at least 2, and durations must be positive")
    with temporary_directory() as directory:
        checkouts = [export(arguments.revision, directory), ROOT]
        report_latency(checkouts, directory, arguments.pairs, arguments.seconds)
        print()
        print_row("", arguments.revision, "this checkout")
        print_row(*["---"] * 3)
        with start_hosts(checkouts, directory, min(arguments.workers)) as hosts:
            report_series(hosts, arguments.names)
            report_idle(hosts, arguments.idle)
            for workers in sorted(arguments.workers):
                report_scrape(hosts, workers)


if __name__ == "__main__":
    main()
