"""Stores a surviving member's promise to leave a group that has lost its majority.

The file contains a magic number, a CRC and the fields of the promise.
"""

import struct
import zlib
from typing import NamedTuple

from coord._consensus.storage.directory import DataDirectory, StoredIdentity
from coord._consensus.storage.files import Files
from coord.errors import StorageError

PROMISE = "promise"
_MAGIC = b"coordpr1"
_HEADER_BYTES = len(_MAGIC) + 4
#: The incarnation and the group number for which the promise holds, then the fields of `Promise`.
_FIELDS = struct.Struct("<QQQQQ?")


class Promise(NamedTuple):
    """A member's promise to leave its group and to support one candidate in recovering the group.

    The default value means that no promise was made.
    """

    #: The number of promises that this member has made.
    serial: int = 0
    #: The incarnation of the survivor that may recover the group, and the serial of that survivor's promise to itself.
    candidate: int = 0
    candidate_serial: int = 0
    #: Whether this member is the candidate and has received all promises. Its next start then creates the new group.
    decided: bool = False


def load_promise(files: Files, path: str, identity: StoredIdentity) -> Promise:
    """Return the promise stored in the data directory `path`.

    A promise that was made in an earlier group or incarnation is ignored. Raises StorageError if the file is damaged or
    unreadable.
    """
    try:
        data = files.read(f"{path}/{PROMISE}", 0, _HEADER_BYTES + _FIELDS.size + 1)
        if data != _framed(data[_HEADER_BYTES:]):
            raise ValueError("the file's checksum does not match")
        incarnation, group_number, *fields = _FIELDS.unpack(data[_HEADER_BYTES:])
    except FileNotFoundError:
        return Promise()
    except (OSError, ValueError, struct.error) as error:
        raise StorageError(
            f"Cannot read the file {PROMISE!r} in data_dir {path!r}: {error}. This member may have promised to leave "
            "its group, so it was not started. Move the directory away so that the machine can join as a new member."
        ) from error
    is_current = (incarnation, group_number) == (identity.incarnation, identity.group_number)
    return Promise(*fields) if is_current else Promise()


def save_promise(directory: DataDirectory, promise: Promise) -> None:
    """Store `promise` durably. Blocks on disk I/O and may raise OSError."""
    directory.write(PROMISE, _framed(_FIELDS.pack(directory.incarnation, directory.group_number, *promise)))


def _framed(payload: bytes) -> bytes:
    return _MAGIC + zlib.crc32(payload).to_bytes(4, "little") + payload
