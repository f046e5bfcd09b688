"""A callback's coroutine that never gets an event loop is closed, so that Python does not warn about it."""

from inspect import CORO_CLOSED, getcoroutinestate
from types import SimpleNamespace

from coord.aio.callbacks import QueuedCallback


def test_a_queued_coroutine_that_is_dropped_is_closed():
    async def hook():
        pass

    first = hook()
    second = hook()
    queued = QueuedCallback(SimpleNamespace(busy=set(), event_loop=None), lambda result: result, "test", True)
    queued(first)
    queued(second)
    second.close()
    assert getcoroutinestate(first) == CORO_CLOSED
