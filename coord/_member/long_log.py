"""Starts a member whose log is too long to fit in memory. The older entries are first replaced with a snapshot.

Such a log is left by a member whose snapshots failed, or that took them by entry count only.
"""

from collections.abc import Sequence
from dataclasses import replace

from coord._consensus.machine.state_machine import Machine
from coord._consensus.raft.batch import Batch, read_batch
from coord._consensus.raft.initial_state import InitialState
from coord._consensus.raft.messages import SnapshotMeta
from coord._consensus.storage.base import Storage
from coord._consensus.storage.extents import StoredBatch
from coord._logs.logs import Log
from coord._member import snapshots
from coord._member.replay import Replayed
from coord._text.remedies import with_remedy
from coord.errors import StorageError
from coord.options import Options

_log = Log("coord.wal")


def load_log(name: str, start: InitialState, storage: Storage, options: Options) -> InitialState:
    """Load the log into memory, and return the updated initial state.

    If the committed batches that have not been loaded yet exceed the snapshot threshold, they are replaced with a new
    snapshot instead.

    Raises StorageError if the disk cannot be read, and IdentityError if the log needs a newer release.
    """
    old = [batch for batch in start.batches if isinstance(batch, StoredBatch) and batch.last <= start.commit]
    size = sum(batch.extent.size for batch in old)
    if size > max(options.snapshot_bytes, start.snapshot.size if start.snapshot else 0):
        _log.info("%s: replacing %d bytes of the log with a snapshot before starting", name, size)
        machine, meta = replay(start, old, storage, options)
        try:
            meta = snapshots.save(storage, meta, machine.capture().chunks())
        except OSError as error:
            _log.warning("%s: cannot write a snapshot: %s. Loading the whole log into memory instead.", name, error)
        else:
            start = replace(
                start,
                snapshot=meta,
                membership=meta.membership,
                membership_index=meta.membership_index,
                batches=start.batches[len(old) :],
            )
    return replace(start, batches=[_load(one) for one in start.batches])


def replay(
    start: InitialState, batches: Sequence[Batch], storage: Storage, options: Options
) -> tuple[Machine, SnapshotMeta]:
    """Apply `batches` one at a time. Return the resulting state and its snapshot metadata."""
    machine = Machine(history_revisions=0)
    if start.snapshot is not None:
        state = snapshots.load(storage, start.snapshot, options.snapshot_chunk_bytes)
        state.store.compared = True  # no watch needs the differences
        machine.install(state)
        del state  # a reference to an old version of the store keeps every value that is overwritten later
    done = Replayed(machine, membership=start.membership, membership_index=start.membership_index)
    for batch in batches:
        done.apply(_load(batch))
    assert done.membership is not None
    return machine, SnapshotMeta(
        done.index, done.term, machine.time, done.membership, done.membership_index, 0, b"", machine.state_hash
    )


def _load(batch: Batch) -> Batch:
    if not isinstance(batch, StoredBatch):
        return batch
    try:
        return read_batch(batch.data)
    except (OSError, ValueError) as error:
        message = (
            f"cannot read log entry {batch.first} from {batch.extent.path!r}: {error}. The member has not started."
        )
        raise StorageError(with_remedy(message, error, "Then start it again.")) from error
