"""Frames between clients and members round-trip, and invalid frames are rejected."""

import tracemalloc
from collections.abc import Callable
from dataclasses import fields
from typing import Any, get_args

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord._consensus.raft.messages import Heartbeat
from coord._consensus.wire import client_codec, client_messages, peer_codec
from coord._consensus.wire import frame as frames
from coord._consensus.wire.client_codec import decode_from_client, decode_from_member, encode
from coord._consensus.wire.client_messages import (
    Attach,
    AttachResponse,
    Busy,
    Bye,
    ClientMessage,
    CommandResults,
    Declined,
    FromClient,
    FromMember,
    Hello,
    HolderUpdate,
    InlineQueryRequest,
    InlineSubmit,
    LeaderUpdate,
    LockUpdate,
    Observe,
    QueryRequest,
    QueryResponse,
    Renew,
    Renewed,
    RenewedWithAge,
    Replies,
    Submit,
    Taken,
    Unwatch,
    WatchAck,
    WatchRequest,
    WatchUpdate,
    Welcome,
)
from coord._consensus.wire.frame import BadFrame, Identity
from support.raw_client import summed_again

HOME = Identity("a", 0x1111, 77, 5)
CLIENT = Identity("worker~0a1b2c3d", 0x2222, 77, 5)

count = st.integers(0, (1 << 63) - 1)
unsigned = st.integers(0, (1 << 64) - 1)
session = st.integers(1, (1 << 64) - 1)
flag = st.booleans()
key = st.text(st.characters(exclude_categories=["Cs"]), max_size=40)
some_key = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=40)
name = st.text("abcxyz-._", min_size=1, max_size=20)
blob = st.binary(max_size=60)
place = st.tuples(count, key, flag)
members = st.lists(st.tuples(name, st.just("tcp://10.0.0.1:7400"), flag), max_size=4)
current = st.none() | st.tuples(st.none() | blob, count, count, count, unsigned, count)
reply = st.one_of(
    st.tuples(st.just(0), count, count),
    st.tuples(st.just(5), key, unsigned),
    st.tuples(st.just(9), count, st.integers(0, 999)),
    st.tuples(st.just(4), key, current),
)
numbered = st.lists(st.tuples(count, reply), max_size=5)
lock = st.tuples(
    st.integers(1, (1 << 63) - 1), st.sampled_from(["held", "waiting", "gone"]), count, st.integers(0, 999), flag
)
row = st.tuples(some_key, st.none() | blob, count, count, count, unsigned, count)
argument = st.one_of(key, blob, flag, st.integers(-(1 << 63), (1 << 64) - 1))
value = st.recursive(
    st.none() | flag | st.integers(-(1 << 63), (1 << 64) - 1) | key | blob,
    lambda inner: st.lists(inner, max_size=3).map(tuple),
    max_leaves=8,
).filter(lambda built: _depth(built) <= 4)


def _depth(built: Any) -> int:
    return 1 + max(map(_depth, built), default=0) if type(built) is tuple else 0


