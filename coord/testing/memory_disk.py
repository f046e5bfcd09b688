"""A simulated in-memory disk on which a crash can lose, tear or reorder unsynced writes, as on a real disk.

It implements `coord._consensus.storage.files.Files`. It uses no random source or clock of its own, so the simulation or
the exhaustive crash-point runner controls every outcome.

A write is immediately visible to readers and is added to a list of pending changes. `sync` makes one file's contents
and size durable, and `sync_directory` does the same for one directory's names. A crash keeps only some of the pending
changes. A failed sync discards the file's pending changes although readers still see them. Linux behaves this way,
which is why a sync must never be retried (pitfall 37).
"""

import errno
import os
from collections.abc import Callable, Sequence
from typing import Protocol

SECTOR_BYTES = 512

#: Calls that can be counted, made to fail, and intercepted.
KINDS = (
    "make_directory",
    "names",
    "size",
    "read",
    "lock",
    "create",
    "write",
    "sync",
    "close",
    "rename",
    "unlink",
    "sync_directory",
)


class Chooser(Protocol):
    """The subset of `random.Random` that is needed to simulate a crash."""

    def randrange(self, stop: int, /) -> int: ...


class _MemoryFile:
    """A file's visible and durable contents. Sizes are stored separately, and unwritten bytes read as zero."""

    __slots__ = ("data", "durable_data", "durable_size", "size")

    def __init__(self) -> None:
        self.data = bytearray()
        self.size = 0
        self.durable_data = bytearray()
        self.durable_size = 0

    def copy_durable(self) -> _MemoryFile:
        """Return a file with the same durable contents and no visible contents yet."""
        copied = _MemoryFile()
        copied.durable_data += self.durable_data
        copied.durable_size = self.durable_size
        return copied


class _PendingWrite:
    __slots__ = ("data", "file", "offset")

    def __init__(self, file: _MemoryFile, offset: int, data: bytes) -> None:
        self.file, self.offset, self.data = file, offset, data

    def apply(self, file: _MemoryFile) -> None:
        _put(file.durable_data, self.offset, self.data)
        file.durable_size = max(file.durable_size, self.offset + len(self.data))


class _Resize:
    __slots__ = ("file", "size")

    def __init__(self, file: _MemoryFile, size: int) -> None:
        self.file, self.size = file, size

    def apply(self, file: _MemoryFile) -> None:
        file.durable_size = self.size


class NameChange:
    """An atomic change to a directory's entries: a creation, rename or deletion."""

    __slots__ = ("directory", "entries")

    def __init__(self, directory: str, entries: dict[str, _MemoryFile | None]) -> None:
        self.directory, self.entries = directory, entries

    def apply(self, names: dict[str, _MemoryFile]) -> None:
        for name, file in self.entries.items():
            if file is None:
                names.pop(name, None)
            else:
                names[name] = file


type _Change = _PendingWrite | _Resize | NameChange


