"""Reads and writes snapshot files.

A snapshot is written under a temporary name, has its metadata in a footer, and is verified before use.

Layout, little endian::

    magic 8 | format version 2 | zero 6 | content | meta (msgpack) | meta length 4 | crc32 of meta 4 | magic 8

The state and its log index are in one file, so they cannot disagree (pitfall 44). The two newest snapshots are kept, so
that the older one and the log can replace an unreadable newer one. An unreadable snapshot is renamed, never deleted.

A snapshot being downloaded from other members is written, at the same offsets, to a file named
``snapshot-<index>.<sha256>.<size>.<start>.part``. The name identifies the snapshot and the first byte that the file
contains, so no separate metadata can get out of step. Files are never reopened for writing, so after a restart the
download continues in a new part file. When the download finishes, the earlier parts are copied into the last one.
"""

import contextlib
import errno
import hashlib
import struct
import threading
import zlib
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import msgpack

from coord._consensus.raft.membership import read_membership
from coord._consensus.raft.messages import SnapshotMeta
from coord._consensus.storage.files import Files
from coord._consensus.storage.records import NUMBER_LIMIT, unknown_format
from coord._consensus.storage.wal import Reserve, is_full
from coord.errors import StorageError

MAGIC = b"coordsnp"
END_MAGIC = b"coordend"
FORMAT_VERSION = 1
PREFIX = "snapshot-"
KEPT = 2
#: One snapshot taken locally and one downloaded from a peer.
UNFINISHED_MAX = 2
META_BYTES_MAX = 16 << 20
_PART = ".part"
_HEADER = struct.Struct("<8sH6x")
_TRAILER = struct.Struct("<II8s")
_READ_BYTES = 1 << 20
#: A locally taken snapshot is synced at this interval, because the log's next sync may have to wait for all dirty
#: pages, including those of other files.
_SYNCED_BYTES = 1 << 20


class _Part(NamedTuple):
    """One file of an incomplete snapshot download. It holds the snapshot's bytes from offset `start` onwards."""

    snapshot: int
    sha256: str
    size: int
    start: int

    @property
    def name(self) -> str:
        return f"{snapshot_name(self.snapshot)}.{self.sha256}.{self.size}.{self.start}{_PART}"


def _read_part(name: str) -> _Part | None:
    fields = name.removesuffix(_PART).split(".")
    if not name.endswith(_PART) or len(fields) != 4 or not is_snapshot_name(fields[0]):
        return None
    if len(fields[1]) != 64 or not all(number.isascii() and number.isdecimal() for number in fields[2:]):
        return None
    part = _Part(int(fields[0].removeprefix(PREFIX)), fields[1], int(fields[2]), int(fields[3]))
    return part if part.name == name else None


class DamagedSnapshot(ValueError):
    """A snapshot file is incomplete or corrupt."""


def snapshot_name(index: int) -> str:
    return f"{PREFIX}{index:020d}"


def is_snapshot_name(name: str) -> bool:
    digits = name.removeprefix(PREFIX)
    return name.startswith(PREFIX) and len(digits) == 20 and digits.isdecimal()


def encode_meta(meta: SnapshotMeta) -> bytes:
    membership = meta.membership.encode()
    row = [meta.index, meta.term, meta.time, membership, meta.membership_index, meta.size, meta.sha256, meta.state_hash]
    encoded: bytes = msgpack.packb([FORMAT_VERSION, *row])
    return encoded


def decode_meta(encoded: bytes, name: str = "a snapshot") -> SnapshotMeta:
    """Decode the output of `encode_meta`.

    Raises DamagedSnapshot if the data is invalid, and IdentityError if its format version is unsupported. `name`
    identifies the snapshot in the IdentityError's message.
    """
    try:
        version, *row = msgpack.unpackb(encoded)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise DamagedSnapshot(f"the snapshot's metadata cannot be read: {error}") from error
    if type(version) is not int:
        raise DamagedSnapshot("the snapshot's metadata does not start with a format version")
    if version not in _READERS:
        raise unknown_format(name, version, _READERS)
    return _READERS[version](row)


