"""Transfers a snapshot to a member that needs compacted entries (section 7). The leader offers the snapshot, and the
member pulls it.

The receiver controls the pace. It requests one chunk at a time, starting after the bytes that it has, so a lost chunk,
a new leader or a restart costs only one retry. All members take snapshots at the same log indexes, and equal states
produce identical bytes. So any member with the same snapshot can serve it, and the leader is the last resort. The
sender adapts the chunks' size to the link, and the driver reads and writes the files.
"""

import math

from coord._consensus.raft import follower
from coord._consensus.raft.leader_state import LeaderState
from coord._consensus.raft.messages import (
    AppendResponse,
    InstallSnapshot,
    RenewSnapshot,
    SendSnapshot,
    SnapshotChunk,
    SnapshotMeta,
    SnapshotOffer,
    SnapshotPull,
    StoreSnapshot,
)
from coord._consensus.raft.progress import SNAPSHOT, Progress
from coord._consensus.raft.send_window import BULK_BYTES
from coord._consensus.raft.state import RaftState
from coord._consensus.raft.transfers import Pull

#: Chunks sent per loop iteration. Each needs a disk read. Further requests wait for the next iteration.
_CHUNKS_PER_ITERATION = 4
#: Minimum time in seconds between two iterations that send chunks.
_ITERATION_SECONDS_MIN = 0.001
#: While a member is pulling, the leader postpones snapshots until the log since the last one is this many times its
#: size. Only two snapshots are kept, so the second new one would replace the one being pulled, and the member might
#: restart its transfer forever.
_LOG_PER_SNAPSHOT = 4


def offer(core: RaftState, leading: LeaderState, name: str, progress: Progress) -> None:
    """Offer a snapshot to member `name`, which needs entries that the leader has compacted.

    If the member is already pulling a snapshot that still exists, the same snapshot is offered again. A slow member
    that restarted with each new snapshot might never finish.
    """
    meta = _kept(core, progress.snapshot_index) or core.snapshot
    if meta is None:
        # Only possible while this member itself has not finished its first snapshot: keep probing.
        progress.become_probe(core.log.base + 1)
        progress.paused = True
        return
    progress.become_snapshot(meta.index, core.now)
    core.send(name, SnapshotOffer(core.term, leading.rounds.newest, meta))


def on_offer(core: RaftState, sender: str, message: SnapshotOffer) -> None:
    if not follower.follow(core, sender, message.term):
        if not core.halted:
            core.send(sender, AppendResponse(core.term, False, 0, 0))
        return
    meta = message.meta
    if not (0 < meta.term <= message.term and meta.membership_index <= meta.index and meta.membership.voters):
        return
    if meta.index <= core.commit:
        # The offer is old, or this member has caught up meanwhile. Committed entries are the same in both logs.
        core.send_when_durable(sender, AppendResponse(core.term, True, core.commit, message.round))
        return
    pull = core.pull
    if pull is not None and pull.meta != meta and pull.held and pull.term != message.term:
        # A new leader offers a different snapshot. Try to resume the current one. If the leader lacks it, it offers its
        # own again.
        pull.term, pull.without = message.term, set()
        _send_pull(core, pull, sender)
    elif pull is None or pull.meta != meta:
        core.pull = Pull(meta, 0, core.now, term=message.term)
        _query_stored_size(core, core.pull)
    elif pull.term != message.term:
        pull.term, pull.without = message.term, set()
        _request_chunk(core)


def on_pull(core: RaftState, sender: str, message: SnapshotPull) -> None:
    """Serve a snapshot request, regardless of either member's term. A snapshot contains committed state, which is the
    same in every term, and the receiver verifies all bytes before using them. `sender_check` has already verified that
    the sender is a member."""
    leading = core.leading
    progress = core.progress_of(sender) if message.term == core.term else None
    if progress is not None and progress.state != SNAPSHOT:
        progress = None
    meta = _kept(core, message.index)
    if progress is not None:
        progress.offered_at = core.now
        if meta is not None:
            # The follower continues with the snapshot that it started, even if it was offered a newer one.
            progress.snapshot_index = meta.index
    if meta is None and leading is not None and progress is not None:
        # The requested snapshot has been replaced by newer ones.
        offer(core, leading, sender, progress)
    elif meta is None:
        _send_empty_chunk(core, sender, message.index, message.offset)
    elif 0 <= message.offset < meta.size:
        _serve(core, sender, message)
    elif message.offset == meta.size:
        # The sender's complete download does not match the offer. This copy is probably corrupt, so every retry would
        # fail. The in-memory state is intact, so take a new snapshot.
        if progress is not None:
            progress.snapshot_index = 0
        if meta is core.older_snapshot:
            core.older_snapshot = None
        core.command(RenewSnapshot())


