"""How a member serves a well-behaved client: commands, replies, sessions and locks."""

from collections.abc import Callable
from itertools import pairwise

import pytest

from coord._consensus.machine import commands, replies
from coord._consensus.security.permissions import NO_PERMISSIONS
from coord._consensus.wire.client_messages import (
    ATTACHED,
    GONE,
    HELD,
    HELLO,
    OPEN,
    OTHER_GROUP,
    OVER,
    AttachResponse,
    Busy,
    Bye,
    InlineQueryRequest,
    InlineSubmit,
    LeaderUpdate,
    LockUpdate,
    QueryResponse,
    Renew,
    Renewed,
    RenewedWithAge,
    Replies,
    Submit,
    Taken,
    Welcome,
)
from coord._consensus.wire.frame import BadFrame
from coord._consensus.wire.peer_messages import Keepalive, Keepalives
from coord._consensus.wire.version import NEWEST
from support.node_group import QUICK, Group
from support.raw_client import RawClient
from support.waiting import MAX_WAIT, until

Maker = Callable[..., RawClient]


def leader_first(group: Group) -> list[str]:
    """The leader, then the others."""
    leader = group.leader().name
    return [leader, *(name for name in group.nodes if name != leader)]


def test_the_welcome_has_the_leader_members_and_settings(three: Group, make_client: Maker) -> None:
    leader = three.leader()
    client = make_client()
    replica = three.nodes["b"]._caller.running_loop().engine
    until(lambda: replica.core.membership.protocol == NEWEST, "the newest cluster protocol version")
    welcome = client.hello("b")
    assert (welcome.state, welcome.leader, welcome.protocol) == (ATTACHED, leader.name, NEWEST)
    assert welcome.members == [(name, three.peers[name], True) for name in "abc"]
    assert welcome.settings["max_value_bytes"] == 64 << 10
    assert welcome.settings["session_ttl"] == three.options.session_ttl * 1_000_000_000
    assert client.identity.fingerprint == replica.identity.fingerprint
    assert len(replica.service.clients) == 1


def test_a_client_of_another_group_is_rejected(three: Group, make_client: Maker) -> None:
    client = make_client(group="somebody else's")
    assert client.hello("a").state == OTHER_GROUP
    assert len(three.nodes["a"]._caller.running_loop().engine.service.clients) == 0


@pytest.mark.parametrize("which", [0, 1], ids=["leader", "follower"])
def test_commands_are_done_in_order_and_answered(three: Group, make_client: Maker, which: int) -> None:
    member = leader_first(three)[which]
    client = make_client().open(member)
    sequences = [client.put("k", b"%c" % number) for number in range(100)]
    for start in range(0, 100, 10):
        client.submit(member, *sequences[start : start + 10])
    client.until(lambda: not client.unanswered, "all answers")
    assert all(client.replies[number][0] == replies.OK for number in sequences)
    revisions = [client.replies[number][1] for number in sequences]
    assert revisions == sorted(revisions), "not in order"
    assert set(client.reply_counts.values()) == {1}, "answered twice"
    answer = client.query(member, "get", "k", min_index=revisions[-1])
    assert answer.value[:4] == ("k", bytes([99]), revisions[-1], revisions[0])


def test_duplicates_are_applied_once_and_entries_after_a_gap_are_refused(three: Group, make_client: Maker) -> None:
    member = leader_first(three)[1]
    client = make_client().open(member)
    first, second, third = (client.put(f"k{number}") for number in range(3))
    entries = [client.unanswered[number] for number in (first, second, third)]
    client.send(member, Submit(77, 1, entries[1:2]))
    assert client.next(Taken) == Taken(77, 0, True), "an entry after a gap was accepted"
    for _ in range(3):
        client.send(member, Submit(77, 0, entries))
    client.until(lambda: not client.unanswered, "all answers")
    client.until(lambda: client.all(Taken).count(Taken(77, 3, True)) >= 2, "both duplicates are acknowledged")
    client.poll_for(0.2)
    assert [client.reply_counts[number] for number in (first, second, third)] == [1, 1, 1], (
        "an entry was accepted twice"
    )


