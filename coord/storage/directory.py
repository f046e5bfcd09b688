"""A member's data directory: its lock, for one process at a time, and the identity it was formatted with.

What must not live here: the log and the snapshots that share the directory (`wal`, `snapshots`).

A process takes the lock before it does anything else (trap 49). The identity says whose directory this is, so that no
member starts on another's log, and a member with a wiped directory does not pass for the old one (traps 46, 50).
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
import zlib
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

import msgpack

from coord.errors import ConfigurationError, IdentityError, StorageError
from coord.storage.files import Files, OsFiles
from coord.storage.records import unknown_format
from coord.storage.recovery import SEGMENT_PREFIX
from coord.storage.snapshots import PREFIX as SNAPSHOT_PREFIX
from coord.system.descriptors import Descriptors
from coord.system.ownership import LOCK as LOCK

IDENTITY = "identity"
RESERVE = "reserve"
BOOT = "boot"
FORMAT_VERSION = 1
MAGIC = b"coordmem"
_HEADER = struct.Struct("<8sII")
_IDENTITY_BYTES_MAX = 64 << 10
_BOOT_BYTES_MAX = 100
#: A random number that Linux draws each time it starts.
_BOOT_ID = "/proc/sys/kernel/random/boot_id"
#: A directory that new file systems have; a data directory with nothing else counts as empty.
_IGNORED = ("lost+found",)


class DamagedIdentity(ValueError):
    """This file is not a whole, undamaged identity."""


@dataclass(slots=True, frozen=True)
class StoredIdentity:
    """Which member a data directory belongs to."""

    group: str
    name: str
    #: Random, minted when the directory was formatted; never 0.
    incarnation: int
    #: Of the members the group was founded with.
    fingerprint: int
    #: The group's own random number; 0 until it is known.
    group_number: int = 0
    #: Whether a log was begun. Without this a deleted log would look like a fresh directory, its votes forgotten.
    has_log: bool = False

    def encode(self) -> bytes:
        row = [FORMAT_VERSION, self.group, self.name, self.incarnation, self.fingerprint]
        payload: bytes = msgpack.packb([*row, self.group_number, self.has_log])
        return _HEADER.pack(MAGIC, len(payload), zlib.crc32(payload)) + payload


def read_identity(files: Files, directory: str) -> StoredIdentity | None:
    """Return the identity, or None where there is none; DamagedIdentity if it cannot be trusted, IdentityError if it is
    whole, and of a format this software does not read."""
    try:
        data = files.read(f"{directory}/{IDENTITY}", 0, _IDENTITY_BYTES_MAX)
    except FileNotFoundError:
        return None
    if len(data) < _HEADER.size:
        raise DamagedIdentity(f"it ends after {len(data)} bytes")
    magic, length, crc = _HEADER.unpack_from(data)
    payload = data[_HEADER.size :]
    if magic != MAGIC or length != len(payload) or zlib.crc32(payload) != crc:
        raise DamagedIdentity("its checksum or its length does not match")
    try:
        version, *row = msgpack.unpackb(payload)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise DamagedIdentity(f"it cannot be decoded: {error}") from error
    if type(version) is not int:
        raise DamagedIdentity("it does not begin with the version of its format")
    if version not in _READERS:
        raise unknown_format(f"{directory}/{IDENTITY}", version, _READERS)
    return _READERS[version](row)


def _read_1(row: list[Any]) -> StoredIdentity:
    if len(row) != 6:
        raise DamagedIdentity(f"it holds {len(row)} values in place of 6")
    group, name, incarnation, fingerprint, group_number, has_log = row
    kinds = [type(value) for value in (group, name, incarnation, fingerprint, group_number, has_log)]
    if kinds != [str, str, int, int, int, bool] or not incarnation:
        raise DamagedIdentity("it holds values of wrong types")
    return StoredIdentity(group, name, incarnation, fingerprint, group_number, has_log)


#: For each format version read here, the function that reads the rest. Magic, length, crc and version never change.
_READERS: dict[int, Callable[[list[Any]], StoredIdentity]] = {FORMAT_VERSION: _read_1}


def is_another(directory: str, incarnation: int | None) -> bool:
    """Whether the data directory of that member is certainly not there any more. None stands for any member."""
    try:
        found = read_identity(OsFiles(), directory)
    except (OSError, ValueError, IdentityError):
        return False
    return found is None or incarnation not in (None, found.incarnation)


def belongs_to(directory: str, incarnation: int) -> bool:
    """Whether this is the data directory of that member. False also if that cannot be read."""
    try:
        found = read_identity(OsFiles(), directory)
    except (OSError, ValueError, IdentityError):  # a path may be none
        return False
    return found is not None and found.incarnation == incarnation


class DataDirectory:
    """A data directory this process has locked. Made by `open_directory`."""

    def __init__(self, files: Files, path: str, lock: int | None, identity: StoredIdentity) -> None:
        """lock: None if the directory is only read."""
        self.files = files
        self.path = path
        self.identity = identity
        self._lock = lock

    @property
    def incarnation(self) -> int:
        return self.identity.incarnation

    @property
    def group_number(self) -> int:
        return self.identity.group_number

    def set_group_number(self, number: int, fingerprint: int | None = None) -> None:
        """Remember the group's number, and the fingerprint of the group that took this member in, durably. Blocks on
        the disk; may raise OSError, and then nothing changed."""
        founding = self.identity.fingerprint if fingerprint is None else fingerprint
        self._rewrite(replace(self.identity, group_number=number, fingerprint=founding))

    def set_has_log(self) -> None:
        self._rewrite(replace(self.identity, has_log=True))

    def reformat(self, incarnation: int, fingerprint: int) -> None:
        """Give the directory, which must hold no data, to a new member of the same name. May raise OSError."""
        self._rewrite(StoredIdentity(self.identity.group, self.identity.name, incarnation, fingerprint))

    def note_boot(self, boot: bytes) -> bool:
        """Note that the directory is used in the machine's boot `boot` (see `boot_id`); tell whether its last use was
        in the same one. If so, the lock proves that the process that used it is dead; on another machine, to which the
        directory was moved or copied, it proves nothing. Blocks on the disk; may raise OSError."""
        final = f"{self.path}/{BOOT}"
        try:
            before = self.files.read(final, 0, _BOOT_BYTES_MAX)
        except FileNotFoundError:
            before = b""
        if before != boot:
            _write_anew(self.files, self.path, BOOT, boot)
        return bool(boot) and before == boot

    def write(self, name: str, data: bytes) -> None:
        """Replace a small file in one step, durably. Blocks on the disk; may raise OSError."""
        _write_anew(self.files, self.path, name, data)

    def lost(self) -> bool:
        """Whether the lock's file is certainly not at its path any more: the directory was deleted or moved, so another
        process may take itself for this member."""
        return self._lock is not None and self.files.lost(self._lock, f"{self.path}/{LOCK}")

    def close(self) -> None:
        """Release the directory. Nothing may write to it any more."""
        if self._lock is not None:
            lock, self._lock = self._lock, None
            self.files.close(lock)

    def release_in_child(self) -> None:
        """In a forked child: let go of the lock, which the parent goes on holding (trap 49)."""
        self.close()

    def _rewrite(self, identity: StoredIdentity) -> None:
        assert self._lock is not None, "the directory was given back"
        if identity != self.identity:
            write_identity(self.files, self.path, identity)
            self.identity = identity


def open_directory(
    path: str, *, group: str, name: str, fingerprint: int, mint: Callable[[], int], files: Files | None = None
) -> DataDirectory:
    """Lock the data directory at `path` for this process, and make sure that it is this member's.

    An absent or empty one is formatted, with an incarnation from `mint` (64 random bits, never 0). Blocks on the disk.

    IdentityError: in use by another process, formatted for another group, member or founding membership, or by newer
    software.
    ConfigurationError: a file is in the way, it cannot be written, or it holds something else than a member's data.
    StorageError: the identity is damaged, or gone while data is there.
    """
    disk: Files = OsFiles() if files is None else files
    path = path.rstrip("/") or "/"
    make(disk, path)
    _refuse_foreign(disk, path)
    lock = take_lock(disk, path)
    try:
        found = _read_or_explain(disk, path)
        if found is None:
            _refuse_foreign(disk, path)
            found = StoredIdentity(group, name, mint(), fingerprint)
            assert 0 < found.incarnation < 1 << 64
            try:
                write_identity(disk, path, found)
            except OSError as error:
                raise _not_usable(path, error) from error
        compare(path, found, group, name, fingerprint)
    except BaseException:
        disk.close(lock)
        raise
    return DataDirectory(disk, path, lock, found)


def is_locked(path: str) -> bool:
    """Tell whether a process has the lock on the data directory at `path`. A cheap check before costly work: the answer
    may change at any moment."""
    files = Descriptors()
    try:
        descriptor = files.open(f"{path}/{LOCK}", os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        # A shared lock, so that processes that only look do not take each other for the owner.
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        fcntl.flock(descriptor, fcntl.LOCK_UN)  # a child that C code has just forked shares the lock
    except OSError as error:
        return isinstance(error, BlockingIOError)
    finally:
        files.close(descriptor)
    return False


def directory_lost(path: str) -> StorageError:
    """What ends a member, or a process that shares it, when its directory is not there any more."""
    return StorageError(
        f"data_dir {path!r} was deleted, moved or replaced while it was in use; another process may be this member by "
        "now, so it has stopped here; put the directory back, or start this process anew to begin with an empty one"
    )


def boot_id() -> bytes:
    """Return the random number that names the present boot of this machine; empty where the system has none."""
    try:
        with open(_BOOT_ID, "rb") as file:
            return file.read(_BOOT_BYTES_MAX).strip()
    except OSError:
        return b""


def make(files: Files, path: str) -> None:
    try:
        files.make_directory(path)
        files.names(path)
    except (FileExistsError, NotADirectoryError) as error:
        raise ConfigurationError(
            f"data_dir {path!r} cannot be a directory: a file is in the way ({error}); nothing was changed; "
            "remove the file or give another data_dir"
        ) from error
    except OSError as error:
        raise _not_usable(path, error) from error


def _not_usable(path: str, error: OSError) -> ConfigurationError:
    return ConfigurationError(
        f"data_dir {path!r} cannot be made, read or written ({error}); a member must be able to write there; "
        "fix its owner, mode, mount or space, or how many files may be open, or give another data_dir"
    )


def _refuse_foreign(files: Files, path: str) -> None:
    try:
        names = [name for name in files.names(path) if name not in _IGNORED]
    except OSError as error:
        raise _not_usable(path, error) from error
    if IDENTITY in names:
        return
    data = [name for name in names if name.startswith((SEGMENT_PREFIX, SNAPSHOT_PREFIX))]
    if data:
        raise StorageError(
            f"data_dir {path!r} holds {data[0]!r} and more of a member's data, but its identity file is gone, so "
            "nobody can say whose it is; nothing was changed; restore the file, or empty the directory and let the "
            "member join anew"
        )
    foreign = [name for name in names if name not in (LOCK, RESERVE) and not name.startswith(IDENTITY)]
    if foreign:
        raise ConfigurationError(
            f"data_dir {path!r} is not empty and not a member's: it holds {foreign[0]!r}; nothing was changed; "
            "give a directory of its own"
        )


def take_lock(files: Files, path: str) -> int:
    try:
        return files.lock(f"{path}/{LOCK}", f"{os.getpid()}\n".encode())
    except BlockingIOError as error:
        holder = files.read(f"{path}/{LOCK}", 0, 32).decode("ascii", "replace").strip() or "unknown"
        who = "this very process" if holder == str(os.getpid()) else "another process"
        raise IdentityError(
            f"data_dir {path!r} is in use by {who} (pid {holder}); one process at a time may be this member; "
            "to share it among the processes of a host, start each with coord.open; another member needs a data_dir of "
            "its own"
        ) from error
    except OSError as error:
        if error.errno in (errno.ENOLCK, errno.EOPNOTSUPP, errno.ENOSYS):
            raise ConfigurationError(
                f"data_dir {path!r} is on a file system without file locks ({error}), so two processes could damage "
                "it unnoticed; give a data_dir on a local file system"
            ) from error
        raise _not_usable(path, error) from error


def _read_or_explain(files: Files, path: str) -> StoredIdentity | None:
    try:
        return read_identity(files, path)
    except (DamagedIdentity, OSError) as error:
        if isinstance(error, OSError) and error.errno in (errno.EMFILE, errno.ENFILE, errno.EACCES):
            raise _not_usable(path, error) from error  # the file may be intact, so do not advise emptying the directory
        raise StorageError(
            f"the identity file in data_dir {path!r} cannot be trusted: {error}; nothing was changed; restore it, or "
            "empty the directory and let the member join anew"
        ) from error


def compare(path: str, found: StoredIdentity, group: str, name: str, fingerprint: int) -> None:
    if found.group != group:
        raise IdentityError(
            f"data_dir {path!r} belongs to group {found.group!r}, not {group!r}; nothing was changed; "
            "give this group's member a data_dir of its own"
        )
    if found.name != name:
        raise IdentityError(
            f"data_dir {path!r} belongs to member {found.name!r}, not {name!r}; nothing was changed; "
            "start it under its own name, or give this member a data_dir of its own"
        )
    if not found.group_number and found.fingerprint != fingerprint:
        # Once there is a group, its log says who the members are, and `peers` only where to find them.
        raise IdentityError(
            f"data_dir {path!r} was formatted for a group {group!r} founded with other members or addresses than those "
            "given now; nothing was changed; give the same `peers` as at the first start, or `seeds` if it had those, "
            "or empty the directory if this really is a new group"
        )


def write_identity(files: Files, path: str, identity: StoredIdentity) -> None:
    _write_anew(files, path, IDENTITY, identity.encode())


def _write_anew(files: Files, path: str, name: str, data: bytes) -> None:
    """Replace the file in one step; it is durable on return (trap 38)."""
    final = f"{path}/{name}"
    temporary = f"{final}.tmp"
    if f"{name}.tmp" in files.names(path):
        files.unlink(temporary)
    handle = files.create(temporary, 0)
    try:
        files.write(handle, 0, [data])
        files.sync(handle)
    finally:
        files.close(handle)
    files.rename(temporary, final)
    files.sync_directory(path)
