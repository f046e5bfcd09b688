"""Manages the "seen group" marker file. A host writes this file when it discovers an elastic group but is not a member.

Such a host must not help to bootstrap another group, even after a restart: the group may only be stopped, with its data
on the volume of a machine that DNS does not list yet. The file is therefore never deleted.
"""

from coord._consensus.storage.files import Files

SEEN_GROUP = "seen-group"


def has_seen_group(files: Files, path: str) -> bool:
    """Return whether the marker file exists in the data directory at `path`. May raise OSError."""
    return SEEN_GROUP in files.names(path)


def record_seen_group(files: Files, path: str) -> None:
    """Create the marker file durably. Blocks on disk I/O and may raise OSError."""
    if not has_seen_group(files, path):
        files.close(files.create(f"{path}/{SEEN_GROUP}", 0))
        files.sync_directory(path)
