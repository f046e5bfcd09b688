"""Target `clients`: a leader survives any request from clients and members, and its responses can be decoded.

The bytes select messages and commands from the golden samples, and replace some of their fields. Entries are committed
and applied immediately. The final state must survive a snapshot and a restore.
"""

import random
import struct
from dataclasses import replace
from typing import Any

import msgpack

from coord._consensus.machine import commands
from coord._consensus.machine.state_machine import Machine
from coord._consensus.raft.batch import encode_entry
from coord._consensus.raft.membership import ADD, MemberChange
from coord._consensus.raft.messages import Propose
from coord._consensus.security.permissions import Permissions
from coord._consensus.storage.volatile import VolatileStorage
from coord._consensus.wire import client_codec, peer_codec
from coord._consensus.wire import frame as frames
from coord._consensus.wire.client_messages import (
    CLIENT,
    Attach,
    CommandResults,
    FromClient,
    Hello,
    Observe,
    QueryRequest,
    Renew,
    Submit,
    Taken,
    WatchAck,
    WatchRequest,
    WatchUpdate,
)
from coord._consensus.wire.frame import Identity
from coord._consensus.wire.peer_messages import AnyMessage, ChangeRequest, Introduction, MemberAddress, Referral
from coord._consensus.wire.version import NEWEST
from coord._member.clients.queries import _ARGUMENTS
from coord._member.replica import Replica
from coord.errors import IdentityError
from coord.options import Options
from pure.fuzz.chooser import Chooser
from pure.golden.client_samples import FROM_CLIENT
from pure.golden.samples import COMMANDS_IN_ORDER, COMMANDS_OF, ONE, SECOND, TRANSACTION
from pure.wire.samples import SAMPLES

_STEPS_MAX = 40
_GROUP = "orders"
_HOME = Identity("a", 0x1111, frames.fingerprint(_GROUP, ["a"]))
_MEMBER = Identity("b", 0x2222, _HOME.fingerprint)
#: The client's session, and the session of a client that is attached to another member.
_SESSION, _OTHER = ONE, 77
_OWNER = "web~00ab12cd"
_ROUTES = (b"one", b"two")
_OPTIONS = Options(snapshot_entries=1 << 30)
_SAMPLES: list[FromClient] = [
    *FROM_CLIENT.values(),
    *(Attach(_SESSION, 0, [1, 2, 3]), Renew(_SESSION, 9), WatchRequest(3, "", (0, "", False)), Observe(4, "jobs/1")),
]
_MEMBERS_SAMPLES: list[AnyMessage] = list(SAMPLES.values())
_COMMANDS: list[list[Any]] = [
    *(list(command) for _, _, command in COMMANDS_IN_ORDER),
    [commands.TRANSACTION, 0, 0, 0, [], [(commands.PUT, "t/1", b"v", True, SECOND), (commands.DELETE, "é/key")]],
]
#: Cached locks and revocations. Only a few byte values select them, so that most of the corpus keeps its meaning.
_VERSION_4 = [list(command) for _, _, command in COMMANDS_OF[4] if command[0] >= commands.ACQUIRE]
#: Commands that are about a request for a lock.
_OF_A_HOLD = (
    commands.RELEASE,
    commands.CANCEL,
    commands.SET_VALUE,
    commands.DOWNGRADE,
    commands.CACHE,
    commands.UNCACHE,
)
#: The supported queries, with valid arguments.
_QUERIES: dict[str, list[Any]] = {
    **{name: [] for name in ("revision", "status", "members", "history", "report", "confirm", "readiness", "health")},
    **{name: ["db/"] for name in ("get", "count", "lock", "leader", "transfer")},
    "range": ["", "", 0, True],
    "tracked_get": ["db/"],
    "tracked_range": ["", "", 0, True],
    "lock_batch": [b"jobs/1\xffpool"],
    "locks": ["", ""],
    **{name: [TRANSACTION] for name in ("pins", "transaction", "transactions", "decided")},
    "stem": [ONE],
    "sessions": [0],
    "register": [1, 3, "rname", b"\x01", 0],
    "outcome": [1],
    "hold": ["jobs/1", ONE, 5, 9, False],
    "change": [ADD, "c", "tcp://127.0.0.1:3", 0],
    "job_records": ["", "recent", ""],
    "count_except": ["", "db/"],
    "destination": [],
    "probe_links": [],
}
assert {name: len(arguments) for name, arguments in _QUERIES.items()} == _ARGUMENTS
#: The most common replacements for fields.
_KNOWN = (
    *(_SESSION, _OWNER, "a", "b", "c", "jobs/1", "pool", "other", "db/", "db/a", "é/key", ""),
    *(b"value", b"", True, False, None, "leader", "transfer", 0x2222, (1 << 63) - 1, (1 << 64) - 1),
    *(0, 1, 2, 3, 5, 9, SECOND, 60 * SECOND, 1 << 40, (1 << 40) + 5, -1, "add", "promote", "remove", "replace"),
    *("tcp://127.0.0.1:2", "tcp://*:0", "ipc://x", "tcp://" + "h" * 400 + ":1"),
)