def _read_1(row: list[Any]) -> SnapshotMeta:
    try:
        index, term, time, membership, membership_index, size, sha256, state_hash = row
        numbers = (index, term, time, membership_index, size, state_hash)
        if not all(type(number) is int and number >= 0 for number in numbers) or type(sha256) is not bytes:
            raise DamagedSnapshot("the snapshot's metadata has values of the wrong types")
        if max(index, term, time, membership_index, size) >= NUMBER_LIMIT or membership_index > index:
            raise DamagedSnapshot("the snapshot's metadata has a number that is out of range")
        members = read_membership(membership)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise DamagedSnapshot(f"the snapshot's metadata cannot be read: {error}") from error
    return SnapshotMeta(index, term, time, members, membership_index, size, sha256, state_hash)


#: The metadata reader for each supported format version. The header and trailer never change.
_READERS: dict[int, Callable[[list[Any]], SnapshotMeta]] = {FORMAT_VERSION: _read_1}


def read_meta(files: Files, path: str) -> SnapshotMeta:
    """Read a snapshot's metadata, without verifying the snapshot's content.

    Raises DamagedSnapshot if the metadata is invalid. Raises IdentityError if the metadata is intact but its format
    version is unsupported.
    """
    total = files.size(path)
    if total < _HEADER.size + _TRAILER.size:
        raise DamagedSnapshot(f"the snapshot file ends after {total} bytes")
    header = files.read(path, 0, _HEADER.size)
    if not header.startswith(MAGIC):
        raise DamagedSnapshot("the snapshot's header has the wrong magic number")
    length, crc, magic = _TRAILER.unpack(files.read(path, total - _TRAILER.size, _TRAILER.size))
    room = total - _HEADER.size - _TRAILER.size
    if magic != END_MAGIC or length > min(room, META_BYTES_MAX):
        raise DamagedSnapshot("the snapshot's trailer is invalid")
    encoded = files.read(path, total - _TRAILER.size - length, length)
    if zlib.crc32(encoded) != crc:
        raise DamagedSnapshot("the snapshot's metadata checksum does not match")
    # Trust the version in the metadata, because a checksum covers it and none covers the header.
    meta = decode_meta(encoded, path)
    if header != _HEADER.pack(MAGIC, FORMAT_VERSION):
        raise DamagedSnapshot("the snapshot's header does not match its format version")
    if meta.size != room - length:
        raise DamagedSnapshot(f"the snapshot contains {room - length} bytes instead of {meta.size}")
    return meta


def verify_content(files: Files, path: str, meta: SnapshotMeta) -> None:
    """Raise DamagedSnapshot unless the content matches the SHA-256 in `meta`."""
    if _hash(files, path, meta.size) != meta.sha256:
        raise DamagedSnapshot("the snapshot's content does not match its sha256 checksum")


def _hash(files: Files, path: str, size: int) -> bytes:
    digest = hashlib.sha256()
    for offset in range(0, size, _READ_BYTES):
        digest.update(files.read(path, _HEADER.size + offset, min(_READ_BYTES, size - offset)))
    return digest.digest()


