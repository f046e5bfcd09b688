"""Attacks on a member, by a peer that can only reach its port or that also has a valid key.

``python attacks.py JSON`` runs one attack until its input ends or its time is up, and prints what it sent.
"""

import json
import os
import random
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field

import msgpack
import zmq

import coord
from coord._consensus.machine import commands
from coord._consensus.raft.batch import encode_entry
from coord._consensus.raft.messages import TimeoutNow
from coord._consensus.wire.client_codec import encode
from coord._consensus.wire.client_messages import QueryRequest
from coord._consensus.wire.peer_codec import encode as encode_between_members
from coord._platform.clock import clock
from coord.transports.curve import new_secret, public_of
from support.raw_client import RawClient, summed_again
from support.transport_harness import GREETING

#: The number of connections that the connection flood keeps open.
CONNECTIONS = 2000
#: The most frames to send between two checks of the clock.
RUN = 100


@dataclass(slots=True)
class Target:
    """The member to attack, and what the attacker has."""

    address: str
    #: The member's public key, which every client has.
    public: bytes
    #: The keys of a client that the members trust.
    keys: coord.Keys
    until: float
    #: Set to stop the attack early.
    ended: threading.Event = field(default_factory=threading.Event)
    #: Messages per second for `many_messages`.
    rate: int = 10_000

    @property
    def goes_on(self) -> bool:
        return clock() < self.until and not self.ended.is_set()

    def dial(self) -> socket.socket:
        host, port = self.address.removeprefix("tcp://").split(":")
        return socket.create_connection((host, int(port)), timeout=5.0)


Sent = Counter[str]


def connection_flood(target: Target) -> Sent:
    """Open connections as fast as possible, and send nothing."""
    sent: Sent = Counter()
    held: deque[socket.socket] = deque()
    while target.goes_on:
        try:
            held.append(target.dial())
            sent["connections"] += 1
        except OSError:
            sent["connections refused"] += 1
            time.sleep(0.01)
        if len(held) > CONNECTIONS:
            held.popleft().close()
    return sent


def slow_handshake(target: Target) -> Sent:
    """Send the start of the greeting one byte at a time, on many connections."""
    sent: Sent = Counter()
    held: list[socket.socket] = []
    letter = 0
    while target.goes_on:
        for connection in held[:]:
            try:
                connection.send(GREETING[letter % 11 : letter % 11 + 1])
                sent["bytes"] += 1
            except OSError:
                held.remove(connection)
        while len(held) < 200 and target.goes_on:
            held.append(target.dial())
            sent["connections"] += 1
        letter += 1
        time.sleep(0.1)
    return sent


def garbage(target: Target) -> Sent:
    """Send random bytes at each stage of the handshake, and keep the latest connections open."""
    sent: Sent = Counter()
    chance = random.Random(7)
    held: deque[socket.socket] = deque()
    while target.goes_on:
        opening = (b"", GREETING[:11], GREETING, b"GET / HTTP/1.1\r\n\r\n")[sent["connections"] % 4]
        noise = opening + chance.randbytes(chance.randrange(1, 60_000))
        held.append(target.dial())
        try:
            held[-1].sendall(noise)
        except OSError:
            sent["hung up on"] += 1
        sent["connections"] += 1
        sent["bytes"] += len(noise)
        if len(held) > 50:
            held.popleft().close()
    return sent


def wrong_keys(target: Target) -> Sent:
    """Connect with a new untrusted key each time, or without a key."""
    sent: Sent = Counter()
    with zmq.Context() as context:
        while target.goes_on:
            dealers = []
            for number in range(20):
                dealer = context.socket(zmq.DEALER)
                dealer.setsockopt(zmq.LINGER, 0)
                if number:
                    secret = new_secret()
                    _unlock(dealer, target.public, public_of(secret), secret)
                dealer.connect(target.address)
                dealers.append(dealer)
                sent["connections"] += 1
            time.sleep(0.05)
            for dealer in dealers:
                dealer.close()
    return sent


def forged_name(target: Target) -> Sent:
    """Use a client's key to send frames with the name of a member or of another client."""
    sent: Sent = Counter()
    client = _client(target)
    identity = client.identity
    frames = [
        encode_between_members(identity._replace(name="b"), "a", TimeoutNow(1000, 0)),
        encode(identity._replace(name="honest-a~00000001"), "", QueryRequest(1, "status")),
    ]
    return _flood(target, client, frames, sent, 2000)


def oversized(target: Target) -> Sent:
    """Send oversized queries within the frame limit, and occasionally a frame that exceeds it."""
    sent: Sent = Counter()
    client = _client(target)
    question = encode(client.identity, "", QueryRequest(1, "get", ("k",)))
    frames = [question + bytes(size) for size in (64 << 10, 1 << 20, 3 << 20)]
    with zmq.Context() as context:
        while target.goes_on:
            sent += _flood(target, client, frames, Counter(), 100, 0.5)
            dealer = context.socket(zmq.DEALER)
            dealer.setsockopt(zmq.LINGER, 0)
            _unlock(dealer, target.public, target.keys.public, target.keys.secret)
            dealer.connect(target.address)
            dealer.send(bytes(5 << 20))
            sent["connections with a frame beyond the limit"] += 1
            time.sleep(0.1)
            dealer.close()
    return sent