def on_chunk(core: RaftState, sender: str, message: SnapshotChunk) -> None:
    """Handle a snapshot chunk, which may come from any member and may arrive late."""
    pull = core.pull
    if pull is None or pull.storing or message.index != pull.meta.index or sender in pull.bad:
        return
    if not message.data:
        if sender == pull.source:
            pull.without.add(sender)
            pull.awaiting_chunk = False
            if sender != core.leader:
                pull.retry_at = core.now
                _request_chunk(core)
        return
    if message.offset != pull.held or len(message.data) > pull.meta.size - pull.held:
        return
    if pull.alone and pull.suppliers and sender not in pull.suppliers:
        return
    pull.storing, pull.awaiting_chunk = True, False
    pull.suppliers.add(sender)
    if sender == pull.source:
        pull.chunk_bytes = len(message.data)
    core.command(StoreSnapshot(pull.meta, message.offset, message.data))


def progressed(core: RaftState, index: int, held: int) -> None:
    pull = core.pull
    if pull is None or pull.meta.index != index:
        return
    taken = held - pull.held
    if not pull.suppliers and held:
        pull.suppliers.add("")
    pull.held, pull.storing = held, False
    pull.retry_at = core.now
    if core.settings.snapshot_bytes_per_second:
        pull.retry_at = max(core.now, pull.requested_at + taken / core.settings.snapshot_bytes_per_second)
    if held < pull.meta.size:
        _request_chunk(core)


def unreadable(core: RaftState, name: str, index: int) -> None:
    """Stop offering the snapshot that `name` is pulling, because it is missing or unreadable on this member."""
    progress = core.progress_of(name)
    if progress is not None and progress.snapshot_index == index:
        progress.snapshot_index = 0
    else:
        _send_empty_chunk(core, name, index, 0)
    if core.older_snapshot is not None and core.older_snapshot.index == index:
        core.older_snapshot = None
    elif core.snapshot is not None and core.snapshot.index == index:
        core.command(RenewSnapshot())


def failed(core: RaftState, index: int, *, doubted: bool) -> None:
    """Handle a failure to store a downloaded snapshot.

    `doubted` means that the snapshot is complete but does not match the offer. If all bytes came from one member, that
    member is notified, takes a new snapshot, and is not used as a source again. The snapshot is then pulled again from
    a single member.
    """
    pull = core.pull
    if pull is None or pull.meta.index != index:
        return
    core.pull = None
    if not doubted:
        return
    bad = set(pull.bad)
    if len(pull.suppliers) == 1 and "" not in pull.suppliers:
        bad |= pull.suppliers
        for supplier in pull.suppliers:
            core.send(supplier, SnapshotPull(core.term, index, pull.meta.size))
    again = Pull(pull.meta, 0, core.now, term=pull.term, without=pull.without - bad, bad=bad, alone=True)
    if _choose(core, again):
        core.pull = again
        _query_stored_size(core, again)


def install(core: RaftState, meta: SnapshotMeta) -> None:
    """Replace the log with the durable snapshot, unless the log has caught up in the meantime."""
    if core.pull is not None and core.pull.meta.index <= meta.index:
        core.pull = None
    if meta.index <= core.commit or core.leading is not None:
        return
    core.snapshot, core.older_snapshot = meta, None
    if core.log.term_at(meta.index) != meta.term or not core.log.ends_batch(meta.index):
        core.reset_log(meta)
    core.commit = core.handed = core.applied = meta.index
    core.command(InstallSnapshot(meta))
    if core.leader is not None:
        core.verified = max(core.verified, meta.index)
        core.send_when_durable(core.leader, AppendResponse(core.term, True, meta.index, 0))


def tick(core: RaftState) -> None:
    """Retry an overdue chunk request, repeat the offer to members that stopped pulling, and send queued chunks."""
    pull = core.pull
    if pull is not None and core.leader is not None and core.now >= pull.retry_at:
        if pull.awaiting_chunk and not pull.storing and pull.source != core.leader:
            pull.without.add(pull.source)
        _request_chunk(core)
    _serve_waiting(core)
    if (leading := core.leading) is not None:
        timeout = 2 * core.settings.heartbeat
        for name, progress in leading.progress.items():
            if progress.state == SNAPSHOT and core.now - progress.offered_at > timeout:
                offer(core, leading, name, progress)


