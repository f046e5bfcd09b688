"""One sample of each serialized format: commands, batches, a membership, a data directory and control frames.

The golden files contain these samples, and must decode to them. The samples of frames between members are in
`pure.wire.samples`.
"""

import itertools
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

from coord._backends.control import protocol
from coord._consensus.machine import commands as make
from coord._consensus.machine.limits import Limits
from coord._consensus.machine.lock_table import EPOCH_SHIFT
from coord._consensus.machine.roster import Roster
from coord._consensus.machine.state_machine import Machine, Outcome
from coord._consensus.raft.batch import COMMANDS, MEMBERSHIP, NOOP, Batch, encode_entry, make_batch
from coord._consensus.raft.membership import MemberRecord, Membership
from coord._consensus.raft.messages import HardState, Persist, SnapshotMeta
from coord._consensus.storage.directory import StoredIdentity, open_directory
from coord._consensus.storage.disk import DiskStorage
from coord.testing.memory_disk import MemoryDisk
from pure.machine.lock_scenarios import open_gate

SECOND = 1_000_000_000
TERM = 3
EPOCH = 5
#: Sessions: 64 random bits each, one with the highest set.
ONE, TWO, THREE, FOUR = 0x1111_2222_3333_4444, 0xFFFF_FFFF_FFFF_FFFE, 0x3333, 0x4444
LIMITS = replace(Limits(), value_bytes=4096, keys=500, sessions=64)
GROUP_NUMBER = 0x9999


def token(index: int) -> int:
    """Return the fencing token of a grant in log entry `index`."""
    return EPOCH << EPOCH_SHIFT | index


def own(session: int, sequence: int, low_water: int = 0) -> tuple[int, int, int]:
    return session, sequence, low_water


#: (name, encoded command, decoded command)
Sample = tuple[str, bytes, tuple[Any, ...]]

