"""A client that sends protocol messages explicitly, over real sockets, to test how a member handles valid and invalid
input."""

import random
import struct
import zlib
from collections.abc import Callable, Mapping
from typing import Any

from coord._consensus.machine import commands
from coord._consensus.raft.batch import encode_entry
from coord._consensus.security.keys import Keys
from coord._consensus.wire.client_codec import decode_from_member, encode
from coord._consensus.wire.client_messages import (
    CLIENT,
    RECEIPTS,
    Attach,
    AttachResponse,
    ClientMessage,
    CommandResults,
    Hello,
    HolderUpdate,
    QueryRequest,
    QueryResponse,
    Replies,
    Submit,
    Unwatch,
    Welcome,
    owner_of,
)
from coord._consensus.wire.frame import BadFrame, Identity, group_hash, sender_name
from coord._platform.clock import clock
from coord.transports.dialer import Dialer
from support.waiting import MAX_WAIT

_random = random.Random()


def summed_again(frame: bytes) -> bytes:
    """Return a modified frame with its length and checksum corrected."""
    frame = frame[:8] + struct.pack("<I", len(frame)) + frame[12:]
    return frame[:4] + struct.pack("<I", zlib.crc32(frame[8:], zlib.crc32(frame[:4]))) + frame[8:]


class RawClient:
    """Has no thread, so it receives messages only while a caller waits for one."""

    def __init__(
        self, addresses: Mapping[str, str], name: str = "raw", group: str = "coord", keys: Keys | None = None
    ) -> None:
        self.identity = Identity(owner_of(name, _random.getrandbits(32)), _random.getrandbits(63) | 1, 0)
        self.group = group
        self.session = _random.getrandbits(63) | 1
        self.sequence = 0
        #: The client has received the replies to all sequence numbers up to this one.
        self.low_water = 0
        #: The entries without a reply, by sequence number. Entry 0 opens the session.
        self.unanswered: dict[int, bytes] = {}
        #: The first reply to each sequence number, and the number of replies.
        self.replies: dict[int, Any] = {}
        self.reply_counts: dict[int, int] = {}
        self.received: list[tuple[str, Any]] = []
        self.stream = 0
        self.number = 0
        self.last_query = 0
        self.dialer = Dialer(clock=clock, keys=keys, name_of=sender_name)
        self.dialer.start()
        self.dialer.set_peers(addresses)

    def close(self) -> None:
        self.dialer.close()

    # Frames.

    def send_frame(self, member_name: str, frame: bytes) -> None:
        """Wait for the connection, then send the frame."""
        self.until(lambda: self.dialer.send(member_name, frame), f"a connection to {member_name}")

    def send(self, member_name: str, message: ClientMessage) -> None:
        self.send_frame(member_name, encode(self.identity, "", message))

    def poll(self, seconds: float = 0.0) -> None:
        self.dialer.poll(seconds)
        for route, frame in self.dialer.receive(256):
            try:
                message = decode_from_member(frame, self.identity).message
            except BadFrame as error:
                if error.reason != "recipient":  # the frame was addressed to an earlier identity
                    raise
                continue
            if type(message) is Welcome and not self.identity.fingerprint:
                sender = decode_from_member(frame, self.identity).sender
                self.identity = self.identity._replace(fingerprint=sender.fingerprint, group_number=sender.group_number)
            for part in message.parts() if type(message) is CommandResults else [message]:
                self._record(route.decode(), part)

    def _record(self, member_name: str, message: Any) -> None:
        if type(message) is HolderUpdate and message.number > RECEIPTS:
            self.dialer.send(member_name, encode(self.identity, "", Unwatch(message.number)))
            return
        self.received.append((member_name, message))
        if type(message) in (Replies, AttachResponse) and message.session == self.session:
            for sequence, reply in message.replies:
                self._take(sequence, reply, message)

    def _take(self, sequence: int, reply: Any, message: Any) -> None:
        if type(message) is Replies:
            self.reply_counts[sequence] = self.reply_counts.get(sequence, 0) + 1
        self.replies.setdefault(sequence, reply)
        self.unanswered.pop(sequence, None)
        while self.low_water + 1 in self.replies:
            self.low_water += 1

    def until(self, condition: Callable[[], Any], what: str = "") -> Any:
        deadline = clock() + MAX_WAIT
        while not (value := condition()):
            assert clock() < deadline, f"gave up waiting: {what}; received {self.received[-5:]}"
            self.poll(0.01)
        return value

    def poll_for(self, seconds: float) -> None:
        """Receive for `seconds`, to check that a message does not arrive."""
        deadline = clock() + seconds
        while clock() < deadline:
            self.poll(0.01)

    def all[M](self, kind: type[M], member_name: str = "") -> list[M]:
        """Return the messages of this kind received so far, from one member or from all."""
        return [message for where, message in self.received if isinstance(message, kind) and member_name in ("", where)]

    def next[M](self, kind: type[M], where: Callable[[M], bool] = lambda message: True) -> M:
        """Wait for the next message of this kind, and return it."""
        start = len(self.received)

        def found() -> M | None:
            return next((m for _, m in self.received[start:] if isinstance(m, kind) and where(m)), None)

        message: M = self.until(found, f"a {kind.__name__}")
        return message

    # The requests of a well-behaved client.

    def hello(self, member_name: str) -> Welcome:
        self.send_frame(member_name, encode(self.identity._replace(fingerprint=0, group_number=0), "", self._hello()))
        return self.next(Welcome)

    def _hello(self) -> Hello:
        return Hello(group_hash(self.group), CLIENT)

    def attach(self, member_name: str, applied_index: int = 0) -> AttachResponse:
        self.send(member_name, Attach(self.session, applied_index, sorted(self.unanswered)))
        return self.next(AttachResponse, lambda attached: not attached.more)

    def open(self, member_name: str, ttl: float = 10.0) -> RawClient:
        """Send Hello and Attach, and open a session."""
        self.hello(member_name)
        self.attach(member_name)
        opening = commands.open_session(self.session, self.identity.name, 1, int(ttl * 1_000_000_000))
        self.unanswered[0] = encode_entry(opening)
        self.start_over(member_name)
        self.until(lambda: 0 in self.replies, "the session is open")
        return self

    def make(self, maker: Callable[..., bytes], *arguments: Any) -> int:
        """Create a command without sending it, and return its sequence number."""
        self.sequence += 1
        entry = encode_entry(maker(self.session, self.sequence, self.low_water, *arguments))
        self.unanswered[self.sequence] = entry
        return self.sequence

    def put(self, key: str, value: bytes = b"\xc0") -> int:
        return self.make(commands.put, key, value)

    def start_over(self, member_name: str) -> None:
        """Resend all unanswered commands on a new stream."""
        self.stream, self.number = _random.getrandbits(64), 0
        self.submit(member_name, *sorted(self.unanswered))

    def submit(self, member_name: str, *sequences: int) -> None:
        entries = [self.unanswered[sequence] for sequence in sequences]
        self.send(member_name, Submit(self.stream, self.number, entries))
        self.number += len(entries)

    def do(self, member_name: str, maker: Callable[..., bytes], *arguments: Any) -> Any:
        """Send a command, and return its reply."""
        sequence = self.make(maker, *arguments)
        self.submit(member_name, sequence)
        self.until(lambda: sequence in self.replies, f"the reply to {sequence}")
        return self.replies[sequence]

    def query(self, member_name: str, name: str, *arguments: Any, **settings: Any) -> QueryResponse:
        self.last_query += 1
        number = self.last_query
        self.send(member_name, QueryRequest(number, name, arguments, **settings))
        return self.next(QueryResponse, lambda answer: answer.number == number)
