"""Stores which members of an elastic group have appeared in a DNS answer.

The file is a sequence of incarnations. It needs no checksum, because a damaged entry matches no member, and a member
that is absent from the file only prevents an automatic recovery.
"""

from contextlib import suppress

from coord._consensus.storage.directory import DataDirectory

_FILE = "listed-members"
_ENTRY_BYTES, _BYTES_MAX = 8, 4096


def load_listed_members(directory: DataDirectory) -> frozenset[int]:
    """Return the stored incarnations, or none if the file cannot be read."""
    try:
        data = directory.files.read(f"{directory.path}/{_FILE}", 0, _BYTES_MAX)
    except OSError:
        return frozenset()
    return frozenset(int.from_bytes(data[at : at + _ENTRY_BYTES], "little") for at in range(0, len(data), _ENTRY_BYTES))


def save_listed_members(directory: DataDirectory, incarnations: frozenset[int]) -> None:
    """Replace the stored incarnations. Blocks on disk I/O. After a failure, the file keeps its earlier content."""
    with suppress(OSError):
        directory.write(_FILE, b"".join(each.to_bytes(_ENTRY_BYTES, "little") for each in sorted(incarnations)))
