"""A member answers queries from its own state, which is at least as new as the query requires."""

from collections.abc import Callable
from typing import Any

import pytest

from coord._consensus.machine import commands
from coord._consensus.machine.values import encode_value
from coord._consensus.wire.client_messages import (
    COMPACTED,
    LATE,
    NOT_LEADER,
    OK,
    PAGE_BYTES,
    QUERIES,
    REFUSED,
    UNSUPPORTED,
    Busy,
    QueryRequest,
    QueryResponse,
)
from coord.transports.zeromq import ZeroMQTransport
from support.node_group import QUICK, Group
from support.raw_client import RawClient
from support.waiting import MAX_WAIT, until

Maker = Callable[..., RawClient]


@pytest.fixture
def member(three: Group) -> str:
    """A follower's name."""
    return three.followers()[0].name


@pytest.fixture
def client(member: str, make_client: Maker) -> RawClient:
    return make_client().open(member)


def test_keys(client: RawClient, member: str) -> None:
    _, revision, _ = client.do(member, commands.put, "a/1", b"\x01")
    client.do(member, commands.put, "a/2", b"\x02")
    client.do(member, commands.put, "b", b"\x03")
    assert client.query(member, "get", "a/1").value == ("a/1", b"\x01", revision, revision, 1, 0, 0)
    assert client.query(member, "get", "nothing").value is None
    assert client.query(member, "count", "a/").value == 2
    assert client.query(member, "count", "").value == 3
    found, left, rows = client.query(member, "range", "a/", "", 0, True).value
    assert (found, left, [row[:2] for row in rows]) == (revision + 2, 0, [("a/1", b"\x01"), ("a/2", b"\x02")])
    assert [row[:2] for row in client.query(member, "range", "", "a/1", 0, False).value[2]] == [
        ("a/2", b""),
        ("b", b""),
    ]
    assert client.query(member, "revision").value[0] == revision + 2


