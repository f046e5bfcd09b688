"""Compares the latency of transactions with a git revision, by the interleaved method of `benchmarks.overhead`.

Each side is a `coord.open` worker with keys, attached to a group of one, so that no network hides a change.
"""

import random
import statistics
from collections import defaultdict
from pathlib import Path
from tempfile import mkdtemp

from benchmarks.__main__ import say
from benchmarks.overhead import export, format_change, interleave, print_row, start_hosts
from benchmarks.processes import ROOT, temporary_directory
from support.databases import DRIVERS, NAMES, Postgres, make_sqlite

#: A driver, and whether the transaction also writes a key. Without a key it ends in a plain commit of the database.
CASES = {**{driver: (driver, True) for driver in DRIVERS}, "psycopg, plain commit": ("psycopg", False)}
#: "block" also counts `enlist` and one INSERT.
PARTS = ("commit", "block")
SECONDS = 0.7


def compare(revision, pairs):
    samples = defaultdict(list)
    with temporary_directory() as directory:
        checkouts = [export(revision, directory), ROOT]
        for number in range(pairs):
            say(f"pair {number + 1} of {pairs}")
            for workload, costs in _measure_pair(checkouts, directory):
                samples[workload].append(costs)
    print(f"Change of the median from {revision}, with 95 % confidence intervals over {pairs} pairs of processes:\n")
    print_row("transaction", *(f"{part}, {column}" for part in PARTS for column in ("baseline", "change")))
    print_row(*["---"] * (1 + 2 * len(PARTS)))
    for case in CASES:
        print_row(case, *(cell for part in PARTS for cell in _format(samples[case, part])))


def _measure_pair(checkouts, directory):
    script = Path(__file__).with_name("latency_worker.py")
    with Postgres(fsync="on") as postgres, start_hosts(checkouts, directory, workers=2, script=script) as hosts:
        sides = [host.workers[::-1] for host in hosts]
        names = random.sample(NAMES, len(sides))
        for case, (driver, writes_key) in CASES.items():
            for side, name in zip(sides, names, strict=True):
                where = (make_sqlite(mkdtemp(dir=directory)), "one") if driver == "sqlite" else (postgres.port, name)
                side[0].ask("use", driver=driver, where=where, writes_key=writes_key)
            for part in PARTS:
                yield (case, part), interleave(sides, part, SECONDS)


def _format(samples):
    baseline = statistics.median(old.median for old, _ in samples)
    return f"{baseline * 1000:.2f} ms", format_change([new.median / old.median for old, new in samples])
