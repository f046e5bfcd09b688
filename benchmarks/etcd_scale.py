"""`python -m benchmarks.etcd_scale`: measure the requests and CPU time that many clients of one etcd server cost.

Each measurement has its own server, and clients that are spread over a few processes. The server counts the requests,
so that any revision of coord can be measured. Linux only.
"""

import argparse
import json
import math
import re
import resource
import shutil
import statistics
import sys
import time
import urllib.request
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.overhead import export, print_row
from benchmarks.processes import ANSWER_SECONDS, ROOT, JsonProcess, Ports, Process, temporary_directory

PARTS = ("idle", "many", "hand-over", "queue")
USAGES = {"idle": "idle", "watch": "one watch", "callback": "one watch with a callback", "hold": "one hold"}
LOCK = "contended"
#: Long enough that renewals add little to the CPU time of a hand-over.
WAITER_SESSION_TTL = 300.0
#: The hand-overs to average over, unless the time limit comes first.
HAND_OVERS = 200
SAMPLE_INTERVAL = 0.25


class Server:
    """One etcd server with default limits."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        ports = Ports()
        self._url, peer = (f"http://127.0.0.1:{ports.take()}" for _ in range(2))
        self.address = self._url.replace("http", "etcd")
        self._opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        command = [
            *("etcd", f"--data-dir={directory / 'data'}", f"--initial-cluster=default={peer}"),
            *(f"--listen-client-urls={self._url}", f"--advertise-client-urls={self._url}"),
            *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
        ]
        self.process = Process(command, directory / "etcd.log")
        stack.callback(self.process.stop)

    def requests(self) -> int:
        """Return the number of requests so far. The JSON gateway makes one gRPC call for each."""
        with self._opener.open(f"{self._url}/metrics", timeout=ANSWER_SECONDS) as page:
            counts = re.findall(r"\ngrpc_server_started_total\S+ (\S+)", page.read().decode())
        return round(sum(map(float, counts)))

    def sessions(self) -> set[str]:
        return {pair["key"] for pair in self._range("sessions", keys_only=True).get("kvs", ())}

    def waiters(self) -> int:
        return int(self._range(f"locks/{LOCK}/waiting", count_only=True).get("count", 0))

    def _range(self, directory: str, **options: bool) -> Any:
        start, end = (b64encode(f"/coord/coord/{directory}{last}".encode()).decode() for last in "/0")
        request = json.dumps({"key": start, "range_end": end, **options}).encode()
        with self._opener.open(f"{self._url}/v3/kv/range", request, ANSWER_SECONDS) as response:
            return json.load(response)


class Totals(NamedTuple):
    """Running totals, or their increase. CPU times are in seconds."""

    seconds: float
    requests: float
    client_cpu: float
    server_cpu: float

    def since(self, before: Totals) -> Totals:
        return Totals(*(new - old for new, old in zip(self, before, strict=True)))


class Fleet(NamedTuple):
    """A server and its clients. Client `n` is in worker `n % len(workers)`."""

    server: Server
    workers: list[JsonProcess]

    def totals(self) -> Totals:
        client_cpu = sum(worker.processor() or 0.0 for worker in self.workers)
        return Totals(time.monotonic(), self.server.requests(), client_cpu, self.server.process.processor() or 0.0)

    def fill_queue(self, waiters: int, repeat: bool, deadline: float) -> int:
        """Queue one waiter after another, so that their order is known. Returns how many were queued in time."""
        for position in range(waiters):
            client, worker = divmod(position, len(self.workers))
            self.workers[worker].ask("enqueue", name=LOCK, client=client, position=position, repeat=repeat)
            while self.server.waiters() <= position:
                if time.monotonic() > deadline:
                    return position
                time.sleep(0.005)
        return waiters

    def collect_grants(self, count: int, deadline: float) -> list[int]:
        """Wait for `count` grants or the deadline. Returns the waiters' positions, in the order of their tokens."""
        grants: list[list[int]] = []
        while len(grants) < count and time.monotonic() < deadline:
            time.sleep(SAMPLE_INTERVAL)
            grants += [grant for worker in self.workers for grant in worker.ask("grants")]
        return [position for _, position in sorted(grants)]