def test_a_paged_range_has_one_revision_despite_concurrent_writes(client: RawClient, member: str) -> None:
    """Between pages, keys are changed, deleted and created, both before and after the reader's position."""
    for number in range(40):
        client.do(member, commands.put, f"k{number:02}", bytes(PAGE_BYTES // 12))
    rows: list[Any] = []
    after, revision, left, round_number = "", 0, 1, 0
    while left:
        revision, left, page = client.query(member, "range", "k", after, revision, True).value
        assert 0 < len(page) < 15, "the page is empty or too large for a message"
        rows += page
        after = page[-1][0]
        round_number += 1
        client.do(member, commands.put, "k39", b"changed")
        client.do(member, commands.delete, f"k{round_number:02}")
        client.do(member, commands.put, f"k{38 - round_number}", b"changed")
        client.do(member, commands.delete, f"k{30 - round_number}")
        client.do(member, commands.put, f"k{round_number + 20}x", b"new")
    assert round_number > 2
    assert [row[0] for row in rows] == [f"k{number:02}" for number in range(40)]
    assert {row[1] for row in rows} == {bytes(PAGE_BYTES // 12)}
    assert max(row[2] for row in rows) <= revision


def test_a_compacted_revision(three: Group, make_client: Maker) -> None:
    member = three.leader().name
    client = make_client().open(member)
    client.do(member, commands.put, "k", b"\x01")
    machine = three.nodes[member]._caller.running_loop().engine.machine
    three.nodes[member]._caller.running_loop().call(lambda: machine.history.reset(machine.store.revision), MAX_WAIT)
    assert client.query(member, "range", "", "", 0, True).status == OK
    client.do(member, commands.put, "k", b"\x02")
    assert client.query(member, "range", "", "", 1, True).status == COMPACTED


def test_locks(client: RawClient, member: str, make_client: Maker) -> None:
    other = make_client("other").open(member)
    _, token, _ = client.do(member, commands.acquire, "lock", False, 1, 0, True, 5, False, b"value")
    other.do(member, commands.acquire, "lock", False, 1, 3)
    time, ready, permits, holders, queue, delays, pins, waiting = client.query(member, "lock", "lock").value
    assert (ready, permits, delays, pins, waiting) == (True, 1, (), (), 1)
    used, unused = client.query(member, "lock_batch", b"lock\xffunused").value
    assert (used[2:5], unused[2:5]) == ((permits, holders, queue), (0, (), ()))
    assert client.query(member, "lock_batch", b"\xfe").status == REFUSED
    assert time > 0
    ((name, session, request, owner, shared, slot, found, delay, value, granted_at, _),) = holders
    assert (name, session, request, owner) == ("lock", client.session, 1, client.identity.name)
    assert (shared, slot, found, delay, value) == (False, 0, token, 5, b"")
    assert 0 < granted_at <= time
    assert queue[0][:6] == ("lock", other.session, 1, other.identity.name, False, 3)
    owner, found, value, since = client.query(member, "leader", "lock").value
    assert (owner, found, value) == (client.identity.name, token, b"value")
    assert since >= 0
    assert client.query(member, "leader", "nobody").value is None
    assert client.query(member, "hold", "lock", client.session, 1, token, False).value is True
    assert client.query(member, "hold", "lock", client.session, 1, token, True).value is False
    assert client.query(member, "hold", "lock", other.session, 1, token, False).value is False
    assert client.query(member, "locks", "", "").value == (("lock",), False)
    assert client.query(member, "locks", "", "lock").value == ((), False)


def test_status_and_members(three: Group, client: RawClient, member: str) -> None:
    leader = three.leader().name
    status = client.query(member, "status").value
    assert status[:2] == (member, "follower")
    assert (status[3], status[9], status[11]) == (leader, True, 1)
    members = client.query(leader_of(three, client), "members").value
    assert [(row[0], row[1], row[2], row[3]) for row in members] == [
        (name, three.peers[name], True, True) for name in "abc"
    ]
    assert all(row[7] for row in members), "an incarnation is unknown"


def leader_of(three: Group, client: RawClient) -> str:
    name = three.leader().name
    client.hello(name)
    return name


def test_a_linearizable_query_sees_earlier_writes(three: Group, client: RawClient, member: str) -> None:
    """This holds even if the client is attached to a follower that lags."""
    other = next(name for name in three.nodes if name not in (member, three.leader().name))
    for number in range(20):
        revision = three.nodes[other].config.put("k", number)
        answer = client.query(member, "get", "k", linearizable=True)
        assert answer.value[1:3] == (encode_value(number), revision)
        assert answer.index >= revision
    assert client.query(member, "confirm", linearizable=True).index >= revision


def test_the_queries_of_one_iteration_share_a_read_index(three: Group, client: RawClient, member: str) -> None:
    loop = three.nodes[member]._caller.running_loop()
    numbers: list[int] = []
    read = loop.engine.core.read

    def counting(now: float, read_id: int) -> None:
        numbers.append(read_id)
        read(now, read_id)

    def ask_many() -> None:
        """Runs on the member's thread, so that the member receives all queries in one loop iteration."""
        loop.engine.core.read = counting
        for number in range(1000, 1050):
            client.send(member, QueryRequest(number, "confirm", linearizable=True))

    loop.call(ask_many, MAX_WAIT)
    client.until(lambda: len(client.all(QueryResponse)) == 50, "all answers")
    assert {answer.status for answer in client.all(QueryResponse)} == {OK}
    assert len(numbers) <= 8, f"50 queries needed {len(numbers)} read index requests"


def test_a_query_waits_for_its_min_index(three: Group, client: RawClient, member: str) -> None:
    _, index, _ = client.do(member, commands.put, "k", b"\x01")
    client.send(member, QueryRequest(500, "get", ("k",), min_index=index + 1))
    client.poll_for(0.2)
    assert not client.all(QueryResponse), "answered too soon"
    client.do(member, commands.put, "k", b"\x02")
    answer = client.until(lambda: client.all(QueryResponse), "the answer")[0]
    assert (answer.number, answer.index, answer.value[1]) == (500, index + 1, b"\x02")
    assert client.query(member, "get", "k", min_index=index + 100, timeout_ms=100).status == LATE


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_without_a_leader_only_linearizable_queries_time_out(three: Group, client: RawClient, member: str) -> None:
    client.do(member, commands.put, "k", b"\x01")
    three.stop(*(name for name in three.nodes if name != member))
    assert client.query(member, "get", "k", linearizable=True, timeout_ms=300).status == LATE
    assert client.query(member, "get", "k").value[1] == b"\x01"
    until(lambda: client.query(member, "status").value[9] is False, "the member to report that it has no quorum")


def test_unknown_and_malformed_queries(client: RawClient, member: str) -> None:
    assert client.query(member, "the meaning of life").status == UNSUPPORTED
    for question, arguments in (("get", ()), ("get", (1,)), ("get", ("a", "b")), ("range", ("", "", -1, True))):
        answer = client.query(member, question, *arguments)
        assert (answer.status, question in answer.value) == (REFUSED, True)


def test_too_many_queries(three: Group, client: RawClient, member: str) -> None:
    most = three.options.max_client_questions
    for number in range(1000, 1000 + most + 3):
        client.send(member, QueryRequest(number, "get", ("k",), min_index=1 << 40))
    client.until(lambda: len(client.all(Busy)) == 3, "the member replies that it is busy")
    assert {busy.reason for busy in client.all(Busy)} == {QUERIES}
    assert [busy.number for busy in client.all(Busy)] == list(range(1000 + most, 1000 + most + 3))
    service = three.nodes[member]._caller.running_loop().engine.service
    assert (len(service.queries), service.shed[QUERIES]) == (most, 3)
    client.send(member, QueryRequest(1000, "get", ("k",), min_index=1 << 40))  # a duplicate does not count
    client.poll_for(0.1)
    assert len(client.all(Busy)) == 3


def test_only_the_leader_transfers_leadership(three: Group, client: RawClient, member: str) -> None:
    leader = three.leader().name
    answer = client.query(member, "transfer", "")
    assert (answer.status, answer.value) == (NOT_LEADER, leader)
    client.hello(leader)
    assert client.query(leader, "transfer", "nobody").status == REFUSED
    assert client.query(leader, "transfer", member).status == OK
    until(lambda: three.nodes[member].status().role == "leader", "the new leader leads")


def test_a_membership_change_is_forwarded(three: Group, client: RawClient, member: str) -> None:
    assert client.query(member, "change", "explode", "d", "ipc://d", 0).status == UNSUPPORTED
    answer = client.query(member, "change", "remove", "nobody", "", 0)
    assert answer.status == REFUSED, answer
    with_room = ZeroMQTransport("ipc:///tmp/never-bound")  # nothing listens at this address
    assert client.query(member, "change", "add", "d", with_room._bind.text, 1).status == OK
    until(lambda: {m.name for m in three.leader().cluster.members()} == set("abcd"), "the learner is a member")
    assert client.query(member, "change", "remove", "d", "", 0).status == OK
