"""Runs the application's reads for asyncio. `coord._features.config.reads` has their rules."""

from datetime import timedelta
from functools import partial
from operator import methodcaller
from typing import Any

from coord._client.view import UNKNOWN, GroupView
from coord._concurrency.async_sleep import sleep
from coord._concurrency.event_loops import TaskWaiter
from coord._consensus.machine.records import KeyRecord
from coord._features.calls.local_view import LocalView
from coord._features.calls.looks import Look
from coord._features.calls.remote_view import RemoteView, record_of
from coord._features.config import reads
from coord.aio.bridge import Bridge
from coord.errors import CoordError, TooStale, Unavailable

_Seconds = float | timedelta | None

#: The types of `max_age` that a view accepts.
_PLAIN_AGES = frozenset({type(None), float, int})


def _plain_view(
    bridge: Bridge, linearizable: bool, timeout: _Seconds, max_age: object, min_revision: int | None
) -> GroupView | None:
    """Return the view if it may answer a read with these arguments from memory, without further checks."""
    caller = bridge.caller
    if linearizable or min_revision is not None or type(max_age) not in _PLAIN_AGES:
        return None
    bridge.callbacks.bind()
    if (loop := caller.loop) is None or caller.is_deferred:
        return None
    if timeout is not None:
        caller.deadline(loop, timeout)  # an invalid timeout must fail even if the read does not wait
    return caller.view


async def value(
    bridge: Bridge,
    key: str,
    linearizable: bool = False,
    timeout: _Seconds = None,
    max_age: Any = None,
    min_revision: int | None = None,
    always_yields: bool = True,
) -> bytes | None:
    """Return the encoded value of `key`. This is `read` without its overhead, for a value from memory.

    always_yields: let other tasks run even if this process has the only copy, which is many times faster to read.
    """
    try:
        view = _plain_view(bridge, linearizable, timeout, max_age, min_revision)
        if view is not None and (encoded := view.value_from_memory(key, max_age)) is not UNKNOWN:
            if always_yields or max_age is not None or type(view) is RemoteView:
                await sleep(0)  # a loop that only polls a flag must let other tasks run
            return encoded
    except CoordError:
        pass  # `read` raises it again, after other tasks have run
    return await read(bridge, Look(methodcaller("value", key)), key, linearizable, timeout, max_age, min_revision)


async def record(
    bridge: Bridge, key: str, linearizable: bool, timeout: _Seconds, max_age: Any, min_revision: int | None
) -> KeyRecord | None:
    """Return the record of `key`. A plain read of the only copy, in this process, does not let other tasks run."""
    try:
        view = _plain_view(bridge, linearizable, timeout, max_age, min_revision)
        if view is not None and (store := view.copy_in_memory(max_age)) is not None:
            found = store.get(key)
            if max_age is not None:
                await sleep(0)
            return found
        answer = view.remembered(key) if type(view) is RemoteView and type(key) is str else None
        if view is not None and answer and view.value_from_memory(key, max_age) is not UNKNOWN:
            await sleep(0)
            return None if answer.value is None else record_of(answer.value)
    except CoordError:
        pass  # as in `value`
    return await read(bridge, Look(methodcaller("get", key)), key, linearizable, timeout, max_age, min_revision)


async def read[T](
    bridge: Bridge,
    look: Look[T],
    subject: str,
    linearizable: bool = False,
    timeout: _Seconds = None,
    max_age: _Seconds = None,
    min_revision: int | None = None,
) -> T:
    """The async version of `coord._features.config.reads.read`. It lets other tasks run, even if it fails."""
    try:
        attempts = reads.Attempts(bridge.caller, subject, linearizable, timeout, max_age, min_revision)
        while True:
            try:
                return await _attempt(bridge, look, subject, **attempts.arguments)
            except (Unavailable, TooStale) as error:
                attempts.continue_after(error)
    except CoordError:
        await sleep(0)
        raise


async def _attempt[T](
    bridge: Bridge,
    look: Look[T],
    subject: str,
    linearizable: bool,
    timeout: _Seconds,
    max_age: _Seconds,
    min_revision: int | None,
) -> T:
    caller = bridge.caller
    view = None if (loop := caller.loop) is None or caller.is_deferred else caller.view
    if loop is None or not isinstance(view, (LocalView, RemoteView)) or not view.has_data():
        # A start blocks, and so do the wait for the first data and each request to etcd.
        read = partial(reads.read, caller, look.function, subject, linearizable)
        return await bridge.request(partial(read, max_age=max_age, min_revision=min_revision), timeout)
    timeout, max_age = caller.check_read(timeout, max_age, min_revision)
    has_waited = False
    for asks_group in reads.consistencies(caller, loop, subject, linearizable, max_age):
        steps = view.look_in_task(look, TaskWaiter, asks_group, timeout, max_age, min_revision)
        has_waited |= await bridge.run(steps, timeout)
    if view.has_moved:
        await bridge.query(reads.check_moved, view)
    elif not has_waited:
        await sleep(0)
    return look.found
