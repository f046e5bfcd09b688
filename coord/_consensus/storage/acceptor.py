"""Stores the Paxos acceptor's data, which consists of writes in the log and a separate snapshot file.

The snapshot is never sent to another member, because a member that installed it would lose its own promises.
`coord._consensus.paxos.engine` defines the contents of the pieces. Layout::

    magic 8 | format version 2 | number of the last write in it 8 | (length 4 | piece)... | crc32 4
"""

import struct
import zlib
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import chain

from coord._consensus.storage.extents import Extent
from coord._consensus.storage.files import Files
from coord._consensus.storage.records import unknown_format

NAME = "acceptor"
MAGIC = b"coordacc"
FORMAT_VERSION = 1
_HEADER = struct.Struct("<8sHQ")
_NUMBER = struct.Struct("<I")


def save(files: Files, directory: str, number: int, pieces: Iterable[bytes]) -> None:
    """Replace the snapshot atomically. If writing fails, raises OSError and keeps the old snapshot."""
    temporary, offset, crc = f"{directory}/{NAME}.tmp", 0, 0
    handle = files.create(temporary, 0)
    try:
        try:
            framed = (_NUMBER.pack(len(piece)) + piece for piece in pieces)
            for data in chain([_HEADER.pack(MAGIC, FORMAT_VERSION, number)], framed):
                files.write(handle, offset, [data])
                offset, crc = offset + len(data), zlib.crc32(data, crc)
            files.write(handle, offset, [_NUMBER.pack(crc)])
            files.sync(handle)
        finally:
            files.close(handle)
        files.rename(temporary, f"{directory}/{NAME}")
    except OSError:
        with suppress(OSError):
            files.unlink(temporary)
        raise
    files.sync_directory(directory)


def load(
    files: Files, directory: str, writes: Sequence[tuple[int, bytes | Extent]]
) -> tuple[int, int, list[bytes | Extent]]:
    """Load the acceptor's snapshot, then append any newer writes. `writes` contains the writes found in the log.

    Returns the number of the last write in the snapshot, the number of the last write overall, and the pieces of both.
    Raises ValueError if data is damaged or missing.
    """
    covered, pieces = _read(files, f"{directory}/{NAME}") if NAME in files.names(directory) else (0, [])
    last = covered
    for number, piece in writes:
        if number > covered:
            if number != last + 1:
                raise ValueError(f"{NAME}: write {number} follows write {last} in the log, so promises are missing")
            last = number
            pieces.append(piece)
    return covered, last, pieces


def _read(files: Files, path: str) -> tuple[int, list[bytes | Extent]]:
    data = files.read(path, 0, files.size(path))
    end = len(data) - _NUMBER.size
    if end < _HEADER.size or not data.startswith(MAGIC) or data[end:] != _NUMBER.pack(zlib.crc32(data[:end])):
        raise ValueError(f"{NAME}: the file's checksum does not match")
    _, version, number = _HEADER.unpack_from(data)
    if version != FORMAT_VERSION:
        raise unknown_format(path, version, [FORMAT_VERSION])
    pieces: list[bytes | Extent] = []
    offset = _HEADER.size
    while offset < end:
        start = offset + _NUMBER.size
        offset = start + _NUMBER.unpack_from(data, offset)[0]
        pieces.append(data[start:offset])
    return number, pieces
