"""Checks a process id on Windows, where `os.kill(pid, 0)` would send Ctrl-C."""

import sys
from ctypes.wintypes import BOOL, DWORD, HANDLE
from typing import TYPE_CHECKING

from coord._platform.interrupts import reraise_interrupt

assert sys.platform == "win32" or not TYPE_CHECKING

from coord._platform.windows_api import close_handle, declare  # noqa: E402

_SYNCHRONIZE = 0x100000
_ERROR_INVALID_PARAMETER = 87
_WAIT_OBJECT_0 = 0

_open_process = declare("kernel32", "OpenProcess", DWORD, BOOL, DWORD, result=HANDLE)
_wait = declare("kernel32", "WaitForSingleObject", HANDLE, DWORD, result=DWORD)


def is_vacant(pid: int) -> bool:
    """Return whether definitely no running process has this id."""
    try:
        handle = _open_process(_SYNCHRONIZE, False, pid)
    except OSError as error:
        reraise_interrupt(error)
        return error.winerror == _ERROR_INVALID_PARAMETER
    try:
        return bool(_wait(handle, 0) == _WAIT_OBJECT_0)
    finally:
        close_handle(handle)