class SnapshotFile:
    """An unfinished snapshot file. Implements `coord._consensus.storage.base.SnapshotSink`.

    One thread may abandon the file while another thread is writing to it.
    """

    def __init__(
        self,
        files: Files,
        path: str,
        reserve: Reserve,
        index: int,
        term: int,
        pulled: tuple[int, bytes] | None = None,
        earlier: Sequence[tuple[str, int, int]] = (),
    ) -> None:
        """Create the file.

        pulled: for a download, the size and SHA-256 of the complete snapshot.
        earlier: the path, start offset and end offset of each part that was downloaded previously.
        """
        self.index = index
        self.term = term
        self.pulled = pulled
        self.optional = False
        self._earlier = earlier
        self._files = files
        self._reserve = reserve
        self._path = path
        self._lock = threading.Lock()
        #: The number of bytes written, assuming that they arrived in order.
        self.size = earlier[-1][2] if earlier else 0
        # The offset up to which `_digest` has hashed the content, or -1 if any bytes arrived out of order.
        self._hashed = -1 if earlier else 0
        self._digest = hashlib.sha256()
        self._unsynced = 0
        self._finished: tuple[int, bytes] | None = None
        try:
            self._handle: int | None = files.create(self._path, 0)
        except FileExistsError:
            # Left behind by an attempt that failed at its very end.
            files.unlink(self._path)
            self._handle = files.create(self._path, 0)

    def write_at(self, offset: int, data: bytes) -> None:
        with self._lock:
            handle = self._open_handle()
            assert self._finished is None
            assert offset >= 0
            self._write(handle, _HEADER.size + offset, data)
            if offset == self._hashed:
                self._digest.update(data)
                self._hashed += len(data)
            else:
                self._hashed = -1
            self.size = max(self.size, offset + len(data))
            self._unsynced += len(data)
            # Downloads are written by the event loop's thread, which must not block on a sync.
            if self._unsynced >= _SYNCED_BYTES and self.pulled is None:
                self._unsynced = 0
                self._files.sync(handle)

    def finish(self) -> tuple[int, bytes]:
        with self._lock:
            handle = self._open_handle()
            if self._finished is None:
                self._write(handle, 0, _HEADER.pack(MAGIC, FORMAT_VERSION))
                self._merge_earlier_parts(handle)
                self._files.sync(handle)
                in_order = self._hashed == self.size
                digest = self._digest.digest() if in_order else _hash(self._files, self._path, self.size)
                self._finished = (self.size, digest)
            return self._finished

    def _merge_earlier_parts(self, handle: int) -> None:
        for path, start, end in self._earlier:
            for offset in range(start, end, _READ_BYTES):
                data = self._files.read(path, _HEADER.size + offset, min(_READ_BYTES, end - offset))
                self._write(handle, _HEADER.size + offset, data)

    @property
    def usable(self) -> bool:
        """Whether the file can still be written to."""
        return self._handle is not None and self._finished is None

    def read_at(self, offset: int, size: int) -> bytes:
        assert self._finished is not None, "not finished"
        size = max(0, min(size, self.size - offset))
        return self._files.read(self._path, _HEADER.size + offset, size)

    def abandon(self) -> None:
        with self._lock:
            if self._handle is not None:
                handle, self._handle = self._handle, None
                try:
                    self._files.close(handle)
                    self._files.unlink(self._path)
                    self.drop_earlier()
                except OSError:
                    return  # usually a failing disk; the next start deletes any leftover files

    def close_unfinished(self) -> None:
        """Close the file. A partial download is kept so that it can be resumed. Any other file is deleted."""
        with self._lock:
            if self._handle is None:
                return
            if self.pulled is not None and self.size:
                handle, self._handle = self._handle, None
                self._files.close(handle)
                return
        self.abandon()

    def drop_earlier(self) -> None:
        """Delete the part files of earlier attempts, which have been merged or are no longer needed."""
        earlier, self._earlier = self._earlier, ()
        for path, _, _ in earlier:
            self._files.unlink(path)

    def write_footer(self, meta: SnapshotMeta) -> str:
        """Append the footer, sync and close the file, and return its temporary path."""
        with self._lock:
            handle = self._open_handle()
            if (meta.size, meta.sha256) != self._finished:
                raise StorageError(
                    f"Snapshot {meta.index} should have {meta.size} bytes and sha256 {meta.sha256.hex()}, but the file "
                    f"has {self._finished}. It was discarded. Take or download the snapshot again."
                )
            encoded = encode_meta(meta)
            footer = encoded + _TRAILER.pack(len(encoded), zlib.crc32(encoded), END_MAGIC)
            self._write(handle, _HEADER.size + meta.size, footer)
            self._files.sync(handle)
            self._handle = None
            self._files.close(handle)
            return self._path

    def release_in_child(self) -> None:
        """Close the file in a forked child. Takes no lock, because the thread holding it may not exist in the child."""
        handle, self._handle = self._handle, None
        if handle is not None:
            self._files.close(handle)

    def _open_handle(self) -> int:
        if self._handle is None:
            raise StorageError(
                f"Unfinished snapshot {self.index} was abandoned and deleted, probably because a newer snapshot "
                "replaced it. Start the snapshot again if it is still needed."
            )
        return self._handle

    def _write(self, handle: int, offset: int, data: bytes) -> None:
        """Write `data`. If the disk is full, release the reserved space and retry, unless the snapshot is `optional`.

        Snapshots may use the reserved space because the log can only be compacted after a snapshot.
        """
        try:
            self._files.write(handle, offset, [data])
        except OSError as error:
            if not is_full(error) or self.optional or not self._reserve.release():
                raise
            self._files.write(handle, offset, [data])


