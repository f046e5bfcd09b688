"""A member's own callers, its clients, the status page and the `coord` command get the same answers to a query."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial

import pytest

import coord
from coord._backends.control.lock_listing import describe, list_locks, list_sessions
from coord._client.lock_request import LockRequest
from coord._consensus.raft.roles import PRE_CANDIDATE
from coord._features.calls.caller import caller_of
from coord._member.clients import queries as client_queries
from coord._member.replica import Replica, member_of
from coord.testing import Group
from simulated.client.reads import ReadSimulation
from simulated.client.simulation import NAMES


@pytest.fixture
def group() -> Iterator[Group]:
    with Group(members=5, virtual=True) as made:
        yield made


def replica_of(node: coord.Node) -> Replica:
    return member_of(caller_of(node).running_loop())


def listed(node: coord.Node) -> dict[str, object]:
    """Return the only row of `coord lock ls`."""
    ((lock,),) = list_locks(caller_of(node), "", 10)
    return lock


def test_the_status_page_names_roles_as_status_does(group: Group) -> None:
    learner, other = group.followers()[:2]
    group.leader().cluster.demote(learner.name)
    group.wait_converged()
    assert replica_of(learner).report.build()["role"] == learner.status().role == "learner"
    group.partition([other])
    group.wait_until(lambda: replica_of(other).core.role == PRE_CANDIDATE)
    assert replica_of(other).report.build()["role"] == other.status().role == "candidate"


def test_the_lag_is_never_negative(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    """Metrics are read on another thread, so a follower may acknowledge entries after the log's end was read."""
    leader, follower = group.leader(), group.followers()[0]
    core = replica_of(leader).core
    monkeypatch.setattr(core.leading.progress[follower.name], "match", core.log.last_index + 1)
    monkeypatch.setattr(caller_of(leader).running_loop(), "call", lambda function, timeout: function())
    assert {member.name: member.lag for member in leader.status().members}[follower.name] == 0
    monkeypatch.undo()


def test_a_member_reports_the_address_that_it_was_started_with() -> None:
    sim = ReadSimulation(0, [[]], rough=False)
    (reader,) = sim.readers
    assert sim.run_until(lambda: reader.client.remote.session_open, sim.timeline.now + 10)
    sim.put("key")  # The others cannot reach the new address, so the disk must record all that the client has seen.
    sim.kill("a")
    moved = "tcp://127.0.0.1:7999"
    sim.starts["a"] = replace(sim.starts["a"], peers={**sim.addresses, "a": moved})
    sim.start("a")
    sim.cut([(reader.client.name, name) for name in NAMES if name != "a"])
    assert sim.run_until(lambda: reader.client.remote.connection.member_name == "a", sim.timeline.now + 10)
    assert reader.config._caller.view.query("members").value[0][:2] == ("a", moved)
    assert sim.processes["a"].replica.report.build()["members"][0]["address"] == moved


def test_lock_ls_shows_when_the_first_slot_of_a_semaphore_is_free(group: Group) -> None:
    leader = group.leader()
    for node, delay in zip(group.followers()[:2], (20, 50), strict=True):
        node.lock("pool", permits=2, lock_delay=delay).acquire()
        group.lose_lock_now(node)
    delay = leader.lock("pool", permits=2).describe().delay
    assert 15 < delay <= 20
    assert listed(leader)["delayed_s"] == pytest.approx(delay, abs=1)


def test_lock_ls_shows_no_delay_while_a_shared_lock_is_held(group: Group) -> None:
    leader, lost = group.leader(), group.followers()[0]
    holds = [node.lock("data", shared=True, lock_delay=50).acquire() for node in (leader, lost)]
    group.lose_lock_now(lost)
    assert holds[0].held()
    assert listed(leader)["delayed_s"] == leader.lock("data").describe().delay == 0


def test_a_client_counts_waiters_that_do_not_fit_into_the_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    sim = ReadSimulation(0, [[]], rough=False)
    sim.put("key")
    (reader,) = sim.readers
    for _ in range(4):
        request = LockRequest("job", notify=lambda request: None, lost=lambda request, reason: None)
        reader.client.calls.append(partial(reader.client.remote.requests.acquire, request))
    reader.client.schedule_iteration()
    sim.run(3)
    monkeypatch.setattr(client_queries, "ROWS_MAX", 2)
    facts = reader.config._caller.view.lock("job")
    assert len(facts.queue) == 2
    assert describe("job", facts)["waiting"] == 3


def test_session_ls_waits_until_an_empty_member_has_data() -> None:
    with Group(virtual=True) as group:
        group.partition(["c"])
        group["a"].lock("job").acquire()
        group.kill("c")
        group.restart("c")
        group.after(1.0, group.heal)
        assert ["job"] in [session["locks"] for session in list_sessions(caller_of(group["c"]), 30)]
