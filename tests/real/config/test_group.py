"""The config map in a group of three: what each member reads, and which errors callers get during a partition."""

import math
import threading
from collections.abc import Callable
from typing import Any

import pytest

import coord
from coord._platform.clock import clock
from support.node_group import QUICK, Group, PartitionableNode, converged
from support.waiting import MAX_WAIT, until


def test_every_member_reads_its_own_writes_immediately(three: Group) -> None:
    three.leader()
    for number in range(10):
        for name, node in three.nodes.items():
            revision = node.config.put(name, number)
            entry = node.config.entry(name, max_age=math.inf)
            assert (entry.value, entry.revision) == (number, revision)
            assert node.config[name] == number
            assert node.config.revision >= revision
    converged(*three.nodes.values())


def test_local_reads_are_monotonic(three: Group, leader: PartitionableNode) -> None:
    reader = three.followers()[0].config
    stop, went_back = threading.Event(), []

    def read() -> None:
        newest = revision = -1
        while not stop.is_set():
            entry = reader.entry("k", max_age=math.inf)
            value, now = (entry.value, entry.revision) if entry else (0, 0)
            if value < newest or now < revision:
                went_back.append((newest, value, revision, now))
            newest, revision = value, now

    thread = threading.Thread(target=read)
    thread.start()
    for number in range(60):
        leader.config["k"] = number
    stop.set()
    thread.join()
    assert went_back == []


def test_a_linearizable_read_sees_what_others_completed(three: Group) -> None:
    three.leader()
    nodes = list(three.nodes.values())
    for number in range(30):
        nodes[number % 3].config["k"] = number
        assert nodes[(number + 1) % 3].config.get("k", linearizable=True) == number
        entry = nodes[(number + 2) % 3].config.entry("k", linearizable=True)
        assert entry is not None and entry.value == number


def test_min_revision_waits_for_another_members_write(three: Group, leader: PartitionableNode) -> None:
    reader = three.followers()[0].config
    for number in range(20):
        revision = leader.config.put("k", number)
        assert reader.get("k", min_revision=revision) == number


def test_update_from_every_member_loses_nothing(three: Group) -> None:
    three.leader()

    def work(node: coord.Node) -> None:
        for _ in range(15):
            node.config.update("count", lambda count: count + 1, default=0)

    threads = [threading.Thread(target=work, args=(node,)) for node in three.nodes.values()]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert leader_value(three, "count") == 45


def leader_value(group: Group, key: str) -> Any:
    return group.leader().config.get(key, linearizable=True)


def test_pop_finds_what_another_member_just_wrote(three: Group, leader: PartitionableNode) -> None:
    follower = three.followers()[0]
    for number in range(10):
        leader.config["k"] = number
        assert follower.config.pop("k") == number


def test_ephemeral_keys_belong_to_one_member(three: Group) -> None:
    three.leader()
    a, b = three.nodes["a"].config, three.nodes["b"].config
    a.put("owned", 1, ephemeral=True)
    entry = b.entry("owned", linearizable=True)
    assert entry is not None and entry.session == three.nodes["a"].session_id
    with pytest.raises(coord.Conflict, match="another live session"):
        b["owned"] = 2
    t = b.transaction()
    t.put("fine", 1)
    t.put("owned", 2)
    with pytest.raises(coord.Conflict, match="another live session"):
        t.commit()
    calls: list[int] = []
    with pytest.raises(coord.Conflict, match="another live session"):
        b.update("owned", calls.append)
    assert calls == [1], "update retried although the key belongs to another session"
    assert b.setdefault("owned", 5) == 1
    assert "fine" not in b
    assert b.delete("owned") is True
    b["owned"] = 3
    assert a.get("owned", linearizable=True) == 3


