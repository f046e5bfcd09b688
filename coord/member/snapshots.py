"""The snapshots of a replica: it cuts them, keeps them, sends their bytes to others, and installs those of others.

A snapshot is taken at the first batch past each multiple of `snapshot_entries`. These log indexes are the same on every
member of every release, so members compare their state hashes there. In between, a snapshot is taken whenever the log
has grown by `snapshot_bytes`, or by the size of the config map if that is larger. Members agree on these indexes too,
unless one started from an unscheduled snapshot; it agrees again from the next multiple on.

Work that takes long with a large state happens on another thread: encoding it, the disk, reading a pulled snapshot,
comparing it with the state it replaces. Even there it pauses often: that thread and the loop's take turns at one
interpreter, and a thread that does not pause keeps it for milliseconds. On the loop's thread hardly any work is left
that grows with the state.

What must not live here: when a member needs one (`coord.raft.snapshot_transfer`), files (`coord.storage`), what the
bytes mean (`coord.machine.state_snapshot`).
"""

from __future__ import annotations

import contextlib
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial

from coord.engine.counters import Counters
from coord.errors import StorageError
from coord.machine.config_store import Frozen
from coord.machine.history import Difference
from coord.machine.records import Change
from coord.machine.state_machine import Machine
from coord.machine.state_snapshot import State, nothing, read_state
from coord.options import Options
from coord.raft import snapshot_transfer as transfer
from coord.raft.batch import Batch
from coord.raft.core import Core
from coord.raft.messages import SnapshotMeta, StoreSnapshot
from coord.storage.base import SnapshotSink, Storage
from coord.storage.volatile import VolatileStorage
from coord.system.interpreter import breathe
from coord.system.logs import Log

_log = Log("coord.wal")

#: Calls a function on another thread, or at once; and later, on the loop's thread, calls what that returned.
Background = Callable[[Callable[[], Callable[[], None]]], None]


#: Differences told at a time, divided by the number of watches; the fewest at a time; and seconds until the next. So
#: watches can keep up, and all others are served in between.
_TOLD_AT_A_TIME = 1024
_TOLD_LEAST = 32
_TOLD_EVERY = 0.02


#: A last snapshot is taken at a clean stop if so many entries were applied since the one before, and if the state has
#: at most so many bytes for each: writing those takes half as long as applying the entry again. A larger state than the
#: third of these is left alone, and if writing takes more seconds than the last, the stop goes on without.
_LAST_ENTRIES, _LAST_BYTES_PER_ENTRY, _LAST_BYTES, _LAST_SECONDS = 2000, 400, 8 << 20, 0.25


@dataclass(slots=True, eq=False, repr=False)
class _Ready:
    """A pulled snapshot, decoded, and how it differs from the state that it is to replace."""

    meta: SnapshotMeta
    state: State
    replaced: Frozen
    difference: Difference