def test_a_write_is_not_repeated_if_its_member_dies_before_replying(three: Group, make_client: Maker) -> None:
    """The write is applied, but its reply is lost. Another member returns the reply without applying it again."""
    _, first, second = leader_first(three)
    client = make_client().open(first)
    service = three.nodes[first]._caller.running_loop().engine.service
    service._replica.reply = lambda route, frame: True  # drops all replies
    done = client.make(commands.put, "once", b"\x01")
    client.submit(first, done)
    index = until(
        lambda: three.nodes[second].config.get("once", None) and three.nodes[second].config.revision,
        "the write to be applied",
    )
    three.stop(first)
    assert done not in client.replies
    assert client.hello(second).state == ATTACHED
    attached = client.attach(second, index)
    assert (attached.state, attached.replies) == (OPEN, [(done, (replies.OK, index, 1))])
    entry = three.nodes[second].config.entry("once")
    assert entry is not None and (entry.revision, entry.version) == (index, 1)


def test_unanswered_commands_are_resent_to_another_member(three: Group, make_client: Maker) -> None:
    """No command is duplicated or reordered, however many of them the first member had forwarded."""
    _, first, second = leader_first(three)
    client = make_client().open(first)
    sequences = [client.put("counter", b"%c" % number) for number in range(60)]
    for start in range(0, 60, 5):
        client.submit(first, *sequences[start : start + 5])
    client.hello(second)
    client.attach(second, max([reply[1] for reply in client.replies.values()]))
    client.start_over(second)
    client.until(lambda: not client.unanswered, "all answers")
    revisions = [client.replies[number][1] for number in sequences]
    assert revisions == sorted(revisions), "not in order"
    entry = three.nodes[second].config.entry("counter", linearizable=True)
    assert entry is not None and entry.version == 60, "a write was lost or duplicated"


def test_the_order_holds_across_a_change_of_leader(three: Group, make_client: Maker) -> None:
    leader, member, other = leader_first(three)
    client = make_client().open(member)
    sequences = [client.put("k", b"%c" % (number % 128)) for number in range(300)]
    for start in range(0, 150, 10):
        client.submit(member, *sequences[start : start + 10])
    three.nodes[leader].cluster.transfer_leadership(other)
    for start in range(150, 300, 10):
        client.submit(member, *sequences[start : start + 10])

    def again() -> bool:
        """Like a real client, resend if the member has lost accepted commands, or has not accepted them all."""
        taken = [message for message in client.all(Taken, member) if message.stream == client.stream]
        lost = any(late.expected < early.expected for early, late in pairwise(taken))
        if client.unanswered and (lost or not taken or taken[-1].expected < client.number):
            client.poll_for(0.3)
            client.attach(member)
            if client.unanswered:
                client.start_over(member)
        return not client.unanswered

    client.until(again, "all answers")
    revisions = [client.replies[number][1] for number in sequences]
    assert revisions == sorted(revisions), "not in order"
    entry = three.nodes[other].config.entry("k", linearizable=True)
    assert entry is not None and entry.version == 300, "a write was lost or duplicated"


def test_a_client_below_protocol_version_6_learns_why_it_cannot_attach(three: Group, make_client: Maker) -> None:
    _, member, _ = leader_first(three)
    client = make_client()
    client.identity = client.identity._replace(max_version=5)
    with pytest.raises(BadFrame, match="uses protocol version 6"):
        client.open(member, ttl=60.0)


def test_a_renewal_includes_the_age(three: Group, make_client: Maker) -> None:
    _, member, _ = leader_first(three)
    client = make_client()
    client.open(member, ttl=60.0)

    def renewed() -> list[Renewed]:
        client.send(member, Renew(client.session, 1))  # repeated, because a leader change can lose it
        client.poll_for(0.05)
        return client.all(Renewed)

    until(renewed, "a renewal is acknowledged")
    assert {type(message) for message in client.all(Renewed)} == {RenewedWithAge}