def test_ephemeral_keys_are_deleted_when_their_member_stops(three: Group) -> None:
    other = three.followers()[0]
    stopped = three.followers()[1]
    stopped.config.put("owned", 1, ephemeral=True)
    stopped.config["plain"] = 1
    with other.config.watch("owned") as watch:
        assert next(watch).kind == "put"
        three.stop(stopped.name)
        # The stop closed the session, so the key does not wait for the session's TTL.
        assert other.config.get("owned", linearizable=True) is None
        assert next(watch).kind == "delete"
    assert other.config["plain"] == 1
    sessions = other._caller.running_loop().engine.machine.session_ttls().values()
    assert sorted(owner for owner, _ in sessions) == sorted(three.nodes), "the stopped member left a session behind"


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_writes_apply_exactly_once_after_a_partition_longer_than_the_session_ttl(three: Group) -> None:
    other, cut = three.followers()
    cut.config.put("owned", 1, ephemeral=True)
    cut.config["count"] = 0
    assert other.config.get("owned", linearizable=True) == 1
    session = cut.session_id
    cut.cut_off()
    # This write is in flight when the session expires, and must not be applied twice.
    waiting = cut.config.put_async("waiting", 1)
    until(lambda: other.config.get("owned") is None, "the end of the session")
    assert cut.config.get("owned", max_age=math.inf) == 1, "the partitioned member no longer has the key"
    cut.reconnect()
    assert cut.config.update("count", lambda count: count + 1) == 1
    assert waiting.exception(MAX_WAIT) is None
    assert cut.config.get("owned", linearizable=True) is None
    assert cut.session_id not in (0, session)
    for number in range(2, 30):
        cut.config.update("count", lambda count: count + 1)
        assert leader_value(three, "count") == number
    entry = other.config.entry("waiting", linearizable=True)
    assert entry is not None and entry.version == 1
    converged(*three.nodes.values())


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_a_member_whose_session_opened_and_expired_during_a_partition_writes_again(
    three: Group, leader: PartitionableNode
) -> None:
    """The member receives the entries that open and expire its session together."""
    other, cut = three.followers()
    until(lambda: cut.session_id, "a session")
    first = cut.session_id
    # It can send but not receive, so it does not learn that its new session was opened.
    loop = cut._caller.running_loop()
    replica = loop.engine
    cut.network.deaf = True

    def reopen() -> int:
        replica.own.renew("expired")
        return replica.numbering.session

    session: int = loop.call(reopen, MAX_WAIT)
    assert session != first
    machine = leader._caller.running_loop().engine.machine
    if until(lambda: machine.has_session(session) or cut.status().leader is None, "the new session to be opened"):
        cut.network.mute = True
    until(lambda: not machine.has_session(session), "the end of the session")
    for number in range(5):
        other.config["k"] = number
    cut.reconnect()
    cut.config["k"] = "from the one that was cut off"
    assert other.config.get("k", linearizable=True) == "from the one that was cut off"


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_without_a_quorum_only_reads_with_max_age_succeed(three: Group) -> None:
    lone = three.followers()[0]
    lone.config["k"] = 1
    three.stop(*[name for name in three.nodes if name != lone.name])
    until(lambda: lone.status().leader is None, "the member to notice the loss of its leader")
    assert lone.config.get("k", max_age=math.inf) == 1
    assert lone.config.items(max_age=math.inf) == [("k", 1)]
    assert lone.status().quorum_ok is False
    cases: list[Callable[[], Any]] = [
        lambda: lone.config.put("k", 2, timeout=0.2),
        lambda: lone.config.delete("k", timeout=0.2),
        lambda: lone.config.compare_and_set("k", 2, revision=coord.ABSENT, timeout=0.2),
        lambda: lone.config.get("k", timeout=0.2),
        lambda: lone.config.get("k", linearizable=True, timeout=0.2),
        lambda: lone.config.update("k", lambda value: value + 1, timeout=0.2),
        lambda: lone.config.transaction(timeout=0.2).commit(),
    ]
    for call in cases:
        started = clock()
        with pytest.raises(coord.Unavailable, match="there is no response from") as caught:
            call()
        assert clock() - started > 0.15
        assert isinstance(caught.value, TimeoutError)
        assert caught.value.leader is None
    error = lone.config.put_async("k", 3, timeout=0.2).exception(MAX_WAIT)
    assert isinstance(error, coord.Unavailable)
    until(lambda: lone.config.age() > 0.3, "the data to age")
    with pytest.raises(coord.TooStale):
        lone.config.get("k", max_age=0.2)
    assert lone.config.get("k", max_age=1e6) == 1


def test_a_write_that_raised_unavailable_has_no_effect(make_group: Callable[..., Group]) -> None:
    """A write that raised `Unavailable` is never applied, even after the quorum returns."""
    group = make_group(durable=True, expect=2, options=QUICK)
    group.start("a", "b")
    group.leader()
    a = group.nodes["a"]
    a.config["k"] = 0
    group.stop("b")
    until(lambda: a.status().leader is None, "a to notice the loss of its majority")
    for number in range(1, 6):
        with pytest.raises(coord.Unavailable):
            a.config.put("k", number, timeout=0.05)
    futures = [a.config.put_async("k", number, timeout=0.05) for number in range(6, 9)]
    assert [type(future.exception(MAX_WAIT)) for future in futures] == [coord.Unavailable] * 3
    group.start("b", "c")
    group.leader()
    a.config["after"] = 1
    entry = group.nodes["c"].config.entry("k", linearizable=True)
    assert entry is not None and (entry.value, entry.version) == (0, 1)


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_a_write_with_an_unknown_outcome_may_be_applied(three: Group, leader: PartitionableNode) -> None:
    """The followers have the write, but the leader does not receive their acknowledgements."""
    followers = three.followers()
    leader.config["k"] = 0
    leader.network.deaf = True
    with pytest.raises(coord.OutcomeUnknown) as caught:
        leader.config.put("k", 1, timeout=1.0)
    assert isinstance(caught.value, TimeoutError)
    entry = until(lambda: has_version(followers[0], 2), "the write")
    assert entry.value == 1
    leader.reconnect()
    three.leader()
    again = leader.config.entry("k", linearizable=True)
    assert again is not None and (again.value, again.version) == (1, 2)


