"""Finds where the application's code starts in a stack or a traceback."""

from __future__ import annotations

from types import FrameType, TracebackType

#: The packages through which coord calls the application's functions, and waits for their results.
_CALLERS = "coord", "asyncio", "concurrent", "contextlib", "threading"


def is_internal(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).partition(".")[0] in _CALLERS


def application_traceback(error: BaseException) -> TracebackType | None:
    """Return the traceback of `error` from the application's first frame. Without one, return only its last frame."""
    start = error.__traceback__
    while start is not None and start.tb_next is not None and is_internal(start.tb_frame):
        start = start.tb_next
    return start
