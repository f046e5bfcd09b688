"""Manages a member's data directory, including its lock file and its identity file.

A process takes the lock before it does anything else (pitfall 49). The identity records which member owns the
directory. It prevents a member from starting on another member's log, and a member with a wiped directory from being
mistaken for its predecessor (pitfalls 46 and 50).
"""

import errno
import os
import struct
import zlib
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

import msgpack

from coord._consensus.advice import Deployment, how_to_replace_data
from coord._consensus.storage.files import Files, OsFiles
from coord._consensus.storage.records import unknown_format
from coord._consensus.storage.recovery import SEGMENT_PREFIX
from coord._consensus.storage.snapshots import PREFIX as SNAPSHOT_PREFIX
from coord._host.ownership import LOCK as LOCK
from coord._platform import file_locks
from coord._platform.descriptors import Descriptors
from coord._platform.files import read_bytes
from coord._platform.interrupts import ignoring, reraise_interrupt
from coord._settings.paths import without_trailing_slash
from coord._text.remedies import with_remedy
from coord.errors import ConfigurationError, IdentityError, StorageError

IDENTITY = "identity"
RESERVE = "reserve"
BOOT = "boot"
FORMAT_VERSION = 1
MAGIC = b"coordmem"
_HEADER = struct.Struct("<8sII")
_IDENTITY_BYTES_MAX = 64 << 10
_BOOT_BYTES_MAX = 100
#: A random number that Linux generates at each boot.
_BOOT_ID = "/proc/sys/kernel/random/boot_id"
GITIGNORE = ".gitignore"
#: These entries do not make a directory non-empty. New file systems have the first, and `rm DIR/*` keeps the second.
IGNORED = "lost+found", GITIGNORE


class DamagedIdentity(ValueError):
    """The identity file is incomplete or corrupt."""


@dataclass(slots=True, frozen=True)
class StoredIdentity:
    """The identity of the member that owns a data directory."""

    group: str
    name: str
    #: A random number generated when the directory was formatted; never 0.
    incarnation: int
    #: The fingerprint of the group's initial members.
    fingerprint: int
    #: The group's own random number; 0 until it is known.
    group_number: int = 0
    #: Whether a log was created. Without this flag, a member whose log was deleted would look new and could vote twice.
    has_log: bool = False

    def encode(self) -> bytes:
        row = [FORMAT_VERSION, self.group, self.name, self.incarnation, self.fingerprint]
        payload: bytes = msgpack.packb([*row, self.group_number, self.has_log])
        return _HEADER.pack(MAGIC, len(payload), zlib.crc32(payload)) + payload


def read_identity(files: Files, directory: str) -> StoredIdentity | None:
    """Return the directory's identity, or None if it has no identity file.

    Raises DamagedIdentity if the file is corrupt, and IdentityError if it is intact but has an unsupported format.
    """
    try:
        data = files.read(f"{directory}/{IDENTITY}", 0, _IDENTITY_BYTES_MAX)
    except FileNotFoundError:
        return None
    if len(data) < _HEADER.size:
        raise DamagedIdentity(f"the file ends after {len(data)} bytes")
    magic, length, crc = _HEADER.unpack_from(data)
    payload = data[_HEADER.size :]
    if magic != MAGIC or length != len(payload) or zlib.crc32(payload) != crc:
        raise DamagedIdentity("the file's checksum or length does not match its header")
    try:
        version, *row = msgpack.unpackb(payload)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise DamagedIdentity(f"the file cannot be decoded: {error}") from error
    if type(version) is not int:
        raise DamagedIdentity("the file does not start with a format version")
    if version not in _READERS:
        raise unknown_format(f"{directory}/{IDENTITY}", version, _READERS)
    return _READERS[version](row)


def _read_1(row: list[Any]) -> StoredIdentity:
    if len(row) != 6:
        raise DamagedIdentity(f"the file has {len(row)} values instead of 6")
    group, name, incarnation, fingerprint, group_number, has_log = row
    kinds = [type(value) for value in (group, name, incarnation, fingerprint, group_number, has_log)]
    if kinds != [str, str, int, int, int, bool] or not incarnation:
        raise DamagedIdentity("the file has values of the wrong types")
    return StoredIdentity(group, name, incarnation, fingerprint, group_number, has_log)