def due(core: RaftState) -> float:
    """Return when `tick` must next be called for a snapshot transfer."""
    deadline = core.chunk_throttle.iteration_at + _ITERATION_SECONDS_MIN if core.chunk_throttle.waiting else math.inf
    if core.pull is not None and core.leader is not None and not core.pull.storing:
        deadline = min(deadline, core.pull.retry_at)
    return deadline


def wanted(core: RaftState) -> bool:
    """Return whether the leader should postpone taking a snapshot because a member is still downloading the latest
    snapshot."""
    leading, meta = core.leading, core.snapshot
    if leading is None or meta is None:
        return False
    since = core.now - core.settings.election_timeout[1]
    pulled = any(one.state == SNAPSHOT and one.contact > since for one in leading.progress.values())
    return pulled and core.log.bytes_after(meta.index) < _LOG_PER_SNAPSHOT * meta.size


def _kept(core: RaftState, index: int) -> SnapshotMeta | None:
    """Return the snapshot at `index`, if it is one of the two retained snapshots."""
    for meta in (core.snapshot, core.older_snapshot):
        if meta is not None and meta.index == index:
            return meta
    return None


def _serve(core: RaftState, name: str, message: SnapshotPull) -> None:
    """Send a chunk now, or queue it for a later loop iteration. At most one chunk is queued per member."""
    chunk_throttle = core.chunk_throttle
    if core.now > chunk_throttle.iteration_at:
        chunk_throttle.iteration_at, chunk_throttle.chunks = core.now, 0
    if chunk_throttle.chunks >= _CHUNKS_PER_ITERATION:
        chunk_throttle.waiting[name] = message
        return
    chunk_throttle.chunks += 1
    window = core.windows[name]
    # A request acknowledges the previous chunk.
    previous = core.served.get(name)
    if previous is not None and previous.index == message.index and previous.offset < message.offset:
        window.acknowledge(min(message.offset - previous.offset, previous.size_max), core.now)
    core.served[name] = SendSnapshot(name, message.index, message.offset, window.room(0, core.now))
    core.command(core.served[name])


def _serve_waiting(core: RaftState) -> None:
    chunk_throttle = core.chunk_throttle
    if chunk_throttle.waiting and core.now > chunk_throttle.iteration_at:
        waiting, chunk_throttle.waiting = chunk_throttle.waiting, {}
        for name, message in waiting.items():
            _serve(core, name, message)


def _send_empty_chunk(core: RaftState, name: str, index: int, offset: int) -> None:
    """Send an empty chunk to member `name`, so that it immediately tries another source."""
    core.send(name, SnapshotChunk(core.term, index, offset, b""))


def _query_stored_size(core: RaftState, pull: Pull) -> None:
    """Find out how many bytes of this snapshot an earlier download has already stored.

    To do so, ask the driver to store an empty chunk. The driver responds with the stored size.
    """
    pull.storing = True
    core.command(StoreSnapshot(pull.meta, 0, b""))


def _choose(core: RaftState, pull: Pull) -> str:
    """Return the member to pull from: the previous source if it still responds, then any other follower, then the
    leader. Return "" if there is none."""
    leader = core.leader or ""
    out = pull.without | pull.bad | core.gone
    if pull.source in core.membership.members and pull.source not in out | {leader}:
        return pull.source
    others = [name for name in core.membership.members if name not in out | {core.name, leader}]
    if others:
        return core.rng.choice(others)
    return leader if leader not in pull.bad else ""


def _request_chunk(core: RaftState) -> None:
    pull = core.pull
    assert pull is not None
    if pull.storing or core.leader is None or core.now < pull.retry_at:
        return
    source = _choose(core, pull)
    if not source:
        # No source is left. The leader knows that its own copy is corrupt, and will offer a new snapshot.
        core.pull = None
        return
    if pull.alone and pull.suppliers and source not in pull.suppliers:
        # The only source so far has stopped responding. Its bytes may not match another member's, so start again.
        pull.suppliers, pull.held = set(), 0
    _send_pull(core, pull, source)


def _send_pull(core: RaftState, pull: Pull, source: str) -> None:
    if source != pull.source:
        pull.chunk_bytes = 0
    # An early retry would queue a second copy behind a large chunk. But a follower that has sent nothing may be down.
    expected = pull.chunk_bytes or (pull.meta.size if source == core.leader else 0)
    timeout = core.settings.election_timeout[1] if expected >= BULK_BYTES else 2 * core.settings.heartbeat
    pull.retry_at = core.now + timeout
    pull.source = source
    pull.requested_at = core.now
    pull.awaiting_chunk = True
    core.send(source, SnapshotPull(core.term, pull.meta.index, pull.held))