def has_version(node: coord.Node, version: int) -> coord.Entry | None:
    entry = node.config.entry("k")
    return entry if entry is not None and entry.version >= version else None


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_a_write_with_an_unknown_outcome_may_be_discarded(three: Group, leader: PartitionableNode) -> None:
    """Only the leader has the write, and the next leader discards it. After the timeout, it is not sent again."""
    followers = three.followers()
    leader.config["k"] = 0
    leader.cut_off()
    with pytest.raises(coord.OutcomeUnknown):
        leader.config.put("k", 1, timeout=1.0)
    three.leader(among=[node.name for node in followers])
    followers[0].config["other"] = 1
    leader.reconnect()
    leader.config["last"] = 1
    entry = leader.config.entry("k", linearizable=True)
    assert entry is not None and (entry.value, entry.version) == (0, 1)
    converged(*three.nodes.values())


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_a_write_in_flight_survives_a_change_of_leader(three: Group, leader: PartitionableNode) -> None:
    """A write to a partitioned leader is applied exactly once under the next leader."""
    followers = three.followers()
    leader.config["k"] = 0
    leader.cut_off()
    waiting = [leader.config.put_async("k", number) for number in range(1, 4)]
    theirs = followers[0].config.put_async("theirs", 1)
    three.leader(among=[node.name for node in followers])
    assert theirs.exception(MAX_WAIT) is None
    leader.reconnect()
    revisions = [future.result(MAX_WAIT) for future in waiting]
    assert revisions == sorted(revisions), "the writes were reordered"
    entry = leader.config.entry("k", linearizable=True)
    assert entry is not None and (entry.value, entry.version) == (3, 4)


def test_writes_are_exactly_once_and_in_order_while_leadership_moves(three: Group) -> None:
    """Every member writes increasing numbers to its own key, while the leadership is transferred five times."""
    three.leader()
    stop, counts, failed = threading.Event(), dict.fromkeys(three.nodes, 0), []

    def work(name: str, config: coord.ConfigMap) -> None:
        try:
            while not stop.is_set():
                futures = [config.put_async(name, counts[name] + number + 1) for number in range(5)]
                revisions = [future.result(MAX_WAIT) for future in futures]
                assert revisions == sorted(set(revisions))
                counts[name] += 5
        except BaseException as error:
            failed.append(error)

    threads = [threading.Thread(target=work, args=(name, node.config)) for name, node in three.nodes.items()]
    for thread in threads:
        thread.start()
    moved = 0
    while moved < 5 and not failed:
        node = three.leader()
        try:
            node.cluster.transfer_leadership(timeout=5.0)
            moved += 1
        except coord.Unavailable:
            continue
    stop.set()
    for thread in threads:
        thread.join()
    assert failed == []
    for name, count in counts.items():
        entry = three.leader().config.entry(name, linearizable=True)
        assert entry is not None and (entry.value, entry.version) == (count, count), "a write was lost or duplicated"
    converged(*three.nodes.values())


def test_one_deadline_covers_all_steps_of_a_call(three: Group, leader: PartitionableNode) -> None:
    reader = three.followers()[0]
    started = clock()
    with pytest.raises(coord.Unavailable, match="Timed out waiting for revision"):
        reader.config.get("k", linearizable=True, min_revision=10**9, timeout=0.3)
    assert clock() - started > 0.25


def test_status_and_members_agree(three: Group, leader: PartitionableNode) -> None:
    follower = three.followers()[0]
    leader.config["k"] = 1
    follower.config.get("k", linearizable=True)
    converged(*three.nodes.values())
    mine, theirs = leader.status(), follower.status()
    assert (mine.role, theirs.role) == ("leader", "follower")
    assert mine.leader == theirs.leader == leader.name == follower.cluster.leader()
    assert mine.cluster_id == theirs.cluster_id and len(mine.cluster_id) == 32
    assert [member.name for member in leader.cluster.members()] == ["a", "b", "c"]
    until(lambda: all(m.match_index == leader.status().last_index for m in leader.status().members), "replication")
    assert all(member.alive and member.voter for member in leader.status().members)
    assert (mine.name, mine.group, mine.quorum_ok) == (leader.name, "coord", True)


def test_leadership_is_transferred_to_the_named_member(three: Group, leader: PartitionableNode) -> None:
    target = three.followers()[1]
    leader.cluster.transfer_leadership(to=target.name)
    assert three.leader() is target
    with pytest.raises(coord.Unavailable, match="not handed over"):
        leader.cluster.transfer_leadership()
    with pytest.raises(coord.Unavailable, match="not handed over"):
        target.cluster.transfer_leadership(to="nobody")
    assert three.leader() is target
