"""The behaviour that Patroni requires of a store."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from patroni.exceptions import DCSError, PatroniFatalException

import coord
from support.waiting import until


@pytest.fixture
def one(running, request):
    return running.client("one", scope=request.node.name)


@pytest.fixture
def two(running, request):
    return running.client("two", scope=request.node.name)


def test_exactly_one_of_two_racing_patronis_leads(one, two):
    with ThreadPoolExecutor() as pool:
        for _ in range(10):
            won = list(pool.map(lambda store: store.attempt_to_acquire_leader(), (one, two)))
            assert sorted(won) == [False, True]
            winner, loser = (one, two) if won[0] else (two, one)
            cluster = loser.get_cluster()
            assert not loser.update_leader(cluster, None) and not loser.delete_leader(cluster.leader)
            assert winner.update_leader(cluster, None) and winner.delete_leader(cluster.leader)


def test_an_expired_leader_cannot_affect_its_successor(one, two):
    assert one.attempt_to_acquire_leader()
    stale, began = one.get_cluster(), time.monotonic()
    one.set_ttl(1)
    assert one.update_leader(stale, None)
    until(two.attempt_to_acquire_leader)
    assert time.monotonic() - began >= 1
    until(lambda: one._timeout() == 60)
    assert not one.update_leader(stale, None) and not one.delete_leader(stale.leader)
    assert one.get_cluster().leader.name == "two"


def test_a_leader_takes_its_key_back_if_nobody_else_has(one):
    one.take_leader()
    stale = one.get_cluster()
    one.delete_cluster()
    assert one.update_leader(stale, None) and one.get_cluster().leader.name == "one"
    assert one.update_leader(stale, None), "at another revision by now, but with its name"


def test_the_leader_key_outlives_its_patroni(one, two):
    one.attempt_to_acquire_leader()
    one.close()
    assert not two.attempt_to_acquire_leader()


def test_a_member_key_is_renewed_written_again_and_expires(one, two):
    one.touch_member({"state": "running"})
    (before,) = two.get_cluster().members
    assert one.touch_member({"state": "running"}) and two.get_cluster().members == [before]
    two.delete_cluster()
    assert one.touch_member({"state": "running"}) and two.get_cluster().members[0].state == "running"
    one.set_ttl(1)
    one.touch_member({"state": "running"})
    until(lambda: not two.get_cluster().members)


def test_every_written_field_is_read_back(one, two):
    assert one.initialize() and not two.initialize() and one.cancel_initialization() and two.initialize()
    two.initialize(False, "4711")
    one.take_leader()
    one.update_leader(one.get_cluster(), 99, {"slot": 7}, {"one": "url"})
    one.set_history_value('[[1, 2, "why"]]')
    one.manual_failover("one", "two", None)
    found = two.get_cluster()
    assert (found.initialize, found.status.last_lsn, found.status.slots) == ("4711", 99, {"slot": 7})
    assert (found.failsafe, found.history.lines, found.failover.candidate) == ({"one": "url"}, [[1, 2, "why"]], "two")


def test_versions_are_compared(one, two):
    one.set_config_value('{"ttl": 20}')
    seen = two.get_cluster().config.version
    assert one.set_config_value('{"ttl": 21}', seen) and not two.set_config_value('{"ttl": 22}', seen)
    first = one.write_sync_state("one", ["two"], 0)
    second = one.write_sync_state("one", None, 0, first.version)
    assert two.write_sync_state("two", None, 0, first.version) is None and not two.delete_sync_state(first.version)
    assert two.delete_sync_state(second.version) and one.get_cluster().sync.is_empty


def test_removing_a_cluster_keeps_one_with_the_same_prefix(running):
    short, long = (running.client("x", scope=scope, patronictl=True) for scope in ("shop", "shop2"))
    assert short.initialize(sysid="1") and long.initialize(sysid="2") and short.delete_cluster()
    assert (short.get_cluster().initialize, long.get_cluster().initialize) == (None, "2")


def test_the_coordinator_of_citus_sees_its_workers(running):
    first, worker = (running.client(f"n{n}", scope="citus", citus={"group": n, "database": "d"}) for n in (0, 1))
    assert first.attempt_to_acquire_leader() and worker.attempt_to_acquire_leader()
    assert first.get_cluster().workers[1].leader.name == "n1" and worker.get_mpp_coordinator().leader.name == "n0"


def test_changes_wake_the_loop(one, two):
    assert two.watch(None, 60), "the watch has begun"
    for change in (
        one.take_leader,
        lambda: one.write_leader_optime(5),
        lambda: one.set_config_value("{}"),
        lambda: one.delete_leader(one.get_cluster().leader),
        lambda: two.set_ttl(700),
    ):
        assert not two.watch(None, 0)
        change()
        assert two.watch(None, 60)


def test_a_closed_watch_is_restarted(running, monkeypatch):
    watches, begin = [], coord.ConfigMap.watch
    monkeypatch.setattr(coord.ConfigMap, "watch", lambda *a, **k: watches.append(begin(*a, **k)))
    store = running.client("x", scope="again")
    assert store.watch(None, 60)
    watches[-1].close()
    assert store.watch(None, 60)
    assert store.take_leader() and store.watch(None, 60)


def test_no_call_of_a_leader_waits_until_its_key_has_expired(one):
    one.set_retry_timeout(1000)
    assert one._timeout() == 1000
    one.attempt_to_acquire_leader()
    assert one._timeout() <= 600 - 1000 / 2


def test_without_a_majority_nothing_is_read_or_renewed(group):
    group.settings["mode"] = "thread"
    a, b, c = group.bootstrap()
    a.take_leader()
    cluster = a.get_cluster()
    b.close()
    c.close()
    a.set_retry_timeout(1)
    for call in (lambda: a.update_leader(cluster, 1), a.attempt_to_acquire_leader, a.get_cluster):
        with pytest.raises(DCSError):
            call()
    assert a.touch_member({}) is False and a.set_sync_state_value("{}") is False


def test_patronictl_runs_no_member_and_times_out(group, tmp_path):
    own = {"bind": group.seeds[0], "data_dir": str(tmp_path / "a")}
    with pytest.raises(PatroniFatalException, match="coord: "):
        group.client("a", own, patronictl=True, retry_timeout=1)
    assert not (tmp_path / "a").exists()


@pytest.mark.parametrize(
    ("promotions", "kept"), [(500, 500), (1000, 250), pytest.param(100_000, 250, marks=pytest.mark.slow)]
)
def test_a_long_history_keeps_its_newest_lines(one, promotions, kept):
    line = [2**44, "no recovery target specified", "2026-12-27T00:00:00.000000+00:00", "db1.example.org"]
    lines = [[timeline, *line] for timeline in range(1, promotions + 1)]
    assert one.set_history_value(json.dumps(lines, separators=(",", ":")))
    cluster = one.get_cluster()
    assert cluster.timeline == promotions + 1 and cluster.history.lines[-kept:] == lines[-kept:]


def test_the_documented_numbers_of_slots_and_members_fit(one):
    names = [f"{number:063}" for number in range(600)]  # as long as PostgreSQL allows for a slot
    members, slots = names[:100], dict.fromkeys(names, 2**63)
    failsafe = dict.fromkeys(members, f"https://{'h' * 253}:8008/patroni")
    one.write_status({"optime": 2**63, "slots": slots, "retain_slots": members})
    one.write_failsafe(failsafe)
    assert one.write_sync_state(members[0], members[1:], 0)
    cluster = one.get_cluster()
    assert (cluster.status.slots, cluster.failsafe, cluster.sync.voters) == (slots, failsafe, members[1:])


def test_an_oversized_configuration_is_refused_and_the_log_names_the_limit(one, caplog):
    assert one.set_config_value('{"ttl": 20}')
    assert not one.set_config_value(json.dumps({"postgresql": {"pg_hba": ["host all all 10.0.0.1/32 md5"] * 3000}}))
    assert "max_value_bytes=65536" in caplog.text and one.get_cluster().config.data == {"ttl": 20}
