"""Implements `files` and `file_locks` on Windows. See `posix_files` for the meaning of each function."""

import ctypes
import errno
import msvcrt
import os
import sys
import time
from collections.abc import Callable, Sequence
from ctypes import byref
from ctypes.wintypes import DWORD, HANDLE, LPCWSTR, LPVOID
from typing import TYPE_CHECKING

assert sys.platform == "win32" or not TYPE_CHECKING

from coord._platform.interrupts import ignoring  # noqa: E402
from coord._platform.sleeping import sleep  # noqa: E402
from coord._platform.windows_acl import READ, WRITE, current_user, others_with, owner_only  # noqa: E402
from coord._platform.windows_api import close_handle, declare  # noqa: E402

_create = declare("kernel32", "CreateFileW", LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE, result=HANDLE)
_create_directory = declare("kernel32", "CreateDirectoryW", LPCWSTR, LPVOID)
_read = declare("kernel32", "ReadFile", HANDLE, LPVOID, DWORD, LPVOID, LPVOID)
_write = declare("kernel32", "WriteFile", HANDLE, LPVOID, DWORD, LPVOID, LPVOID)
_flush = declare("kernel32", "FlushFileBuffers", HANDLE)
_move = declare("kernel32", "MoveFileExW", LPCWSTR, LPCWSTR, DWORD)
_lock = declare("kernel32", "LockFileEx", HANDLE, DWORD, DWORD, DWORD, DWORD, LPVOID)
_unlock = declare("kernel32", "UnlockFileEx", HANDLE, DWORD, DWORD, DWORD, LPVOID)

_GENERIC_READ = 0x8000_0000
_GENERIC_WRITE = 0x4000_0000
_SHARE_READ_WRITE_DELETE = 7
_CREATE_NEW = 1
_OPEN_EXISTING = 3
_OPEN_ALWAYS = 4
_BACKUP_SEMANTICS = 0x0200_0000
_REPLACE_AND_WRITE_THROUGH = 9
_LOCK_FAIL_IMMEDIATELY = 1
_LOCK_EXCLUSIVE = 2
_ERROR_LOCK_VIOLATION = 33
_ERROR_HANDLE_EOF = 38
#: ERROR_INVALID_FUNCTION, ERROR_ACCESS_DENIED, ERROR_NOT_SUPPORTED and ERROR_INVALID_PARAMETER.
_REFUSALS = (1, 5, 50, 87)

#: Windows blocks I/O on locked bytes, so a lock covers one byte far beyond the data.
_LOCKED_OFFSET = 1 << 62
#: How long to wait for another process, such as a virus scanner, to close a file.
_CLOSE_SECONDS = 2.0
#: How long to wait for another process to finish renaming or removing a file.
_RENAME_SECONDS = 0.1
_RETRY_SECONDS = 0.005


class _Overlapped(ctypes.Structure):
    _fields_ = (("internal", LPVOID * 2), ("offset", ctypes.c_uint64), ("event", HANDLE))


def _at(offset: int) -> object:
    return byref(_Overlapped(offset=offset))


def _checked(path: str) -> str:
    path = os.fspath(path)
    if "\0" in path:  # ctypes would silently cut the path there
        raise ValueError("embedded null character")
    return path