class Benchmark(NamedTuple):
    checkout: Path
    processes: int
    #: Seconds for which idle clients are measured, and their `session_ttl`.
    seconds: float
    session_ttl: float
    #: Seconds allowed for filling a queue, and again for serving it.
    limit: float

    @contextmanager
    def start(self, clients: int, session_ttl: float, usage: str = "idle") -> Iterator[Fleet]:
        script = str(Path(__file__).with_name("etcd_scale_worker.py"))
        with temporary_directory() as directory, ThreadPoolExecutor(self.processes) as pool, ExitStack() as stack:
            fleet = Fleet(Server(directory, stack), [])
            settings = {"checkout": str(self.checkout), "address": fleet.server.address, "session_ttl": session_ttl}
            started = []
            for number in range(self.processes):
                command = ["env", f"PYTHONPATH={self.checkout}", sys.executable, script]
                worker = JsonProcess(command, directory / f"worker-{number}.log")
                stack.callback(worker.stop)
                fleet.workers.append(worker)
                count = len(range(number, clients, self.processes))
                within = ANSWER_SECONDS + count
                started.append(pool.submit(worker.ask, "connect", within, count=count, usage=usage, **settings))
            for future in started:
                future.result()
            yield fleet

    def report_idle(self, clients: int, usage: str) -> None:
        with self.start(clients, self.session_ttl, usage) as fleet:
            sessions = fleet.server.sessions()
            # A new client keeps its threads and renews more often for a part of its ttl.
            time.sleep(min(self.seconds, self.session_ttl))
            before, threads = fleet.totals(), []
            while time.monotonic() < before.seconds + self.seconds or not threads:
                threads.append(sum(worker.ask("threads") for worker in fleet.workers) / clients)
                time.sleep(SAMPLE_INTERVAL)
            used = fleet.totals().since(before)
            lost = clients - len(sessions & fleet.server.sessions())
        requests, client_cpu, server_cpu = (value / used.seconds / clients for value in used[1:])
        print_row(
            f"{clients:,}, {USAGES[usage]}",
            *(f"{requests:.2f}", f"{client_cpu * 1000:.2f} ms", f"{server_cpu * 1000:.2f} ms"),
            *(f"{statistics.fmean(threads):.2f}", f"{max(threads):.2f}", lost),
        )

    def report_queue(self, waiters: int, repeat: bool) -> bool:
        """Measure hand-overs. With `repeat` the queue keeps its length; otherwise each waiter is served once.
        Returns whether the waiters were served in order, and without `repeat` whether all were served."""
        case = f"{waiters:,}, {'each queues again' if repeat else 'each served once'}"
        with self.start(waiters, WAITER_SESSION_TTL) as fleet:
            fleet.workers[0].ask("take", name=LOCK)
            queued = fleet.fill_queue(waiters, repeat, time.monotonic() + self.limit)
            if queued < waiters:
                print_row(case, f"only {queued:,} queued in {self.limit:g} s", *["-"] * 4)
                return False
            before = fleet.totals()
            fleet.workers[0].ask("release")
            served = fleet.collect_grants(HAND_OVERS if repeat else waiters, time.monotonic() + self.limit)
            used = fleet.totals().since(before)
        # Workers are polled one after another, so an unfinished list may have gaps.
        first_grants = list(dict.fromkeys(served))
        in_order = bool(served) and first_grants == sorted(first_grants)
        requests, client_cpu, server_cpu = (value / (len(served) or math.nan) for value in used[1:])
        print_row(
            *(case, f"{len(served):,} in {used.seconds:.0f} s", "yes" if in_order else "no"),
            *(f"{requests:.1f}", f"{client_cpu * 1000:.1f} ms", f"{server_cpu * 1000:.1f} ms"),
        )
        return in_order and (repeat or len(served) == waiters)


def print_header(title: str, *columns: str) -> None:
    print(f"\n{title}:\n")
    print_row(*columns)
    print_row(*["---"] * len(columns))


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.etcd_scale", description=__doc__.splitlines()[0])
    parser.add_argument("--revision", help="measure this git revision instead of the working tree")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS, help="what to measure (default: all)")
    parser.add_argument("--processes", type=int, default=4, help="number of client processes (default: 4)")
    parser.add_argument("--few", type=int, default=40, help="number of clients in 'idle' (default: 40)")
    parser.add_argument("--many", type=int, default=1000, help="clients in 'many' and 'queue' (default: 1000)")
    parser.add_argument(
        "--waiters", type=int, nargs="+", default=[10, 200], help="queue lengths in 'hand-over' (default: 10 200)"
    )
    parser.add_argument("--seconds", type=float, default=30.0, help="duration of each idle measurement (default: 30)")
    parser.add_argument("--session-ttl", type=float, default=10.0, help="TTL in 'idle' and 'many' (default: 10)")
    parser.add_argument(
        "--limit",
        type=float,
        default=300.0,
        help="seconds allowed to fill a queue, and again to serve it (default: 300)",
    )
    arguments = parser.parse_args()
    if not 0 < arguments.processes <= min(arguments.few, arguments.many, *arguments.waiters):
        parser.error("--processes must be at least 1, and at most the smallest number of clients")
    if min(arguments.seconds, arguments.session_ttl, arguments.limit) <= 0:
        parser.error("durations must be positive")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    if not shutil.which("etcd"):
        sys.exit("Cannot find etcd on the PATH. Install it, for example with apt-get install etcd-server.")
    # The server and the workers inherit the limit.
    most_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    idle = [(arguments.few, usage) for usage in USAGES if "idle" in arguments.parts]
    idle += [(arguments.many, "idle")] if "many" in arguments.parts else []
    queues = [(waiters, True) for waiters in arguments.waiters if "hand-over" in arguments.parts]
    queues += [(arguments.many, False)] if "queue" in arguments.parts else []
    with temporary_directory() as directory:
        checkout = export(arguments.revision, directory) if arguments.revision else ROOT
        benchmark = Benchmark(checkout, arguments.processes, arguments.seconds, arguments.session_ttl, arguments.limit)
        costs = "requests", "client CPU", "etcd CPU"
        if idle:
            print_header("Per client and second", "clients", *costs, "threads, mean", "peak", "sessions lost in total")
        for clients, usage in idle:
            benchmark.report_idle(clients, usage)
        if queues:
            print_header("Per hand-over of one lock", "waiters", "hand-overs", "in order", *costs)
        passed = [benchmark.report_queue(waiters, repeat) for waiters, repeat in queues]
    return int(not all(passed))


if __name__ == "__main__":
    sys.exit(main())
