"""Reads the state of a stopped member from its data directory, without changing anything."""

from dataclasses import dataclass

from coord._consensus.machine.state_machine import Machine
from coord._consensus.storage.offline import StoppedDirectory
from coord._member.replay import Replayed
from coord.errors import ConfigurationError, StorageError


def replay(stopped: StoppedDirectory, through: int) -> Replayed:
    """Load a stopped member's snapshot, and apply its log up to and including the index `through`.

    Raises StorageError if the snapshot is unreadable, and IdentityError if a newer, incompatible release wrote the
    data.
    """
    machine = Machine()
    done = Replayed(machine)
    snapshot = stopped.snapshot
    if snapshot is not None:
        try:
            machine.restore(stopped.content())
        except ValueError as error:
            raise StorageError(f"the snapshot in {stopped.path!r} cannot be restored: {error}") from error
        if (machine.applied_index, machine.state_hash) != (snapshot.index, snapshot.state_hash):
            raise StorageError(f"the snapshot in {stopped.path!r} does not match its metadata")
        done = Replayed(machine, snapshot.index, snapshot.term, snapshot.membership, snapshot.membership_index)
    for batch in stopped.batches:
        if done.index < batch.last <= through:
            done.apply(batch)
    return done


@dataclass(slots=True)
class Survey:
    """The state of a stopped member, with all of its log entries treated as committed."""

    path: str
    group: str
    name: str
    commit: int
    replayed: Replayed
    has_registers: bool = False


def survey(stopped: StoppedDirectory) -> Survey:
    """Read a stopped member's state without changing it. Raises ConfigurationError if it never joined a group."""
    identity, last = stopped.identity, stopped.last_index
    if not identity.group_number or not last:
        raise ConfigurationError(
            f"data_dir {stopped.path!r} was never part of a running group, so it has no data to recover. Nothing "
            "was changed. Pass the directory of another member, or restore a backup."
        )
    replayed = replay(stopped, last)
    has_registers = bool(stopped.acceptor or replayed.machine.roster.epoch)
    return Survey(stopped.path, identity.group, identity.name, stopped.commit, replayed, has_registers)
