"""Storage on disk: data directory, write-ahead log and snapshots put together, and the thread that syncs.

What must not live here: formats (`records`, `snapshots`), or how damage is judged (`recovery`).

In mode "inline" nothing depends on a thread, clock or random source as long as the disk has room: `sync` does the work,
in the caller, so that a simulation over `coord.storage.memory` repeats exactly.
"""

from __future__ import annotations

import errno
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from queue import Empty, SimpleQueue

from coord.errors import StorageError
from coord.raft.messages import Persist, SnapshotMeta
from coord.storage import acceptor
from coord.storage.base import Recovered
from coord.storage.directory import DataDirectory
from coord.storage.files import Files
from coord.storage.records import AcceptorWrite
from coord.storage.recovery import Cut, LogReading, read_log
from coord.storage.snapshots import SnapshotFile, SnapshotStore
from coord.storage.stream import StreamEnd
from coord.storage.wal import NoRoom, Reserve, WriteAheadLog, end_of, is_full
from coord.system.threads import awaited

SEGMENT_BYTES = 16 << 20
#: While the disk needs less than this for a write and its sync, the caller of `sync` does them. Handing them to the
#: sync thread and being woken by it can take longer than the disk does, and the interpreter changes threads four times.
INLINE_SYNC_SECONDS = 1e-3
#: The caller never syncs while the average is this many times as long.
_AVERAGE_FACTOR_MAX = 5
#: How long the sync thread waits for more before it marks on disk that the last records are there. Whoever writes a few
#: times a second needs no marks: each record says that of those before it.
_IDLE_SECONDS = 0.5
#: How long it waits on a full disk before it tries again.
_RETRY_SECONDS = 0.2
_CLOSE_SECONDS = 3.0
_CUTS_KEPT = 8
_TEMPORARY = ".tmp"
_BROKEN = ".broken"

#: What one sync makes durable.
Group = list[Persist | AcceptorWrite]


