"""Reads the private state of a `DiskStorage` that only tests need."""

from coord._consensus.storage.disk import DiskStorage


def segment_count(storage: DiskStorage) -> int:
    return len(storage._log._segments)


def reserve_held(storage: DiskStorage) -> bool:
    """Return whether the reserved disk space is allocated. False means that the disk is, or was, nearly full."""
    return storage._reserve.held