class Snapshots:
    """Invariant: at most one snapshot is being cut, and at most one pulled."""

    def __init__(
        self,
        name: str,
        options: Options,
        storage: Storage,
        machine: Machine,
        counters: Counters,
        background: Background,
        report: Callable[[SnapshotMeta], None],
    ) -> None:
        """`report` gets the index and state hash at each multiple of `snapshot_entries`, even if no snapshot is
        taken there."""
        self._name = name
        self._report = report
        self._every = options.snapshot_entries
        self._every_bytes = options.snapshot_bytes
        self._last_entries = max(_LAST_ENTRIES, options.history_revisions)
        self._chunk_bytes = options.snapshot_chunk_bytes
        self._storage = storage
        self._machine = machine
        self._counters = counters
        self._background = background
        self._core: Core | None = None
        self._last_cut = 0
        #: The log index of the newest snapshot that this process has started to write.
        self.cut_index = 0
        #: Bytes of the batches after `_last_cut`, up to the log index `_counted`.
        self._log_bytes = self._counted = 0
        self._cutting = False
        self._pulling: tuple[SnapshotMeta, SnapshotSink] | None = None
        self._ready: _Ready | None = None
        #: Changes that watches have not been told yet: those of an installed snapshot, and what happened after it.
        self._untold: deque[Difference | list[Change]] = deque()
        self._tell_at = float("inf")
        #: Rows of replaced states, kept while a snapshot is being written, which may be of one of them.
        self._discarded: list[Frozen] = []

    def attach(self, core: Core) -> None:
        """The core to report to; the state restored before this came from the disk."""
        self._core = core

    def restore(self, meta: SnapshotMeta) -> None:
        """Make the state that of a kept snapshot. StorageError: it cannot be read, or is not what it should be; this
        member cannot go on then."""
        ready, self._ready = self._ready, None
        if ready is not None and ready.meta == meta:
            self._install(ready)
            return
        state = load(self._storage, meta, self._chunk_bytes)
        # At the start there is no watch yet to be told the difference.
        state.store.compared = self._core is None
        self._machine.install(state)
        self._restored(meta)

    def _install(self, ready: _Ready) -> None:
        earlier, present = bool(self._untold), self._machine.store
        replaced = ready.replaced
        if replaced.is_of(present):
            ready.difference.settle(present)
            ready.state.store.compared = True
            self._machine.install(ready.state)
            self._untold.append(ready.difference)
            self._tell_at = float("-inf")
        else:
            # Another snapshot has replaced the state that this one was compared with. It happens to members that fall
            # behind while they catch up; the loop's thread then compares again, and everything else waits for it.
            replaced = present.freeze()
            self._machine.install(ready.state)
        if not earlier:
            # Otherwise the changes of the snapshot before are still being told, and are read from these rows.
            self._discard(replaced)
        self._restored(ready.meta)

    def _restored(self, meta: SnapshotMeta) -> None:
        self._machine.protocol = meta.membership.protocol
        self._last_cut = self._counted = meta.index
        self._log_bytes = 0
        if self._core is not None:
            self._counters.snapshots_installed += 1
            self._storage.compact(meta.index)

    def changes(self, watches: int, now: float) -> list[Change]:
        """The changes to tell that many watches now, oldest first. Those of a snapshot come a piece at a time, and
        later changes after them: `due` says when to ask for more."""
        fresh = self._machine.take_changes()
        untold = self._untold
        if not untold:
            return fresh
        if fresh:
            untold.append(fresh)
        if now < self._tell_at:
            return []
        most = max(_TOLD_LEAST, _TOLD_AT_A_TIME // watches)
        told: list[Change] = []
        while untold and len(told) < most:
            first = untold[0]
            piece = first.take(most - len(told)) if isinstance(first, Difference) else first
            told += piece
            if not isinstance(first, Difference) or len(told) < most:
                untold.popleft()
        self._tell_at = now + _TOLD_EVERY if untold else float("inf")
        return told

    def drop_changes(self) -> bool:
        """As `changes`, while there are no watches: drop the changes, and say whether there were any."""
        if not self._untold:
            return self._machine.drop_changes()
        self._untold.clear()
        self._tell_at = float("inf")
        self._machine.drop_changes()
        return True

    def due(self) -> float:
        """When there is more to tell watches."""
        return self._tell_at

    @property
    def next_cut(self) -> int:
        """The next multiple of `snapshot_entries`. A replay may skip `applied` for batches that end before it."""
        return (self._last_cut // self._every + 1) * self._every

    def applied(self, batch: Batch) -> None:
        """Take a snapshot if one is due, now that the state includes `batch`."""
        core = self._core
        assert core is not None
        if batch.first > self._counted + 1:
            self._log_bytes += sum(
                len(skipped.data) for skipped in core.log.between(self._counted + 1, batch.first - 1)
            )
        self._log_bytes += len(batch.data)
        self._counted = batch.last
        if batch.last // self._every != self._last_cut // self._every:
            self._report(self._described(core, batch.last, batch.term))
        elif self._log_bytes < self._every_bytes or self._log_bytes < self._machine.store.state_bytes:
            return
        self._last_cut, self._log_bytes = batch.last, 0
        if not self._cutting and not transfer.wanted(core):
            self._cut(core, batch.last, batch.term)

    def renew(self) -> None:
        """Take a snapshot of the present state, at any log index: the newest one kept is of no use."""
        core = self._core
        assert core is not None
        term = core.log.term_at(core.applied)
        if not self._cutting and term is not None:
            _log.warning("%s: the newest snapshot is damaged or cannot be read; taking another", self._name)
            self._cut(core, core.applied, term)

    def cut_now(self) -> None:
        """Take a snapshot out of turn, if there are new entries, so that the log can be shortened."""
        core = self._core
        assert core is not None
        term, newest = core.log.term_at(core.applied), 0 if core.snapshot is None else core.snapshot.index
        if not self._cutting and term is not None and core.applied > newest and not transfer.wanted(core):
            self._cut(core, core.applied, term)

    def close(self, patience: float) -> None:
        """Close the storage, after the last turn. If that spares the next start more time than it takes now, and takes
        less than `patience` seconds, write a snapshot first.

        It has a price: the next start knows no changes from which watches could resume. It gets these by applying the
        log. So this is for logs that are longer than the history, and not for members with clients."""
        try:
            if self._core is not None and self._is_worth_it(self._core):
                self._take_last(self._core, time.monotonic() + min(patience / 2, _LAST_SECONDS))
        finally:
            self._storage.close()

    def _is_worth_it(self, core: Core) -> bool:
        since = core.applied - (0 if core.snapshot is None else core.snapshot.index)
        size, storage = self._machine.store.state_bytes, self._storage
        return (
            since >= self._last_entries
            and size <= min(since * _LAST_BYTES_PER_ENTRY, _LAST_BYTES)
            and not (self._cutting or storage.full or storage.failure or isinstance(storage, VolatileStorage))
        )

    def _take_last(self, core: Core, until: float) -> None:
        term = core.log.term_at(core.applied)
        if term is None or time.monotonic() >= until:
            return
        meta = self._described(core, core.applied, term)
        try:
            finished = save(self._storage, meta, _until(until, self._machine.cut().chunks(breathe)), optional=True)
        except OSError as error:
            _log.info("%s: no snapshot at the end: %s; the next start applies the log", self._name, error)
        else:
            self._cut_done(finished)

    def _cut(self, core: Core, last: int, term: int) -> None:
        self._cutting, self.cut_index = True, last
        meta = self._described(core, last, term)
        # Once the last chunk is taken, nothing refers any more to the state that they are made of.
        chunks = self._machine.cut().chunks(breathe)
        self._background(lambda: self._write(meta, chunks))

    def _described(self, core: Core, last: int, term: int) -> SnapshotMeta:
        """The description of a snapshot of the present state; its size and sha256 are not yet known."""
        index, membership = core.history.at(last)
        machine = self._machine
        return SnapshotMeta(last, term, machine.time, membership, index, 0, b"", machine.state_hash)

    def read(self, index: int, offset: int) -> bytes:
        """Some bytes of a kept snapshot, for a member that pulls it; empty when it is gone."""
        try:
            return self._storage.read_snapshot(index, offset, self._chunk_bytes)
        except OSError as error:
            _log.warning("%s: snapshot %d cannot be read: %s", self._name, index, error)
            return b""

    def store(self, command: StoreSnapshot) -> None:
        """Keep a piece of the snapshot being pulled."""
        assert self._core is not None
        meta = command.meta
        held = command.offset + len(command.data)
        try:
            if not command.data:
                sink, held = self._storage.resume_snapshot(meta)
                self._pulling = (meta, sink)
                came = "" if not held else f"; {held} of them are here from an earlier attempt"
                _log.info("%s: pulls snapshot %d, %d bytes%s", self._name, meta.index, meta.size, came)
            assert self._pulling is not None and self._pulling[0] == meta
            sink = self._pulling[1]
            if command.data:
                sink.write_at(command.offset, command.data)
        except OSError as error:
            self._pull_failed(meta, str(error))
            return
        if held < meta.size:
            self._core.snapshot_progress(self._core.now, meta.index, held)
            return
        self._pulling = None
        present = self._machine.store.freeze()
        self._background(lambda: self._finish_pull(meta, sink, present))

    # On another thread. Each returns what the loop's thread is to call afterwards.

    def _write(self, meta: SnapshotMeta, chunks: Iterator[bytes]) -> Callable[[], None]:
        try:
            finished = save(self._storage, meta, chunks)
        except OSError as error:
            problem = str(error)
            return lambda: self._cut_failed(problem)
        return lambda: self._cut_done(finished)

    def _finish_pull(self, meta: SnapshotMeta, sink: SnapshotSink, present: Frozen) -> Callable[[], None]:
        """All bytes are here. Check that they are good before anything is given up for them."""
        doubt = "its bytes are not what was offered"
        try:
            if sink.finish() == (meta.size, meta.sha256):
                state = read_state(_pieces(meta.size, sink.read_at, self._chunk_bytes), breathe)
                doubt = ""
                if (state.index, state.digest()) != (meta.index, meta.state_hash):
                    doubt = "its state is not the one that was offered"
            if doubt:
                sink.abandon()
                return lambda: self._pull_failed(meta, doubt, doubted=True)
            self._storage.save_snapshot(meta)
        except OSError as error:
            problem = str(error)
            with contextlib.suppress(OSError):
                sink.abandon()  # after a failed sync a second one of the same file would only seem to work (trap 37)
            return lambda: self._pull_failed(meta, problem)
        except ValueError as error:
            sink.abandon()
            problem = f"its state cannot be read: {error}"
            return lambda: self._pull_failed(meta, problem, doubted=True)
        difference = Difference(present, state.store)
        difference.compare(breathe)
        ready = _Ready(meta, state, present, difference)
        return lambda: self._pull_done(ready)

    # On the loop's thread.

    def _cut_done(self, meta: SnapshotMeta) -> None:
        assert self._core is not None
        self._cutting = False
        self._dismantle()
        self._counters.snapshots_taken += 1
        self._core.snapshot_taken(meta)
        self._storage.compact(meta.index)

    def _cut_failed(self, problem: str) -> None:
        self._cutting = False
        self._dismantle()
        self._counters.snapshots_failed += 1
        _log.warning("%s: no snapshot: %s; the log keeps growing until one succeeds", self._name, problem)

    def _pull_done(self, ready: _Ready) -> None:
        core = self._core
        assert core is not None
        self._ready = ready
        core.snapshot_stored(core.now, ready.meta)
        if core.snapshot is not ready.meta:
            # The log has passed the snapshot meanwhile.
            self._ready = None
            self._discard(ready.state.store.freeze())

    def _discard(self, rows: Frozen) -> None:
        self._discarded.append(rows)
        if not self._cutting:
            self._dismantle()

    def _dismantle(self) -> None:
        """Free the rows of replaced states. No snapshot of them is being written now."""
        discarded, self._discarded = self._discarded, []
        if any(map(len, discarded)):

            def work() -> Callable[[], None]:
                for rows in discarded:
                    rows.dismantle(breathe)
                return nothing

            self._background(work)

    def _pull_failed(self, meta: SnapshotMeta, problem: str, *, doubted: bool = False) -> None:
        assert self._core is not None
        self._counters.snapshots_failed += 1
        _log.warning("%s: snapshot %d was not kept: %s", self._name, meta.index, problem)
        if self._pulling is not None and self._pulling[0] == meta:
            self._pulling[1].abandon()
            self._pulling = None
        self._core.snapshot_failed(self._core.now, meta.index, doubted=doubted)


def save(storage: Storage, meta: SnapshotMeta, chunks: Iterator[bytes], *, optional: bool = False) -> SnapshotMeta:
    """Write a snapshot and keep it. Returns `meta` with its size and sha256. After an OSError nothing of it is left."""
    sink = storage.snapshot_writer(meta.index, meta.term)
    sink.optional = optional
    try:
        offset = 0
        for chunk in chunks:
            sink.write_at(offset, chunk)
            offset += len(chunk)
        size, sha256 = sink.finish()
        finished = replace(meta, size=size, sha256=sha256)
        storage.save_snapshot(finished)
    except OSError:
        sink.abandon()
        raise
    return finished


def load(storage: Storage, meta: SnapshotMeta, chunk_bytes: int) -> State:
    """Read the state in a kept snapshot. Raises StorageError if it is unreadable or does not match `meta`."""
    try:
        state = read_state(_pieces(meta.size, partial(storage.read_snapshot, meta.index), chunk_bytes))
    except (OSError, ValueError) as error:
        raise StorageError(f"snapshot {meta.index} cannot be restored: {error}") from error
    if (state.index, state.digest()) != (meta.index, meta.state_hash):
        raise StorageError(f"snapshot {meta.index} holds another state than its description says")
    return state


def _pieces(size: int, read: Callable[[int, int], bytes], chunk_bytes: int) -> Iterator[bytes]:
    offset = 0
    while offset < size:
        data = read(offset, chunk_bytes)
        if not data:
            return
        yield data
        offset += len(data)


def _until(deadline: float, chunks: Iterator[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        if time.monotonic() > deadline:
            raise TimeoutError("writing it takes too long")
        yield chunk
