"""`python -m benchmarks.watched`: what do metrics cost, to count them and to have them fetched?

One group, each member in the process of an application that shows its metrics. Load is measured in turns, while nobody
fetches them and while somebody does, so that whatever else the machine does hits both alike. What must not live here:
how load is made (`benchmarks.load`).
"""

from __future__ import annotations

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
from benchmarks.processes import Failed, Ports, temporary_directory
from benchmarks.systems import Terms
from benchmarks.systems.embedded_coord import Coord
from coord.cli.load import Result
from coord.engine.counters import Counters

#: What the background thread does whenever there is something to count.
COUNTS = {"a counter": "counters.iterations += 1", "a histogram": "counters.fsync.add(0.002)"}
#: How often each is done for one figure, of which the least counts: whatever else happens only adds.
_TIMES, _REPEATS = 200_000, 10
#: Processor time is told in hundredths of a second.
_PAGES = 500
_ANSWER_SECONDS = 10.0


class WatchedCoord(Coord):
    """Each member's process shows its metrics on a port."""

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
    """Fetches what a port shows, so many times a second, or as often as it answers."""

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
    """What it takes, the loop round it included."""
    timer = timeit.Timer(statement, timer=time.process_time, globals={"counters": Counters()})
    return min(timer.repeat(_REPEATS, _TIMES)) / _TIMES * 1e9


def milliseconds(group: WatchedCoord) -> float:
    """Of processor time that a member takes to answer once, while it has nothing else to do."""
    member, port = next(iter(group.metrics.items()))
    before = group.running[member].processor()
    for _ in range(_PAGES):
        fetch(port)
    after = group.running[member].processor()
    if before is None or after is None:
        raise Failed("no /proc")
    return (after - before) / _PAGES * 1000


def measure(group: WatchedCoord, arguments: argparse.Namespace, rate: float) -> tuple[float, float]:
    """Writes a second on the leader, and how often the metrics of each member were fetched meanwhile."""
    leader = group.leader()
    with ExitStack() as stack:
        scrapers = [stack.enter_context(Scraper(port, rate)) for port in group.metrics.values()] if rate else []
        answer = group.ask(leader, "closed loop", call="put", callers=arguments.callers, seconds=arguments.seconds)
    result = Result.from_json(answer)
    return result.rate, sum(scraper.fetched for scraper in scrapers) / len(group.metrics) / result.seconds


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.watched", description=__doc__.splitlines()[0])
    parser.add_argument("--rates", type=float, nargs="+", default=[1.0, 50.0], help="fetched so often a second; 1 50")
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--seconds", type=float, default=10.0, help="how long each load lasts; 10")
    parser.add_argument("--callers", type=int, default=16, help="that write, on the leader; 16")
    arguments = parser.parse_args()
    for what, statement in COUNTS.items():
        print(f"to add to {what}: {nanoseconds(statement):.0f} ns")
    with temporary_directory() as directory:
        group = WatchedCoord(directory, Ports())
        try:
            group.start()
            measure(group, arguments, 0.0)  # warm
            print(f"to answer who fetches them: {milliseconds(group):.1f} ms")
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
