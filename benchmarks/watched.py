"""`python -m benchmarks.watched`: measure the cost of updating and scraping metrics.

Each member of one group runs in an application process that serves its metrics. Rounds with and without scraping are
interleaved, so that other load on the machine affects both equally.
"""

import argparse
import socket
import statistics
import sys
import threading
import time
import timeit
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from benchmarks.__main__ import say
from benchmarks.calls import from_json
from benchmarks.processes import Failed, Ports, temporary_directory
from benchmarks.systems import Terms
from benchmarks.systems.embedded_coord import Coord
from coord._client.counters import Counters

#: The statements with which the background thread updates a metric.
COUNTS = {"a counter": "counters.iterations += 1", "a histogram": "counters.fsync.add(0.002)"}
#: Executions per timing, and the number of timings. The fastest timing is used, because noise only adds time.
_TIMES, _REPEATS = 200_000, 10
#: The number of scrapes over which CPU time is averaged.
_PAGES = 500
_ANSWER_SECONDS = 10.0


class WatchedCoord(Coord):
    """A group in which each member serves its metrics on a port."""

    def __init__(self, directory: Path, ports: Ports) -> None:
        super().__init__(directory, ports, Terms())
        self.metrics = {member: ports.take() for member in self.members}

    def settings(self, member: str) -> dict[str, Any]:
        return {**super().settings(member), "metrics": self.metrics[member]}


def fetch(port: int) -> None:
    with socket.create_connection(("127.0.0.1", port), _ANSWER_SECONDS) as connection:
        connection.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
        while connection.recv(1 << 16):
            pass


class Scraper:
    """Scrapes a port `rate` times per second, or as fast as the server responds if that is slower."""

    def __init__(self, port: int, rate: float) -> None:
        self.fetched = 0
        self._port, self._every = port, 1 / rate
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Scraper:
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._done.set()
        self._thread.join()

    def _run(self) -> None:
        due = time.monotonic()
        while not self._done.wait(max(0.0, due - time.monotonic())):
            due = max(due + self._every, time.monotonic())
            fetch(self._port)
            self.fetched += 1


def nanoseconds(statement: str) -> float:
    """Return the CPU time of one execution of `statement`, including the loop overhead."""
    timer = timeit.Timer(statement, timer=time.process_time, globals={"counters": Counters()})
    return min(timer.repeat(_REPEATS, _TIMES)) / _TIMES * 1e9


def milliseconds(group: WatchedCoord) -> float:
    """Return the CPU time that an idle member needs to serve one scrape."""
    member, port = next(iter(group.metrics.items()))
    before = group.running[member].processor()
    for _ in range(_PAGES):
        fetch(port)
    after = group.running[member].processor()
    if before is None or after is None:
        raise Failed("Cannot read the member's CPU time. This benchmark requires Linux.")
    return (after - before) / _PAGES * 1000


def measure(group: WatchedCoord, arguments: argparse.Namespace, rate: float) -> tuple[float, float]:
    """Return the writes per second on the leader, and the scrapes per second that each member served meanwhile."""
    leader = group.leader()
    with ExitStack() as stack:
        scrapers = [stack.enter_context(Scraper(port, rate)) for port in group.metrics.values()] if rate else []
        answer = group.ask(leader, "closed loop", call="put", callers=arguments.callers, seconds=arguments.seconds)
    result = from_json(answer)
    return result.rate, sum(scraper.fetched for scraper in scrapers) / len(group.metrics) / result.seconds


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.watched", description=__doc__.splitlines()[0])
    parser.add_argument(
        "--rates", type=float, nargs="+", default=[1.0, 50.0], help="scrapes per second (default: 1 50)"
    )
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--seconds", type=float, default=10.0, help="duration of each measurement (default: 10)")
    parser.add_argument("--callers", type=int, default=16, help="number of writers on the leader (default: 16)")
    arguments = parser.parse_args()
    for what, statement in COUNTS.items():
        print(f"to add to {what}: {nanoseconds(statement):.0f} ns")
    with temporary_directory() as directory:
        group = WatchedCoord(directory, Ports())
        try:
            group.start()
            measure(group, arguments, 0.0)  # warm-up
            print(f"to serve one scrape: {milliseconds(group):.1f} ms")
            for rate in arguments.rates:
                changes = []
                for _ in range(arguments.rounds):
                    alone, _ = measure(group, arguments, 0.0)
                    watched, fetched = measure(group, arguments, rate)
                    changes.append(100 * (watched / alone - 1))
                    say(f"{alone:,.0f} writes a second; {watched:,.0f} while fetched {fetched:.1f} times a second")
                least, middle, most = min(changes), statistics.median(changes), max(changes)
                print(f"fetched {rate:g} times a second: {middle:+.1f} % writes ({least:+.1f} to {most:+.1f})")
        finally:
            group.stop()
    return 0


if __name__ == "__main__":
    sys.exit(main())
