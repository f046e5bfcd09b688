"""The sync thread: it does not block callers, keeps writes in order, stops after a failure, and never blocks
`close`."""

import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from types import SimpleNamespace

import pytest

from coord._consensus.raft.messages import Persist
from coord._consensus.storage import disk as disk_module
from coord._consensus.storage.disk import DiskStorage
from coord._consensus.storage.files import OsFiles
from coord._consensus.storage.records import MARK
from coord._consensus.storage.recovery import read_log
from coord._consensus.storage.wal import WriteAheadLog
from coord.errors import IdentityError
from support.storage_builders import appended, batch, open_storage, put, take_snapshot
from support.storage_state import segment_count
from support.waiting import MAX_WAIT


class GatedFiles(OsFiles):
    """Real files whose syncs wait for a gate, and can be made to fail."""

    def __init__(self) -> None:
        super().__init__()
        self.gate = threading.Event()
        self.gate.set()
        self.waiting = threading.Event()
        self.error: OSError | None = None
        self.syncs = 0
        self.writes = 0

    def write_synced(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        self.write(handle, offset, buffers)
        self.sync(handle)

    def sync(self, handle: int) -> None:
        self.waiting.set()
        assert self.gate.wait(MAX_WAIT)
        if self.error is not None:
            raise self.error
        self.syncs += 1
        super().sync(handle)

    def write(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        self.writes += 1
        super().write(handle, offset, buffers)

    def close_gate(self) -> None:
        self.waiting.clear()
        self.gate.clear()


class Progress:
    """Waits for the callback, which may come from any thread."""

    def __init__(self, storage: DiskStorage) -> None:
        self._changed = threading.Condition()
        self.threads: set[str] = set()
        storage.on_progress(self._called)

    def _called(self) -> None:
        with self._changed:
            self.threads.add(threading.current_thread().name)
            self._changed.notify_all()

    def until(self, condition: Callable[[], bool]) -> None:
        with self._changed:
            assert self._changed.wait_for(condition, MAX_WAIT)


@pytest.fixture
def files() -> GatedFiles:
    return GatedFiles()


def open_threaded(files: OsFiles, path: Path, segment_bytes: int = 20_000) -> DiskStorage:
    storage = open_storage(files, f"{path}/m", fsync="thread", segment_bytes=segment_bytes)
    storage.recover()
    return storage


def test_pitfall_45_a_stalled_sync_does_not_block_the_caller_and_batches_later_writes(
    files: GatedFiles, tmp_path: Path
) -> None:
    storage = open_threaded(files, tmp_path)
    progress = Progress(storage)
    files.close_gate()
    put(storage, appended(1, 1, 1))
    assert files.waiting.wait(MAX_WAIT)
    before = files.writes
    for index in range(2, 12):
        put(storage, appended(index, index, 1))
    assert storage.durable() == 0
    files.gate.set()
    progress.until(lambda: storage.durable() == 11)
    assert files.writes == before + 1
    assert progress.threads == {"coord-sync"}
    storage.close()
    assert [kept.first for kept in open_storage(files, f"{tmp_path}/m").recover().batches] == list(range(1, 12))


def open_auto(files: OsFiles, path: Path, segment_bytes: int = 20_000) -> DiskStorage:
    storage = open_storage(files, f"{path}/m", fsync="auto", segment_bytes=segment_bytes)
    storage.recover()
    return storage


def test_a_fast_disk_is_synced_inline(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_module, "INLINE_SYNC_SECONDS", MAX_WAIT)
    storage = open_auto(OsFiles(), tmp_path, segment_bytes=5000)
    progress = Progress(storage)
    done_here = 0
    for index in range(1, 301):
        put(storage, appended(index, index, 1, size=200))
        done_here += storage.durable() == index
        progress.until(lambda index=index: storage.durable() == index)
    # The other writes arrived while the thread prepared the next segment.
    assert done_here > 100
    storage.close()
    assert [kept.first for kept in open_storage(OsFiles(), f"{tmp_path}/m").recover().batches] == list(range(1, 301))


def test_only_the_first_sync_that_hangs_blocks_the_caller(
    files: GatedFiles, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_module, "INLINE_SYNC_SECONDS", 0.001)
    storage = open_auto(files, tmp_path)
    progress = Progress(storage)
    files.close_gate()
    timer = threading.Timer(0.5, files.gate.set)
    timer.start()
    put(storage, appended(1, 1, 1))
    assert storage.durable() == 1  # the caller was blocked until the sync returned
    files.close_gate()
    put(storage, appended(2, 2, 1))
    assert files.waiting.wait(MAX_WAIT)
    assert storage.durable() == 1
    files.gate.set()
    progress.until(lambda: storage.durable() == 2)
    for index in range(3, 3000):
        put(storage, appended(index, index, 1))
        progress.until(lambda index=index: storage.durable() == index)
        if storage._average_seconds < 0.5 / 16:
            break
    else:
        pytest.fail("the average never recovered from one slow sync")
    storage.close()


@pytest.mark.parametrize(("usual", "pause", "here"), [(2, 3, True), (2, 0, False), (6, 30, False)])
def test_a_slower_disk_is_synced_inline_after_a_pause(tmp_path, monkeypatch, usual, pause, here):
    monkeypatch.setattr(disk_module, "INLINE_SYNC_SECONDS", MAX_WAIT)
    storage = open_auto(OsFiles(), tmp_path)
    storage._average_seconds, storage._written_at = usual * MAX_WAIT, disk_module.time.monotonic() - pause * MAX_WAIT
    storage._fastest_seconds = storage._average_seconds
    assert storage._should_write_inline([]) is here
    storage.close()


@pytest.mark.parametrize(
    ("milliseconds", "inline"),
    [([0.4, 3, 4, 3] * 20, True), ([0.4] * 20 + [2] * 60, False), ([0.4, 20, 20] * 20, False)],
    ids=["fast disk on a busy host", "disk has become slow", "disk stalls often"],
)
def test_waiting_for_a_cpu_does_not_count_as_a_slow_disk(tmp_path, monkeypatch, milliseconds, inline):
    storage = open_auto(OsFiles(), tmp_path)
    fake = SimpleNamespace(now=0.0, monotonic=lambda: fake.now)
    monkeypatch.setattr(disk_module, "time", fake)
    for took in milliseconds:
        monkeypatch.setattr(storage, "_write_group", lambda _, end=fake.now + took / 1000: setattr(fake, "now", end))
        storage._write_timed([])
    assert storage._should_write_inline([]) is inline
    storage.close()


def test_an_inline_sync_does_not_overtake_the_thread(
    files: GatedFiles, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_module, "INLINE_SYNC_SECONDS", 0.0)
    storage = open_auto(files, tmp_path)
    progress = Progress(storage)
    files.close_gate()
    put(storage, appended(1, 1, 1))
    assert files.waiting.wait(MAX_WAIT)
    monkeypatch.setattr(disk_module, "INLINE_SYNC_SECONDS", MAX_WAIT)
    put(storage, appended(2, 2, 1))
    assert storage.durable() == 0
    files.gate.set()
    progress.until(lambda: storage.durable() == 2)
    storage.close()
    assert [kept.first for kept in open_storage(files, f"{tmp_path}/m").recover().batches] == [1, 2]


def test_the_thread_marks_inline_syncs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_module, "INLINE_SYNC_SECONDS", MAX_WAIT)
    marked = threading.Event()
    mark = WriteAheadLog.mark

    def watched(log: WriteAheadLog) -> None:
        wanted = log.unmarked
        mark(log)
        if wanted:
            marked.set()

    monkeypatch.setattr(WriteAheadLog, "mark", watched)
    storage = open_auto(OsFiles(), tmp_path)
    for index in range(1, 4):
        marked.clear()
        put(storage, appended(index, index, 1))
        assert marked.wait(MAX_WAIT)
    storage.close()


def test_the_log_recovers_after_rollovers_and_compactions(tmp_path: Path) -> None:
    storage = open_threaded(OsFiles(), tmp_path, segment_bytes=5000)
    progress = Progress(storage)
    for index in range(1, 301):
        put(storage, appended(index, index, 1, size=200))
        if index in (100, 200):
            progress.until(lambda index=index: storage.durable() == index)
            take_snapshot(storage, index, 1)
            storage.compact(index)
    progress.until(lambda: storage.durable() == 300)
    storage.close()
    assert storage.failure is None
    assert segment_count(storage) < 15
    again = open_storage(OsFiles(), f"{tmp_path}/m")
    recovered = again.recover()
    assert recovered.batches[-1].last == 300
    assert recovered.snapshot is not None
    again.close()


def test_the_next_segment_is_prepared_ahead(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = OsFiles()
    storage = open_threaded(files, tmp_path, segment_bytes=5000)
    prepared, create = threading.Event(), files.create

    def watching(path: str, size: int) -> int:
        handle = create(path, size)
        if path.endswith("/wal-0000000000000002.tmp") and threading.current_thread().name == "coord-sync":
            prepared.set()
        return handle

    monkeypatch.setattr(files, "create", watching)
    put(storage, appended(1, 1, 1, size=3000))
    assert prepared.wait(MAX_WAIT)
    # The rollover uses the prepared segment, and creates no file.
    prepared.clear()
    put(storage, appended(2, 2, 1, size=2000))
    storage.close()
    assert not prepared.is_set()
    assert (storage.durable(), segment_count(storage)) == (2, 2)


def test_the_idle_thread_marks_the_durable_position(files: GatedFiles, tmp_path: Path) -> None:
    storage = open_threaded(files, tmp_path)
    marked = threading.Event()
    write = files.write

    def watching(handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        write(handle, offset, buffers)
        if storage.durable() == 1:
            marked.set()

    files.write = watching
    put(storage, appended(1, 1, 1))
    assert marked.wait(MAX_WAIT)
    reading = read_log(OsFiles(), f"{tmp_path}/m")
    assert reading.tail[-1].kind == MARK
    assert reading.durable == reading.tail[-2].sequence
    storage.close()


def test_pitfall_37_a_failed_sync_in_the_thread_is_terminal(files: GatedFiles, tmp_path: Path) -> None:
    storage = open_threaded(files, tmp_path)
    progress = Progress(storage)
    put(storage, appended(1, 1, 1))
    progress.until(lambda: storage.durable() == 1)
    files.error = OSError(5, "Input/output error")
    put(storage, appended(2, 2, 1))
    progress.until(lambda: storage.failure is not None)
    files.error = None
    writes = files.writes
    put(storage, appended(3, 3, 1))
    storage.compact(3)
    storage.close()
    assert storage.durable() == 1
    assert files.writes == writes


def test_an_exception_in_the_thread_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    storage = open_threaded(OsFiles(), tmp_path)
    progress = Progress(storage)
    seen: list[BaseException | None] = []
    monkeypatch.setattr(threading, "excepthook", lambda args: seen.append(args.exc_value))

    def broken(persist: Persist) -> None:
        raise RuntimeError("a bug")

    monkeypatch.setattr(storage._log, "append", broken)
    put(storage, appended(1, 1, 1))
    progress.until(lambda: storage.failure is not None)
    assert "a bug" in str(storage.failure)
    storage.close()
    assert isinstance(seen[0], RuntimeError)


def test_close_finishes_what_was_queued(files: GatedFiles, tmp_path: Path) -> None:
    storage = open_threaded(files, tmp_path)
    for index in range(1, 50):
        storage.write(appended(index, index, 1))
    storage.close()
    storage.close()
    assert storage.durable() == 49
    assert not any(thread.name == "coord-sync" for thread in threading.enumerate())
    recovered = open_storage(OsFiles(), f"{tmp_path}/m").recover()
    assert recovered.batches == [batch(index, 1) for index in range(1, 50)]


def test_close_does_not_wait_for_a_hanging_sync(
    files: GatedFiles, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_module, "_CLOSE_SECONDS", 0.1)
    storage = open_threaded(files, tmp_path)
    files.close_gate()
    put(storage, appended(1, 1, 1))
    assert files.waiting.wait(MAX_WAIT)
    storage.close()
    assert "has not returned" in str(storage.failure)
    # The thread may still write, so the directory stays locked until the thread has ended.
    with pytest.raises(IdentityError, match="in use by this process"):
        open_storage(OsFiles(), f"{tmp_path}/m")
    thread = storage._thread
    assert thread is not None
    files.gate.set()
    thread.join(MAX_WAIT)
    assert storage.durable() == 0
    again = open_storage(OsFiles(), f"{tmp_path}/m")
    assert again.recover().damage == ""
    again.close()
