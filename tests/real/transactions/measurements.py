"""Measures the latency of a commit and of its parts, interleaved, on the leader of three processes."""

import secrets
import statistics
import time
from collections import defaultdict
from contextlib import ExitStack, closing
from functools import partial

import coord
from support.databases import DRIVERS, Postgres, connect, make_sqlite, write
from support.member_processes import Group

ROUNDS = 1000


def measure(directory):
    with ExitStack() as stack:
        postgres, group = stack.enter_context(Postgres(fsync="on")), stack.push(Group(directory))
        group.start("b", "c")
        here = stack.enter_context(coord.Node("a", bind=group.peers["a"], peers=group.peers, data_dir=directory / "a"))
        here.config["ready"] = True
        if here.cluster.leader() != "a":
            stack.enter_context(coord.connect(group.peers)).cluster.transfer_leadership("a")
        print("| p50, ms | database | put | transaction | more, in puts | with its block |\n|---|--:|--:|--:|--:|--:|")
        for driver, mode in DRIVERS.items():
            place = make_sqlite(directory) if driver == "sqlite" else postgres.port
            here.transactions.register(driver, connect=partial(connect, driver, place), mode=mode)
            with closing(connect(driver, place)) as connection:
                raw, put, both, block = _medians(here, connection, driver, mode)
            print(f"| {driver} | {raw:.2f} | {put:.2f} | {both:.2f} | {(both - raw) / put:.2f} | {block:.2f} |")


def _medians(here, connection, driver, mode):
    prepares = driver != "sqlite" and mode is None

    def raw(key):
        if prepares:
            connection.tpc_begin(key)
        write(connection, key)
        return (lambda: (connection.tpc_prepare(), connection.tpc_commit())) if prepares else connection.commit

    def put(key):
        return partial(here.config.put, "last", key)

    def both(key):
        tx = here.transaction()
        write(tx.enlist(connection, name=driver, mode=mode), key)
        tx.put("last", key)
        return tx.commit

    commits, blocks = defaultdict(list), defaultdict(list)
    for _ in range(ROUNDS):
        for kind in (raw, put, both):
            entered = time.perf_counter()
            commit = kind(secrets.token_hex(8))
            started = time.perf_counter()
            commit()
            commits[kind].append(time.perf_counter() - started)
            blocks[kind].append(time.perf_counter() - entered)
    return [1000 * statistics.median(times) for times in (*commits.values(), blocks[both])]