#: In the order of the log, from entry 1 on.
COMMANDS_IN_ORDER: list[Sample] = [
    ("set epoch", make.set_epoch(EPOCH), (6, 5)),
    ("set limits", make.set_limits(LIMITS, 0), (4, 0, LIMITS.row())),
    ("open session", make.open_session(ONE, "a", 7, 10 * SECOND), (1, ONE, "a", 7, 10 * SECOND, 0, False)),
    (
        "open a client's",
        make.open_session(TWO, "web~00ab12cd", 8, SECOND),
        (1, TWO, "web~00ab12cd", 8, SECOND, 0, False),
    ),
    ("open a third", make.open_session(THREE, "c", 9, SECOND), (1, THREE, "c", 9, SECOND, 0, False)),
    ("put", make.put(*own(ONE, 1), "é/key", b"\x01value"), (32, ONE, 1, 0, "é/key", b"\x01value", False, 0, -1)),
    (
        "put, ephemeral, with a time to live, where nothing is",
        make.put(*own(ONE, 2), "passing", b"", True, 60 * SECOND, make.ABSENT),
        (32, ONE, 2, 0, "passing", b"", True, 60 * SECOND, 0),
    ),
    ("put, refused", make.put(*own(ONE, 3), "é/key", b"x", expected=5), (32, ONE, 3, 0, "é/key", b"x", False, 0, 5)),
    ("delete", make.delete(*own(ONE, 4, 1), "nothing", 3), (33, ONE, 4, 1, "nothing", 3)),
    (
        "acquire",
        make.acquire(*own(ONE, 5, 1), "jobs/1", delay=SECOND, value=b"host 1"),
        (48, ONE, 5, 1, "jobs/1", False, 1, 0, True, SECOND, False, b"host 1"),
    ),
    (
        "acquire, and wait",
        make.acquire(*own(TWO, 1), "jobs/1", priority=-3, reclaim=True),
        (48, TWO, 1, 0, "jobs/1", False, 1, -3, True, 0, True, b""),
    ),
    (
        "acquire, of a semaphore",
        make.acquire(*own(THREE, 1), "pool", permits=4, delay=30 * SECOND),
        (48, THREE, 1, 0, "pool", False, 4, 0, True, 30 * SECOND, False, b""),
    ),
    (
        "acquire, shared, without waiting",
        make.acquire(*own(THREE, 2), "jobs/1", shared=True, wait=False),
        (48, THREE, 2, 0, "jobs/1", True, 1, 0, False, 0, False, b""),
    ),
    (
        "transaction",
        make.transaction(
            *own(ONE, 6, 1),
            [make.compare_revision("é/key", 6), make.compare_hold("jobs/1", ONE, 5, token(10))],
            [make.put_operation("t/1", b"\x02", True, SECOND), make.delete_operation("nothing")],
        ),
        (
            *(34, ONE, 6, 1),
            ((1, "é/key", 6), (2, "jobs/1", ONE, 5, token(10))),
            ((32, "t/1", b"\x02", True, SECOND), (33, "nothing")),
        ),
    ),
    (
        "set value",
        make.set_value(*own(ONE, 7, 1), "jobs/1", 5, token(10), b"host 2"),
        (51, ONE, 7, 1, "jobs/1", 5, token(10), b"host 2"),
    ),
    ("downgrade", make.downgrade(*own(ONE, 8, 1), "jobs/1", 5, token(10)), (52, ONE, 8, 1, "jobs/1", 5, token(10))),
    (
        "acquire another",
        make.acquire(*own(ONE, 9, 1), "other"),
        (48, ONE, 9, 1, "other", False, 1, 0, True, 0, False, b""),
    ),
    (
        "release",
        make.release(*own(ONE, 10, 2), "other", 9, token(17), "web~00ab12cd"),
        (49, ONE, 10, 2, "other", 9, token(17), "web~00ab12cd"),
    ),
    ("cancel", make.cancel(*own(TWO, 2), "jobs/1", 9), (50, TWO, 2, 0, "jobs/1", 9)),
    ("report hash", make.report_hash("a", 10, (1 << 64) - 1), (5, "a", 10, (1 << 64) - 1)),
    ("expire session", make.expire_session(THREE, TERM), (2, THREE, TERM)),
    (
        "open in place of another",
        make.open_session(FOUR, "c", 10, SECOND, THREE, True),
        (1, FOUR, "c", 10, SECOND, THREE, True),
    ),
    ("close session", make.close_session(*own(FOUR, 1)), (16, FOUR, 1, 0)),
    ("tick", make.tick(), (3,)),
]
TRANSACTION = "00000000000000ab-1-1"
#: Sample logs by protocol version. Each has the commands that its version introduced.
COMMANDS_OF: dict[int, list[Sample]] = {1: COMMANDS_IN_ORDER}
COMMANDS_OF[2] = [
    ("open session", make.open_session(ONE, "a", 7, 10 * SECOND), (1, ONE, "a", 7, 10 * SECOND, 0, False)),
    ("put", make.put(*own(ONE, 1), "team/", b"\x01"), (32, ONE, 1, 0, "team/", b"\x01", False, 0, -1)),
    (
        "transaction, where a key exists and nothing is under a prefix",
        make.transaction(
            *own(ONE, 2),
            [make.compare_exists("team/"), make.compare_empty("team/é")],
            [make.put_operation("team/é1", b"\x02")],
        ),
        (34, ONE, 2, 0, ((3, "team/"), (4, "team/é")), ((32, "team/é1", b"\x02", False, 0),)),
    ),
    (
        "transaction, refused as something is there",
        make.transaction(*own(ONE, 3), [make.compare_empty("team/é")], [make.delete_operation("team/")]),
        (34, ONE, 3, 0, ((4, "team/é"),), ((33, "team/"),)),
    ),
    (
        "commit, an intent",
        make.commit(*own(ONE, 4), [], [make.delete_operation("team/")], TRANSACTION, ["p@1"], "m@1"),
        (35, ONE, 4, 0, (), ((33, "team/"),), TRANSACTION, ("p@1",), "m@1"),
    ),
    ("delete, refused by it", make.delete(*own(ONE, 5), "team/"), (33, ONE, 5, 0, "team/", -1)),
    ("resolve", make.resolve(*own(ONE, 6), TRANSACTION, "m@1", True), (36, ONE, 6, 0, TRANSACTION, "m@1", True)),
    (
        "acknowledge",
        make.acknowledge(*own(ONE, 7), [(TRANSACTION, "p@1")], 1, 3, [1]),
        (37, ONE, 7, 0, ((TRANSACTION, "p@1"),), 1, 3, (1,)),
    ),
    ("set roster", make.set_roster(Roster().towards([], [("a", 9)])), (7, 1, ((1, "a", 9, 1),), (1,), (), 1)),
    ("renew key", make.renew_key(*own(ONE, 8), "team/é1", SECOND, 3), (38, ONE, 8, 0, "team/é1", SECOND, 3)),
    (
        "transaction, where a key has a value",
        make.transaction(*own(ONE, 9), [make.compare_value("team/é1", b"\x02")], [make.put_operation("t", b"\x03")]),
        (34, ONE, 9, 0, ((5, "team/é1", b"\x02"),), ((32, "t", b"\x03", False, 0),)),
    ),
    ("delete prefix", make.delete_prefix(*own(ONE, 10), "team/"), (39, ONE, 10, 0, "team/")),
    ("set epoch", make.set_epoch(1), (6, 1)),
    (
        "acquire with a ttl",
        make.acquire(*own(ONE, 11), "l", ttl=9),
        (53, ONE, 11, 0, "l", False, 1, 0, True, 0, False, b"", 9),
    ),
    ("renew hold", make.renew_hold(*own(ONE, 12), "l", 11, SECOND), (54, ONE, 12, 0, "l", 11, SECOND)),
    (
        "move",
        make.move(*own(ONE, 13), 0, "open", "closed", "etcd://e", "c1"),
        (40, ONE, 13, 0, 0, "open", "closed", "etcd://e", "c1"),
    ),
]
FOREIGN = "00000000000000cd-1-1"
COMMANDS_OF[3] = [
    ("set id prefix", make.set_id_prefix(TWO), (8, TWO)),
    ("open session", make.open_session(ONE, "a", 7, 10 * SECOND), (1, ONE, "a", 7, 10 * SECOND, 0, False)),
    (
        "commit",
        make.commit(*own(ONE, 1), [], [], f"{TWO:x}-2-1", [], ""),
        (35, ONE, 1, 0, (), (), f"{TWO:x}-2-1", (), ""),
    ),
    ("acknowledge", make.acknowledge(*own(ONE, 2), [], 2, 1), (37, ONE, 2, 0, (), 2, 1, ())),
    ("resolve, remembered", make.resolve(*own(ONE, 3), f"{TWO:x}-2-1"), (36, ONE, 3, 0, f"{TWO:x}-2-1", "", False)),
    ("report branch", make.report_branch(*own(ONE, 4), FOREIGN, "p@1", None), (41, ONE, 4, 0, FOREIGN, "p@1", None)),
    ("resolve, by hand", make.resolve(*own(ONE, 5), FOREIGN, "p@1"), (36, ONE, 5, 0, FOREIGN, "p@1", False)),
    ("close session", make.close_session(*own(ONE, 6)), (16, ONE, 6, 0)),
    ("limit ttl", make.limit_ttl(10 * SECOND), (10, 10 * SECOND)),
    ("close gate", make.close_gate(EPOCH, 70 * SECOND, 1_800_000_000), (9, EPOCH, 70 * SECOND, 1_800_000_000, False)),
]


