"""Reads and writes the file that stores a seed's bootstrap record.

The file contains a magic number, a CRC and the record.
"""

import zlib

from coord._consensus.raft.bootstrap import RECORD_BYTES_MAX, BootstrapRecord, read_bootstrap_record
from coord._consensus.storage.directory import DataDirectory
from coord.errors import StorageError

BOOTSTRAP_FILE = "pledge"
_MAGIC = b"coordpl1"
_HEADER_BYTES = len(_MAGIC) + 4


def load_bootstrap_record(directory: DataDirectory) -> BootstrapRecord:
    """Return the bootstrap record, which is empty if the file is missing. Raises StorageError for a damaged file."""
    try:
        data = directory.files.read(f"{directory.path}/{BOOTSTRAP_FILE}", 0, _HEADER_BYTES + RECORD_BYTES_MAX)
        if data != _framed(data[_HEADER_BYTES:]):
            raise ValueError("the file's checksum does not match")
        return read_bootstrap_record(data[_HEADER_BYTES:])
    except FileNotFoundError:
        return BootstrapRecord()
    except (OSError, ValueError) as error:
        if directory.group_number:
            return BootstrapRecord()  # the group is already bootstrapped, so the record no longer matters
        raise StorageError(
            f"The file {BOOTSTRAP_FILE!r} in data_dir {directory.path!r} is damaged or unreadable: {error}. Nothing "
            "was changed. The directory contains no data yet, so empty it and start again."
        ) from error


def save_bootstrap_record(directory: DataDirectory, record: BootstrapRecord) -> None:
    """Store the bootstrap record durably. Blocks on disk I/O and may raise OSError."""
    directory.write(BOOTSTRAP_FILE, _framed(record.encode()))


def _framed(payload: bytes) -> bytes:
    return _MAGIC + zlib.crc32(payload).to_bytes(4, "little") + payload