class SnapshotStore:
    """The snapshots of one data directory. Thread-safe."""

    def __init__(self, files: Files, directory: str, reserve: Reserve) -> None:
        self._files = files
        self._directory = directory
        self._reserve = reserve
        # `_saving` is held during slow syncs, so that `begin` and `read`, which the driver calls, never wait for one.
        self._saving = threading.Lock()
        self._lock = threading.Lock()
        #: By index, oldest first; at most `KEPT`. Replaced as a whole, so it can be read without a lock.
        self._kept: dict[int, SnapshotMeta] = {}
        self._unfinished: dict[int, SnapshotFile] = {}
        #: The consecutive parts of one snapshot that an earlier process downloaded, each with its end offset.
        self._parts: list[tuple[_Part, int]] = []
        self._files_started = 0

    def load(self) -> tuple[SnapshotMeta | None, dict[str, str]]:
        """Return the newest intact snapshot, and the error for each unreadable snapshot. Modifies no files."""
        broken: dict[str, str] = {}
        found: dict[int, SnapshotMeta] = {}
        newest: SnapshotMeta | None = None
        for name in reversed(list(filter(is_snapshot_name, self._files.names(self._directory)))):
            path = f"{self._directory}/{name}"
            try:
                meta = read_meta(self._files, path)
                if snapshot_name(meta.index) != name:
                    raise DamagedSnapshot(
                        f"the snapshot's metadata has index {meta.index}, which does not match its name"
                    )
                if newest is None:
                    verify_content(self._files, path, meta)
                    newest = meta
            except DamagedSnapshot as error:
                broken[name] = str(error)
            else:
                found[meta.index] = meta
        self._kept = dict(sorted(found.items())[-KEPT:])
        return newest, broken

    def set_aside(self, name: str) -> None:
        """Rename an unreadable snapshot, so that it is ignored but can still be inspected."""
        self._files.rename(f"{self._directory}/{name}", f"{self._directory}/{name}.broken")
        self._files.sync_directory(self._directory)

    def begin(self, index: int, term: int) -> SnapshotFile:
        with self._lock:
            self._make_room(index)
            self._files_started += 1
            path = f"{self._directory}/{snapshot_name(index)}.{self._files_started}.tmp"
            unfinished = SnapshotFile(self._files, path, self._reserve, index, term)
            self._unfinished[index] = unfinished
            return unfinished

    def resume(self, meta: SnapshotMeta) -> tuple[SnapshotFile, int]:
        """Resume a snapshot download. Return its file and the number of bytes that earlier attempts wrote."""
        pulled = (meta.size, meta.sha256)
        with self._lock:
            unfinished = self._unfinished.get(meta.index)
            if unfinished is not None and unfinished.pulled == pulled and unfinished.usable:
                return unfinished, unfinished.size
            self._make_room(meta.index)
            wanted = (meta.index, meta.sha256.hex(), meta.size)
            if self._parts and self._parts[0][0][:3] != wanted:
                self._drop_parts()
            parts, self._parts = self._parts, []
            earlier = [(f"{self._directory}/{part.name}", part.start, end) for part, end in parts]
            held = earlier[-1][2] if earlier else 0
            path = f"{self._directory}/{_Part(*wanted, held).name}"
            unfinished = SnapshotFile(self._files, path, self._reserve, meta.index, meta.term, pulled, earlier)
            self._unfinished[meta.index] = unfinished
            return unfinished, held

    def find_parts(self) -> None:
        """Find the snapshot parts that an earlier process downloaded, and delete obsolete parts. Call `load` first."""
        found = [part for name in self._files.names(self._directory) if (part := _read_part(name)) is not None]
        newest = self.newest_index
        best = max((part[:3] for part in found if part.snapshot > newest), default=None)
        held = 0
        for part in sorted(found):
            path = f"{self._directory}/{part.name}"
            end = min(self._files.size(path) - _HEADER.size, part.size)
            if part[:3] == best and part.start == held < end:
                self._parts.append((part, end))
                held = end
            else:
                self._files.unlink(path)

    def _drop_parts(self) -> None:
        parts, self._parts = self._parts, []
        for part, _ in parts:
            self._files.unlink(f"{self._directory}/{part.name}")

    def _make_room(self, index: int) -> None:
        abandoned = [self._unfinished.pop(index)] if index in self._unfinished else []
        while len(self._unfinished) >= UNFINISHED_MAX:
            abandoned.append(self._unfinished.pop(next(iter(self._unfinished))))
        for snapshot in abandoned:
            snapshot.abandon()

    def save(self, meta: SnapshotMeta) -> None:
        with self._saving:
            with self._lock:
                snapshot = self._unfinished.pop(meta.index, None)
            if snapshot is None or snapshot.term != meta.term:
                raise StorageError(
                    f"There is no finished snapshot with index {meta.index} and term {meta.term}. A newer snapshot may "
                    "have replaced it. Nothing was changed."
                )
            try:
                temporary = snapshot.write_footer(meta)
            except OSError:
                snapshot.abandon()
                raise
            self._files.rename(temporary, f"{self._directory}/{snapshot_name(meta.index)}")
            self._files.sync_directory(self._directory)
            # Update the table first, so that no thread reads a file that is about to be deleted.
            self._kept = dict(sorted({**self._kept, meta.index: meta}.items())[-KEPT:])
            # The new snapshot is already saved, so a failure to delete old files must not be reported as a failed save.
            with contextlib.suppress(OSError):
                snapshot.drop_earlier()
                if self._parts and self._parts[0][0].snapshot <= meta.index:
                    self._drop_parts()
                self._prune()

    def _prune(self) -> None:
        """Delete all snapshots older than the kept ones, including any that a kill or a failed deletion left behind."""
        oldest = snapshot_name(min(self._kept))
        surplus = [name for name in self._files.names(self._directory) if is_snapshot_name(name) and name < oldest]
        for name in reversed(surplus):  # newest first, so that an undeletable file does not protect later ones
            self._files.unlink(f"{self._directory}/{name}")
        if surplus:
            self._files.sync_directory(self._directory)

    def read(self, index: int, offset: int, size: int) -> bytes:
        meta = self._kept.get(index)
        if meta is None:
            raise FileNotFoundError(errno.ENOENT, "this snapshot does not exist or was deleted", snapshot_name(index))
        size = max(0, min(size, meta.size - offset))
        return self._files.read(f"{self._directory}/{snapshot_name(index)}", _HEADER.size + offset, size)

    @property
    def newest_name(self) -> str | None:
        """The name of the snapshot that the next start would load, if there is one."""
        kept = self._kept
        return snapshot_name(max(kept)) if kept else None

    @property
    def newest_index(self) -> int:
        """The log index of the newest snapshot, or 0 if there is none."""
        return max(self._kept, default=0)

    @property
    def log_needed_after(self) -> int:
        """The index after which the log must keep all entries, unless the disk is full.

        This is the index of the older of the two stored snapshots, or 0 if fewer than two snapshots exist.
        """
        kept = self._kept
        return next(iter(kept)) if len(kept) >= KEPT else 0

    def abandon_all(self) -> None:
        with self._lock:
            unfinished, self._unfinished = self._unfinished, {}
            for snapshot in unfinished.values():
                snapshot.close_unfinished()

    def release_in_child(self) -> None:
        for snapshot in self._unfinished.values():
            snapshot.release_in_child()
