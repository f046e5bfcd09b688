"""Finds where the application's code starts in a stack or a traceback."""

import os
import re
import threading
from types import FrameType, TracebackType

#: The packages through which coord calls the application's functions, and waits for their results.
_CALLERS = "coord", "asyncio", "concurrent", "contextlib", "threading"
#: A formatted frame with its source lines. In an exception group, each line starts with a margin.
_FRAME = re.compile(r'^(?P<margin>[ |]*)  File "(?P<file>.*)", line \d+, in .*\n(?:(?P=margin)    .*\n)*', re.MULTILINE)
#: The part of a path up to the name of an installed package.
_INSTALLED = re.compile(r".*[/\\](?:site|dist)-packages[/\\][^/\\]+")


def is_internal(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).partition(".")[0] in _CALLERS


def application_traceback(error: BaseException) -> TracebackType | None:
    """Return the traceback of `error` from the application's first frame. Without one, return only its last frame."""
    start = error.__traceback__
    while start is not None and start.tb_next is not None and is_internal(start.tb_frame):
        start = start.tb_next
    return start


def without_library_frames(text: str, length: int) -> str:
    """Omit the frames of libraries from a formatted traceback or stack, from the top, until it fits in `length`."""
    if len(text) <= length:
        return text
    # The application may be installed too. The last traceback of a chain starts in its function.
    first = _FRAME.search(text, max(0, text.rfind("\nTraceback (most recent call last):\n")))
    application = first and _INSTALLED.match(first["file"])
    standard = os.path.dirname(threading.__file__) + os.sep
    own = os.path.dirname(os.path.dirname(__file__)) + os.sep
    # A library's decorator can hide which package is the application. Its failing line is then its package's last one.
    packages = ((_INSTALLED.match(frame["file"]), frame.start()) for frame in _FRAME.finditer(text))
    last_frames = {package[0]: start for package, start in packages if package}
    excess = len(text) - length
    omitted_until = -1

    def replace(frame: re.Match[str]) -> str:
        nonlocal excess, omitted_until
        if package := _INSTALLED.match(frame["file"]):
            is_application = application is not None and package[0] == application[0]
            is_library = not is_application and frame.start() != last_frames[package[0]]
        else:
            is_library = frame["file"].startswith((standard, own, "<frozen "))
        if excess <= 0 or not is_library:
            return frame[0]
        marker = "" if frame.start() == omitted_until else f"{frame['margin']}  [library frames omitted]\n"
        excess -= len(frame[0]) - len(marker)
        omitted_until = frame.end()
        return marker

    return _FRAME.sub(replace, text)
