"""The metrics, the status report and async reads, which all use the process's copy of the state."""

import asyncio
import json
import math
import os
import subprocess
import sys
from contextlib import closing
from unittest import mock
from urllib.request import urlopen

import pytest
from prometheus_client import CollectorRegistry, generate_latest

import coord
import coord.aio
from coord._backends.postgres.monitoring import PostgresReader
from coord._features.calls.caller import caller_of
from support.exposition import Page, await_values
from support.ports import free_port
from support.tcp_proxy import TcpProxy
from support.waiting import MAX_WAIT, until


@pytest.fixture
def proxy(postgres):
    with closing(TcpProxy(postgres.port)) as proxy:
        yield proxy


def through(proxy):
    return f"postgresql://app@127.0.0.1:{proxy.port}/one"


def disconnect(proxy, client):
    proxy.target = None
    proxy.reset()
    until(lambda: client.health().why_not_ready(), "the disconnection")


def test_a_process_reports_the_work_of_the_others(connect):
    registry, port, worker = CollectorRegistry(), free_port(), connect(name="worker")
    connect(name="observer", registry=registry, metrics=port)
    job = worker.once("bill", key="monday")(lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        job()
    job.pause()
    worker.schedule("yearly", "0 0 1 1 *")(lambda: None)
    worker.shards("mail", count=3).on_assigned(lambda shard: shard.stopping.wait())
    worker.election("boss").volunteer()
    with worker.lock("printer"):
        await_values(
            lambda: Page(generate_latest(registry).decode()),
            {
                "coord_job_consecutive_failures{name=bill}": 1,
                "coord_job_paused_seconds{name=bill}": lambda seconds: seconds >= 0,
                "coord_schedule_overdue_seconds{name=yearly}": 0,
                "coord_election_has_leader{name=boss}": 1,
                "coord_shards_items": 3,
                "coord_shards_unowned": 0,
                "coord_sessions": 2,
            },
        )

        def lists_everything():
            with urlopen(f"http://127.0.0.1:{port}/report.json", timeout=MAX_WAIT) as response:
                report = json.load(response)
            wanted = {"jobs": "bill", "pauses": "bill", "schedules": "yearly", "shards": "mail"}
            wanted |= {"elections": "boss", "locks": "printer"}
            return all(name in [row["name"] for row in report.get(kind, ())] for kind, name in wanted.items())

        until(lists_everything, "the complete report")


def test_an_outdated_copy_is_marked(connect, proxy, postgres):
    registry = CollectorRegistry()
    client = connect(through(proxy), registry=registry)
    health = client.health()

    def expect(connected):
        await_values(lambda: Page(generate_latest(registry).decode()), {"coord_raft_has_leader": connected})
        until(lambda: bool(json.loads(health.report())["problem"]) != connected, "the report")

    expect(connected=True)
    disconnect(proxy, client)
    expect(connected=False)
    assert json.loads(health.report())["node"] == client.name, "the last report is still shown"
    proxy.target = postgres.port
    expect(connected=True)


def test_a_process_that_cannot_renew_its_lease_reports_no_leader(connect):
    client = connect()
    client.election("boss").volunteer()
    caller = caller_of(client)
    loop = caller.loop
    reader = PostgresReader(caller, loop)
    until(lambda: reader.read().led, "the election")
    reader._loop = mock.Mock(engine=loop.engine, wall_clock=loop.wall_clock, clock=lambda: loop.clock() + 3600)
    for can_send, write_error, has_leader in (True, "", True), (False, "", False), (True, "disk full", False):
        reader._engine = mock.Mock(can_send=can_send, write_error=write_error)
        assert bool(reader.read().led) == has_leader


_PREFORK = """
import os, sys
import coord
from prometheus_client import CollectorRegistry, multiprocess, start_http_server

here = coord.from_env(name="web")
job = here.once("bill", key=lambda: str(os.getpid()))(lambda: None)
here.config["k"] = 1
for _ in range(2):
    if not os.fork():
        while job.run().outcome != "ran":
            pass
        sys.stdin.read()
        sys.exit()
multiprocess.MultiProcessCollector(registry := CollectorRegistry())
start_http_server(int(sys.argv[1]), "127.0.0.1", registry)
print(flush=True)
os.wait(), os.wait()
"""


def test_forked_workers_export_the_state_in_multiprocess_mode(url, group, tmp_path):
    port = free_port()
    variables = {"COORD_ENDPOINTS": url, "COORD_GROUP": group, "PROMETHEUS_MULTIPROC_DIR": str(tmp_path)}
    command = [sys.executable, "-c", _PREFORK, str(port)]

    def is_complete():
        with urlopen(f"http://127.0.0.1:{port}/metrics", timeout=MAX_WAIT) as response:
            lines = response.read().decode().splitlines()
        successes = [line for line in lines if line.startswith("coord_job_last_success_timestamp_seconds{")]
        return sum(float(line.split()[-1]) > 0 for line in successes) == 3

    with subprocess.Popen(command, env=os.environ | variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as master:
        assert master.stdout.readline()
        until(is_complete, "the last success from the master and both workers")
    assert master.returncode == 0


def test_async_reads_do_not_block_the_event_loop_while_the_database_is_away(connect, proxy, postgres, monkeypatch):
    client = connect(through(proxy), options=coord.Options(default_timeout=MAX_WAIT, session_ttl=MAX_WAIT))
    client.config["k"] = 1
    hold = client.lock("lock").acquire()

    async def main():
        here = coord.aio.Coordinator(client)
        assert await here.config.get("k") == 1
        disconnect(proxy, client)
        with monkeypatch.context() as patch:
            patch.setattr("coord.aio.bridge.Bridge.submit", lambda *arguments: pytest.fail("a thread was used"))
            assert await here.config.get("k", max_age=math.inf) == 1
        reads = asyncio.gather(
            here.config.get("k", linearizable=True),
            here.lock("lock").locked(),
            here.check_sequencer(hold.sequencer),
            here.lock("lock").describe(),
        )
        engine = caller_of(client).running_loop().engine
        # Only the event loop restores the connection, so a read that blocked it would time out.
        await asyncio.to_thread(until, lambda: len(engine._composer.reads) >= 4, "the reads to wait")
        proxy.target = postgres.port
        assert (await reads)[:3] == [1, True, True]

    asyncio.run(main())
