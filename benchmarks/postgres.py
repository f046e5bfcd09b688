"""Measure the PostgreSQL backend on a running server, beside the etcd backend and a bare lease row.

Use a scratch database. Each measurement creates a group, and the lease row has the table coord_benchmark_leases.
"""

import argparse
import itertools
import math
import multiprocessing
import os
import secrets
import socket
import statistics
import struct
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from typing import Any

import psycopg

import coord
from benchmarks.calls import READ_PAUSES, median_durations

_FORK = multiprocessing.get_context("fork")
_LEASE_ROW = "lease row"
_TAKE = """INSERT INTO coord_benchmark_leases AS lease VALUES (%s, 1, now() + '10 s') ON CONFLICT (name)
    DO UPDATE SET token = lease.token + 1, until = excluded.until WHERE lease.until < now() RETURNING token"""
_RELEASE = "UPDATE coord_benchmark_leases SET until = '-infinity' WHERE name = %s AND token = %s"
_SIZES = """SELECT (SELECT count(*) FROM coord.log WHERE group_name = %s),
    pg_total_relation_size('coord.log') + pg_total_relation_size('coord.snapshot')"""
#: Seconds allowed for all workers to start.
_START_SECONDS = 300
_FLAG = "flags/checkout"
#: Linux's `struct tcp_info`, up to its field `tcpi_bytes_received`.
_TCP_INFO = struct.Struct("128xQ")

Locker = Callable[[str], AbstractContextManager[Any]]


def _in_workers(count: int, work: Callable[[int, Callable[[], object]], Any], meanwhile: Callable[[], None] = bool):
    """Run `work(number, wait_for_all)` in `count` processes, and return the results."""
    barrier, results = _FORK.Barrier(count), _FORK.Queue()
    workers = [
        _FORK.Process(target=lambda n=n: results.put(work(n, partial(barrier.wait, _START_SECONDS))), daemon=True)
        for n in range(count)
    ]
    try:
        for worker in workers:
            worker.start()
        meanwhile()
        return [results.get(timeout=2 * _START_SECONDS) for _ in workers]
    finally:
        for worker in workers:
            worker.kill()
            worker.join()


def _locker(system: str, address: str, group: str) -> Locker:
    if system != _LEASE_ROW:
        return coord.connect(address, group=group, timeout=_START_SECONDS).lock
    execute = psycopg.connect(address, autocommit=True).execute

    @contextmanager
    def lease(name: str) -> Iterator[None]:
        while not (row := execute(_TAKE, [group + name]).fetchone()):
            time.sleep(0.01)
        yield
        execute(_RELEASE, [group + name, row[0]])

    return lease


def _pairs(lock: Locker, name: str, seconds: float, interval: float) -> list[float]:
    """Acquire and release a lock every `interval` seconds, and return the duration of each pair."""
    times, start = [], time.monotonic()
    while (began := time.monotonic()) < start + seconds:
        with lock(name):
            pass
        times.append(time.monotonic() - began)
        if (rest := began + interval - time.monotonic()) > 0:
            time.sleep(rest)
    return times


def _speed(system: str, address: str, count: int, seconds: float) -> tuple[float, float, float]:
    """Return the median milliseconds of a pair at a low rate, and the pairs per second with own locks and with one."""
    group = secrets.token_hex(4)

    def work(number: int, wait_for_all: Callable[[], object]) -> list[tuple[float, list[float], float]]:
        lock, found = _locker(system, address, group), []
        _pairs(lock, f"own-{number}", 0.05, 0.01)
        for name, step in (f"own-{number}", 0.025), (f"own-{number}", 0.0), ("common", 0.0):
            wait_for_all()
            time.sleep(number * step)
            found.append((time.monotonic(), _pairs(lock, name, seconds, count * step), time.monotonic()))
        wait_for_all()
        return found

    paced, own, common = zip(*_in_workers(count, work), strict=True)
    return 1000 * statistics.median(pair for _, pairs, _ in paced for pair in pairs), _rate(own), _rate(common)


def _rate(runs: tuple[tuple[float, list[float], float], ...]) -> float:
    """Return the pairs per second from the first start to the last end, because many workers do not start together."""
    starts, pairs, ends = zip(*runs, strict=True)
    return sum(map(len, pairs)) / (max(ends) - min(starts))


def speed(systems: dict[str, str], arguments: argparse.Namespace) -> None:
    for count in arguments.workers:
        rounds = defaultdict(list)
        for _, (system, address) in itertools.product(range(arguments.rounds), systems.items()):
            rounds[system].append(_speed(system, address, count, arguments.seconds))
        print(
            f"\n| {count} workers | pair at a low rate, p50 | pairs, own locks | pairs, one lock |\n|---|--:|--:|--:|"
        )
        for system, results in rounds.items():
            latency, own, common = map(statistics.median, zip(*results, strict=True))
            print(f"| {system} | {latency:.1f} ms | {own:,.0f}/s | {common:,.0f}/s |", flush=True)