class MemoryDisk:
    """An in-memory disk. The module docstring describes its crash model."""

    def __init__(self, capacity: int | None = None) -> None:
        #: The disk's size in bytes, beyond which `create` and `write` raise ENOSPC. None means unlimited.
        self.capacity = capacity
        #: Called with the kind of each operation before it is done.
        self.before: Callable[[str], None] | None = None
        #: How often each kind of operation was called.
        self.calls: dict[str, int] = dict.fromkeys(KINDS, 0)
        self._names: dict[str, dict[str, _MemoryFile]] = {}
        self._durable_names: dict[str, dict[str, _MemoryFile]] = {}
        self._pending: list[_Change] = []
        self._handles: dict[int, _MemoryFile] = {}
        self._locks: dict[int, str] = {}
        self._next_handle = 3
        self._failures: dict[tuple[str, int], int] = {}

    # -- Files --------------------------------------------------------------------------------------------------------

    def make_directory(self, path: str) -> None:
        self._begin("make_directory")
        directory, name = _split(path)
        if name in self._names.get(directory, {}):
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), path)
        self._names.setdefault(path, {})
        self._durable_names.setdefault(path, {})

    def names(self, path: str) -> list[str]:
        self._begin("names")
        return sorted(self._directory(path))

    def size(self, path: str) -> int:
        self._begin("size")
        return self._file(path).size

    def read(self, path: str, offset: int, size: int) -> bytes:
        self._begin("read")
        file = self._file(path)
        end = min(offset + size, file.size)
        if end <= offset:
            return b""
        return bytes(file.data[offset:end]).ljust(end - offset, b"\0")

    def lock(self, path: str, content: bytes) -> int:
        self._begin("lock")
        if path in self._locks.values():
            raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN), path)
        directory, name = _split(path)
        names = self._directory(directory)
        if name not in names:
            self._change_names(directory, {name: _MemoryFile()})
        file = names[name]
        file.data[:] = content
        file.size = len(content)
        handle = self._new_handle(file)
        self._locks[handle] = path
        return handle

    def lost(self, handle: int, path: str) -> bool:
        directory, name = _split(path)
        return handle in self._handles and self._names.get(directory, {}).get(name) is not self._handles[handle]

    def create(self, path: str, size: int) -> int:
        self._begin("create")
        directory, name = _split(path)
        if name in self._directory(directory):
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), path)
        self._check_space(size)
        file = _MemoryFile()
        self._change_names(directory, {name: file})
        if size:
            file.size = size
            self._pending.append(_Resize(file, size))
        return self._new_handle(file)

    def write(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        file = self._opened(handle)
        data = b"".join(buffers)
        try:
            self._begin("write")
            self._check_space(offset + len(data) - file.size)
        except OSError:
            # A failed write may leave anything behind; half of the data is the least convenient.
            self._write(file, offset, data[: len(data) // 2])
            raise
        self._write(file, offset, data)

    def write_synced(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        pending = len(self._pending)
        self.write(handle, offset, buffers)
        file, written = self._opened(handle), self._pending[pending:]
        try:
            self._begin("sync")
        except OSError:
            self._take_pending(file)
            raise
        del self._pending[pending:]
        for change in written:
            assert isinstance(change, _PendingWrite)
            change.apply(file)

    def sync(self, handle: int) -> None:
        file = self._opened(handle)
        try:
            self._begin("sync")
        except OSError:
            self._take_pending(file)
            raise
        for change in self._take_pending(file):
            change.apply(file)

    def grow(self, handle: int, size: int) -> None:
        file = self._opened(handle)
        self._begin("write")
        file.size = size
        self._pending.append(_Resize(file, size))

    def sync_path(self, path: str) -> None:
        handle = self._new_handle(self._file(path))
        try:
            self.sync(handle)
        finally:
            self._handles.pop(handle, None)

    def close(self, handle: int) -> None:
        self._begin("close")
        self._opened(handle)
        del self._handles[handle]
        self._locks.pop(handle, None)

    def rename(self, old: str, new: str) -> None:
        self._begin("rename")
        file = self._file(old)
        (directory, old_name), (new_directory, new_name) = _split(old), _split(new)
        assert directory == new_directory, "cannot rename a file into another directory"
        self._change_names(directory, {old_name: None, new_name: file})

    def unlink(self, path: str) -> None:
        self._begin("unlink")
        self._file(path)
        directory, name = _split(path)
        self._change_names(directory, {name: None})

    def sync_directory(self, path: str) -> None:
        self._begin("sync_directory")
        durable = self._durable_names.setdefault(path, {})
        rest: list[_Change] = []
        for change in self._pending:
            if isinstance(change, NameChange) and change.directory == path:
                change.apply(durable)
            else:
                rest.append(change)
        self._pending = rest

    # -- Fault injection ----------------------------------------------------------------------------------------------

    def fail(self, kind: str, nth: int, error: int = errno.EIO) -> None:
        """Make a future call of type `kind` raise OSError(`error`). `nth` selects the call, where 1 is the next."""
        assert kind in KINDS
        assert nth > 0
        self._failures[kind, self.calls[kind] + nth] = error

    def flip(self, path: str, offset: int, mask: int = 0x01) -> None:
        """Simulate bit rot by flipping bits of one byte, in both the visible and the durable contents."""
        file = self._file(path)
        byte = (file.data[offset] if offset < len(file.data) else 0) ^ mask
        _put(file.data, offset, bytes((byte,)))
        _put(file.durable_data, offset, bytes((byte,)))

    def restart(self) -> None:
        """Simulate a process crash without a reboot. Handles and locks are released, and no data is lost."""
        self._handles.clear()
        self._locks.clear()
        self._failures.clear()
        self.before = None

    def used(self) -> int:
        """Return the total size of the files in bytes."""
        files = {id(file): file.size for names in self._names.values() for file in names.values()}
        return sum(files.values())

    @property
    def unsynced(self) -> int:
        """The number of changes that a crash could lose at this point."""
        return len(self._pending)

    def crash(self, chooser: Chooser, *, subset: bool = False) -> MemoryDisk:
        """Return one possible state of the disk after a power failure.

        With `subset`, any subset of the unsynced changes survives. Otherwise a prefix of them survives, possibly
        followed by a torn write: a prefix of its bytes, or some of its sectors.
        """
        pending = self._pending
        if subset:
            kept = [change for change in pending if chooser.randrange(2)]
            return self._survivor(kept)
        count = chooser.randrange(len(pending) + 1)
        kept = pending[:count]
        if count < len(pending):
            torn = pending[count]
            if isinstance(torn, _PendingWrite):
                kept.extend(_torn(torn, chooser))
        return self._survivor(kept)

    # ------------------------------------------------------------------------------------------------------------------

    def _begin(self, kind: str) -> None:
        if self.before is not None:
            self.before(kind)
        self.calls[kind] += 1
        error = self._failures.pop((kind, self.calls[kind]), None)
        if error is not None:
            raise OSError(error, os.strerror(error))

    def _directory(self, path: str) -> dict[str, _MemoryFile]:
        try:
            return self._names[path]
        except KeyError:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path) from None

    def _file(self, path: str) -> _MemoryFile:
        directory, name = _split(path)
        try:
            return self._directory(directory)[name]
        except KeyError:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path) from None

    def _opened(self, handle: int) -> _MemoryFile:
        try:
            return self._handles[handle]
        except KeyError:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF)) from None

    def _new_handle(self, file: _MemoryFile) -> int:
        handle = self._next_handle
        self._next_handle += 1
        self._handles[handle] = file
        return handle

    def _check_space(self, wanted: int) -> None:
        if self.capacity is not None and wanted > 0 and self.used() + wanted > self.capacity:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _write(self, file: _MemoryFile, offset: int, data: bytes) -> None:
        if not data:
            return
        _put(file.data, offset, data)
        file.size = max(file.size, offset + len(data))
        self._pending.append(_PendingWrite(file, offset, data))

    def _take_pending(self, file: _MemoryFile) -> list[_PendingWrite | _Resize]:
        mine: list[_PendingWrite | _Resize] = []
        rest: list[_Change] = []
        for change in self._pending:
            if not isinstance(change, NameChange) and change.file is file:
                mine.append(change)
            else:
                rest.append(change)
        self._pending = rest
        return mine

    def _change_names(self, directory: str, entries: dict[str, _MemoryFile | None]) -> None:
        change = NameChange(directory, entries)
        change.apply(self._directory(directory))
        self._pending.append(change)

    def _survivor(self, kept: Sequence[_Change]) -> MemoryDisk:
        """Return a new disk that contains this disk's durable contents and the changes in `kept`.

        Everything on the new disk is durable.
        """
        names = {directory: dict(entries) for directory, entries in self._durable_names.items()}
        for change in kept:
            if isinstance(change, NameChange):
                change.apply(names.setdefault(change.directory, {}))
        copies: dict[int, _MemoryFile] = {}
        for entries in names.values():
            for name, file in entries.items():
                entries[name] = copies.setdefault(id(file), file.copy_durable())
        for change in kept:
            if not isinstance(change, NameChange) and id(change.file) in copies:
                change.apply(copies[id(change.file)])
        for file in copies.values():
            file.data += file.durable_data
            file.size = file.durable_size
        disk = type(self)(self.capacity)
        disk._names = names
        disk._durable_names = {directory: dict(entries) for directory, entries in names.items()}
        return disk


def _split(path: str) -> tuple[str, str]:
    directory, _, name = path.rpartition("/")
    return directory, name


def _put(target: bytearray, offset: int, data: bytes) -> None:
    if len(target) < offset:
        target.extend(bytes(offset - len(target)))
    target[offset : offset + len(data)] = data


def _torn(write: _PendingWrite, chooser: Chooser) -> list[_Change]:
    """Return part of a write: a prefix, or a random subset of its sectors, which may leave gaps."""
    if chooser.randrange(2):
        return [_PendingWrite(write.file, write.offset, write.data[: chooser.randrange(len(write.data) + 1)])]
    kept: list[_Change] = []
    start, end = write.offset, write.offset + len(write.data)
    while start < end:
        stop = min(end, start - start % SECTOR_BYTES + SECTOR_BYTES)
        if chooser.randrange(2):
            kept.append(_PendingWrite(write.file, start, write.data[start - write.offset : stop - write.offset]))
        start = stop
    return kept
