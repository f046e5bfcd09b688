"""Interrupts a call at one of its waits, which is where a signal or a cancellation almost always arrives."""

import asyncio
import inspect
import itertools
import signal
import sys
import threading
import types

from coord._concurrency.threads import Waiter, wait_in_slices
from real.conformance.blocking import EventLoop

_WAITS = {Waiter.wait.__code__, wait_in_slices.__code__}
#: The built-ins in which an inline call waits for its response.
_RECEIVES = {"poll", "recv", "recv_into"}


def with_ctrl_c(number, call):
    """Run `call` on the main thread, and send SIGINT at point `number` among the starts and ends of its waits.

    Return whether there was such a point, and whether KeyboardInterrupt has reached the caller.
    """
    points = itertools.count()

    def profile(frame, event, argument):
        is_wait = argument.__name__ in _RECEIVES if event.startswith("c_") else frame.f_code in _WAITS
        if is_wait and next(points) == number:
            signal.raise_signal(signal.SIGINT)  # the exception also ends the profiling

    sys.setprofile(profile)
    try:
        call()
    except KeyboardInterrupt:
        return True, True
    finally:
        sys.setprofile(None)
    return next(points) > number, False


class CancellingLoop(EventLoop):
    """Can cancel a task in the middle of a call, which is what `asyncio.run` does at a Ctrl-C."""

    def __init__(self):
        super().__init__()
        self._plan = threading.local()

    def with_cancellation(self, number, call):
        """Like `with_ctrl_c`, but cancel this thread's task when it is suspended for time `number`."""
        points = itertools.count()
        self._plan.is_due = lambda: next(points) == number
        try:
            call()
        except asyncio.CancelledError:
            return True, True
        finally:
            del self._plan.is_due
        return next(points) > number, False

    def call(self, function):
        is_due = getattr(self._plan, "is_due", None)

        def watched():
            result = function()
            return _cancelling(result, is_due) if inspect.iscoroutine(result) else result

        return super().call(function if is_due is None else watched)


@types.coroutine
def _cancelling(coroutine, is_due):
    """Await `coroutine`, and cancel the task at the suspension for which `is_due()` is true."""
    task = asyncio.current_task()
    try:
        awaited = coroutine.send(None)
        while True:
            if is_due():
                task.cancel()
            try:
                yield awaited
            except BaseException as error:
                awaited = coroutine.throw(error)
            else:
                awaited = coroutine.send(None)
    except StopIteration as end:
        return end.value
    finally:
        while task.uncancel():  # the task goes on to make this thread's next calls
            pass