#: The reader for each supported format version. The positions of the magic, length, CRC and version never change.
_READERS: dict[int, Callable[[list[Any]], StoredIdentity]] = {FORMAT_VERSION: _read_1}


def no_longer_belongs_to(directory: str, incarnation: int | None) -> bool:
    """Return True if it is certain that `directory` no longer belongs to the member with this `incarnation`.

    If `incarnation` is None, any member counts as the owner.
    """
    try:
        found = read_identity(OsFiles(), directory)
    except (OSError, ValueError, IdentityError) as error:
        reraise_interrupt(error)
        return False
    return found is None or incarnation not in (None, found.incarnation)


def belongs_to(directory: str, incarnation: int) -> bool:
    """Return whether `directory` belongs to `incarnation`. Returns False if the identity cannot be read."""
    try:
        found = read_identity(OsFiles(), directory)
    except (OSError, ValueError, IdentityError) as error:  # ValueError includes an invalid path
        reraise_interrupt(error)
        return False
    return found is not None and found.incarnation == incarnation


class DataDirectory:
    """A data directory that this process has locked. Created by `open_directory`."""

    def __init__(self, files: Files, path: str, lock: int | None, identity: StoredIdentity) -> None:
        """Wrap an open directory. `lock` is None if the directory is opened read-only."""
        self.files = files
        self.path = path
        self.identity = identity
        #: Selects the remedy in errors about damaged data.
        self.deployment = Deployment.UNKNOWN
        #: The member's address, for the command in that remedy.
        self.address = ""
        self._lock = lock

    @property
    def incarnation(self) -> int:
        return self.identity.incarnation

    @property
    def group_number(self) -> int:
        return self.identity.group_number

    def set_group_number(self, number: int, fingerprint: int | None = None) -> None:
        """Store the group's number durably.

        If `fingerprint` is given, it is stored too. It identifies the group that admitted this member.

        Blocks on disk I/O. If it raises OSError, `identity` is unchanged.
        """
        new_fingerprint = self.identity.fingerprint if fingerprint is None else fingerprint
        self._rewrite(replace(self.identity, group_number=number, fingerprint=new_fingerprint))

    def set_has_log(self) -> None:
        self._rewrite(replace(self.identity, has_log=True))

    def reformat(self, incarnation: int, fingerprint: int) -> None:
        """Reassign the directory to a new member with the same name.

        The directory must contain no data. May raise OSError.
        """
        self._rewrite(StoredIdentity(self.identity.group, self.identity.name, incarnation, fingerprint))

    def record_boot(self, boot: bytes) -> bool:
        """Record the current boot ID (see `boot_id`). Return whether the directory was last used during this boot.

        If it was, holding the lock proves that the previous process is dead. The lock proves nothing if the directory
        was moved or copied from another machine. Blocks on disk I/O and may raise OSError.
        """
        final = f"{self.path}/{BOOT}"
        try:
            before = self.files.read(final, 0, _BOOT_BYTES_MAX)
        except FileNotFoundError:
            before = b""
        if before != boot:
            _replace_file(self.files, self.path, BOOT, boot)
        return bool(boot) and before == boot

    def write(self, name: str, data: bytes) -> None:
        """Replace a small file atomically and durably. Blocks on disk I/O and may raise OSError."""
        _replace_file(self.files, self.path, name, data)

    def lost(self) -> bool:
        """Return True if the lock file is known to have disappeared from its path.

        The directory was then deleted or moved, and another process could start as this member.
        """
        return self._lock is not None and self.files.lost(self._lock, f"{self.path}/{LOCK}")

    def close(self) -> None:
        """Release the directory's lock. The caller must not write to the directory afterwards."""
        if self._lock is not None:
            lock, self._lock = self._lock, None
            self.files.close(lock)

    def detach_lock(self) -> Callable[[], None]:
        """Close the directory but keep it locked. Return the function that releases the lock."""
        keeper = DataDirectory(self.files, self.path, self._lock, self.identity)
        self._lock = None
        return keeper.close

    def release_in_child(self) -> None:
        """Close the lock file in a forked child. The parent keeps the lock (pitfall 49)."""
        self.close()

    def _rewrite(self, identity: StoredIdentity) -> None:
        assert self._lock is not None, "the directory is closed"
        if identity != self.identity:
            write_identity(self.files, self.path, identity)
            self.identity = identity


