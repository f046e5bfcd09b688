"""Which Patroni may continue while the cluster has never had a leader."""

import math
import shutil
from concurrent.futures import ThreadPoolExecutor
from itertools import permutations

import pytest
from patroni.exceptions import PatroniFatalException

from patroni_coord import start_order
from patroni_coord.settings import read
from support.waiting import until

FILES = {"empty": ["lost+found"], "primary": ["PG_VERSION"], "replica": ["PG_VERSION", "standby.signal"]}


def fill(directory, contents):
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    for name in FILES[contents]:
        (directory / name).touch()
    return directory


@pytest.fixture(scope="module")
def mode():
    return "thread"


@pytest.fixture
def store(running, request):
    """A client of the test's cluster. The members a, b and c have not reported to any cluster."""
    store = running.client("operator", scope=request.node.name)
    yield store
    store.delete_cluster()
    store.close()


@pytest.fixture
def node(running, store, tmp_path, monkeypatch):
    monkeypatch.setattr(start_order, "_PROBE_TIMEOUT", 60)  # a slow member must not count as unreachable

    def start(name, contents):
        settings = read({"name": name, "seeds": running.seeds})
        return start_order.StartOrder(store.handle, settings, store.client_path(""), fill(tmp_path / name, contents))

    return start


@pytest.mark.parametrize(
    ("contents", "first"),
    [
        ("primary empty empty", "a"),
        ("primary replica empty", "a"),
        ("replica replica empty", "ab"),
        ("empty empty empty", "abc"),
    ],
)
def test_only_the_best_data_continues_in_every_start_order(store, node, monkeypatch, contents, first):
    monkeypatch.setattr(start_order.joining, "answers", lambda *_: True)  # saves a connection for each check
    monkeypatch.setattr(start_order, "_WITNESS_AFTER", math.inf)
    for order in permutations(zip("abc", contents.split(), strict=True)):
        store.delete_cluster()
        started = {}
        for name, data in order:
            started[name] = node(name, data)
            started[name].obstacle()
            continuing = {name for name, each in started.items() if each.obstacle() is None}
            primaries = {"a"} & started.keys() if contents.startswith("primary") else set()
            assert continuing == (set(first) if len(started) == 3 else primaries)


def test_a_replica_waits_for_a_primary_that_restarts_before_its_promotion(store, node):
    assert node("a", "primary").obstacle() is None and store.initialize(sysid="4711")
    assert node("a", "replica").obstacle() is None, "Patroni has written standby.signal"
    replica, empty = node("b", "replica"), node("c", "empty")
    assert "a has the data of a primary" in replica.obstacle() and empty.obstacle()
    assert store.take_leader()
    assert replica.obstacle() is None and empty.obstacle() is None


def test_nobody_waits_or_reports_in_a_cluster_that_has_had_a_leader(store, node):
    assert store.initialize(sysid="4711") and store.set_config_value("{}")
    assert node("b", "empty").obstacle() is None
    assert not store.handle.config.keys(store.client_path("startup/"), linearizable=True)


@pytest.mark.parametrize("leftover", ["startup", "members"])
def test_a_member_that_was_in_another_cluster_is_awaited(store, node, leftover):
    key = f"/service/trial/{leftover}/c"
    store.handle.config.put(key, "empty")
    try:
        node("a", "empty").obstacle()
        assert "member c " in (node("b", "empty").obstacle() or "b continues")
    finally:
        store.handle.config.delete(key)


def test_a_reachable_member_without_a_report_counts_as_a_witness(node, monkeypatch):
    monkeypatch.setattr(start_order, "_WITNESS_AFTER", 0.2)
    alone = node("a", "empty")
    assert "has not reported" in alone.obstacle()
    until(lambda: alone.obstacle() is None)


def test_a_member_that_stopped_before_its_report_is_awaited(running, store, node, monkeypatch):
    monkeypatch.setattr(start_order, "_WITNESS_AFTER", 0)
    monkeypatch.setattr(start_order, "_PROBE_TIMEOUT", 0.1)
    for name in "bc":
        node(name, "empty").obstacle()
    cluster, report = running.opened[0].handle.cluster, store.client_path("startup/d")
    cluster.add("d", f"tcp://{running.addresses['d']}", learner=True, timeout=60)
    try:
        waiting = node("a", "empty")
        for _ in range(2):
            assert f"coord put {report} empty" in waiting.obstacle()
        store.handle.config.put(report, "empty")
        assert waiting.obstacle() is None
    finally:
        cluster.remove("d", timeout=60)


def test_patroni_gets_its_store_only_after_the_primary_leads(running, store, tmp_path, caplog, request):
    def start(name, contents):
        postgresql = {"data_dir": str(fill(tmp_path / name, contents))}
        return running.client(name, scope=request.node.name, postgresql=postgresql)

    primary = start("a", "primary")
    with ThreadPoolExecutor() as pool:
        empty = pool.submit(start, "b", "empty")
        try:
            until(lambda: empty.done() or "a has the data of a primary" in caplog.text)
            assert not empty.done()
        finally:
            primary.take_leader()
        assert empty.result(60).get_cluster().leader.name == "a"


def test_an_unreadable_data_directory_is_not_reported_as_empty(running, tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(PatroniFatalException, match="Not a directory"):
        running.client("a", scope="unreadable", postgresql={"data_dir": str(tmp_path / "file")})
