"""Stores why a member last failed to start, so that `coord status` and `coord doctor` can show it.

The record is only a hint. It is written in place, without a sync and without the directory's lock, so that writing it
cannot disturb another start. An incomplete record is ignored. If the file system has no inode or block for the record's
own file, the record is appended to the lock file, whose only block has room. The next start truncates that file.

A record applies only while the directory is as the failed start left it. Every start begins a new log segment, so a
record also expires after a start that did not delete it, such as that of an earlier release.
"""

import json
import os
import re
import time
from dataclasses import dataclass

from coord._consensus.storage.directory import IDENTITY, LOCK, DamagedIdentity, is_locked, read_identity
from coord._consensus.storage.files import OsFiles
from coord._consensus.storage.recovery import is_segment_name
from coord._host.ownership import keep_owner
from coord._platform.files import NO_FOLLOW, open_stream, remove
from coord._platform.interrupts import ignoring, interrupt_in, reraise_interrupt
from coord._text.passwords import without_passwords
from coord.errors import ClosedError, IdentityError

#: Because of its prefix, every release accepts this file in a directory whose other files were deleted.
START_ERROR_FILE = f"{IDENTITY}.start-error"
#: A repeated error updates the record's time only after this many seconds.
_REFRESH_SECONDS = 60.0
_TEXT_LENGTH_MAX = 2000
_FILE_BYTES_MAX = 32 << 10
#: Precedes a record in the lock file. Every release reads a PID from that file's first 32 bytes.
_PADDING = b" " * 32 + b"\n"
#: The last Unix time that every system can format.
_TIME_MAX = 1 << 34
#: The form of COORD_SECRET and of every key.
_KEY = re.compile(r"[0-9a-fA-F]{64,}")


@dataclass(frozen=True)
class StartError:
    """The error of a failed start."""

    #: The Unix time of the failure.
    at: float
    error: str
    #: The member's settings lead to other members. Records of 0.9.0 do not have this field.
    has_peers: bool = False


def record_start_error(directory: str, error: BaseException, *, has_peers: bool = False) -> None:
    """Store `error` if it explains why no member is running in `directory`. Ignores disk errors.

    Call this after the failed start has released the directory.
    """
    if not _is_failure(error):
        return
    with ignoring(OSError, ValueError, IdentityError):
        state = _state_of(directory)
        if state is None:
            return
        text = _KEY.sub("***", without_passwords(str(error) or type(error).__name__))[:_TEXT_LENGTH_MAX]
        now = time.time()
        known = _read(directory, state)
        if known is not None and known.error == text and 0 <= now - known.at < _REFRESH_SECONDS:
            return
        if is_locked(directory):
            return  # another process is running the member, or will record its own error
        record = {"at": now, "error": text, "state": state, "has_peers": has_peers}
        _write(directory, json.dumps(record).encode() + b"\n")


def _write(directory: str, line: bytes) -> None:
    path = f"{directory}/{START_ERROR_FILE}"
    try:
        with open_stream(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | NO_FOLLOW, "wb") as file:
            keep_owner(path, file.fileno())
            file.write(line)
    except OSError as error:
        reraise_interrupt(error)
        with open_stream(f"{directory}/{LOCK}", os.O_WRONLY | os.O_APPEND | NO_FOLLOW, "ab") as file:
            if file.tell() + len(_PADDING + line) <= _FILE_BYTES_MAX:
                file.write(_PADDING + line)


def clear_start_error(directory: str) -> None:
    """Delete the record after a successful start. Ignores disk errors."""
    with ignoring(OSError):
        remove(f"{directory}/{START_ERROR_FILE}")


def read_start_error(directory: str) -> StartError | None:
    """Return the error of the last start in `directory`, or None if it succeeded or no error is known."""
    with ignoring(OSError, ValueError, IdentityError):
        if (state := _state_of(directory)) is not None:
            return _read(directory, state)
    return None


def _is_failure(error: BaseException) -> bool:
    """Return False if the start was interrupted or stopped, or if another process had the directory's lock."""
    if not isinstance(error, Exception) or isinstance(error, ClosedError) or interrupt_in(error) is not None:
        return False
    return not (isinstance(error, IdentityError) and isinstance(error.__cause__, BlockingIOError))


def _state_of(directory: str) -> str | None:
    """Return a string that changes with the directory's member, and with its newest log segment.

    Return None if the directory belongs to no member.
    """
    files = OsFiles()
    segment = max(filter(is_segment_name, files.names(directory)), default="")
    try:
        identity = read_identity(files, directory)
    except DamagedIdentity:
        identity = None
    if identity is None:
        return segment or None  # without a log, the directory may belong to another program
    return f"{identity.incarnation:016x} {segment}"


def _read(directory: str, state: str) -> StartError | None:
    """Return the newest record that applies to `state`."""
    lines, found = [], []
    for name in (START_ERROR_FILE, LOCK):
        with ignoring(OSError):
            lines += OsFiles().read(f"{directory}/{name}", 0, _FILE_BYTES_MAX).splitlines()
    # The other lines are a PID, or the end of the longer record if two processes wrote at the same time.
    for line in lines:
        with ignoring(ValueError, TypeError, KeyError):
            record = json.loads(line)
            if record["state"] == state and 0 <= record["at"] < _TIME_MAX:
                found.append(StartError(record["at"], str(record["error"]), record.get("has_peers") is True))
    return max(found, key=lambda failure: failure.at, default=None)
