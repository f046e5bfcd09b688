"""Declares functions of the Windows API for ctypes."""

import ctypes
import sys
from collections.abc import Callable
from ctypes.wintypes import BOOL, HANDLE
from typing import TYPE_CHECKING, Any

assert sys.platform == "win32" or not TYPE_CHECKING


def declare(library: str, name: str, *arguments: Any, result: Any = BOOL) -> Callable[..., Any]:
    """Return a function of a system library. If its result is a BOOL or a HANDLE, a failure raises OSError."""
    # Not `ctypes.windll`, whose declarations the application shares.
    function = ctypes.WinDLL(library, use_last_error=True)[name]
    function.argtypes = arguments
    function.restype = result
    if result in (BOOL, HANDLE):
        function.errcheck = _check
    return function


def _check(result: Any, _: Any, arguments: tuple[Any, ...]) -> Any:
    if not result or result == HANDLE(-1).value:
        code = ctypes.get_last_error()
        path = arguments[0] if isinstance(arguments[0], str) else None
        raise OSError(None, ctypes.FormatError(code).rstrip("."), path, code)
    return result


close_handle = declare("kernel32", "CloseHandle", HANDLE)
