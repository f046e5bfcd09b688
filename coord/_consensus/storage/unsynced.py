"""The marker file that exists while a log may end with acknowledged entries that are not synced.

The marker is durable before the first such entry is acknowledged, so a directory without a marker has lost nothing.
It contains the boot ID and a log index, and grows by one byte for each later entry. The size is used because a failing
disk makes the kernel drop written pages, whereas a file's size cannot fall while its file system stays mounted.

See "Lock commands without a sync" in docs/internals/design.md, whose rules the comments cite.
"""

from collections.abc import Collection
from enum import Enum, auto

from coord._consensus.storage.directory import DataDirectory

#: The most entries that are acknowledged beyond the last sync. Changing it needs a new protocol version.
UNSYNCED_MAX = 1024
MARKER = "unsynced"
#: The marker's name after a disk error.
FAILED = "unsynced-failed"
_CONTENT_BYTES_MAX = 128
#: The size that stands for no entries. It is beyond the block with the contents, so that growing writes no data.
_BASE_BYTES = 64 << 10
#: The number of entries after which the marker is replaced, to keep it small.
_ENTRIES_MAX = 64 << 10


class Tail(Enum):
    """The state in which the previous process left the end of the log."""

    #: Every acknowledged entry was synced.
    SYNCED = auto()
    #: The process died with unsynced entries, and nothing indicates that the kernel has lost any.
    CACHED = auto()
    #: Acknowledged entries may be missing, because of a reboot or a disk error.
    LOST = auto()


class UnsyncedMarker:
    """Reads and writes the marker. Not thread-safe. Every method may block on the disk and raise OSError."""

    def __init__(self, directory: DataDirectory, boot: bytes) -> None:
        self._directory = directory
        self._files = directory.files
        self._path = f"{directory.path}/{MARKER}"
        self._boot = boot
        self._handle: int | None = None
        self._base_index = 0

    # -- The previous process's marker

    def inspect(self, names: Collection[str], last_index: int) -> Tail:
        """Classify a log that ends at `last_index`. `names` lists the directory."""
        if FAILED in names:
            return Tail.LOST
        if MARKER not in names:
            return Tail.SYNCED
        boot, _, base_index = self._files.read(self._path, 0, _CONTENT_BYTES_MAX).rstrip(b"\0").partition(b" ")
        if boot != self._boot or not base_index.isdigit():
            return Tail.LOST
        acknowledged = int(base_index) + self._files.size(self._path) - _BASE_BYTES
        return Tail.LOST if acknowledged > last_index else Tail.CACHED

    def clear(self) -> None:
        """Remove the marker under both names. The log must be synced, and must account for any lost entries."""
        for name in self._files.names(self._directory.path):
            if name in (MARKER, FAILED):
                self._files.unlink(f"{self._directory.path}/{name}")
        self._files.sync_directory(self._directory.path)

    def mark_failed(self) -> None:
        """Record a disk error. This needs no sync, because after a reboot either name means `Tail.LOST`."""
        if not self._directory.lost():
            self._files.rename(self._path, f"{self._directory.path}/{FAILED}")

    # -- This process's marker

    @property
    def is_set(self) -> bool:
        return self._handle is not None

    def set(self, index: int) -> None:
        """Create the marker durably, or replace it if it has grown large. The synced log must end at `index`."""
        if self.is_set and index < self._base_index + _ENTRIES_MAX:
            return
        self.release()
        if self._directory.lost():
            return  # the path may lead to another member's directory
        temporary = f"{self._path}.tmp"
        if f"{MARKER}.tmp" in self._files.names(self._directory.path):
            self._files.unlink(temporary)
        handle = self._files.create(temporary, 0)
        try:
            self._files.write(handle, 0, [b"%s %d" % (self._boot, index)])
            self._files.sync(handle)
            self._files.rename(temporary, self._path)
            self._files.sync_directory(self._directory.path)
        except OSError:
            self._files.close(handle)
            raise
        self._handle = handle
        self._base_index = index

    def advance(self, index: int) -> None:
        """Record, without a sync, that the entries up to `index` are about to be acknowledged."""
        assert self._handle is not None
        self._files.grow(self._handle, _BASE_BYTES + index - self._base_index)

    def unset(self) -> None:
        """Undo `set`, if it was called. The log must be synced."""
        if self.is_set:
            self.release()
            if not self._directory.lost():
                self.clear()

    def release(self) -> None:
        """Close the file, and leave it in place."""
        handle = self._handle
        self._handle = None
        if handle is not None:
            self._files.close(handle)
