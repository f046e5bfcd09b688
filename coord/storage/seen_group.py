"""The file that records that a host has seen an elastic group of which it is not a member.

Such a host must not help to bootstrap another group. The file keeps that knowledge when the member moves to another
process of the host, and when a removed member starts again without its data.
"""

from __future__ import annotations

from coord.storage.files import Files

SEEN_GROUP = "seen-group"


def has_seen_group(files: Files, path: str) -> bool:
    """Return whether the data directory at `path` has the record. May raise OSError."""
    return SEEN_GROUP in files.names(path)


def record_seen_group(files: Files, path: str) -> None:
    """Create the record, durably. Blocks on the disk; may raise OSError."""
    if not has_seen_group(files, path):
        files.close(files.create(f"{path}/{SEEN_GROUP}", 0))
        files.sync_directory(path)


def forget_seen_group(files: Files, path: str) -> None:
    """Delete the record, because all processes of the host were restarted. May raise OSError."""
    if has_seen_group(files, path):
        files.unlink(f"{path}/{SEEN_GROUP}")
