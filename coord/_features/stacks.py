"""Formats the error and the traceback of failed work, and the current stack of work on another thread."""

import traceback
from typing import Any

from coord._logs.tracebacks import application_traceback, is_internal
from coord._platform.forks import WeakOrderedSet
from coord._platform.frames import Frames, frames_of, occupants
from coord._platform.interrupts import ignoring
from coord._records.job_attempts import ERROR_LENGTH_MAX, TRACEBACK_LENGTH_MAX
from coord._text.passwords import without_passwords
from coord._text.strings import printable, shortened_lines

#: The event loops from which `coord.aio` was used.
EVENT_LOOPS: WeakOrderedSet[Any] = WeakOrderedSet()


def stack_of(thread: int, coroutine: object) -> str:
    """Return the stack of `coroutine`, or of `thread` if the run has no coroutine.

    If another task occupies the coroutine's event loop, the stack of that task follows.
    The stack is only a diagnostic, so a failure to read it must not keep the caller from cancelling the work.
    """
    with ignoring(Exception):
        text = _format(frames_of(thread, coroutine))
        with ignoring(Exception):
            for other in occupants(coroutine, EVENT_LOOPS.all()):
                text += "Another task is running on the event loop, and may be blocking it.\n"
                text += _format(frames_of(thread, other))
        return without_passwords(text)
    return "The stack is unavailable on this interpreter.\n"


def describe(error: BaseException) -> str:
    """Return the type and the message of `error`. That is its repr, unless the repr is too long or has no message.

    The repr of an OSError omits its filenames, so they are added as the constructor takes them. The result always
    starts with the type, which is the only part that `coord._reporting.redaction` keeps.
    """
    with ignoring(Exception):  # both methods may be the application's
        text = repr(error)
        if isinstance(error, OSError) and type(error).__repr__ is OSError.__repr__ and error.filename is not None:
            names = (error.filename,) if error.filename2 is None else (error.filename, None, error.filename2)
            if error.filename not in error.args[2:]:
                text = f"{type(error).__name__}({', '.join(map(repr, error.args + names))})"
        if not text.startswith(f"{type(error).__name__}("):
            text = f"{type(error).__name__}: {text}"
        if len(text) <= ERROR_LENGTH_MAX and (error.args or not str(error)):
            return without_passwords(text)
        return without_passwords(f"{type(error).__name__}: {error}")
    return type(error).__name__


def traceback_of(error: BaseException) -> str:
    """Return the traceback of `error`, without coord's frames above the job's function."""
    parts = traceback.format_exception(type(error), error, application_traceback(error))
    parts = [without_passwords(part) for part in parts]
    if sum(map(len, parts)) > TRACEBACK_LENGTH_MAX:
        # A record keeps the start and the end. A long message must leave room there for the frames.
        parts = [shortened_lines(part, TRACEBACK_LENGTH_MAX // 4) for part in parts]
    return "".join(parts)


def _format(frames: Frames) -> str:
    first = next((place for place, (frame, _) in enumerate(frames) if not is_internal(frame)), 0)
    entries = traceback.StackSummary.extract(iter(frames[first:]))
    for entry in entries:  # the log keeps a stack's line breaks, so a name must not contain any
        entry.filename = printable(entry.filename)
        entry.name = printable(entry.name)
    return "Stack (most recent call last):\n" + "".join(entries.format())
