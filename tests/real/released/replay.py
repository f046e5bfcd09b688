"""Replays the log of a stopped member, command by command. stored/README.md explains how to record a result."""

import hashlib
import json
import sys

from coord._consensus.machine.state_machine import Machine
from coord._consensus.raft.batch import COMMANDS, MEMBERSHIP
from coord._consensus.raft.membership import membership_in
from coord._consensus.storage.directory import open_directory, read_identity
from coord._consensus.storage.disk import DiskStorage
from coord._consensus.storage.files import OsFiles


def load(path):
    """Return the state in the member's snapshot, and the batches after that snapshot. This modifies the directory."""
    identity = read_identity(OsFiles(), path)
    directory = open_directory(
        path, group=identity.group, name=identity.name, fingerprint=identity.fingerprint, mint=int
    )
    storage = DiskStorage(directory, mint=lambda: 1, fsync="inline")
    try:
        recovered, machine = storage.recover(), Machine()
        assert not recovered.damage
        if snapshot := recovered.snapshot:
            machine.restore([storage.read_snapshot(snapshot.index, 0, snapshot.size)])
            machine.protocol = snapshot.membership.protocol
        return machine, [batch for batch in recovered.batches if batch.last > machine.applied_index]
    finally:
        storage.close()
        directory.close()


def replay(path):
    """Return the number of commands, a digest of their replies, and a digest of the state hash after each batch."""
    machine, batches = load(path)
    replies, hashes = [], [machine.state_hash]
    for batch in batches:
        if batch.kind == COMMANDS:
            for index, payload in enumerate(batch.payloads(), batch.first):
                replies.append(machine.apply(index, batch.term, batch.time, payload))
        else:
            machine.skip(batch.last, batch.time)
        if batch.kind == MEMBERSHIP:
            machine.protocol = membership_in(batch).protocol
        hashes.append(machine.state_hash)
    return {"commands": len(replies), "replies": _digest(replies), "states": _digest(hashes)}


def _digest(values):
    return hashlib.sha256(json.dumps(values, default=repr).encode()).hexdigest()[:16]


if __name__ == "__main__":
    print(json.dumps(replay(sys.argv[1])))
