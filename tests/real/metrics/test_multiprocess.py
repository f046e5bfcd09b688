"""With `PROMETHEUS_MULTIPROC_DIR`: the page that prometheus_client adds up from the files of all processes.

`tox -e lowest` runs this file on the wheel, so each test also checks that its programs import the package under test.
"""

from functools import partial
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.multiprocess import MultiProcessCollector, mark_process_dead
from prometheus_client.parser import text_string_to_metric_families

import coord
from real.metrics.host import MEMBER_UP, new_host, work_done
from support.exposition import await_values
from support.node_group import STEADY
from support.ports import free_port
from support.waiting import until

WORKER = Path(__file__).parent / "programs/counting_node.py"


def check_packages(workers):
    assert {worker.call("package_file") for worker in workers} == {coord.__file__}, "a worker imported another coord"


def test_the_aggregated_page_includes_a_node(harness, tmp_path: Path) -> None:
    def page() -> dict[str, float]:
        registry = CollectorRegistry()
        MultiProcessCollector(registry, str(tmp_path))
        text = generate_latest(registry).decode()
        samples = [sample for family in text_string_to_metric_families(text) for sample in family.samples]
        return {sample.name + sample.labels.get("le", ""): sample.value for sample in samples}

    worker = harness.host("a").start(WORKER, forked=False, PROMETHEUS_MULTIPROC_DIR=tmp_path)
    assert worker.read() == coord.__file__, "the worker imported another coord"
    assert worker.read() == "ready"
    until(lambda: page().get("coord_config_keys") == 1, "the key is on the page", interval=0.1)
    found = page()
    assert found["requests_total"] == found["coord_up"] == found["coord_raft_is_leader"] == 1
    until(lambda: page()["coord_lock_hold_seconds_count"] == 20, "all holds are counted", interval=0.1)
    assert page()["coord_lock_hold_seconds_bucket+Inf"] == 20

    assert worker.ask() == "stopped"
    found = page()
    assert "coord_up" not in found
    assert found["coord_raft_entries_applied_total"] >= 20, "counters remain"


@pytest.fixture
def shared_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    return tmp_path


@pytest.mark.parametrize(
    ("page", "mark_dead"), [("new registry", True), pytest.param("default registry", False, marks=pytest.mark.slow)]
)
def test_workers_are_counted_once_across_moves_and_restarts(shared_directory, page, mark_dead):
    pages = []

    def scrape(worker):
        pages.append(worker.scrape())
        assert pages[-1].decreases(pages[-2:][0]) == {}
        return pages[-1]

    def work_and_expect(rounds):
        for worker in host.alive:
            worker.call("work", rounds=1)
        for worker in host.alive:
            await_values(partial(scrape, worker), work_done(rounds) | MEMBER_UP)

    def kill(worker):
        pid = worker.pid
        worker.kill()
        if mark_dead:
            mark_process_dead(pid, shared_directory)

    with new_host(multiprocess_page=page) as host:
        check_packages(host.start(3))
        work_and_expect(3)
        kill(host.member())
        work_and_expect(5)
        host.member().orphan()
        work_and_expect(6)
        kill(host.member())
        check_packages(host.start(2))
        work_and_expect(8)


@pytest.mark.parametrize("page", [pytest.param("new registry", marks=pytest.mark.slow), "default registry"])
def test_each_client_is_counted_once(shared_directory, page):
    address = f"tcp://127.0.0.1:{free_port()}"
    with (
        coord.Node("m", bind=address, peers={"m": address}, data_dir=None, options=STEADY, registry=None),
        new_host() as host,
    ):
        clients = [host.start(addresses=address, name=name, multiprocess_page=page)[0] for name in "ab"]
        check_packages(clients)
        for rounds, client in enumerate(clients, start=1):
            client.call("work", rounds=rounds)
        for client in clients:
            for rounds, name in enumerate("ab", start=1):
                await_values(partial(client.scrape, name), work_done(rounds) | {"coord_raft_role{role=client}": 1})