def open_directory(
    path: str,
    *,
    group: str,
    name: str,
    fingerprint: int,
    mint: Callable[[], int],
    files: Files | None = None,
    deployment: Deployment = Deployment.UNKNOWN,
    address: str = "",
) -> DataDirectory:
    """Lock the data directory at `path` for this process, and check that it belongs to this member.

    A missing or empty directory is formatted with an incarnation from `mint` (64 random bits, never 0). Blocks on disk
    I/O.

    Raises IdentityError if another process uses the directory, or if it was formatted for another group, member or
    initial membership, or by a newer release. Raises ConfigurationError if the path is a file, is not writable, or
    contains unrelated files. Raises StorageError if the identity file is damaged, or is missing although data exists.
    """
    disk: Files = OsFiles() if files is None else files
    path = without_trailing_slash(path)
    remedy = how_to_replace_data(deployment, name, address)
    make(disk, path)
    refuse_foreign(disk, path, remedy)
    lock = take_lock(disk, path)
    try:
        found = _read_or_explain(disk, path, remedy)
        if found is None:
            refuse_foreign(disk, path, remedy)
            found = StoredIdentity(group, name, mint(), fingerprint)
            assert 0 < found.incarnation < 1 << 64
            try:
                write_identity(disk, path, found)
            except OSError as error:
                reraise_interrupt(error)
                raise _not_usable(path, error) from error
        check_identity(path, found, group, name, fingerprint)
    except BaseException:
        disk.close(lock)
        raise
    directory = DataDirectory(disk, path, lock, found)
    directory.deployment = deployment
    directory.address = address
    return directory


def is_locked(path: str) -> bool:
    """Return whether any process holds the lock on the data directory at `path`.

    Use this only as a cheap check before expensive work, because the result can change at any moment.
    """
    files = Descriptors()
    try:
        descriptor = files.open(f"{path}/{LOCK}", os.O_RDONLY)
    except OSError as error:
        reraise_interrupt(error)
        return False
    try:
        # Use a shared lock, so that processes that are only checking do not mistake each other for the owner.
        file_locks.lock(descriptor, shared=True)
        file_locks.unlock(descriptor)  # a child that C code has just forked shares the lock
    except OSError as error:
        reraise_interrupt(error)
        return isinstance(error, BlockingIOError)
    finally:
        files.close(descriptor)
    return False


def directory_lost(path: str, deployment: Deployment, name: str, address: str) -> StorageError:
    """Return the error to raise when a data directory has disappeared while it was in use."""
    return StorageError(
        f"data_dir {path!r} was deleted, moved or replaced while it was in use. Another process may now be running as "
        "this member, so the member has stopped in this process. Put the directory back if you can. If not, "
        f"treat its data as lost. {how_to_replace_data(deployment, name, address)}"
    )


def boot_id() -> bytes:
    """Return the random ID of this machine's current boot, or empty bytes if the system provides none."""
    with ignoring(OSError):
        return read_bytes(_BOOT_ID, _BOOT_BYTES_MAX).strip()
    return b""


def make(files: Files, path: str) -> None:
    try:
        files.make_directory(path)
        files.names(path)
    except (FileExistsError, NotADirectoryError) as error:
        raise ConfigurationError(
            f"Cannot create data_dir {path!r} because a file is in the way ({error}). Nothing was changed. "
            "Correct the path, or move that file away."
        ) from error
    except OSError as error:
        reraise_interrupt(error)
        raise _not_usable(path, error) from error


def _not_usable(path: str, error: OSError) -> ConfigurationError:
    return ConfigurationError(with_remedy(f"Cannot create, read or write data_dir {path!r} ({error}).", error))