def nested(target: Target) -> Sent:
    """Send deeply nested arrays in queries, and in commands, which every member would decode."""
    sent: Sent = Counter()
    client = _client(target)
    deep = (b"\x91" * 900 + b"\x90") * 60
    question = encode(client.identity, "", QueryRequest(1, "get", ("k",)))
    size = len(msgpack.packb((1, "get", ("k",), False, 0, 0)))
    body = b"\x96\x01\xa3get" + deep
    frames = [summed_again(question[:-size] + body)]
    for _ in range(20):
        start = b"\x96" + b"".join(map(msgpack.packb, (commands.TRANSACTION, client.session, 5, 4)))
        client.unanswered[5] = encode_entry(start + b"\xdc\x00\x80" + (b"\x91" * 900 + b"\x90") * 1000)
        client.start_over("a")
        sent["commands"] += 1
    return _flood(target, client, frames, sent, 1000)


def many_messages(target: Target) -> Sent:
    """Send queries from a valid client at a high rate, without waiting for the answers."""
    client = _client(target)
    frames = [
        encode(client.identity, "", QueryRequest(number, "get", ("honest-a",), True)) for number in range(1, 1000)
    ]
    return _flood(target, client, frames, Counter(), target.rate)


def endless(target: Target) -> Sent:
    """Send multipart messages that are too long to finish, with a valid key.

    libzmq sends only complete messages, but all parts can share one buffer.
    """
    sent: Sent = Counter()
    for _ in range(3):
        if not target.goes_on:
            break
        with zmq.Context() as context:
            dealers = []
            for size in (250_000, 4000):
                dealer = context.socket(zmq.DEALER)
                dealer.setsockopt(zmq.LINGER, 0)
                _unlock(dealer, target.public, target.keys.public, target.keys.secret)
                dealer.connect(target.address)
                dealers.append(dealer)
                part = zmq.Frame(bytes(size), copy=False)
                dealer.send_multipart([part] * 100_000, copy=False)
                sent["messages without end"] += 1
            target.ended.wait(max(0.0, target.until - clock()) / 3)
            for dealer in dealers:
                dealer.close()
    return sent


def half_open(target: Target) -> Sent:
    """Open connections with a valid key, and then pause this process so that they become silent."""
    with zmq.Context() as context:
        dealers = []
        for _ in range(200):
            dealer = context.socket(zmq.DEALER)
            dealer.setsockopt(zmq.LINGER, 0)
            _unlock(dealer, target.public, target.keys.public, target.keys.secret)
            dealer.connect(target.address)
            dealers.append(dealer)
            time.sleep(0.01)
        time.sleep(0.5)
        if target.goes_on:
            _stand_still(target.until - clock())
        for dealer in dealers:
            dealer.close()
    return Counter({"connections": 200})


def _stand_still(seconds: float) -> None:
    """Pause this process for at most `seconds`. The parent resumes it earlier when it ends the attack."""
    wake = f"import os, time; time.sleep({max(0.1, seconds)}); os.kill({os.getpid()}, {int(signal.SIGCONT)})"
    with subprocess.Popen([sys.executable, "-c", wake], stdin=subprocess.DEVNULL) as waker:
        os.kill(os.getpid(), signal.SIGSTOP)
        waker.kill()


ATTACKS: dict[str, Callable[[Target], Sent]] = {
    "connection flood": connection_flood,
    "slow handshake": slow_handshake,
    "garbage on the port": garbage,
    "wrong keys": wrong_keys,
    "another's name": forged_name,
    "oversized messages": oversized,
    "nested messages": nested,
    "10,000 messages a second": many_messages,
    "endless messages": endless,
    "half-open connections": half_open,
}


def _client(target: Target) -> RawClient:
    """Return a client that is attached and has a session."""
    return RawClient({"a": target.address}, "evil", keys=target.keys).open("a")


def _unlock(dealer: zmq.Socket[bytes], server: bytes, public: bytes, secret: bytes) -> None:
    dealer.setsockopt(zmq.CURVE_SERVERKEY, server)
    dealer.setsockopt(zmq.CURVE_PUBLICKEY, public)
    dealer.setsockopt(zmq.CURVE_SECRETKEY, secret)


def _flood(
    target: Target, client: RawClient, frames: list[bytes], sent: Sent, rate: int, seconds: float = float("inf")
) -> Sent:
    """Send `frames` repeatedly at `rate` per second, and drain the replies."""
    began, number = clock(), 0
    while target.goes_on and clock() < began + seconds:
        client.dialer.poll(0.0)
        client.dialer.receive(1000)
        due = min(int((clock() - began) * rate) - number, RUN)
        if due <= 0:
            time.sleep(0.001)
        for _ in range(due):
            number += 1
            sent["messages" if client.dialer.send("a", frames[number % len(frames)]) else "not taken"] += 1
    return sent


def main() -> None:
    settings = json.loads(sys.argv[1])
    keys = coord.Keys.load(*settings["keys"])
    public = bytes.fromhex(settings["public"])
    target = Target(settings["address"], public, keys, clock() + settings["seconds"])

    def listen() -> None:
        sys.stdin.read()
        target.ended.set()

    threading.Thread(target=listen, daemon=True).start()
    print("begun", flush=True)
    print(json.dumps(ATTACKS[settings["attack"]](target)))


if __name__ == "__main__":
    main()