class DiskStorage:
    """`coord.storage.base.Storage` on a data directory, which it also closes.

    `fsync`: "inline" writes and syncs in the caller of `sync`; "thread" in a thread of its own; "auto" in the caller as
    long as the disk is quick: the first sync that hangs holds the caller up, those after it do not. `segment_bytes`:
    size of a log segment, and of the reserve. `mint`: 64 random bits, never 0.
    """

    def __init__(
        self,
        directory: DataDirectory,
        *,
        mint: Callable[[], int],
        fsync: str = "auto",
        segment_bytes: int = SEGMENT_BYTES,
        reserve_bytes: int | None = None,
        reads_only: bool = False,
    ) -> None:
        """reads_only: `recover` and `read_snapshot` are all that is called, and nothing on disk changes."""
        assert fsync in ("auto", "inline", "thread")
        assert segment_bytes > 0
        self.failure: OSError | None = None
        self.fsync = fsync
        self._reads_only = reads_only
        self._directory = directory
        self._files: Files = directory.files
        self._path = directory.path
        self._reserve = Reserve(self._files, self._path, segment_bytes if reserve_bytes is None else reserve_bytes)
        self._log = WriteAheadLog(self._files, self._path, self._reserve, segment_bytes=segment_bytes, mint=mint)
        self._snapshots = SnapshotStore(self._files, self._path, self._reserve)
        self._stream = StreamEnd()
        self._durable = self.acceptor_durable = 0
        self._queue: Group = []
        #: What the disk had no room for, oldest first. The sync thread tries it again now and then.
        self._backlog: Group = []
        self._progress: Callable[[], None] = _nothing
        #: Called with the seconds that each write and its sync took, one call at a time.
        self.timed: Callable[[float], object] = _ignore
        self._closed = False
        self._thread: threading.Thread | None = None
        #: Held by the thread that uses the log or the backlog.
        self._writing = threading.Lock()
        #: How many items the thread was given, and how many it has done: equal when it has nothing to do.
        self._given = self._done = 0
        #: The thread will check by itself whether there is something left to do.
        self._looks = False
        #: `_durable` when the thread last looked. If it has risen since, callers write, and the thread adds no mark.
        self._seen = 0
        #: Seconds that a write and its sync take, the last ones counting most.
        self._usual = 0.0
        #: The shortest of the recent times. On a busy host the others include waiting for a CPU or the GIL, and the
        #: sync thread would only add to that.
        self._fastest = 0.0
        self._written_at = 0.0
        self._releasing = threading.Lock()
        # `close` gave up waiting for the thread, which then has to let go of the directory itself.
        self._left_to_thread = False
        # To the thread: Persists to write, an index to compact up to, or None to end. It stays short, because the core
        # lets only so much be in flight.
        self._inbox: SimpleQueue[Group | int | None] = SimpleQueue()

    # -- Starting -----------------------------------------------------------------------------------------------------

    def recover(self) -> Recovered:
        try:
            recovered = self._recover()
            if not recovered.damage and self.fsync != "inline":
                self._start_thread()
        except OSError as error:
            self.failure = error
            raise StorageError(
                f"the log in {self._path!r} cannot be read back, or not be continued: {error}; what is on disk is as "
                "it was; look at the disk and its free space, then start again"
            ) from error
        if recovered.damage:
            self.failure = StorageError(
                f"the data in {self._path!r} is damaged: {recovered.damage}; this member may have forgotten what it "
                "promised, so it writes nothing and votes no more; nothing was changed on disk; replace the member: "
                "move the directory away and let it join anew"
            )
        return recovered

    def _recover(self) -> Recovered:
        reading = read_log(self._files, self._path)
        snapshot, broken = self._snapshots.load()
        position, damage = self._fit_together(reading, snapshot)
        replay, first_needed = reading.replay, 1 if snapshot is None else snapshot.index + 1
        if damage:
            # What is left of the log need not continue the snapshot: a lost record may have dropped those entries.
            return Recovered(replay.hard_state, snapshot, commit=first_needed - 1, damage=damage)
        notes = [f"snapshot {name} is unreadable and was set aside: {reason}" for name, reason in broken.items()]
        if not self._reads_only:
            # Names that a killed process gave to files are visible here and may yet be lost. A snapshot must not
            # replace the log before its own name is on disk.
            self._files.sync_directory(self._path)
            self._remove_unfinished()
            self._reserve.take()
            for name in broken:
                self._snapshots.set_aside(name)
            if reading.cut is not None:
                notes.append(f"torn tail cut from the log: {reading.cut}; {self._keep_cut(reading.cut)}")
            self._log.start(reading, position)
            self._directory.set_has_log()
        batches = [] if position else [batch for batch in replay.batches if batch.last >= first_needed]
        last_index = position[0] if position else replay.last[0]
        self._stream = end_of(replay)
        if position is not None:
            self._stream.reset(position)
        commit = max(min(replay.commit, last_index), first_needed - 1)
        _, self.acceptor_durable, pieces = reading.acceptor
        return Recovered(replay.hard_state, snapshot, batches, commit, notes=notes, acceptor=pieces)

    def _fit_together(self, reading: LogReading, snapshot: SnapshotMeta | None) -> tuple[tuple[int, int] | None, str]:
        """Return the position to begin the log anew at, if the snapshot replaces it, and what is damaged."""
        if reading.damage:
            return None, reading.damage
        index, term = (0, 0) if snapshot is None else (snapshot.index, snapshot.term)
        if not reading.segments:
            if self._directory.identity.has_log or snapshot is not None:
                return None, "the log is gone: no segment is left"
            return None, ""
        begin, begin_term = reading.replay.base
        if begin > index:
            return None, f"the log begins after entry {begin}, but the newest whole snapshot is of {index}"
        if begin == index and begin_term != term:
            return None, f"the log begins after entry {index} of term {begin_term}, the snapshot says term {term}"
        if snapshot is not None and reading.replay.term_at(index) != term:
            # The log ends before the snapshot, or has other entries there: the snapshot was pulled from a peer, or
            # taken before this member had its entries on disk. What it covers is committed; nothing else in the log is.
            return (index, term), ""
        return None, ""

    def _remove_unfinished(self) -> None:
        """Delete files under temporary names: nothing in them was promised. Snapshots that were being pulled stay, so
        that the pull can be continued."""
        for name in self._files.names(self._path):
            if name.endswith(_TEMPORARY):
                self._files.unlink(f"{self._path}/{name}")
        self._snapshots.find_parts()

    def _keep_cut(self, cut: Cut) -> str:
        """Keep a copy of a torn tail, so that it can be examined; only the newest few copies stay."""
        copy = f"{cut.name}-{cut.offset}{_BROKEN}"
        copies = [name for name in self._files.names(self._path) if name.startswith("wal-") and name.endswith(_BROKEN)]
        surplus = set(copies[: max(0, len(copies) - _CUTS_KEPT + 1)])
        for old in sorted(surplus | ({copy} & set(copies))):
            self._files.unlink(f"{self._path}/{old}")
        handle = self._files.create(f"{self._path}/{copy}", 0)
        try:
            self._files.write(handle, 0, [cut.data])
            self._files.sync(handle)
        except OSError as error:
            if not is_full(error):
                raise
            return "no room to keep a copy"
        finally:
            self._files.close(handle)
        return f"a copy is in {copy}"

    # -- The log ------------------------------------------------------------------------------------------------------

    def write(self, persist: Persist) -> None:
        if self.failure is None and not self._closed:
            self._stream.follow(persist)
            self._queue.append(persist)

    def write_acceptor(self, number: int, data: bytes) -> None:
        if self.failure is None and not self._closed:
            self._queue.append(AcceptorWrite(self._stream.seq, number, data))

    def sync(self) -> None:
        if not self._queue or self.failure is not None:
            return
        group, self._queue = self._queue, []
        if not self._is_mine() or not self._writing.acquire(blocking=False):
            self._leave(group)
            return
        try:
            self._timed(group)
            self._leave_the_rest()
        except OSError as error:
            self._fail(error)
        finally:
            self._writing.release()

    def _is_mine(self) -> bool:
        """Tell whether the caller of `sync` writes: never while the thread still has earlier records to write."""
        if self._thread is None:
            return True
        if self._given != self._done or self._backlog or self.fsync != "auto":
            return False
        if self._usual >= _AVERAGE_FACTOR_MAX * INLINE_SYNC_SECONDS:
            return False
        # After a pause, there is no other write that the caller could work on meanwhile.
        return self._fastest < INLINE_SYNC_SECONDS or time.monotonic() - self._written_at > self._usual

    def _leave(self, item: Group | int | None) -> None:
        self._given += 1
        self._inbox.put(item)

    def _leave_the_rest(self) -> None:
        """Leave to the thread what the caller need not wait for: trying again what there was no room for, preparing the
        next segment, marking what is on disk."""
        if self._thread is None:
            if self.full:
                self.fsync = "thread"
            if self.fsync != "inline":
                self._start_thread()
        elif not self._looks or self._backlog or self._log.wants_room:
            self._looks = True
            self._leave([])

    def _timed(self, group: Group) -> None:
        began = time.monotonic()
        self._write_group(group)
        self._written_at = time.monotonic()
        took = self._written_at - began
        self._usual += (took - self._usual) / 8
        self._fastest = min(took, self._fastest + (took - self._fastest) / 64)
        self.timed(took)

    @property
    def full(self) -> bool:
        """The disk is too full for another log segment. Nothing written since is durable until there is room."""
        return bool(self._backlog)

    def durable(self) -> int:
        return self._durable

    def on_progress(self, callback: Callable[[], None]) -> None:
        self._progress = callback

    def compact(self, index: int) -> None:
        if self.failure is not None or self._closed:
            return
        # Never beyond the older snapshot: if the newer one is unreadable, that and the log still have everything.
        index = min(index, self._snapshots.log_needed_after)
        self._stream.compact(index)
        if self._thread is not None:
            self._leave(index)
            return
        try:
            self._log.compact(index, waiting=self.full)
        except OSError as error:
            self._fail(error)

    def _write_group(self, group: Group) -> None:
        """Group commit: one write and one sync for all of `group`, then it is durable."""
        group, waiting = self._backlog + group, []
        append = self._log.append
        for at, persist in enumerate(group):
            try:
                append(persist)
            except NoRoom:
                # A full disk has not failed: what it has synced is there. The rest waits, and none of it was promised.
                group, waiting = group[:at], group[at:]
                break
        self._log.commit()
        # Only now, so that `full`, which other threads read, stays true while there is still no room.
        self._backlog = waiting
        if self.failure is None and group:
            self._durable = group[-1].seq
            self.acceptor_durable = self._log.last_write

    def _fail(self, error: OSError) -> None:
        """End this storage for good (trap 37): after a failed sync the kernel may call lost pages clean, so a second
        sync would only seem to work."""
        if self.failure is None:
            self.failure = StorageError(
                f"the disk under {self._path!r} failed: {error}; what was acknowledged is on it, nothing more is "
                "written; this member stops; look at the disk and its free space, then start it again"
            )
            self.failure.errno = error.errno
            self.failure.__cause__ = error

    # -- The sync thread ----------------------------------------------------------------------------------------------

    def _start_thread(self) -> None:
        """If the system has no thread to give, callers go on writing by themselves, and the next one tries again."""
        self._looks = True
        thread = threading.Thread(target=self._run, name="coord-sync", daemon=True)
        with suppress(RuntimeError):
            thread.start()
            self._thread = thread

    def _run(self) -> None:
        try:
            with awaited():
                while self._work():
                    pass
        finally:
            if self._left_to_thread:
                self._release()

    def _work(self) -> bool:
        """Wait for something to do, and do it; return False when the thread must end."""
        try:
            return self._turn()
        except OSError as error:
            self._fail(error)
            self._progress()
            return False
        except BaseException as error:
            # A bug; the driver must hear of it all the same, or it would wait for ever.
            self._fail(OSError(f"internal error in the sync thread: {error!r}"))
            self._progress()
            raise

    def _turn(self) -> bool:
        """Do everything that is queued by now; return False when told to end."""
        try:
            items = [self._inbox.get(timeout=self._patience())]
        except Empty:
            with self._writing:
                self._idle()
            return True
        while not self._inbox.empty():
            items.append(self._inbox.get())
        with self._writing:
            self._work_off(items)
            self._seen, self._looks = self._durable, self._log.unmarked
            self._done += len(items)
        return self.failure is None and None not in items

    def _work_off(self, items: list[Group | int | None]) -> None:
        group = [persist for item in items if isinstance(item, list) for persist in item]
        if group:
            self._timed(group)
            self._progress()
        if self.failure is not None:
            return
        indexes = [item for item in items if isinstance(item, int)]
        if indexes:
            self._log.compact(indexes[-1], waiting=self.full)
        if None not in items:
            self._log.prepare()

    def _patience(self) -> float | None:
        """How long to wait for something to do before `_idle`; None: for ever."""
        if self.full:
            return _RETRY_SECONDS
        return _IDLE_SECONDS if self._looks else None

    def _idle(self) -> None:
        """Nothing came for a while: try again what there was no room for, or mark what is on disk."""
        if self.full:
            self._write_group([])
            self._progress()
        elif self._seen == self._durable:
            self._log.mark()
        self._seen, self._looks = self._durable, self._log.unmarked

    # -- Snapshots ----------------------------------------------------------------------------------------------------

    def snapshot_writer(self, index: int, term: int) -> SnapshotFile:
        return self._snapshots.begin(index, term)

    def resume_snapshot(self, meta: SnapshotMeta) -> tuple[SnapshotFile, int]:
        return self._snapshots.resume(meta)

    def save_snapshot(self, meta: SnapshotMeta) -> None:
        self._snapshots.save(meta)

    def read_snapshot(self, index: int, offset: int, size: int) -> bytes:
        return self._snapshots.read(index, offset, size)

    @property
    def acceptor_backlog(self) -> int:
        return self._log.acceptor_backlog

    def save_acceptor(self, number: int, pieces: Iterable[bytes]) -> None:
        acceptor.save(self._files, self._path, number, self._while_open(pieces))
        self._log.saved_write = number

    def _while_open(self, pieces: Iterable[bytes]) -> Iterable[bytes]:
        """After `close` the directory may be another process's, whose newer snapshot must not be replaced."""
        for piece in pieces:
            yield piece
            if self._closed:
                raise OSError(errno.EBADF, "the storage was closed")

    # -- Ending -------------------------------------------------------------------------------------------------------

    def close(self) -> None:
        if self._closed:
            return
        self.sync()
        self._closed = True
        thread = self._thread
        if thread is not None:
            self._leave(None)
            thread.join(_CLOSE_SECONDS)
            if thread.is_alive():
                # A sync hangs. The thread may still touch the files, so the directory stays locked until it ends.
                self._fail(OSError(errno.ETIMEDOUT, f"a sync has not returned for {_CLOSE_SECONDS:g} seconds"))
                self._left_to_thread = True
                if thread.is_alive():
                    return
        self._release()

    def _release(self) -> None:
        with self._releasing:
            steps = [self._log.release, self._snapshots.abandon_all, self._directory.close]
            for step in [self._log.close, *steps] if self.failure is None else steps:
                # Whatever one of them comes upon: nothing may stay open, least of all the lock.
                try:
                    step()
                except OSError as error:
                    self._fail(error)

    def release_in_child(self) -> None:
        """In a forked child: close the files and the lock, write nothing, and stay closed from then on (trap 49)."""
        self._closed = True
        self._log.release()
        self._snapshots.release_in_child()
        self._directory.release_in_child()

    # -- Figures ------------------------------------------------------------------------------------------------------

    @property
    def log_bytes(self) -> int:
        """Bytes of disk the log's segments take."""
        return self._log.size

    @property
    def segment_count(self) -> int:
        return self._log.segment_count

    @property
    def reserve_held(self) -> bool:
        """False: the disk is, or has been, too full to keep room aside; free some."""
        return self._reserve.held


def _nothing() -> None:
    """Do nothing: nobody has asked to hear of progress."""


def _ignore(seconds: float) -> None:
    """Do nothing: nobody has asked for the times."""