def refuse_foreign(files: Files, path: str, remedy: str) -> None:
    """Check that a directory without an identity file can be formatted.

    Raises StorageError, with `remedy`, if it contains a member's data, and ConfigurationError for unrelated files.
    """
    try:
        names = [name for name in files.names(path) if name not in IGNORED]
    except OSError as error:
        reraise_interrupt(error)
        raise _not_usable(path, error) from error
    if IDENTITY in names:
        return
    data = [name for name in names if name.startswith((SEGMENT_PREFIX, SNAPSHOT_PREFIX))]
    if data:
        raise StorageError(
            f"data_dir {path!r} contains a member's data, such as {data[0]!r}, but its identity file is missing, so "
            "the owner of the data is unknown. Nothing was changed. Restore the file if you can. If not, treat the "
            f"data as lost. {remedy}"
        )
    foreign = [name for name in names if name not in (LOCK, RESERVE) and not name.startswith(IDENTITY)]
    if foreign:
        raise ConfigurationError(
            f"data_dir {path!r} is not empty and is not a member's data directory: it contains {foreign[0]!r}. "
            "Nothing was changed. Use a dedicated directory."
        )


def take_lock(files: Files, path: str) -> int:
    try:
        return files.lock(f"{path}/{LOCK}", f"{os.getpid()}\n".encode())
    except BlockingIOError as error:
        holder = files.read(f"{path}/{LOCK}", 0, 32).decode("ascii", "replace").strip() or "unknown"
        who = "this process" if holder == str(os.getpid()) else "another process"
        raise IdentityError(
            f"data_dir {path!r} is in use by {who} (pid {holder}). Only one process at a time can run this member. "
            "To share the member among the processes on a machine, call coord.from_env in each of them. A different "
            "member needs its own data_dir."
        ) from error
    except OSError as error:
        reraise_interrupt(error)
        if error.errno in (errno.ENOLCK, errno.EOPNOTSUPP, errno.ENOSYS):
            raise ConfigurationError(
                f"data_dir {path!r} is on a file system without file locks ({error}), so two processes could corrupt "
                "it without noticing. Move the directory, with any data, to a local file system."
            ) from error
        raise _not_usable(path, error) from error


def _read_or_explain(files: Files, path: str, remedy: str) -> StoredIdentity | None:
    try:
        return read_identity(files, path)
    except (DamagedIdentity, OSError) as error:
        reraise_interrupt(error)
        if isinstance(error, OSError) and error.errno in (errno.EMFILE, errno.ENFILE, errno.EACCES):
            raise _not_usable(path, error) from error  # the file may be intact, so do not advise emptying the directory
        raise StorageError(
            f"The identity file in data_dir {path!r} is damaged or unreadable: {error}. Nothing was changed. Restore "
            f"the file if you can. If not, treat the data as lost. {remedy}"
        ) from error


def check_identity(path: str, found: StoredIdentity, group: str, name: str, fingerprint: int) -> None:
    if found.group != group:
        raise IdentityError(
            f"data_dir {path!r} belongs to group {found.group!r}, not {group!r}. Nothing was changed. "
            f"A group cannot be renamed. To keep its data, set COORD_GROUP (group=) to {found.group!r}. With another "
            "data_dir, a new group starts empty, without the config map and the job records."
        )
    if found.name != name:
        raise IdentityError(
            f"data_dir {path!r} belongs to member {found.name!r}, not {name!r}. Nothing was changed. "
            f"To keep its data, start the member under its original name, {found.name!r}. With another data_dir, a new "
            "member starts empty."
        )
    if not found.group_number and found.fingerprint != fingerprint:
        # Once the group exists, its log defines the membership, and `peers` only supplies addresses.
        raise IdentityError(
            f"data_dir {path!r} was formatted for a group {group!r} with different initial members or addresses. "
            "Nothing was changed. Pass the same `peers` or `seeds` as at the first start, or empty the directory if "
            "you intend to create a new, empty group."
        )


def write_identity(files: Files, path: str, identity: StoredIdentity) -> None:
    _replace_file(files, path, IDENTITY, identity.encode())


def _replace_file(files: Files, path: str, name: str, data: bytes) -> None:
    """Replace the file atomically, and make the change durable before returning (pitfall 38)."""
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
