"""Bringing a member that fell behind the log up to date (section 7): the leader offers a snapshot, the member pulls it.

The member that pulls sets the pace: it asks for one piece at a time, from the end of what it has, so a lost piece, a
new leader or a restart costs only a repeat. Any member that has the same snapshot can serve it, and the leader is asked
only if no other can: all members take snapshots at the same log indexes, and equal states make equal bytes. The driver
reads and writes the files.
"""

from __future__ import annotations

from coord.raft import follower
from coord.raft.leader_state import LeaderState
from coord.raft.messages import (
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
from coord.raft.progress import SNAPSHOT, Progress
from coord.raft.state import State
from coord.raft.transfers import Pull

#: Pieces sent in one turn; each is a read of the disk. Other members wait for the next turn.
_PIECES_PER_TURN = 4
#: Seconds from one turn to the next one, at least.
_NEXT_TURN = 0.001
#: While a member pulls, the leader takes no newer snapshot until the log since the newest one is this many times as
#: large. Only two are kept, so the next but one would replace the snapshot being pulled, and the member would begin
#: again, perhaps for ever.
_LOG_PER_SNAPSHOT = 4


def offer(core: State, leading: LeaderState, name: str, progress: Progress) -> None:
    """Leader: offer a snapshot to `name`, which needs entries that the log no longer has. If it is already pulling one
    that is still kept, it goes on with that: a slow member that began again with each newer one might never end."""
    meta = _kept(core, progress.snapshot_index) or core.snapshot
    if meta is None:
        # Only possible while this member itself has not finished its first snapshot: keep probing.
        progress.become_probe(core.log.base + 1)
        progress.paused = True
        return
    progress.become_snapshot(meta.index, core.now)
    core.send(name, SnapshotOffer(core.term, leading.rounds.newest, meta))


def on_offer(core: State, sender: str, message: SnapshotOffer) -> None:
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
        # A new leader offers another snapshot. It may also have the one under way; if not, it offers its own again.
        pull.term, pull.without = message.term, set()
        pull.source, pull.asked_at, pull.asked = sender, core.now, True
        pull.retry_at = core.now + 2 * core.settings.heartbeat
        core.send(sender, SnapshotPull(core.term, pull.meta.index, pull.held))
    elif pull is None or pull.meta != meta:
        core.pull = Pull(meta, 0, core.now, term=message.term)
        _look_up(core, core.pull)
    elif pull.term != message.term:
        pull.term, pull.without = message.term, set()
        _ask(core)


def on_pull(core: State, sender: str, message: SnapshotPull) -> None:
    """Any member answers, whatever the terms of the two are: a snapshot is of committed state, which is the same in
    every term, and the receiver only keeps the bytes until it has checked all of them. `sender_check` has already seen
    that the sender is a member."""
    leading = core.leading
    progress = core.progress_of(sender) if message.term == core.term else None
    if progress is not None and progress.state != SNAPSHOT:
        progress = None
    meta = _kept(core, message.index)
    if progress is not None:
        progress.offered_at = core.now
        if meta is not None:
            # The follower goes on with the snapshot that it has begun, even if it was offered a newer one.
            progress.snapshot_index = meta.index
    if meta is None and leading is not None and progress is not None:
        # Newer snapshots have taken the place of the one asked for.
        offer(core, leading, sender, progress)
    elif meta is None:
        _not_here(core, sender, message.index, message.offset)
    elif 0 <= message.offset < meta.size:
        _serve(core, sender, message)
    elif message.offset == meta.size:
        # The sender has every byte, and they do not match the offer: this copy is most likely corrupt, and would be
        # pulled in vain for ever. The state in memory is good, so take another snapshot of that.
        if progress is not None:
            progress.snapshot_index = 0
        if meta is core.older_snapshot:
            core.older_snapshot = None
        core.command(RenewSnapshot())


def on_chunk(core: State, sender: str, message: SnapshotChunk) -> None:
    """A piece may come from any member, and may be late."""
    pull = core.pull
    if pull is None or pull.storing or message.index != pull.meta.index or sender in pull.bad:
        return
    if not message.data:
        if sender == pull.source:
            pull.without.add(sender)
            pull.asked = False
            if sender != core.leader:
                pull.retry_at = core.now
                _ask(core)
        return
    if message.offset != pull.held or len(message.data) > pull.meta.size - pull.held:
        return
    if pull.alone and pull.givers and sender not in pull.givers:
        return
    pull.storing, pull.asked = True, False
    pull.givers.add(sender)
    core.command(StoreSnapshot(pull.meta, message.offset, message.data))


def progressed(core: State, index: int, held: int) -> None:
    pull = core.pull
    if pull is None or pull.meta.index != index:
        return
    taken = held - pull.held
    if not pull.givers and held:
        pull.givers.add("")
    pull.held, pull.storing = held, False
    pull.retry_at = core.now
    if core.settings.snapshot_bytes_per_second:
        pull.retry_at = max(core.now, pull.asked_at + taken / core.settings.snapshot_bytes_per_second)
    if held < pull.meta.size:
        _ask(core)


def unreadable(core: State, name: str, index: int) -> None:
    """The snapshot that `name` pulls is gone or cannot be read here: make sure that nobody is offered it again."""
    progress = core.progress_of(name)
    if progress is not None and progress.snapshot_index == index:
        progress.snapshot_index = 0
    else:
        _not_here(core, name, index, 0)
    if core.older_snapshot is not None and core.older_snapshot.index == index:
        core.older_snapshot = None
    elif core.snapshot is not None and core.snapshot.index == index:
        core.command(RenewSnapshot())


def failed(core: State, index: int, *, doubted: bool) -> None:
    """The pulled snapshot was not kept. `doubted`: it is complete, but does not match the offer. If all bytes came from
    one member, that member is told, makes another snapshot, and is not asked again. Then the snapshot is pulled once
    more, all from one member."""
    pull = core.pull
    if pull is None or pull.meta.index != index:
        return
    core.pull = None
    if not doubted:
        return
    bad = set(pull.bad)
    if len(pull.givers) == 1 and "" not in pull.givers:
        bad |= pull.givers
        for giver in pull.givers:
            core.send(giver, SnapshotPull(core.term, index, pull.meta.size))
    again = Pull(pull.meta, 0, core.now, term=pull.term, without=pull.without - bad, bad=bad, alone=True)
    if _choose(core, again):
        core.pull = again
        _look_up(core, again)


def install(core: State, meta: SnapshotMeta) -> None:
    """The snapshot is durable: it takes the place of the log, unless the log has caught up meanwhile."""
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


def tick(core: State) -> None:
    """Ask again for a missing piece; offer again to a member that stopped pulling; send the pieces that wait."""
    pull = core.pull
    if pull is not None and core.leader is not None and core.now >= pull.retry_at:
        if pull.asked and not pull.storing and pull.source != core.leader:
            pull.without.add(pull.source)
        _ask(core)
    _serve_waiting(core)
    if (leading := core.leading) is not None:
        patience = 2 * core.settings.heartbeat
        for name, progress in leading.progress.items():
            if progress.state == SNAPSHOT and core.now - progress.offered_at > patience:
                offer(core, leading, name, progress)


def due(core: State) -> float:
    """When `tick` is next needed for a snapshot."""
    deadline = core.handouts.turn + _NEXT_TURN if core.handouts.waiting else float("inf")
    if core.pull is not None and core.leader is not None and not core.pull.storing:
        deadline = min(deadline, core.pull.retry_at)
    return deadline


def wanted(core: State) -> bool:
    """Leader: is the newest snapshot being pulled, so that a newer one had better wait?"""
    leading, meta = core.leading, core.snapshot
    if leading is None or meta is None:
        return False
    since = core.now - core.settings.election_timeout[1]
    pulled = any(one.state == SNAPSHOT and one.contact > since for one in leading.progress.values())
    return pulled and core.log.bytes_after(meta.index) < _LOG_PER_SNAPSHOT * meta.size


def _kept(core: State, index: int) -> SnapshotMeta | None:
    """The snapshot of `index`, if it is one of the two that are kept."""
    for meta in (core.snapshot, core.older_snapshot):
        if meta is not None and meta.index == index:
            return meta
    return None


def _serve(core: State, name: str, message: SnapshotPull) -> None:
    """Have a piece read and sent, now or in a later turn. At most one piece waits for each member."""
    handouts = core.handouts
    if core.now > handouts.turn:
        handouts.turn, handouts.pieces = core.now, 0
    if handouts.pieces >= _PIECES_PER_TURN:
        handouts.waiting[name] = message
        return
    handouts.pieces += 1
    core.command(SendSnapshot(name, message.index, message.offset))


def _serve_waiting(core: State) -> None:
    handouts = core.handouts
    if handouts.waiting and core.now > handouts.turn:
        waiting, handouts.waiting = handouts.waiting, {}
        for name, message in waiting.items():
            _serve(core, name, message)


def _not_here(core: State, name: str, index: int, offset: int) -> None:
    """Send an empty piece: `name` is to ask another member at once."""
    core.send(name, SnapshotChunk(core.term, index, offset, b""))


def _look_up(core: State, pull: Pull) -> None:
    """Ask the driver, by an empty piece, how many bytes an earlier pull of the same snapshot has left."""
    pull.storing = True
    core.command(StoreSnapshot(pull.meta, 0, b""))


def _choose(core: State, pull: Pull) -> str:
    """The member to ask: the one asked last, while it answers; else any other, and at last the leader; "" if none."""
    leader = core.leader or ""
    out = pull.without | pull.bad | core.gone
    if pull.source in core.membership.members and pull.source not in out | {leader}:
        return pull.source
    others = [name for name in core.membership.members if name not in out | {core.name, leader}]
    if others:
        return core.rng.choice(others)
    return leader if leader not in pull.bad else ""


def _ask(core: State) -> None:
    pull = core.pull
    assert pull is not None
    if pull.storing or core.leader is None or core.now < pull.retry_at:
        return
    source = _choose(core, pull)
    if not source:
        # No member is left, and the leader knows that its own copy is bad. It will offer another.
        core.pull = None
        return
    if pull.alone and pull.givers and source not in pull.givers:
        # The member that gave all bytes so far has stopped. They may not fit those of another, so begin again.
        pull.givers, pull.held = set(), 0
    pull.retry_at = core.now + 2 * core.settings.heartbeat
    pull.source, pull.asked_at, pull.asked = source, core.now, True
    core.send(source, SnapshotPull(core.term, pull.meta.index, pull.held))
