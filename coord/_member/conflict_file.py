"""The `conflict` file in a data directory, which records why the member stopped to prevent split brain.

`coord._member.split_brain` detects the conflict. `coord doctor` and the next start read the file.
"""

from coord._consensus.storage.directory import DataDirectory
from coord._consensus.storage.files import Files
from coord._logs.logs import Log

_log = Log("coord.host")

CONFLICT = "conflict"
_BYTES_MAX = 64 << 10


def read_conflict(files: Files, path: str) -> str:
    """Return the conflict recorded in the data directory at `path`, or "" if the file is missing or unreadable."""
    try:
        return files.read(f"{path}/{CONFLICT}", 0, _BYTES_MAX).decode(errors="replace")
    except OSError:
        return ""


def record_conflict(directory: DataDirectory, conflict: str) -> None:
    """Record the conflict, or remove the record if `conflict` is "". Write errors are only logged, because the member
    checks for conflicts again at every startup."""
    files, path = directory.files, directory.path
    try:
        if conflict == read_conflict(files, path):
            return
        if conflict:
            directory.write(CONFLICT, conflict.encode(errors="replace"))
        else:
            files.unlink(f"{path}/{CONFLICT}")
    except OSError as error:
        _log.warning("cannot update %s/%s: %s", path, CONFLICT, error)
