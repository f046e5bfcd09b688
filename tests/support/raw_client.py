"""A client that speaks the messages by hand, over real sockets: to see what a home does, and to misbehave."""

from __future__ import annotations

import random
import struct
import zlib
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from coord.machine import commands
from coord.raft.batch import encode_entry
from coord.security.keys import Keys
from coord.system.clock import clock
from coord.transports.dialer import Dialer
from coord.wire.client_codec import decode_from_member, encode
from coord.wire.client_messages import (
    CLIENT,
    Attach,
    AttachResponse,
    ClientMessage,
    CommandResults,
    Hello,
    QueryRequest,
    QueryResponse,
    Replies,
    Submit,
    Welcome,
    owner_of,
)
from coord.wire.frame import BadFrame, Identity, group_hash, sender_name
from support.waiting import MAX_WAIT

M = TypeVar("M")
_random = random.Random()


def summed_again(frame: bytes) -> bytes:
    """A frame whose bytes were changed, with the length and the checksum that it must have."""
    frame = frame[:8] + struct.pack("<I", len(frame)) + frame[12:]
    return frame[:4] + struct.pack("<I", zlib.crc32(frame[8:], zlib.crc32(frame[:4]))) + frame[8:]


class RawClient:
    """Driven by whoever waits for something: it hears only meanwhile."""

    def __init__(
        self, addresses: Mapping[str, str], name: str = "raw", group: str = "coord", keys: Keys | None = None
    ) -> None:
        self.identity = Identity(owner_of(name, _random.getrandbits(32)), _random.getrandbits(63) | 1, 0)
        self.group = group
        self.session = _random.getrandbits(63) | 1
        self.sequence = 0
        #: Acknowledged: every reply up to here has been taken.
        self.low_water = 0
        #: Entries by sequence that are not answered; 0 is the open.
        self.unanswered: dict[int, bytes] = {}
        #: What each was answered with, and how often.
        self.replies: dict[int, Any] = {}
        self.told: dict[int, int] = {}
        self.heard: list[tuple[str, Any]] = []
        self.stream = 0
        self.number = 0
        self.asked = 0
        self.dialer = Dialer(clock=clock, keys=keys, name_of=sender_name)
        self.dialer.start()
        self.dialer.set_peers(addresses)

    def close(self) -> None:
        self.dialer.close()

    # Frames.

    def send_frame(self, home: str, frame: bytes) -> None:
        """Once the connection stands."""
        self.until(lambda: self.dialer.send(home, frame), f"a connection to {home}")

    def say(self, home: str, message: ClientMessage) -> None:
        self.send_frame(home, encode(self.identity, "", message))

    def hear(self, seconds: float = 0.0) -> None:
        self.dialer.poll(seconds)
        for route, frame in self.dialer.receive(256):
            try:
                message = decode_from_member(frame, self.identity).message
            except BadFrame as error:
                if error.reason != "recipient":  # it was for who this client was before
                    raise
                continue
            if type(message) is Welcome and not self.identity.fingerprint:
                sender = decode_from_member(frame, self.identity).sender
                self.identity = self.identity._replace(fingerprint=sender.fingerprint, group_number=sender.group_number)
            for part in message.parts() if type(message) is CommandResults else [message]:
                self._record(route.decode(), part)

    def _record(self, home: str, message: Any) -> None:
        self.heard.append((home, message))
        if type(message) in (Replies, AttachResponse) and message.session == self.session:
            for sequence, reply in message.replies:
                self._take(sequence, reply, message)

    def _take(self, sequence: int, reply: Any, message: Any) -> None:
        if type(message) is Replies:
            self.told[sequence] = self.told.get(sequence, 0) + 1
        self.replies.setdefault(sequence, reply)
        self.unanswered.pop(sequence, None)
        while self.low_water + 1 in self.replies:
            self.low_water += 1

    def until(self, condition: Callable[[], Any], what: str = "") -> Any:
        deadline = clock() + MAX_WAIT
        while not (value := condition()):
            assert clock() < deadline, f"gave up waiting: {what}; heard {self.heard[-5:]}"
            self.hear(0.01)
        return value

    def hear_for(self, seconds: float) -> None:
        """To see that something does not come."""
        deadline = clock() + seconds
        while clock() < deadline:
            self.hear(0.01)

    def all(self, kind: type[M], home: str = "") -> list[M]:
        """Every message of this kind heard so far, from one home or all."""
        return [message for where, message in self.heard if isinstance(message, kind) and home in ("", where)]

    def next(self, kind: type[M], where: Callable[[M], bool] = lambda message: True) -> M:
        """The first one of this kind from now on."""
        start = len(self.heard)

        def found() -> M | None:
            return next((m for _, m in self.heard[start:] if isinstance(m, kind) and where(m)), None)

        message: M = self.until(found, f"a {kind.__name__}")
        return message

    # What an honest client does.

    def hello(self, home: str) -> Welcome:
        self.send_frame(home, encode(self.identity._replace(fingerprint=0, group_number=0), "", self._hello()))
        return self.next(Welcome)

    def _hello(self) -> Hello:
        return Hello(group_hash(self.group), CLIENT)

    def attach(self, home: str, applied_index: int = 0) -> AttachResponse:
        self.say(home, Attach(self.session, applied_index, sorted(self.unanswered)))
        return self.next(AttachResponse, lambda attached: not attached.more)

    def open(self, home: str, ttl: float = 10.0) -> RawClient:
        """Hello, Attach, and the open of a session."""
        self.hello(home)
        self.attach(home)
        opening = commands.open_session(self.session, self.identity.name, 1, int(ttl * 1_000_000_000))
        self.unanswered[0] = encode_entry(opening)
        self.start_over(home)
        self.until(lambda: 0 in self.replies, "the session is open")
        return self

    def make(self, maker: Callable[..., bytes], *arguments: Any) -> int:
        """A command, numbered; it is not sent yet."""
        self.sequence += 1
        entry = encode_entry(maker(self.session, self.sequence, self.low_water, *arguments))
        self.unanswered[self.sequence] = entry
        return self.sequence

    def put(self, key: str, value: bytes = b"\xc0") -> int:
        return self.make(commands.put, key, value)

    def start_over(self, home: str) -> None:
        """A new stream, with all that is unanswered."""
        self.stream, self.number = _random.getrandbits(64), 0
        self.submit(home, *sorted(self.unanswered))

    def submit(self, home: str, *sequences: int) -> None:
        entries = [self.unanswered[sequence] for sequence in sequences]
        self.say(home, Submit(self.stream, self.number, entries))
        self.number += len(entries)

    def do(self, home: str, maker: Callable[..., bytes], *arguments: Any) -> Any:
        """A command and its reply."""
        sequence = self.make(maker, *arguments)
        self.submit(home, sequence)
        self.until(lambda: sequence in self.replies, f"the reply to {sequence}")
        return self.replies[sequence]

    def ask(self, home: str, question: str, *arguments: Any, **settings: Any) -> QueryResponse:
        self.asked += 1
        number = self.asked
        self.say(home, QueryRequest(number, question, arguments, **settings))
        return self.next(QueryResponse, lambda answer: answer.number == number)
