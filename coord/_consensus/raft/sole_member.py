"""Lets a group's only member commit a batch without a round of commands through its driver.

The driver calls `next_batch`, stores the result, and calls `commit`, with no other input in between. The core ends in
the same state as after `propose`, `take` and `persisted`.
"""

from coord._consensus.raft.batch import COMMANDS, Batch, make_batch
from coord._consensus.raft.send_window import BATCH_BYTES
from coord._consensus.raft.state import RaftState


def next_batch(core: RaftState, entries: list[bytes]) -> Batch | None:
    """Return the batch that would follow the log, without changing the core.

    Return None unless this member leads alone, has applied its whole log, and has no output pending.
    """
    leading = core.leading
    if leading is None or leading.progress or leading.transfer_state or core.membership.quorums != ((core.name,),):
        return None
    if core.halted or core.applied != core.log.last_index or core.writes.in_flight or not core.output_ready:
        return None
    batch = make_batch(COMMANDS, core.term, core.applied + 1, core.cluster_time(), entries, len(entries))
    size = len(batch.data)
    return batch if size <= BATCH_BYTES and size <= core.settings.max_batch_bytes else None


def commit(core: RaftState, batch: Batch) -> None:
    """Append and commit the result of `next_batch`, which the driver has stored and must now apply."""
    core.log.append(batch)
    core.log.persisted = core.commit = core.handed = batch.last