def test_renewals_share_a_message_and_keep_sessions_alive(three: Group, make_client: Maker) -> None:
    leader, member, _ = leader_first(three)
    clients = [make_client(f"c{number}").open(member, ttl=60.0) for number in range(8)]
    leading = three.nodes[leader]._caller.running_loop().engine.leader_tasks
    assert leading is not None
    until(lambda: all(client.session in leading._due for client in clients), "the leader to track each session")
    before = dict(leading._due)
    loop = three.nodes[member]._caller.running_loop()
    said: list[int] = []
    send = loop.engine.send

    def counting(to: str, message: object) -> None:
        assert not (type(message) is Keepalive and message.session in loop.engine.service.sessions)
        if type(message) is Keepalives:
            said.append(len(message.renewals))
        send(to, message)

    def renew_all(number: int) -> None:
        for client in clients:
            client.send(member, Renew(client.session, number))

    loop.call(lambda: setattr(loop.engine, "send", counting), MAX_WAIT)
    for round_number in range(1, 13):
        # Send from the member's thread, so that it receives all renewals in one loop iteration.
        loop.call(lambda: renew_all(round_number), MAX_WAIT)  # noqa: B023
        for client in clients:
            client.until(lambda: client.all(Renewed)[-1:] and client.all(Renewed)[-1].number == round_number)  # noqa: B023
            client.poll_for(0.02)
    assert all(renewed.alive for client in clients for renewed in client.all(Renewed))
    assert sum(said) == 12 * 8, f"a renewal was lost or forwarded twice: {said}"
    assert len(said) <= sum(said) / 2, f"the renewals of one heartbeat were not batched: {said}"
    assert all(leading._due[client.session] > before[client.session] for client in clients), (
        "a session was not extended"
    )


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_a_session_that_is_not_renewed_expires_and_its_client_is_notified(three: Group, make_client: Maker) -> None:
    member = leader_first(three)[1]
    client = make_client().open(member, ttl=1.0)
    # The first AttachResponse answered the Attach that preceded the session.
    client.until(lambda: len(client.all(AttachResponse)) > 1, "the member reports the end of the session")
    assert client.all(AttachResponse)[-1].state == OVER
    client.send(member, Renew(client.session, 1))
    assert client.next(AttachResponse).state == OVER


def test_lock_updates(three: Group, make_client: Maker) -> None:
    """A waiter learns of its grant from an update, not from a reply."""
    member = leader_first(three)[1]
    one, other = make_client("one").open(member), make_client("other").open(member)
    status, token, slot = one.do(member, commands.acquire, "lock")
    assert (status, slot) == (replies.GRANTED, 0)
    assert other.do(member, commands.acquire, "lock") == (replies.WAITING,)
    asked = other.attach(member)
    assert [row[:2] for row in asked.locks] == [(1, "waiting")]
    released = one.make(commands.release, "lock", 1, token)
    one.submit(member, released)
    update = other.next(LockUpdate)
    assert update.after == asked.index < update.index
    ((request, state, new_token, _, shared),) = update.locks
    assert (request, state, shared) == (1, HELD, False)
    assert new_token > token
    one.until(lambda: released in one.replies, "released")
    assert [(row[0], row[1]) for message in one.all(LockUpdate) for row in message.locks] == [(1, HELD), (1, GONE)]
    order = [type(message) for _, message in one.received if type(message) in (LockUpdate, Replies)]
    assert order[-2:] == [LockUpdate, Replies], "the reply preceded the lock update"
    other.send(member, Renew(other.session, 1))
    assert other.next(Renewed).last_update == update.index
    attached = other.attach(member)
    assert attached.locks == [(1, HELD, new_token, 0, False)]