def _attempt(sequence: int) -> tuple[bytes, tuple[Any, ...]]:
    sender = own(ONE, sequence)
    return make.acquire(*sender, "l", wait=False), (48, *sender, "l", False, 1, 0, False, 0, False, b"")


COMMANDS_OF[4] = [
    ("set epoch", make.set_epoch(EPOCH), (6, EPOCH)),
    ("open session", make.open_session(ONE, "a", 7, 10 * SECOND), (1, ONE, "a", 7, 10 * SECOND, 0, False)),
    ("acquire", *_attempt(1)),
    ("cache", make.cache(*own(ONE, 2), "l", 1), (55, ONE, 2, 0, "l", 1)),
    ("recall", make.recall(*own(ONE, 3), "l"), (57, ONE, 3, 0, "l")),
    ("uncache", make.uncache(*own(ONE, 4), "l", 1), (56, ONE, 4, 0, "l", 1)),
    ("acquire, denied", *_attempt(5)),
    ("cache again", make.cache(*own(ONE, 6), "l", 1), (55, ONE, 6, 0, "l", 1)),
    ("acquire, recalling", *_attempt(7)),
    (
        "revoke",
        make.revoke(*own(ONE, 8), "l", ONE, (EPOCH << 39) + 3),
        (58, ONE, 8, 0, "l", ONE, (EPOCH << 39) + 3, False),
    ),
]
COMMANDS_OF[6] = [
    ("begin epoch", make.begin_epoch((EPOCH << 39) + 1000), (11, (EPOCH << 39) + 1000, 0, 0, False)),
    ("open session", make.open_session(ONE, "a", 7, 10 * SECOND), (1, ONE, "a", 7, 10 * SECOND, 0, False)),
    ("acquire", *_attempt(1)),
    (
        "begin epoch, with a wait",
        make.begin_epoch(1, SECOND, 1_800_000_000, True),
        (11, 1, SECOND, 1_800_000_000, True),
    ),
    ("open gate", open_gate(), (12,)),
]


