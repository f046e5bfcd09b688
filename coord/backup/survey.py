"""Reads the state of a stopped member from its data directory, without changing anything."""

from __future__ import annotations

from dataclasses import dataclass

from coord.errors import ConfigurationError, StorageError
from coord.machine.state_machine import Machine
from coord.member.replay import Replayed
from coord.storage.offline import Stopped


def replay(stopped: Stopped, through: int) -> Replayed:
    """Apply the snapshot and the log of a stopped member, up to the entry `through`. StorageError: its snapshot cannot
    be read. IdentityError: newer software wrote the data, and this one would misread it."""
    machine = Machine()
    done = Replayed(machine)
    snapshot = stopped.snapshot
    if snapshot is not None:
        try:
            machine.restore(stopped.content())
        except ValueError as error:
            raise StorageError(f"the snapshot in {stopped.path!r} cannot be restored: {error}") from error
        if (machine.applied_index, machine.state_hash) != (snapshot.index, snapshot.state_hash):
            raise StorageError(f"the snapshot in {stopped.path!r} holds another state than its description says")
        done = Replayed(machine, snapshot.index, snapshot.term, snapshot.membership, snapshot.membership_index)
    for batch in stopped.batches:
        if done.index < batch.last <= through:
            done.apply(batch)
    return done


@dataclass(slots=True)
class Survey:
    """What a stopped member has; all its entries count as committed."""

    path: str
    group: str
    name: str
    commit: int
    replayed: Replayed
    has_registers: bool = False


def survey(stopped: Stopped) -> Survey:
    """Read what a stopped member has; changes nothing. ConfigurationError if it never was part of a running group."""
    identity, last = stopped.identity, stopped.last_index
    if not identity.group_number or not last:
        raise ConfigurationError(
            f"data_dir {stopped.path!r} never was part of a running group: there is nothing in it to recover; nothing "
            "was changed; give the directory of a member that was, or restore a saved snapshot"
        )
    replayed = replay(stopped, last)
    has_registers = stopped.has_registers or bool(replayed.machine.roster.epoch)
    return Survey(stopped.path, identity.group, identity.name, stopped.commit, replayed, has_registers)