def reads(systems: dict[str, str], arguments: argparse.Namespace) -> None:
    """One process reads one flag. The bare query has its own connection, on which psycopg prepares it."""
    print("\n| | current read | `SELECT 1` | with `max_age` |\n|---|--:|--:|--:|")
    with (
        coord.connect(arguments.postgresql, group=secrets.token_hex(4), timeout=_START_SECONDS) as here,
        psycopg.connect(arguments.postgresql, autocommit=True) as connection,
    ):
        here.config[_FLAG] = True
        cursor = connection.cursor()
        calls = [
            lambda: here.config.get(_FLAG),
            lambda: cursor.execute("SELECT 1").fetchone(),
            lambda: here.config.get(_FLAG, max_age=math.inf),
        ]
        for name, pause in READ_PAUSES.items():
            medians = median_durations(calls, arguments.rounds, arguments.seconds, pause)
            print(f"| {name} | {' | '.join(f'{1e6 * median:.1f} µs' for median in medians)} |", flush=True)


def _received_bytes() -> int:
    """Return the payload that the open TCP connections of this process have received. Linux only."""
    received = {}  # by local address, because a connection can have several file descriptors
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        # Other files and sockets raise OSError.
        with suppress(OSError), socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as copy:
            info = copy.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
            (received[copy.getsockname()],) = _TCP_INFO.unpack(info)
    return sum(received.values())


def _idle_worker(
    address: str, group: str, seconds: float, number: int, wait_for_all: Callable[[], object]
) -> list[float]:
    """Return the queries, the CPU time and the received bytes, each per second."""
    here = coord.connect(address, group=group, timeout=_START_SECONDS)
    here.on_leader(lambda leadership: (yield))
    here.schedule("report", "0 2 * * *", tz="UTC")(lambda due: None)
    wait_for_all()
    time.sleep(min(5, seconds))
    counters = here._caller.running_loop().engine.counters
    received, sent, cpu = _received_bytes(), counters.frames_sent, time.process_time()
    time.sleep(seconds)
    used = counters.frames_sent - sent, time.process_time() - cpu, _received_bytes() - received
    wait_for_all()
    return [amount / seconds for amount in used]


def idle(systems: dict[str, str], arguments: argparse.Namespace) -> None:
    """Each worker campaigns in an election and has a daily schedule."""
    print("\n| idle | workers | queries per worker | CPU per worker | traffic in 30 days |\n|---|--:|--:|--:|--:|")
    for system, count in itertools.product(sorted(systems.keys() - {_LEASE_ROW, "etcd backend"}), arguments.workers):
        results = _in_workers(count, partial(_idle_worker, systems[system], secrets.token_hex(4), arguments.idle))
        queries, cpu, received = map(statistics.mean, zip(*results, strict=True))
        gigabytes = count * received * 30 * 86_400 / 1e9
        print(f"| {system} | {count} | {queries:.2f}/s | {100 * cpu:.2f} % | {gigabytes:,.2f} GB |", flush=True)


def growth(systems: dict[str, str], arguments: argparse.Namespace) -> None:
    """Four workers make 100 pairs per second. Another connection keeps a transaction open in the second third."""
    address, group, minutes = arguments.postgresql, secrets.token_hex(4), arguments.minutes

    def work(number: int, wait_for_all: Callable[[], object]) -> int:
        return len(_pairs(_locker("coord", address, group), f"own-{number}", 60 * minutes, 0.04))

    def report() -> None:
        print("\n| minute | long transaction | rows | size of the tables |\n|--:|---|--:|--:|")
        with psycopg.connect(address, autocommit=True) as reader, psycopg.connect(address, autocommit=True) as other:
            for minute in range(minutes):
                is_open = minutes // 3 <= minute < 2 * minutes // 3
                if minute == minutes // 3:
                    other.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM coord_benchmark_leases")
                elif minute == 2 * minutes // 3:
                    other.execute("COMMIT")
                time.sleep(60)
                rows, size = reader.execute(_SIZES, [group]).fetchone()
                print(f"| {minute + 1} | {'open' * is_open} | {rows:,} | {size / 2**20:.1f} MiB |", flush=True)

    print(f"\n{sum(_in_workers(4, work, report)):,} pairs")


def main() -> None:
    parts = {part.__name__: part for part in (speed, reads, idle, growth)}
    parser = argparse.ArgumentParser(prog="python -m benchmarks.postgres", description=__doc__)
    parser.add_argument("part", choices=parts)
    parser.add_argument("--postgresql", metavar="URL", required=True)
    parser.add_argument("--pooler", metavar="URL", help="the same database behind a transaction pooler")
    parser.add_argument("--etcd", metavar="URL")
    parser.add_argument("--workers", type=int, nargs="+", default=[8])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.5, help="the duration of each measurement")
    parser.add_argument("--idle", type=float, default=30.0, help="the duration of each measurement of idle workers")
    parser.add_argument("--minutes", type=int, default=30, help="the duration of the load that measures growth")
    arguments = parser.parse_args()
    with psycopg.connect(arguments.postgresql) as connection:
        connection.execute(
            "CREATE TABLE IF NOT EXISTS coord_benchmark_leases (name text PRIMARY KEY, token bigint, until timestamptz)"
        )
    systems = {
        "PostgreSQL backend": arguments.postgresql,
        "through the pooler": arguments.pooler,
        "etcd backend": arguments.etcd,
        _LEASE_ROW: arguments.postgresql,
    }
    parts[arguments.part]({name: address for name, address in systems.items() if address}, arguments)


if __name__ == "__main__":
    main()