def time_of(index: int) -> int:
    """The cluster time of each entry: half a second apart."""
    return index * SECOND // 2


def replay(version: int = 1) -> Iterator[tuple[Machine, Outcome | None]]:
    """Apply the sample commands of `version` in order. Yield the machine and the outcome after each."""
    machine = Machine()
    machine.protocol = version
    for index, (_, payload, _) in enumerate(COMMANDS_OF[version], start=1):
        yield machine, machine.apply(index, TERM, time_of(index), payload)


#: In the middle of a change of members, with everything a membership can have.
MEMBERSHIP_SAMPLE = Membership(
    {
        "a": MemberRecord("tcp://10.0.0.1:7400", 0x1111, protocol=2),
        "b": MemberRecord("ipc:///run/b", 0xFFFF_FFFF_FFFF_FFFF, protocol=1),
        "c": MemberRecord("tcp://[::1]:7400", voter=False, promote=True),
        "d": MemberRecord("tcp://host.example:7400", 0x4444, voter=False, leaving=True, protocol=1),
    },
    GROUP_NUMBER,
    outgoing=("a", "b", "d"),
    placeholders=("c 0000000000003333",),
    protocol=1,
)


def _batch(kind: int, first: int, *payloads: bytes, term: int = TERM) -> Batch:
    return make_batch(kind, term, first, time_of(first), map(encode_entry, payloads), len(payloads))


#: The index of the snapshot. At this entry, the state has rows of every kind.
_CUT_AT = 22
_PAYLOADS = [payload for _, payload, _ in COMMANDS_IN_ORDER]
#: A log: the commands in two batches, then one of each other kind.
BATCHES: dict[str, Batch] = {
    "commands": _batch(COMMANDS, 1, *_PAYLOADS[:_CUT_AT]),
    "more commands": _batch(COMMANDS, _CUT_AT + 1, *_PAYLOADS[_CUT_AT:]),
    "no-op": _batch(NOOP, len(_PAYLOADS) + 1, b"", term=TERM + 1),
    "membership": _batch(MEMBERSHIP, len(_PAYLOADS) + 2, MEMBERSHIP_SAMPLE.encode(), term=TERM + 1),
}