def test_an_unknown_client_is_asked_for_a_hello(three: Group, make_client: Maker) -> None:
    """A client is unknown after it has sent Bye, and after its member has restarted."""
    member = leader_first(three)[1]
    client = make_client().open(member)
    client.send(member, Bye())
    client.send(member, Renew(client.session, 1))
    assert client.next(Busy).reason == HELLO
    client.hello(member)
    assert client.attach(member).state == OPEN
    three.stop(member)
    three.start(member)
    client.send(member, Renew(client.session, 2))
    assert client.next(Busy).reason == HELLO


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_a_new_connection_replaces_the_old_one_and_a_silent_client_is_dropped(three: Group, make_client: Maker) -> None:
    member = leader_first(three)[1]
    client = make_client().open(member, ttl=1.0)
    service = three.nodes[member]._caller.running_loop().engine.service
    client.dialer.set_peers({})
    client.dialer.set_peers(three.peers)
    client.hello(member)
    assert len(service.clients) <= 1, "one client counts twice"
    until(lambda: len(service.clients) == 0, "the member to drop the silent client")
    assert service.shed["silent"] == 1
    client.send(member, Renew(client.session, 1))
    assert client.next(Busy).reason == HELLO


def test_a_member_announces_a_new_leader(three: Group, make_client: Maker) -> None:
    leader, member, other = leader_first(three)
    client = make_client()
    client.hello(member)
    three.nodes[leader].cluster.transfer_leadership(other)
    hint = client.next(LeaderUpdate, lambda hint: hint.name == other)
    assert hint.members == [(name, three.peers[name], True) for name in "abc"]


def test_hello_is_idempotent(three: Group, make_client: Maker) -> None:
    client = make_client()
    one, other = client.hello("a"), client.hello("a")
    assert (one.state, other.state, len(client.all(Welcome))) == (ATTACHED, ATTACHED, 2)
    assert len(three.nodes["a"]._caller.running_loop().engine.service.clients) == 1


@pytest.mark.parametrize("fault", ["", "no such session", "another client", "fewer rights"])
def test_an_inline_call_is_accepted_only_from_the_owner_of_the_session(
    three: Group, make_client: Maker, fault: str
) -> None:
    three.leader()
    owner, inline = make_client().open("a"), make_client()
    inline.identity = owner.identity._replace(incarnation=owner.identity.incarnation + 2 * (fault == "another client"))
    session = owner.session + 2 * (fault == "no such session")
    if fault == "fewer rights":
        service = three.nodes["a"]._caller.running_loop().engine.service
        service.key_of = lambda route: b"" if route in service.clients else b"restricted"
        service.permissions_of = lambda key, name: NO_PERMISSIONS if key else None
    sequence = owner.put("k")
    inline.send("a", InlineSubmit(session, owner.unanswered[sequence]))
    inline.next(Busy if fault else Replies)
    inline.send("a", InlineQueryRequest(1, "get", ("k",), session=session))
    inline.next(Busy if fault else QueryResponse)
    assert (owner.query("a", "get", "k", linearizable=True).value is None) == bool(fault)
    assert sequence not in owner.replies, "the reply was also sent on the main connection"


def test_a_refused_inline_call_gets_an_immediate_response(three: Group, make_client: Maker) -> None:
    three.leader()
    owner, inline = make_client().open("a"), make_client()
    inline.identity = owner.identity
    inline.send("a", InlineSubmit(owner.session, b"no entry"))
    inline.next(Busy)
    inline.send("a", InlineQueryRequest(1, "get", ("k",), min_index=1 << 40, timeout_ms=600_000, session=owner.session))
    service = three.nodes["a"]._caller.running_loop().engine.service
    until(lambda: service.sessions[owner.session].inline_call, "the inline query to wait")
    owner.send("a", Bye())
    inline.next(Busy)


def test_replies_that_accompany_an_inline_reply_reach_the_client_too(three: Group, make_client: Maker) -> None:
    leader = three.leader()
    owner, inline = make_client().open(leader.name), make_client()
    inline.identity = owner.identity
    inline.send(leader.name, InlineQueryRequest(1, "revision", session=owner.session))
    inline.next(QueryResponse)
    first, second = owner.put("a"), owner.put("b")

    def send_both() -> None:
        inline.send(leader.name, InlineSubmit(owner.session, owner.unanswered[first]))
        owner.submit(leader.name, second)

    # Send from the leader's thread, so that it receives both in one loop iteration.
    leader._caller.running_loop().call(send_both, MAX_WAIT)
    inline.next(Replies, lambda told: first in dict(told.replies))
    owner.until(lambda: second in owner.replies, "the other reply")
