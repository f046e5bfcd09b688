"""The file in which a seed keeps what it has promised about the founding of its group: magic, crc, the pledge."""

from __future__ import annotations

import zlib

from coord.errors import StorageError
from coord.raft.founding import PLEDGE_BYTES_MAX, Pledge, read_pledge
from coord.storage.directory import DataDirectory

PLEDGE = "pledge"
_MAGIC = b"coordpl1"
_HEADER_BYTES = len(_MAGIC) + 4


def load_pledge(directory: DataDirectory) -> Pledge:
    """An empty one if there is no file. StorageError if it cannot be trusted."""
    try:
        data = directory.files.read(f"{directory.path}/{PLEDGE}", 0, _HEADER_BYTES + PLEDGE_BYTES_MAX)
        if data != _framed(data[_HEADER_BYTES:]):
            raise ValueError("its checksum does not match")
        return read_pledge(data[_HEADER_BYTES:])
    except FileNotFoundError:
        return Pledge()
    except (OSError, ValueError) as error:
        if directory.group_number:
            return Pledge()  # the founding is decided, so no promise counts any more
        raise StorageError(
            f"the file {PLEDGE!r} in data_dir {directory.path!r} cannot be trusted: {error}; nothing was changed; "
            "empty the directory, which holds no data yet"
        ) from error


def keep_pledge(directory: DataDirectory, pledge: Pledge) -> None:
    """Durable on return. Blocks on the disk; may raise OSError."""
    directory.write(PLEDGE, _framed(pledge.encode()))


def _framed(payload: bytes) -> bytes:
    return _MAGIC + zlib.crc32(payload).to_bytes(4, "little") + payload