def seeds() -> list[bytes]:
    """Return varied byte patterns. The fuzzer keeps those that reach new code."""
    return [
        bytes((start + step * at) % 256 for at in range(90)) for start in (0, 50, 130) for step in (0, 1, 7, 31, 90)
    ]


def run(data: bytes) -> None:
    harness = Harness(Chooser(data))
    for _ in range(_STEPS_MAX):
        if harness.chooser.left <= 0 or harness.replica.failure is not None:
            break
        harness.step()
    harness.check()


class Harness:
    """The leader of a group with one voter, an optional learner, and two connections of a client."""

    def __init__(self, chooser: Chooser) -> None:
        self.chooser = chooser
        self.now = 1.0
        self.sequences = {_SESSION: 0, _OTHER: 0}
        #: The stream position at which the member expects the next command.
        self.number = 0
        self.answers: list[bytes] = []
        #: The position of the last watch update.
        self.told: tuple[int, str, bool] = (0, "", False)
        self.replica = replica = Replica(
            _HOME,
            {"a": "tcp://127.0.0.1:1"},
            _OPTIONS,
            VolatileStorage(),
            send=lambda to, frame: True,
            set_peers=lambda addresses: None,
            keep_group_number=lambda number, fingerprint: None,
            background=lambda task: None,
            rng=random.Random(5),
            now=self.now,
            epoch=1,
            alone=True,
            group=_GROUP,
        )
        replica.reply = self._reply
        what = chooser.byte()
        if what & 1:
            rights = Permissions(("db/",), ("é/", "t/"), ("jobs/",), what & 2 == 2)
            replica.service.permissions_of = lambda key, name: rights
        self.iterate()
        self.client = Identity(_OWNER, 0xAB12CD, _HOME.fingerprint, replica.identity.group_number)
        if what & 4:
            change = MemberChange(
                ADD, "b", replica.core.history.latest_index, "tcp://127.0.0.1:2", learner=not what & 8
            )
            replica.core.change_members(self.now, change)
        hello = Hello(frames.group_hash(_GROUP), CLIENT)
        opening = commands.open_session(_SESSION, _OWNER, 1, 10 * SECOND)
        self.say(_ROUTES[0], hello, Attach(_SESSION, 0, []), Submit(1, 0, [encode_entry(opening)]))
        replica.core.propose(self.now, [encode_entry(commands.open_session(_OTHER, "c", 1, 60 * SECOND))])

    def _reply(self, route: bytes, frame: bytes) -> bool:
        """Record a response, and check that the client can decode it."""
        self.answers.append(frame)
        if client_codec.is_client_kind(client_codec.kind_number(frame)):
            answer = client_codec.decode_from_member(frame, self.client).message
            if isinstance(answer, WatchUpdate):
                self.told = answer.upto
            elif isinstance(answer, Taken | CommandResults) and answer.stream == 1:
                self.number = answer.expected
        return True

    def iterate(self, *arrivals: tuple[bytes, bytes]) -> None:
        self.replica.iterate(self.now, arrivals)

    def say(self, route: bytes, *messages: Any) -> None:
        self.iterate(*((route, client_codec.encode(self.client, "a", message)) for message in messages))

    def known(self) -> tuple[Any, ...]:
        """Return the common replacements for fields, including current values such as fencing tokens."""
        machine = self.replica.machine
        tokens = [hold.token for name in ("jobs/1", "other") for hold in machine.locks.holders(name)]
        return (*_KNOWN, machine.applied_index, self.told, *tokens)

    # The possible events.

    def step(self) -> None:
        what = self.chooser.byte()
        if what < 20:
            self.now += (0.01, 0.2, 3.0, 11.0, 400.0)[what % 5]
            self.iterate()
        elif what < 120:
            self.commands()
        elif what < 160:
            self.query()
        elif what < 170:
            self.say(_ROUTES[0], WatchAck(3, self.told))
        elif what < 210:
            self.message(self.chooser.choice(_SAMPLES))
        else:
            self.member()

    def commands(self) -> None:
        """Submit a few commands. They are numbered as a client would, and then any field may be changed."""
        entries, known = [], self.known()
        session = _OTHER if self.chooser.byte() % 3 == 0 else _SESSION
        for _ in range(1 + self.chooser.byte() % 4):
            choice = self.chooser.byte()
            samples = _VERSION_4 if 216 <= choice < 248 else _COMMANDS
            command = list(samples[choice % len(samples)])
            if command[0] >= commands.CLOSE_SESSION:
                self.sequences[session] += 1
                command[1:4] = [session, self.sequences[session], max(0, self.sequences[session] - 9)]
            elif command[0] == commands.EXPIRE_SESSION:
                command[1:] = [session, self.replica.core.term]
            held = [hold for (owner, _), hold in self.replica.machine.locks._holds.items() if owner == session]
            if command[0] in _OF_A_HOLD and held:
                hold = self.chooser.choice(held)
                command[4:7] = [hold.name, hold.request, hold.token][: len(command) - 4]
            elif command[0] == commands.REVOKE and (holds := list(self.replica.machine.locks._holds.values())):
                hold = self.chooser.choice(holds)
                command[4:7] = [hold.name, hold.session, hold.token]
            entries.append(encode_entry(_packed(self.chooser.changed(command, known))))
        if session == _SESSION:
            self.say(_ROUTES[0], Submit(1, self.number, entries))
        else:
            self.replica.core.propose(self.now, entries)
            self.iterate()

    def query(self) -> None:
        name, arguments = self.chooser.choice([*_QUERIES.items()])
        arguments = self.chooser.changed(arguments, self.known())
        self.message(QueryRequest(self.chooser.byte(), name, tuple(arguments), self.chooser.byte() > 200, 0, 100))

    def message(self, message: FromClient) -> None:
        kind = client_codec._KIND_OF[type(message)]
        fields = self.chooser.changed([getattr(message, name) for name in message.__slots__], self.known())
        if len(fields) == len(kind.readers):
            try:
                self.say(_ROUTES[self.chooser.byte() > 200], type(message)(*fields))
            except OverflowError, TypeError, ValueError:
                return  # msgpack cannot encode this value

    def member(self) -> None:
        """Deliver a message from the learner, or from a peer that uses its name."""
        term = self.replica.core.term
        message = replace(self.chooser.choice(_MEMBERS_SAMPLES), term=term)
        if isinstance(message, Introduction):
            address = self.chooser.value(_KNOWN)
            message = Introduction(0, frames.group_hash(_GROUP), self.chooser.byte() > 127, str(address))
        elif isinstance(message, Referral):
            message = Referral(0, MemberAddress(self.chooser.choice("abc"), str(self.chooser.value(_KNOWN))))
        elif isinstance(message, ChangeRequest):
            index = self.replica.core.history.latest_index
            fields = self.chooser.changed(["add", "c", index, "tcp://127.0.0.1:3", True, False], _KNOWN)
            message = ChangeRequest(
                term, self.chooser.byte(), MemberChange(*fields) if len(fields) == 6 else message.change
            )
        elif isinstance(message, Propose):
            message = Propose(term, 1, 0, [encode_entry(self.chooser.bytes(60))])
        sender = _MEMBER._replace(group_number=self.replica.identity.group_number)
        try:
            frame = peer_codec.encode(sender, "a", message, version=NEWEST)
        except struct.error, OverflowError, TypeError, ValueError, AttributeError:
            return
        self.iterate((b"member", frame))

    # The invariants.

    def check(self) -> None:
        failure = self.replica.failure
        assert failure is None or isinstance(failure, IdentityError), failure
        machine, again = self.replica.machine, Machine()
        again.restore(machine.capture().chunks())
        assert again.state_hash == machine.state_hash


def _packed(command: list[Any]) -> bytes:
    try:
        packed: bytes = msgpack.packb(command)
    except OverflowError, TypeError, ValueError:
        return b"\xc1"
    return packed
