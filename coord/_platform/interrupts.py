"""Keeps coord's error handling from discarding an interrupt: an exception that the application's signal handler raised.

Python raises such an exception at any point of the main thread, and its class proves nothing. A SIGALRM handler's
TimeoutError looks like a socket's, and Celery's SoftTimeLimitExceeded like the error of an unknown database driver.

If code on the caller's thread catches OSError or Exception without re-raising it, it must call `reraise_interrupt` or
use `ignoring`. The interrupt then takes the same path as a KeyboardInterrupt.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from traceback import walk_tb
from types import FrameType


def interrupt_in(error: BaseException) -> BaseException | None:
    """Return `error` if it is an interrupt, or the interrupt that a library has wrapped in it, or None.

    `__context__` does not count, because an application may call coord while it handles an earlier interrupt.
    """
    seen: set[int] = set()
    cause: BaseException | None = error
    while cause is not None and id(cause) not in seen:
        if _is_from_handler(cause):
            return cause
        seen.add(id(cause))
        cause = cause.__cause__
    return None


def reraise_interrupt(error: BaseException) -> None:
    """Raise the interrupt in `error`, if there is one."""
    if (interrupt := interrupt_in(error)) is not None:
        raise interrupt


@contextmanager
def ignoring(*kinds: type[Exception]) -> Iterator[None]:
    """Suppress exceptions like `contextlib.suppress`, except for interrupts."""
    try:
        yield
    except kinds as error:
        reraise_interrupt(error)


def _is_from_handler(error: BaseException) -> bool:
    # Python passes the signal's number and the interrupted frame to a handler. Unlike a comparison with
    # `signal.getsignal`, this also finds a handler that is wrapped or has uninstalled itself.
    callers: set[int] = set()
    for frame, _ in walk_tb(error.__traceback__):
        # The first frame has caught the error. Before Python 3.13, reading its locals would create a reference cycle.
        arguments = _arguments(frame) if callers else []
        if any(isinstance(number, int) and id(then) in callers for number, then in pairwise(arguments)):
            return True
        callers.add(id(frame))
    return False


def _arguments(frame: FrameType) -> list[object]:
    try:
        names, starred, _, values = inspect.getargvalues(frame)
    except (AttributeError, IndexError, TypeError):  # a compiled function's frame may not describe its arguments
        return []
    rest = values.get(starred or "")
    return [*map(values.get, names), *(rest if type(rest) is tuple else ())]
