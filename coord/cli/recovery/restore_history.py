"""Numbers the groups that are restored from one backup, so that they never share an identity or a token."""

import errno
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
lazy import json

from coord._backends.control.errors import USAGE, CommandError
lazy from coord._platform import file_locks, files

#: Suffix of the file next to a backup that records which groups were restored from it on this machine.
HISTORY_SUFFIX = ".restores"


@contextmanager
def locked(backup: str, *, required: bool) -> Iterator[None]:
    """Lock the backup, so that two restores never update its history together. Blocks while another has the lock.

    If the file cannot be locked, raise CommandError with `required`, and otherwise continue without the lock.
    """

    def lock(access: int) -> None:
        descriptor = files.open_file(backup, access)
        stack.callback(files.close, descriptor)
        file_locks.lock(descriptor, wait=True)

    with ExitStack() as stack:
        try:
            try:
                lock(os.O_RDONLY)  # backups are often read-only
            except OSError as error:
                if error.errno != errno.EBADF:
                    raise
                lock(os.O_RDWR)  # NFS grants an exclusive lock only to a writer
        except OSError as error:
            if required:
                raise CommandError(
                    f"{backup} cannot be locked: {error.strerror or error}. Nothing was restored. Copy the backup and "
                    f"any {HISTORY_SUFFIX} file beside it to a local disk, or pass --attempt (1 if this backup was "
                    "never restored before).",
                    USAGE,
                ) from error
        yield


class RestoreHistory:
    """Records the restores of a backup on this machine. The history is stored in a file next to the backup.

    A later group needs a different group number and higher tokens than earlier groups, even within the same minute.
    """

    def __init__(self, path: str, rows: list[dict[str, Any]], key: dict[str, Any]) -> None:
        self._path = path
        self._rows = rows
        self._key = key

    @staticmethod
    def read(path: str, key: dict[str, Any], *, required: bool) -> RestoreHistory:
        """Load the restore history from `path`.

        `key` identifies a restored group, apart from its attempt number. With `required`, raises CommandError if the
        history is unreadable or its directory is not writable.
        """
        try:
            rows = _read_history(path)
            if not os.access(os.path.dirname(os.path.abspath(path)), os.W_OK):
                raise PermissionError("the backup file's directory is not writable")
        except (OSError, ValueError, TypeError, KeyError) as error:
            if required:
                raise CommandError(
                    f"{path} cannot be used: {error}. This file distinguishes groups that are restored from the same "
                    "backup. Copy the backup to a writable directory, or pass --attempt (1 if this backup was never "
                    "restored before).",
                    USAGE,
                ) from error
            rows = []
        return RestoreHistory(path, rows, key)

    def attempt_for(self, name: str) -> int:
        """Return the attempt number for restoring member `name`.

        That is the latest attempt if it has the same members and `name` has not been restored for it yet. Otherwise it
        is the next number.
        """
        newest = max(self._of_this_file(), key=lambda row: row["attempt"], default=None)
        if newest is None:
            return 1
        joins = all(newest[key] == value for key, value in self._key.items()) and name not in newest["members"]
        attempt: int = newest["attempt"]
        return attempt if joins else attempt + 1

    def least_epoch(self, attempt: int) -> int:
        """Return the minimum token epoch for `attempt`.

        It is higher than the epoch of every earlier attempt, even if the clock was set back.
        """
        return max((row["epoch"] + 1 for row in self._of_this_file() if row["attempt"] < attempt), default=0)

    def add(self, attempt: int, name: str, epoch: int, *, required: bool) -> None:
        wanted = {**self._key, "attempt": attempt}
        row = next((row for row in self._rows if all(row[key] == value for key, value in wanted.items())), None)
        if row is None:
            row = {**wanted, "members": [], "epoch": epoch}
            self._rows.append(row)
        row["members"] = sorted({*row["members"], name})
        row["epoch"] = max(row["epoch"], epoch)
        temporary = f"{self._path}.{os.getpid()}.tmp"
        try:
            with open(temporary, "w", encoding="utf-8") as file:
                json.dump(self._rows, file, indent=1)
                file.flush()
                files.sync(file.fileno())
            files.replace(temporary, self._path)
            files.sync_directory(os.path.dirname(os.path.abspath(self._path)))
        except OSError as error:
            if required:
                raise CommandError(
                    f"The data directory was created, but {self._path} could not be written: {error}. If you restore "
                    f"another group from this backup, pass --attempt {attempt + 1}."
                ) from error

    def _of_this_file(self) -> list[dict[str, Any]]:
        return [row for row in self._rows if row["snapshot"] == self._key["snapshot"]]


def _read_history(path: str) -> list[dict[str, Any]]:
    try:
        with open(path, encoding="utf-8") as file:
            rows: list[dict[str, Any]] = json.load(file)
    except FileNotFoundError:
        return []
    kinds = {"snapshot": str, "group": str, "peers": dict, "attempt": int, "epoch": int, "members": list}
    if not all(type(row[key]) is kind for row in rows for key, kind in kinds.items()):
        raise ValueError("the file has an unexpected format")
    return rows
