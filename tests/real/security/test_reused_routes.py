"""Two allowed keys with different permissions. Nothing passes from one key to the other, whatever a peer chooses."""

import time
from contextlib import ExitStack

import pytest
import zmq

import coord
from coord._consensus.security.keys import new_secret, public_of
from coord._consensus.wire.client_codec import decode_from_member, encode
from coord._consensus.wire.client_messages import (
    ATTACHED,
    CLIENT,
    DENIED,
    OK,
    Busy,
    Hello,
    InlineQueryRequest,
    QueryRequest,
    QueryResponse,
    WatchRequest,
    WatchUpdate,
    Welcome,
)
from coord._consensus.wire.frame import Identity, group_hash
from support.ports import free_port
from support.raw_client import RawClient
from support.waiting import MAX_WAIT, until

SECRETS = {name: new_secret() for name in ("member", "trusted", "restricted")}
PUBLIC = {name: public_of(secret).hex() for name, secret in SECRETS.items()}
#: Both keys may use the same names, so only the key tells the clients apart.
CLIENTS = {"app": [PUBLIC["trusted"], f"{PUBLIC['restricted']} read=public/"]}
NAME = Identity("app~00000001", 1, 0)


def keys(name):
    return coord.Keys(SECRETS[name].hex(), members={"a": PUBLIC["member"]}, clients=CLIENTS)


@pytest.fixture
def address():
    return f"tcp://127.0.0.1:{free_port()}"


@pytest.fixture
def member(address):
    options = coord.Options(session_ttl=300)
    with coord.Node("a", bind=address, keys=keys("member"), options=options, registry=None) as node:
        node.config["secret"] = "first"
        yield node


class Peer:
    """A connection that always chooses the same routing id."""

    def __init__(self, context, address, key, member):
        self.identity = NAME._replace(fingerprint=member._caller.loop.engine.identity.fingerprint)
        self.socket = context.socket(zmq.DEALER)
        self.socket.setsockopt(zmq.LINGER, 0)
        self.socket.setsockopt(zmq.ROUTING_ID, b"reused")
        self.socket.setsockopt(zmq.CURVE_SERVERKEY, public_of(SECRETS["member"]))
        self.socket.setsockopt(zmq.CURVE_PUBLICKEY, public_of(SECRETS[key]))
        self.socket.setsockopt(zmq.CURVE_SECRETKEY, SECRETS[key])
        self.socket.connect(address)

    def ask(self, message, kinds):
        sender = self.identity._replace(fingerprint=0) if type(message) is Hello else self.identity
        self.socket.send(encode(sender, "", message))
        while True:
            assert self.socket.poll(MAX_WAIT * 1000), f"no response to {message}"
            frame = self.socket.recv()
            if frame and isinstance(found := decode_from_member(frame, self.identity).message, kinds):
                return found


@pytest.fixture
def successor(member, address):
    """A connection with the restricted key, which has the routing id of a trusted client that watched every key."""
    loop = member._caller.loop
    router = loop.transport._router

    def is_routable():
        try:
            router._socket.send_multipart([b"reused", b""], zmq.NOBLOCK)
        except zmq.ZMQError:
            return False
        finally:
            router.readable = True
        return True

    with zmq.Context() as context, ExitStack() as stack:
        first = Peer(context, address, "trusted", member)
        with first.socket:
            assert first.ask(Hello(group_hash("coord"), CLIENT), Welcome).state == ATTACHED
            assert first.ask(QueryRequest(1, "get", ("secret",)), QueryResponse).status == OK
            first.ask(WatchRequest(2, "", (0, "", True)), WatchUpdate)
        until(lambda: not loop.call(is_routable, MAX_WAIT), "the routing id is free")
        second = Peer(context, address, "restricted", member)
        stack.enter_context(second.socket)
        until(lambda: loop.call(is_routable, MAX_WAIT), "the second connection has the routing id")
        yield second


def test_a_connection_does_not_inherit_the_permissions_of_a_closed_one(successor):
    assert type(successor.ask(QueryRequest(3, "get", ("secret",)), (QueryResponse, Busy))) is Busy
    successor.identity = successor.identity._replace(name="app~00000002")
    assert successor.ask(Hello(group_hash("coord"), CLIENT), Welcome).state == ATTACHED
    assert successor.ask(QueryRequest(4, "get", ("secret",)), QueryResponse).status == DENIED


def test_a_silent_connection_does_not_receive_the_events_of_a_closed_one(member, successor):
    service = member._caller.loop.engine.service
    member.config["secret"] = "second"
    frames = []

    def event_was_handled():
        while successor.socket.poll(0):
            frames.append(successor.socket.recv())
        return service.shed["unsent"] or any(frames)

    until(event_was_handled, "the member tries to send the event")
    time.sleep(0.2)
    event_was_handled()
    assert not any(frames)


def test_a_client_cannot_be_replaced_or_addressed_with_another_key(member, address):
    with ExitStack() as stack:
        owner, other = (RawClient({"a": address}, "app", keys=keys(key)) for key in ("restricted", "trusted"))
        stack.callback(owner.close)
        stack.callback(other.close)
        owner.open("a")
        other.identity = owner.identity
        assert other.hello("a").state != ATTACHED
        other.send("a", InlineQueryRequest(1, "get", ("public/k",), session=owner.session))
        other.next(Busy)
        assert owner.query("a", "get", "public/k").status == OK
