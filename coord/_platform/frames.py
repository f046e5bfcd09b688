"""Reads the call stacks of threads and coroutines.

Only `coord._platform` walks a stack, because frames differ between interpreters and compilers. `scopes`,
`async_scopes` and `statements` do so for `with` blocks. Other packages only pass frames on, or format them.
"""

import inspect
import os
import sys
import traceback
from collections.abc import Iterable, Iterator
from types import FrameType, ModuleType
from typing import Any

from coord._platform.interrupts import ignoring

#: The frames of a stack with their line numbers, outermost first.
type Frames = list[tuple[FrameType, int]]


def current_frame() -> FrameType:
    """Return the frame of the function that calls this one."""
    return sys._getframe(1)


def call_site(depth: int) -> tuple[str, int, str]:
    """Return the file, line and function that are `depth` calls above the caller, or the placeholders of `logging`."""
    with ignoring(AttributeError, ValueError):
        caller = sys._getframe(depth + 1)
        return caller.f_code.co_filename, caller.f_lineno, caller.f_code.co_name
    return "(unknown file)", 0, "(unknown function)"


def calling_module() -> str:
    """Return the file of the nearest caller outside coord, or "" if it has none."""
    frame = inspect.currentframe()
    while frame is not None and str(frame.f_globals.get("__name__")).partition(".")[0] == "coord":
        frame = frame.f_back
    file = None if frame is None else frame.f_globals.get("__file__")
    return file if isinstance(file, str) and os.path.isfile(file) else ""


def is_executing(thread: int, module: ModuleType) -> bool:
    """Return whether the innermost frame of `thread` is in `module`. Raises AttributeError if unsupported."""
    frame = sys._current_frames().get(thread)
    return frame is not None and frame.f_globals is vars(module)


def occupants(coroutine: Any, loops: Iterable[Any]) -> Iterator[object]:
    """Yield the coroutine of the task that is running on the event loop of a suspended `coroutine`, if there is one."""
    if getattr(coroutine, "cr_frame", None) is None or coroutine.cr_running:
        return
    asyncio = sys.modules["asyncio"]
    for loop in loops:
        if loop.is_running() and (running := asyncio.current_task(loop)) is not None:
            frames = (frame for task in asyncio.all_tasks(loop) for frame, _ in _awaited(task.get_coro()))
            # A coroutine that could not start yet has no task.
            if coroutine.cr_await is None or coroutine.cr_frame in frames:
                yield running.get_coro()


def frames_of(thread: int, coroutine: object) -> Frames:
    """Return the frames of `coroutine`, or of `thread` if it has none. Raises AttributeError if unsupported."""
    threads, frames = sys._current_frames(), list(_awaited(coroutine))
    if not frames:
        frames = _calls(threads[thread]) if thread in threads else []
    elif getattr(coroutine, "cr_running", False):
        # The coroutine blocks its event loop, so its calls are on the stack of that loop's thread.
        stacks = map(_calls, threads.values())
        frames = next((stack for stack in stacks if frames[0][0] in dict(stack)), frames)
    return frames


def _calls(innermost: FrameType) -> Frames:
    # A frame that is running on another thread may be between two lines.
    return [(frame, line or 0) for frame, line in traceback.walk_stack(innermost)][::-1]


def _awaited(coroutine: object) -> Iterator[tuple[FrameType, int]]:
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame, frame.f_lineno or 0
        coroutine = getattr(coroutine, "cr_await", None)
