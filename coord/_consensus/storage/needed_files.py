"""Detects that files which the member's next start needs were deleted, emptied or replaced while it runs."""

from collections.abc import Callable
from typing import NamedTuple

from coord._consensus.storage.files import Files

#: The number of closed files that one check examines in an intact directory, however long the log is.
_CLOSED_PER_CHECK = 2


class NeededFile(NamedTuple):
    name: str
    #: Set if the member is appending to the file. A copy under the same name would lack the later records.
    handle: int | None = None


class FileCheck:
    """Compares a directory with the files that it should contain. It reads only their metadata, and takes no lock.

    Other threads may change the files meanwhile. They must list a file only after it has its name, and must stop
    listing it before they close or delete it. A file that two consecutive checks list and miss is then really gone.
    """

    def __init__(self, files: Files, directory: str, list_needed: Callable[[], list[NeededFile]]) -> None:
        self._files = files
        self._directory = directory
        self._list_needed = list_needed
        self._suspects: set[NeededFile] = set()
        self._position = 0

    def find_missing(self) -> list[str]:
        """Return the names of the files that both this call and the previous one have missed."""
        needed = self._list_needed()
        if not self._suspects and not any(map(self._is_gone, self._sample(needed))):
            return []
        earlier = self._suspects
        self._suspects = set(filter(self._is_gone, needed))
        return sorted(file.name for file in self._suspects & earlier)

    def _sample(self, needed: list[NeededFile]) -> list[NeededFile]:
        """Return the open files, and the next few closed files."""
        closed = [file for file in needed if file.handle is None]
        start = self._position if self._position < len(closed) else 0
        self._position = start + _CLOSED_PER_CHECK
        return [file for file in needed if file.handle is not None] + closed[start : self._position]

    def _is_gone(self, file: NeededFile) -> bool:
        path = f"{self._directory}/{file.name}"
        if file.handle is not None:
            return self._files.lost(file.handle, path)
        try:
            return not self._files.size(path)
        except OSError as error:
            # Other errors, such as a missing permission, do not prove a loss.
            return isinstance(error, FileNotFoundError)
