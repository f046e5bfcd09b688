"""Clients, workers, commands and metrics report that a new elastic group does not grant locks yet."""

import asyncio
import json
import logging
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
from prometheus_client import CollectorRegistry, generate_latest

import coord
import coord.aio
from coord._backends.control.errors import NO_QUORUM
from coord._logs import logs
from coord.cli.main import main
from coord.metrics import dashboard
from coord.metrics.alerts import render
from support.ports import free_addresses
from support.waiting import until

NOTICE = r"grants no locks for about \d+ s more"


def start(session_ttl: float) -> Iterator[SimpleNamespace]:
    address, registry = next(free_addresses()), CollectorRegistry()
    options = coord.Options(session_ttl=session_ttl, default_timeout=60.0)
    with tempfile.TemporaryDirectory(prefix="coord") as directory:
        arguments = {"seeds": [address], "bind": address, "voters": 3, "expect": 1, "mode": "thread"}
        with coord.open("a", data_dir=directory, options=options, registry=registry, **arguments) as worker:
            until(lambda: json.loads(worker.health().report()).get("elastic", {}).get("started_empty"), "a new group")
            yield SimpleNamespace(worker=worker, address=address, directory=directory, registry=registry)


@pytest.fixture(scope="module")
def waiting() -> Iterator[SimpleNamespace]:
    """A host whose group grants no locks for five minutes, which is its `session_ttl`."""
    yield from start(300.0)


@pytest.fixture
def short_ttl() -> Iterator[SimpleNamespace]:
    yield from start(8.0)


def test_a_worker_is_ready_and_reports_why_its_lock_waits(waiting, caplog):
    worker = waiting.worker
    worker.config["key"] = 1
    until(lambda: not worker.health().why_not_ready(), "the worker is ready")
    assert worker.lock("billing").acquire(blocking=False) is None
    assert "is not granting locks yet" in worker.lock("billing").describe().why
    with pytest.raises(coord.LockTimeout, match=NOTICE), worker.lock("billing", timeout=0.1):
        pass
    assert worker.lock("billing", ttl=301).acquire(blocking=False) is None  # a TTL may exceed session_ttl
    logs.flush(60)
    assert [record.levelno for record in caplog.records if re.search(NOTICE, record.getMessage())] == [logging.WARNING]


def test_asyncio_reports_why_it_waits(waiting):
    async def check() -> None:
        async with coord.aio.connect(waiting.address, options=coord.Options(default_timeout=60.0)) as client:

            @client.once("report", key="monday")
            async def report() -> None:
                pytest.fail("the job ran without a lock")

            with pytest.raises(coord.Unavailable, match=NOTICE):
                await report()
            with pytest.raises(coord.LockTimeout, match=NOTICE):
                async with client.lock("billing", timeout=0.1):
                    pass

    asyncio.run(check())


def test_the_once_command_fails_instead_of_skipping_the_job(waiting):
    arguments = ["once", "run", "report", "monday", "--data-dir", waiting.directory, "--", "true"]
    done = subprocess.run([sys.executable, "-m", "coord", *arguments], capture_output=True, text=True, timeout=120)
    assert done.returncode == NO_QUORUM and re.search(NOTICE, done.stderr), done


def test_a_scrape_has_every_elastic_metric_of_the_alerts_and_the_dashboard(waiting):
    def value(name: str) -> float | None:
        return waiting.registry.get_sample_value(name, {"group": "coord", "node": "a"})

    until(lambda: value("coord_elastic_lock_wait_seconds"), "the member has reported")
    assert [value(name) for name in ("coord_raft_voters", "coord_elastic_voters_wanted")] == [1, 3]
    assert value("coord_elastic_started_empty_timestamp_seconds") > 1_735_689_600
    scrape = generate_latest(waiting.registry).decode()
    used = set(re.findall(r"coord_elastic_\w+", render() + dashboard.render()))
    assert used and used <= set(re.findall(r"^coord_\w+", scrape, re.MULTILINE))


def test_a_longer_session_is_refused_and_commands_adopt_the_limit(short_ttl):
    with coord.connect(short_ttl.address, options=coord.Options(default_timeout=60.0)) as client:
        with pytest.raises(coord.QuotaExceeded, match="Use session_ttl=8 or less"):
            client.config["key"] = 1
        assert "session_ttl=8" in client.health().why_not_ready()
    assert main(["put", "key", "2", "--endpoints", short_ttl.address]) == 0
    assert short_ttl.worker.config.get("key", linearizable=True) is not None
