"""Creates data directories with a large snapshot, or with a long log after a snapshot.

Writing through the storage layer takes seconds. Writing a million keys through a group would take minutes.
"""

import random
from collections.abc import Callable, Iterator, Mapping
from dataclasses import asdict, replace
from pathlib import Path

import coord
from coord._consensus.machine import commands
from coord._consensus.machine.limits import Limits
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.values import encode_value
from coord._consensus.raft.batch import COMMANDS, Batch, encode_entry, make_batch
from coord._consensus.raft.membership import membership_of
from coord._consensus.raft.messages import HardState, Persist, SnapshotMeta
from coord._consensus.storage.disk import DiskStorage

SESSION, TTL = 7, 10**18
VALUE_BYTES = 128
GIB = 1 << 30
#: The limits that both the members' options and the state machine need.
STATE_BYTES_MAX, KEYS_MAX = 4 * GIB, 4_000_000
TERM, TIME = 1, 1


def key_of(number: int) -> str:
    return f"service/{number % 1000:03d}/{number:08d}"


def value_of(number: int) -> bytes:
    """An encoded value: a string of about VALUE_BYTES."""
    return encode_value(f"{number:08d}".ljust(VALUE_BYTES - 2, "."))


def numbers(keys: int) -> Iterator[int]:
    """Yield the numbers below `keys`, in an order that is unrelated to the keys' sort order."""
    step = next(candidate for candidate in range(7919, 10**6, 2) if _coprime(candidate, keys))
    return ((at * step) % keys for at in range(keys))


def _coprime(one: int, other: int) -> bool:
    while other:
        one, other = other, one % other
    return one == 1


def limits() -> Limits:
    return Limits(**{**asdict(Limits()), "keys": KEYS_MAX, "state_bytes": STATE_BYTES_MAX})


def new_machine() -> Machine:
    machine = Machine(limits())
    machine.apply(1, TERM, TIME, commands.open_session(SESSION, "seed", 1, TTL))
    return machine


def put_command(machine_sequence: int, key: str, value: bytes) -> bytes:
    return commands.put(SESSION, machine_sequence, machine_sequence - 1, key, value)


def filled(keys: int, each: Callable[[Machine, bytes], None] | None = None) -> Machine:
    """Return a state machine with `keys` keys. If `each` is given, it is called to apply each command."""
    machine = new_machine()
    for sequence, number in enumerate(numbers(keys), 1):
        payload = put_command(sequence, key_of(number), value_of(number))
        if each is None:
            machine.apply(sequence + 1, TERM, TIME, payload)
        else:
            each(machine, payload)
        if sequence % 1000 == 0:
            machine.take_changes()
    machine.take_changes()
    machine.take_session_events()
    return machine


def puts(first: int, count: int, sequence: int, keys: int, together: int) -> list[Batch]:
    """`count` puts from index `first` on, `together` of them in a batch."""
    rng = random.Random(count)
    found = []
    for start in range(0, count, together):
        entries = []
        for at in range(start, min(count, start + together)):
            number = rng.randrange(keys)
            entries.append(encode_entry(put_command(sequence + at, key_of(number), value_of(number + at))))
        found.append(make_batch(COMMANDS, TERM, first + start, TIME, entries, len(entries)))
    return found


class Past:
    """A group's history before a measurement: a snapshot, and the log after it."""

    def __init__(self, machine: Machine, keys: int, *, entries: int = 0, together: int = 1) -> None:
        self._machine = machine
        self._chunks = list(machine.capture().chunks())
        sequence = machine.sessions[SESSION].low_water + len(machine.sessions[SESSION].replies) + 1
        self._batches = puts(machine.applied_index + 1, entries, sequence, keys, together)
        self.last_index = machine.applied_index + entries

    def write(self, name: str, directory: Path, addresses: Mapping[str, str], options: coord.Options) -> None:
        """Create a member's data directory with this snapshot and log."""
        node = make_node(name, directory, addresses, options)
        opened = node._backend._open_directory()
        assert opened is not None
        storage = DiskStorage(opened, mint=lambda: random.getrandbits(64) | 1, fsync="inline")
        storage.recover()
        machine = self._machine
        meta = SnapshotMeta(
            machine.applied_index, TERM, machine.time, membership_of(addresses), 0, 0, b"", machine.state_hash
        )
        sink = storage.snapshot_writer(meta.index, TERM)
        offset = 0
        for chunk in self._chunks:
            sink.write_at(offset, chunk)
            offset += len(chunk)
        size, sha256 = sink.finish()
        meta = replace(meta, size=size, sha256=sha256)
        storage.save_snapshot(meta)
        storage.write(Persist(1, HardState(TERM, ""), meta, None, [], meta.index))
        for seq, batch in enumerate(self._batches, 2):
            # Write each batch as if it had arrived in a separate loop iteration.
            storage.write(Persist(seq, batches=[batch], commit=batch.first - 1))
        storage.sync()
        assert storage.failure is None, storage.failure
        storage.close()


def make_node(name: str, directory: Path, addresses: Mapping[str, str], options: coord.Options) -> coord.Node:
    """Return a member of the group in `addresses`, or a standalone member if there is only one address."""
    if len(addresses) == 1:
        return coord.Node(name, data_dir=directory, options=options, registry=None)
    return coord.Node(
        name, bind=addresses[name], peers=dict(addresses), data_dir=directory, options=options, registry=None
    )