PATH = "/data"
IDENTITY = StoredIdentity("orders", "a", 0x1111, (1 << 64) - 2, GROUP_NUMBER, has_log=True)
VOTE = HardState(TERM + 2, "b")


@dataclass(frozen=True)
class Directory:
    """A written data directory: the name and content of each kind of file, and the snapshot's metadata."""

    files: dict[str, tuple[str, bytes]]
    meta: SnapshotMeta


def write_directory() -> Directory:
    """Write a member's data directory: a log with every kind of record, and a snapshot."""
    disk = MemoryDisk()
    seeds = itertools.count(0xABCD_0001)
    directory = open_directory(
        PATH, group="orders", name="a", fingerprint=IDENTITY.fingerprint, mint=lambda: 0x1111, files=disk
    )
    directory.set_group_number(GROUP_NUMBER)
    storage = DiskStorage(directory, mint=lambda: next(seeds), fsync="inline", segment_bytes=4096, reserve_bytes=0)
    storage.recover()
    commands, more, *rest = BATCHES.values()
    overwritten = _batch(COMMANDS, more.first, b"never committed")
    storage.write(Persist(1, hard_state=HardState(TERM, "a"), batches=[commands, overwritten], commit=commands.last))
    storage.sync()
    storage.write(Persist(2, truncate_from=more.first, batches=[more], commit=commands.last))
    storage.write(Persist(3, hard_state=VOTE, batches=rest, commit=more.last))
    storage.sync()
    meta = _write_snapshot(storage)
    storage.close()
    names = {"identity": "identity", "segment": "wal-", "snapshot": "snapshot-"}
    files = {
        what: (name, disk.read(f"{PATH}/{name}", 0, disk.size(f"{PATH}/{name}")))
        for what, begin in names.items()
        for name in disk.names(PATH)
        if name.startswith(begin)
    }
    return Directory(files, meta)


def machine_at(index: int) -> Machine:
    for machine, _ in itertools.islice(replay(), index):
        last = machine
    return last


def _write_snapshot(storage: DiskStorage) -> SnapshotMeta:
    machine = machine_at(_CUT_AT)
    sink = storage.snapshot_writer(_CUT_AT, TERM)
    offset = 0
    for chunk in machine.capture().chunks():
        sink.write_at(offset, chunk)
        offset += len(chunk)
    size, sha256 = sink.finish()
    meta = SnapshotMeta(_CUT_AT, TERM, machine.time, MEMBERSHIP_SAMPLE, 0, size, sha256, machine.state_hash)
    storage.save_snapshot(meta)
    return meta


def disk_with(files: dict[str, tuple[str, bytes]]) -> MemoryDisk:
    """A disk with just these files in its data directory."""
    disk = MemoryDisk()
    disk.make_directory(PATH)
    for name, data in files.values():
        handle = disk.create(f"{PATH}/{name}", 0)
        disk.write(handle, 0, [data])
        disk.sync(handle)
        disk.close(handle)
    disk.sync_directory(PATH)
    return disk


def storage_on(disk: MemoryDisk) -> DiskStorage:
    """Open the sample member's storage on `disk`."""
    directory = open_directory(
        PATH, group="orders", name="a", fingerprint=IDENTITY.fingerprint, mint=lambda: 0x2222, files=disk
    )
    return DiskStorage(directory, mint=lambda: 0xBEEF, fsync="inline", segment_bytes=4096, reserve_bytes=0)


#: One sample of each message on a node's control socket.
CONTROL: dict[str, list[Any]] = {
    "request": [int(protocol.VERSION), "get", {"key": "é", "linearizable": True, "timeout": 2.5}],
    "item": [protocol.ITEM, {"key": "é", "value": [1, None]}],
    "done": [protocol.DONE, 7],
    "error": [protocol.ERROR, 2, "no such key"],
    "release": [protocol.RELEASE],
}
