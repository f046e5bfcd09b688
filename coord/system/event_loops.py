"""How other threads reach an event loop of asyncio: they complete a future, or cancel a task."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class Landing(Generic[T]):
    """A future of the event loop that another thread completes. Once it is cancelled, it ignores the result."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.future: asyncio.Future[T] = self._loop.create_future()

    def set_result(self, result: T) -> None:
        self._land(self.future.set_result, result)

    done = set_result

    def set_exception(self, exception: BaseException) -> None:
        self._land(self.future.set_exception, exception)

    def _land(self, settle: Callable[[Any], object], value: Any) -> None:
        tell(self._loop, lambda: None if self.future.done() else settle(value))


def tell(loop: asyncio.AbstractEventLoop, act: Callable[[], object]) -> None:
    """Have the event loop call `act`, unless the loop is closed."""
    try:
        loop.call_soon_threadsafe(act)
    except RuntimeError:
        if not loop.is_closed():
            raise


def this_task() -> asyncio.Task[Any]:
    task = asyncio.current_task()
    assert task is not None, "not in a task"
    return task


class Interruption:
    """Cancels the task that made it, from any thread. At the block's end, another error replaces the CancelledError."""

    def __init__(self) -> None:
        self.task = this_task()
        self._loop = asyncio.get_running_loop()
        self._over = self.came = False

    def interrupt(self) -> None:
        tell(self._loop, self._cancel)

    def _cancel(self) -> None:
        if not self._over:
            self._over = self.came = True
            self.task.cancel()

    def end(self, error: BaseException | None) -> bool:
        """The block has ended with `error`; returns whether only this interruption caused that."""
        self._over = True
        if not self.came:
            return False
        # Before Python 3.11, a task cannot tell whether others have cancelled it, too.
        others = self.task.uncancel() if hasattr(self.task, "uncancel") else 0
        return isinstance(error, asyncio.CancelledError) and not others