FROM_CLIENT: st.SearchStrategy[ClientMessage] = st.one_of(
    st.builds(Hello, unsigned, st.just("client")),
    st.builds(Bye),
    st.builds(Submit, unsigned, count, st.lists(blob, max_size=5)),
    st.builds(Attach, session, count, st.lists(count, max_size=9)),
    st.builds(Renew, session, count),
    st.builds(
        QueryRequest, count, some_key, st.lists(argument, max_size=6).map(tuple), flag, count, st.integers(0, 600_000)
    ).filter(lambda ask: len(ask.name.encode()) <= 32),
    st.builds(InlineSubmit, session, blob),
    st.builds(InlineQueryRequest, count, st.just("get"), st.tuples(key), flag, count, st.integers(0, 600_000), session),
    st.builds(WatchRequest, count, key, place),
    st.builds(Observe, count, some_key),
    st.builds(WatchAck, count, place),
    st.builds(Unwatch, count),
)
settings = st.dictionaries(st.text("abc_", min_size=1, max_size=20), count, max_size=5)
welcome = st.sampled_from(client_messages.WELCOMES)
busy = st.sampled_from(["frame", "submit", "ask", "watch"])
FROM_HOME: st.SearchStrategy[ClientMessage] = st.one_of(
    st.builds(Welcome, unsigned, welcome, st.just("") | name, count, members, st.integers(1, 255), settings, count),
    st.builds(LeaderUpdate, st.just("") | name, count, members),
    st.builds(Taken, unsigned, count, flag),
    st.builds(Replies, session, count, numbered),
    st.builds(
        AttachResponse,
        session,
        count,
        st.sampled_from(["open", "over"]),
        numbered,
        st.lists(lock, max_size=4),
        count,
        flag,
    ),
    st.builds(LockUpdate, session, count, count, st.lists(lock, max_size=4)),
    st.builds(CommandResults, session, count, count, st.lists(lock, max_size=4), numbered, unsigned, count),
    st.builds(Declined, unsigned, st.text(max_size=20), flag, unsigned, st.lists(st.just("tcp://a:1"), max_size=4)),
    st.builds(Renewed, session, count, flag, count, count),
    st.builds(RenewedWithAge, session, count, flag, count, count, count),
    st.builds(QueryResponse, count, count, st.sampled_from(client_messages.STATUSES), value),
    st.builds(WatchUpdate, count, place, place, st.lists(row, max_size=5)),
    st.builds(HolderUpdate, count, count, st.none() | st.tuples(name, count, blob, count)),
    st.builds(Busy, busy, unsigned, st.sampled_from(client_messages.REASONS)),
)


def from_client(message: ClientMessage, sender: Identity = CLIENT, to: str = "a") -> bytes:
    return encode(sender, to, message)


def from_home(message: ClientMessage, sender: Identity = HOME) -> bytes:
    return encode(sender, CLIENT.name, message, recipient_incarnation=CLIENT.incarnation)


def refused(decode: Callable[[bytes, Identity], Any], frame: bytes, receiver: Identity) -> str:
    with pytest.raises(BadFrame) as caught:
        decode(frame, receiver)
    return caught.value.reason


def body_of(message: ClientMessage, fields: Any) -> bytes:
    """Return a valid frame of the same kind as `message`, with `fields` as its body."""
    frame = from_client(message)
    start = frames.HEADER_BYTES + len(CLIENT.name) + 1
    return summed_again(frame[:start] + (fields if type(fields) is bytes else msgpack.packb(fields)))


@given(FROM_CLIENT)
def test_messages_from_a_client_round_trip(message: ClientMessage) -> None:
    found = decode_from_client(from_client(message), HOME)
    assert (found.sender, found.message, type(found.message)) == (CLIENT, message, type(message))


@given(FROM_HOME)
def test_messages_from_a_member_round_trip(message: ClientMessage) -> None:
    assert decode_from_member(from_home(message), CLIENT) == (HOME, message)


@given(FROM_CLIENT, FROM_HOME)
def test_each_decoder_rejects_the_frames_of_the_other_decoders(said: ClientMessage, answered: ClientMessage) -> None:
    assert refused(decode_from_member, encode(CLIENT, "a", said), HOME) == "kind"
    assert refused(decode_from_client, encode(HOME, CLIENT.name, answered), CLIENT) == "kind"
    assert refused(peer_codec.decode, from_client(said, CLIENT), HOME) == "kind"
    assert refused(peer_codec.decode, encode(HOME._replace(name="b"), "a", answered), HOME) == "kind"
    between_members = peer_codec.encode(HOME._replace(name="b"), "a", Heartbeat(1, 2, 3))
    assert refused(decode_from_client, between_members, HOME) == "kind"
    assert not client_codec.is_client_kind(client_codec.kind_number(between_members))
    assert client_codec.is_client_kind(client_codec.kind_number(from_client(said)))


@given(FROM_CLIENT, st.data())
def test_damage_is_found(message: ClientMessage, data: st.DataObject) -> None:
    frame = bytearray(from_client(message))
    position = data.draw(st.integers(0, len(frame) - 1))
    frame[position] ^= data.draw(st.integers(1, 255))
    assert refused(decode_from_client, bytes(frame), HOME) in ("magic", "version", "checksum", "length")
    cut = data.draw(st.integers(0, len(frame) - 1))
    assert refused(decode_from_client, from_client(message)[:cut], HOME) == "length"


