"""Finds out whether a terminal interprets escape sequences."""

import os
import sys
from typing import TextIO

DUMB = "dumb"

if sys.platform == "win32":
    import ctypes
    import msvcrt
    from ctypes import wintypes

    _ENABLE_VIRTUAL_TERMINAL_PROCESSING = 4
    _kernel32 = ctypes.WinDLL("kernel32")

    def _default_type(stream: TextIO) -> str:
        # A console sets no TERM, and prints escape sequences literally until a program enables them.
        handle = wintypes.HANDLE(msvcrt.get_osfhandle(stream.fileno()))
        mode = wintypes.DWORD()
        if not _kernel32.GetConsoleMode(handle, ctypes.byref(mode)):
            return DUMB
        return "xterm" if _kernel32.SetConsoleMode(handle, mode.value | _ENABLE_VIRTUAL_TERMINAL_PROCESSING) else DUMB

else:

    def _default_type(stream: TextIO) -> str:
        return ""


def terminal_type(stream: TextIO) -> str:
    """Return the TERM of `stream`, "" if it is unknown, or `DUMB` if the stream is not a terminal."""
    return os.environ.get("TERM", _default_type(stream)) if stream.isatty() else DUMB
