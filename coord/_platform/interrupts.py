"""Keeps coord's error handling from discarding an interrupt: an exception that the application's signal handler raised.

Python raises such an exception at any point of the main thread, and its class proves nothing. A SIGALRM handler's
TimeoutError looks like a socket's, and Celery's SoftTimeLimitExceeded like the error of an unknown database driver.

If code on the caller's thread catches OSError or Exception without re-raising it, it must call `reraise_interrupt` or
use `ignoring`. The interrupt then takes the same path as a KeyboardInterrupt.

An interrupt can also arrive between `lock.acquire()` and the following `try`, and leave the lock held forever. Code on
the caller's thread must therefore use `with lock`, or `call_locked` if it needs a timeout. gevent's locks run Python
code of their own, so an interrupt can leave them held even then.
"""

import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from operator import methodcaller
from traceback import walk_tb
from types import FrameType
from typing import Protocol


class Mutex(Protocol):
    def acquire(self, blocking: bool = ..., timeout: float = ...) -> bool: ...
    def release(self) -> None: ...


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


def call_locked(lock: Mutex, function: Callable[[], object], seconds: float) -> bool:
    """Call `function` while holding `lock`. Return False instead if the lock is still busy after `seconds`."""
    taken: list[Mutex] = []
    try:
        acquire_into(taken, lock, seconds)
        if taken:
            function()
    finally:
        if taken:  # Python runs no signal handler between here and the release
            lock.release()
    return bool(taken)


def acquire_into(taken: list[Mutex], lock: Mutex, seconds: float) -> bool:
    """Wait up to `seconds` for `lock`, and append it to `taken` if it was acquired. Return whether `taken` has it."""
    acquire = methodcaller("acquire", timeout=seconds) if seconds else methodcaller("acquire", blocking=False)
    # One call of a built-in does both, so no signal handler can run in between.
    taken.extend(filter(acquire, [lock]))
    return lock in taken


def _is_from_handler(error: BaseException) -> bool:
    # Python passes the signal's number and the interrupted frame to a handler. Unlike a comparison with
    # `signal.getsignal`, this also finds a handler that is wrapped or has uninstalled itself.
    callers: set[int] = set()
    for frame, _ in walk_tb(error.__traceback__):
        # The first frame has caught the error, so it is not a handler.
        arguments = _arguments(frame) if callers else []
        if any(isinstance(number, int) and id(then) in callers for number, then in pairwise(arguments)):
            return True
        callers.add(id(frame))
    return False


def _arguments(frame: FrameType) -> list[object]:
    try:
        names, starred, _, values = inspect.getargvalues(frame)
    except AttributeError, IndexError, TypeError:  # a compiled function's frame may not describe its arguments
        return []
    rest = values.get(starred or "")
    return [*map(values.get, names), *(rest if type(rest) is tuple else ())]