@given(st.sampled_from(sorted(client_codec._FROM_CLIENT)), st.binary(max_size=200) | value.map(msgpack.packb))
def test_no_body_raises_anything_but_bad_frame(kind: int, body: bytes) -> None:
    frame = bytearray(body_of(Bye(), body))
    frame[12] = kind
    try:
        found = decode_from_client(summed_again(bytes(frame)), HOME)
    except BadFrame as error:
        reason = error.reason
    else:
        reason = "none"
        # An accepted message must round-trip.
        assert decode_from_client(from_client(found.message), HOME) == found
    assert reason in ("field", "none")


@given(st.binary(max_size=300), st.sampled_from([decode_from_client, decode_from_member]))
def test_random_bytes_are_refused(noise: bytes, decode: Callable[[bytes, Identity], Any]) -> None:
    refused(decode, noise, HOME)
    refused(decode, from_client(Bye())[:8] + noise, HOME)


def test_every_message_has_a_kind_of_its_own() -> None:
    kinds = [*client_codec._FROM_CLIENT.values(), *client_codec._FROM_MEMBER.values()]
    assert {kind.build for kind in client_codec._FROM_CLIENT.values()} == set(get_args(FromClient))
    assert {kind.build for kind in client_codec._FROM_MEMBER.values()} == set(get_args(FromMember))
    assert len({kind.number for kind in kinds}) == len(kinds)
    assert not {kind.number for kind in kinds} & peer_codec._KINDS.keys()
    for kind in kinds:
        assert len(kind.readers) == len(fields(kind.build))


@pytest.mark.parametrize(
    ("sender", "receiver", "reason"),
    [
        (CLIENT._replace(fingerprint=78), HOME, "cluster"),
        (CLIENT._replace(fingerprint=0, group_number=0), HOME, "cluster"),
        (CLIENT._replace(group_number=6), HOME, "cluster"),
        (CLIENT._replace(slot=1), HOME, "cluster"),
        (CLIENT._replace(incarnation=0), HOME, "sender"),
        (CLIENT._replace(name="a b"), HOME, "sender"),
        (CLIENT, HOME._replace(name="b"), "recipient"),
        (CLIENT._replace(max_version=0), HOME, "field"),
    ],
)
def test_a_wrong_sender_recipient_or_group_is_rejected(sender: Identity, receiver: Identity, reason: str) -> None:
    assert refused(decode_from_client, from_client(Renew(1, 2), sender), receiver) == reason


def test_only_a_hello_may_omit_the_group() -> None:
    unknown_peer = CLIENT._replace(fingerprint=0, group_number=0)
    assert decode_from_client(from_client(Hello(1, "client"), unknown_peer, ""), HOME).sender == unknown_peer
    assert decode_from_member(from_home(Busy("frame", 0, "hello")), unknown_peer).sender == HOME
    for other in (HOME._replace(incarnation=9), HOME._replace(name="b")):
        meant = encode(CLIENT, "a", Bye(), recipient_incarnation=HOME.incarnation)
        assert refused(decode_from_client, meant, other) == "recipient"
    assert decode_from_client(from_client(Bye(), to=""), HOME._replace(name="b")).message == Bye()


@pytest.mark.parametrize(
    "fields",
    [
        (-1, "client"),
        (True, "client"),
        (1, "join the army"),
        (1, b"client"),
        (1,),
        (1, "client", 0),
        {1: "client"},
        [1.0, "client"],
        None,
        b"\xc1",
        b"",
        b"\x92\x01\xa6client\x00",
        b"\xdd\xff\xff\xff\xff",
        b"\xdf\xff\xff\xff\xff",
        b"\x92\x01\xa6clien\xff",
        b"\x91" * 2000,
        b"\xd6\xff\x00\x00\x00\x00",
    ],
)
def test_a_field_out_of_its_range(fields: Any) -> None:
    assert refused(decode_from_client, body_of(Hello(1, "client"), fields), HOME) == "field"


@pytest.mark.parametrize("field", [b"\xff" * (4 << 20), "\0" * (4 << 20), [[[5] * 1000] * 1000] * 4])
def test_the_reason_is_short_however_long_the_field(field: Any) -> None:
    """The reason is logged. Formatting the whole field took three times as long as reading the frame."""
    with pytest.raises(BadFrame) as caught:
        decode_from_client(body_of(Hello(1, "client"), (field, "client")), HOME)
    assert len(str(caught.value)) < 300