def _retry[T](seconds: float, call: Callable[[], T]) -> T:
    """Repeat `call` while access is denied, which is also how Windows reports that a file is busy."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        try:
            return call()
        except PermissionError:
            sleep(_RETRY_SECONDS)
    return call()


def open_file(path: str, flags: int) -> int:
    if os.path.isdir(path):  # Windows would report this as denied access, which is retried
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), path)
    access = _GENERIC_READ | (_GENERIC_WRITE if flags & (os.O_WRONLY | os.O_RDWR) else 0)
    action = _OPEN_EXISTING
    if flags & os.O_CREAT:
        action = _CREATE_NEW if flags & os.O_EXCL else _OPEN_ALWAYS
    security = owner_only(is_directory=False)
    handle = _retry(
        _RENAME_SECONDS, lambda: _create(_checked(path), access, _SHARE_READ_WRITE_DELETE, security, action, 0, None)
    )
    try:
        descriptor = msvcrt.open_osfhandle(handle, flags & os.O_APPEND | os.O_NOINHERIT)
    except OSError:
        close_handle(handle)
        raise
    try:
        if flags & os.O_TRUNC:
            os.ftruncate(descriptor, 0)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def close(descriptor: int) -> None:
    # Windows releases the locks of a closed file only eventually. The unlock fails if the file is not locked.
    try:
        with ignoring(OSError):
            unlock(descriptor)
    finally:
        os.close(descriptor)


def read_at(descriptor: int, size: int, offset: int) -> bytes:
    buffer = bytearray(size)
    count = DWORD()
    try:
        _read(
            msvcrt.get_osfhandle(descriptor), (ctypes.c_char * 0).from_buffer(buffer), size, byref(count), _at(offset)
        )
    except OSError as error:
        if error.winerror != _ERROR_HANDLE_EOF:
            raise
    return bytes(memoryview(buffer)[: count.value])


def write_at(descriptor: int, data: bytes, offset: int) -> int:
    count = DWORD()
    _write(msvcrt.get_osfhandle(descriptor), data, len(data), byref(count), _at(offset))
    return count.value


def write_all(descriptor: int, buffers: Sequence[bytes | memoryview], offset: int) -> None:
    data = b"".join(buffers)
    if write_at(descriptor, data, offset) < len(data):  # no signal interrupts a write here
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def allocate(descriptor: int, size: int) -> bool:
    return False


def sync(descriptor: int) -> None:
    _flush(msvcrt.get_osfhandle(descriptor))


def sync_directory(path: str, opener: object = None, closer: object = None) -> None:
    try:
        handle = _create(
            _checked(path), _GENERIC_WRITE, _SHARE_READ_WRITE_DELETE, None, _OPEN_EXISTING, _BACKUP_SEMANTICS, None
        )
        try:
            _flush(handle)
        finally:
            close_handle(handle)
    except OSError as error:
        # Not every file system can flush a directory, and users may create a directory in C:\ but not flush C:\.
        if error.winerror not in _REFUSALS:
            raise


def replace(old: str, new: str) -> None:
    _retry(_CLOSE_SECONDS, lambda: _move(_checked(old), _checked(new), _REPLACE_AND_WRITE_THROUGH))


def remove(path: str) -> None:
    _retry(_CLOSE_SECONDS, lambda: os.unlink(path))


def lock(descriptor: int, *, shared: bool = False, wait: bool = False) -> None:
    flags = _LOCK_FAIL_IMMEDIATELY | (0 if shared else _LOCK_EXCLUSIVE)
    while True:  # Ctrl-C could not interrupt a call that waits
        try:
            _lock(msvcrt.get_osfhandle(descriptor), flags, 0, 1, 0, _at(_LOCKED_OFFSET))
            return
        except OSError as error:
            if error.winerror != _ERROR_LOCK_VIOLATION:
                raise
            if not wait:
                raise BlockingIOError(errno.EAGAIN, "The file is locked") from None
        sleep(_RETRY_SECONDS)


def unlock(descriptor: int) -> None:
    _unlock(msvcrt.get_osfhandle(descriptor), 0, 1, 0, _at(_LOCKED_OFFSET))


def make_private_directory(path: str) -> None:
    _create_directory(_checked(path), owner_only(is_directory=True))


def is_private(descriptor: int) -> bool:
    return not others_with(READ | WRITE, descriptor)


def is_write_protected(descriptor: int) -> bool:
    return not others_with(WRITE, descriptor)


def describe_access(descriptor: int) -> str:
    return f"access for {', '.join(others_with(READ | WRITE, descriptor))}"


def restrict_command(path: str, *, only_writes: bool = False) -> str:
    return f'icacls "{path}" /reset, then icacls "{path}" /inheritance:r /grant:r *{current_user()}:F'
