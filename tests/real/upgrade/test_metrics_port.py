"""During an upgrade and a rollback, a machine's metrics port shows the workers of both releases.

If the port omitted the worker that leads, `CoordElectionNoLeader` could fire.
"""

from contextlib import closing
from pathlib import Path

import pytest

import coord
from coord.metrics.siblings import SiblingSource
from support.exposition import Page, fetch
from support.node_group import STEADY
from support.ports import free_port
from support.releases import PREVIOUS, unpack
from support.waiting import until

WORKER = Path(__file__).parent / "programs/metered_worker.py"


def client_host(harness, port):
    address = f"tcp://127.0.0.1:{free_port()}"
    harness.enter_context(
        coord.Node("m", bind=address, peers={"m": address}, data_dir=None, options=STEADY, registry=None)
    )
    return harness.host("a", COORD_ENDPOINTS=address, COORD_METRICS=port)


def start(host, release):
    worker = host.start(WORKER, release=release)
    assert Path(worker.read()).parents[1] == (release or Path(coord.__file__).parents[1])
    return worker


def await_totals(port, holds):
    """Wait until the port shows one leader, and `holds` finished holds of the lock."""

    def totals():
        text = fetch(f"http://127.0.0.1:{port}/metrics")
        nodes = Page(text, node="none").nodes
        keys = "coord_election_is_leader{name=beat}", "coord_named_lock_hold_seconds_count{name=report}"
        return [sum(Page(text, node).get(key, 0) for node in nodes) for key in keys]

    until(lambda: totals() == [1, holds], "the metrics of all workers", interval=0.2)


@pytest.mark.parametrize("has_data_dir", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_the_port_shows_the_workers_of_both_releases(harness, has_data_dir, tmp_path_factory):
    previous, port = unpack(PREVIOUS, tmp_path_factory.getbasetemp()), free_port()
    host = harness.deploy("one_machine", COORD_METRICS=port)[0] if has_data_dir else client_host(harness, port)
    listener = start(host, previous)
    for count, release in enumerate((None, previous), 2):
        successor = start(host, release)
        await_totals(port, count if has_data_dir else 2)  # a client's counts end with it
        listener.wait()
        listener = successor
        await_totals(port, count if has_data_dir else 1)
    listener.wait()
    assert [worker.errors for worker in host.programs if "Traceback" in worker.errors] == []


def test_a_worker_of_the_previous_release_counts_as_serving_the_port(harness, tmp_path_factory, monkeypatch):
    previous, port = unpack(PREVIOUS, tmp_path_factory.getbasetemp()), free_port()
    host = client_host(harness, port)
    monkeypatch.setenv("TMPDIR", str(host.directory))
    monkeypatch.setattr("coord.metrics.siblings._INTERVAL_SECONDS", 0.1)
    with closing(SiblingSource("coord", "new", dict, f"tcp://127.0.0.1:{port}")) as source:
        source.is_waiting = True
        source.start()
        until(lambda: not source.is_served)
        worker = start(host, previous)
        until(lambda: source.is_served)
    worker.wait()
