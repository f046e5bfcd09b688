"""A scrape of a machine's clients shows every live worker, and no dead or paused worker."""

import os
import signal
import sys
import time
import urllib.request
from contextlib import closing, suppress
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry
from prometheus_client.multiprocess import MultiProcessCollector

import coord
from coord.metrics.names import CAPS
from coord.metrics.siblings import SiblingSource
from support.exposition import Page, fetch
from support.node_group import STEADY
from support.ports import free_port
from support.waiting import MAX_WAIT, until

WORKER = Path(__file__).parent / "programs/forking_client.py"


@pytest.fixture
def address():
    address = f"tcp://127.0.0.1:{free_port()}"
    with coord.Node("m", bind=address, peers={"m": address}, data_dir=None, options=STEADY, registry=None):
        yield address


@pytest.fixture
def start(harness, address):
    def start(**variables):
        worker = host.start(WORKER, forked=False, **variables)
        worker.read()
        return worker

    host = harness.host("a", COORD_ENDPOINTS=address)
    return start


@pytest.fixture(params=["SIGKILL", pytest.param("SIGSTOP", marks=pytest.mark.slow)])
def halt(request):
    def halt(worker):
        worker.send_signal(signal.Signals[request.param])
        os.waitid(os.P_PID, worker.pid, os.WEXITED | os.WSTOPPED | os.WNOWAIT)

    return halt


def age(paths, seconds):
    for path in paths:
        with suppress(FileNotFoundError):
            os.utime(path, (time.time() - seconds,) * 2)


def names(*workers):
    return {f"w-{worker.pid}" for worker in workers}


def test_multiprocess_files_lose_the_gauges_and_then_the_counters_of_a_dead_worker(start, halt, tmp_path):
    def nodes(metric):
        samples = (sample for family in registry.collect() for sample in family.samples)
        return {sample.labels["node"] for sample in samples if sample.name == metric}

    registry = CollectorRegistry()
    MultiProcessCollector(registry, str(tmp_path))
    survivor, victim = (start(PROMETHEUS_MULTIPROC_DIR=str(tmp_path)) for _ in range(2))
    until(lambda: nodes("coord_up") == names(survivor, victim), "both workers report", interval=0.1)
    victim.ask("fork a child, which must not copy the series")
    halt(victim)
    age(tmp_path.glob(f"*-{victim.pid}.*"), 60)
    until(lambda: nodes("coord_up") == names(survivor), "the gauges expire", interval=0.1)
    assert nodes("coord_hook_errors_total") == names(survivor, victim)
    age(tmp_path.iterdir(), 3600)
    until(lambda: nodes("coord_hook_errors_total") == names(survivor), "the counters expire", interval=0.1)
    assert registry.get_sample_value("own") == 7
    if victim.is_running:
        victim.resume()
        until(lambda: nodes("coord_up") == names(survivor, victim), "the worker reports again", interval=0.1)


def test_the_port_shows_all_live_workers(start, halt, tmp_path):
    def nodes():
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=MAX_WAIT) as response:
            return Page(response.read().decode(), f"w-{victim.pid}").nodes

    port = free_port()
    listener, victim = (start(COORD_METRICS=str(port), TMPDIR=str(tmp_path)) for _ in range(2))
    until(lambda: nodes() == names(listener, victim), "both workers report", interval=0.1)
    halt(victim)
    age(tmp_path.glob("*/*"), 60)
    until(lambda: nodes() == names(listener), "the series expire", interval=0.1)


@pytest.mark.skipif(sys.platform != "linux", reason="platform: needs /proc")
@pytest.mark.parametrize("halt", ["SIGKILL"], indirect=True)
def test_the_port_drops_the_gauges_of_a_killed_worker_immediately(start, halt, tmp_path):
    def scrape():
        return Page(fetch(f"http://127.0.0.1:{port}/metrics"), f"w-{victim.pid}")

    port = free_port()
    _, victim = (start(COORD_METRICS=str(port), TMPDIR=str(tmp_path)) for _ in range(2))
    until(lambda: "coord_up" in scrape() and scrape().counters, "the worker reports", interval=0.1)
    halt(victim)
    age(tmp_path.glob("coord-metrics-*/*"), -3600)  # so that the file cannot expire
    until(lambda: "coord_up" not in scrape(), "the cached response expires", interval=0.1)
    page = scrape()
    assert page.counters
    assert page.keys() == page.counters.keys()


@pytest.mark.slow
def test_a_worker_warns_if_the_shared_directory_is_not_private(address, tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with coord.from_env(endpoints=address, metrics=free_port(), registry=None):
        until(lambda: next(tmp_path.glob("coord-metrics-*"), None), "the directory exists").chmod(0o777)
        until(lambda: "is not a private directory" in caplog.text, "the warning")


@pytest.mark.slow
def test_sharing_warns_without_its_directory_and_resumes_after_a_cleanup(address, tmp_path, monkeypatch, caplog):
    temporary = tmp_path / "temporary"
    monkeypatch.setenv("TMPDIR", str(temporary))
    with coord.from_env(endpoints=address, metrics=free_port(), registry=None):
        until(lambda: "Set TMPDIR to a writable directory" in caplog.text, "the warning")
        for cleanup in "first", "second":
            temporary.mkdir()
            until(lambda: list(temporary.glob("coord-metrics-*/*")), "the worker's file")
            temporary.rename(tmp_path / cleanup)


def test_the_successor_of_a_killed_worker_does_not_overwrite_its_last_counts(start, tmp_path):
    def nodes():
        return Page(fetch(f"http://127.0.0.1:{port}/metrics"), "none").nodes

    port = free_port()
    listener, victim = (start(COORD_METRICS=str(port), TMPDIR=str(tmp_path)) for _ in range(2))
    until(lambda: nodes() == names(listener, victim), "both workers report", interval=0.1)
    victim.kill()
    age(tmp_path.glob("coord-metrics-*/*"), -3600)  # so that the file cannot expire
    successor = start(COORD_METRICS=str(port), TMPDIR=str(tmp_path))
    until(lambda: nodes() == names(listener, victim, successor), "all three report", interval=0.1)


def test_a_sibling_shares_all_series_of_many_long_names(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    labels = [os.urandom(100).hex() for _ in range(sum(CAPS.values()))]
    numbers = {(f"coord_family_{number}", label): 1.5 for label in labels for number in range(10)}
    with closing(SiblingSource("group", "writer", numbers.copy, "port")) as writer:
        writer.start()
        (sibling,) = until(SiblingSource("group", "reader", dict, "port").siblings, "the writer's file")
    assert sibling.numbers == numbers
