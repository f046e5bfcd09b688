"""A disk that records which files a recovery read, and a cache of recovery results.

Crash states mostly differ in temporary files, which recovery deletes unread. Recovery is deterministic, so it need not
run again on a disk with the same file names and the same bytes in every file that it read.
"""

import hashlib

from coord.testing.memory_disk import MemoryDisk

#: Every directory and file, with each file's size and its bytes without trailing zeros.
Picture = dict[str, tuple[int, bytes]]


class CrashDisk(MemoryDisk):
    def __init__(self, capacity: int | None = None) -> None:
        super().__init__(capacity)
        #: The preexisting files that were read or renamed, or whose size was requested.
        self.looked_into: set[str] = set()
        #: Paths that were created or replaced since then. Reading them reveals nothing about the crash state.
        self._new: set[str] = set()

    def _look_into(self, path: str) -> None:
        if path not in self._new:
            self.looked_into.add(path)

    def read(self, path: str, offset: int, size: int) -> bytes:
        self._look_into(path)
        return super().read(path, offset, size)

    def size(self, path: str) -> int:
        self._look_into(path)
        return super().size(path)

    def create(self, path: str, size: int) -> int:
        handle = super().create(path, size)
        self._new.add(path)
        return handle

    def rename(self, old: str, new: str) -> None:
        self._look_into(old)
        super().rename(old, new)
        self._new.add(new)

    def picture(self) -> Picture:
        found = {}
        for directory, names in sorted(self._names.items()):
            found[directory] = (0, b"")
            for name, file in sorted(names.items()):
                found[f"{directory}/{name}"] = (file.size, bytes(file.data).rstrip(b"\0"))
        return found


class Seen[Result]:
    """A cache of the result of recovery for each disk."""

    def __init__(self) -> None:
        #: By the file names on a disk, then by the files that recovery read, then by the digest of their contents.
        self._results: dict[tuple[str, ...], dict[tuple[str, ...], dict[bytes, Result]]] = {}

    def get(self, before: Picture) -> Result | None:
        for looked_into, results in self._results.get(tuple(before), {}).items():
            result = results.get(_digest(before, looked_into))
            if result is not None:
                return result
        return None

    def add(self, before: Picture, looked_into: set[str], result: Result) -> bytes:
        """Cache the result for the disk `before` recovery. Return a digest of the files that recovery read."""
        which = tuple(path for path in before if path in looked_into)
        digest = _digest(before, which)
        self._results.setdefault(tuple(before), {}).setdefault(which, {})[digest] = result
        return digest


def _digest(picture: Picture, which: tuple[str, ...]) -> bytes:
    digest = hashlib.blake2b(digest_size=16)
    for path in which:
        size, data = picture[path]
        digest.update(b"%d %d " % (size, len(data)))
        digest.update(data)
    return digest.digest()
