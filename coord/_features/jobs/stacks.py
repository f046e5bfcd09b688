"""Formats the current stack of a run, from another thread."""

from __future__ import annotations

import sys
import traceback
from collections.abc import Iterator
from types import FrameType

_Frames = list[tuple[FrameType, int]]


def stack_of(thread: int, coroutine: object) -> str:
    """Return the stack of `coroutine`, or of `thread` if the run has no coroutine."""
    threads, frames = sys._current_frames(), list(_awaited(coroutine))
    if not frames:
        frames = _calls(threads[thread]) if thread in threads else []
    elif getattr(coroutine, "cr_running", False):
        # The coroutine blocks its event loop, so its calls are on the stack of that loop's thread.
        stacks = map(_calls, threads.values())
        frames = next((stack for stack in stacks if frames[0][0] in dict(stack)), frames)
    return "Stack (most recent call last):\n" + _format(frames)


def traceback_of(error: BaseException) -> str:
    """Return the traceback of `error`, without coord's frames above the job's function."""
    start = error.__traceback__
    while start is not None and start.tb_next is not None and _is_internal(start.tb_frame):
        start = start.tb_next
    return "".join(traceback.format_exception(type(error), error, start))


def _format(frames: _Frames) -> str:
    first = next((place for place, (frame, _) in enumerate(frames) if not _is_internal(frame)), 0)
    return "".join(traceback.StackSummary.extract(iter(frames[first:])).format())


def _is_internal(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).partition(".")[0] in ("coord", "threading", "asyncio")


def _calls(innermost: FrameType) -> _Frames:
    # A frame that is running on another thread may be between two lines.
    return [(frame, line or 0) for frame, line in traceback.walk_stack(innermost)][::-1]


def _awaited(coroutine: object) -> Iterator[tuple[FrameType, int]]:
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame, frame.f_lineno or 0
        coroutine = getattr(coroutine, "cr_await", None)