def test_few_bytes_cannot_become_many_objects() -> None:
    entries = [b""] * (client_messages.ROWS_MAX + 1)
    assert refused(decode_from_client, body_of(Submit(1, 0, []), (1, 0, entries)), HOME) == "field"
    deep = body_of(QueryRequest(1, "get"), b"\x96\x01\xa3get" + b"\xdd\x00\x00\x04\x00" * 500)
    assert refused(decode_from_client, deep, HOME) == "field"
    assert (
        refused(decode_from_client, body_of(QueryRequest(1, "get"), (1, "get", (("a",),), False, 0, 9)), HOME)
        == "field"
    )
    assert (
        refused(decode_from_client, body_of(QueryRequest(1, "get"), (1, "get", ("k" * 513,), False, 0, 9)), HOME)
        == "field"
    )
    answer = encode(HOME, CLIENT.name, QueryResponse(1, 2, "ok", ((((1,),),),)))
    assert decode_from_member(answer, CLIENT).message.value == ((((1,),),),)
    answer = encode(HOME, CLIENT.name, QueryResponse(1, 2, "ok", (((((1,),),),),)))
    assert refused(decode_from_member, answer, CLIENT) == "field"


#: Nested arrays with the maximum width, depth or count.
BOMBS = {
    "wide": b"\xdc\x04\x00" * 20_000,
    "deep": (b"\x91" * 900 + b"\x90") * 70,
    "many": b"\xdc\x04\x00" + (b"\x9f" + b"\x91\x90" * 15) * 1024,
    "maps": b"\xdc\x04\x00" + (b"\x9f" + b"\x80" * 15) * 1024,
}


@pytest.mark.parametrize("start", [b"\x93\x01\x00", b"\x93\x01\x00\xdc\x04\x00", b"\x96\x01\xa3get", b"\x93\x01\xa0"])
@pytest.mark.parametrize("size", [250, 60_000])
@pytest.mark.parametrize("bomb", BOMBS.values(), ids=BOMBS)
def test_a_hostile_body_takes_little_memory(bomb: bytes, size: int, start: bytes) -> None:
    """For every kind of message. 60 kB could once expand to 8 MB, and block the member for milliseconds."""
    for kind in sorted(client_codec._FROM_CLIENT):
        frame = bytearray(body_of(Bye(), start + bomb[:size]))
        frame[12] = kind
        tracemalloc.start()
        try:
            assert refused(decode_from_client, summed_again(bytes(frame)), HOME) == "field"
            assert tracemalloc.get_traced_memory()[1] < 1 << 20
        finally:
            tracemalloc.stop()


@given(st.lists(st.binary(max_size=2000), max_size=40), st.binary(max_size=3), st.integers(0, 40))
def test_long_lists_are_read_as_short_ones(entries: list[bytes], noise: bytes, cut: int) -> None:
    message = Submit(7, 3, entries)
    assert decode_from_client(from_client(message), HOME).message == message
    body = msgpack.packb((7, 3, entries))
    for bad in (body + b"\xc0" + noise, body[: -1 - min(cut, len(body) - 1)]):
        assert refused(decode_from_client, body_of(message, bad), HOME) == "field"


def test_only_a_submit_may_have_a_long_frame() -> None:
    long = "k" * client_codec.MESSAGE_BYTES_MAX
    assert (
        refused(decode_from_client, body_of(QueryRequest(1, "get"), (1, "get", (long,), False, 0, 9)), HOME) == "length"
    )
    assert decode_from_client(from_client(Submit(1, 0, [bytes(1 << 20)])), HOME)


def test_a_long_name_fits() -> None:
    owner = client_messages.owner_of("n" * client_messages.CLIENT_NAME_BYTES_MAX, (1 << 32) - 1)
    sender = CLIENT._replace(name=owner)
    assert decode_from_client(from_client(Bye(), sender), HOME).sender == sender
    assert (
        refused(decode_from_client, from_client(Bye(), CLIENT._replace(name=owner.rjust(254, "n"))), HOME) == "sender"
    )
