"""The calls that a stop refuses or ends while it waits for the open blocks.

Inside a block, a call that ends only with the coordinator would otherwise make the stop wait for itself.
"""

import threading
from collections.abc import Callable
from functools import partial

from coord._client.loop import Loop
from coord._concurrency.threads import Waitable, wake
from coord._consensus.names import UPDATE
from coord._features.calls.caller import Caller
from coord._features.locks.hold_state import state_of
from coord._features.locks.open_work import AWAITED, enclosing_holds
from coord._features.running.enclosing import is_inside_work
from coord._features.running.recording import record_coordinator_stop
from coord.errors import ClosedError

StopWaiter = Callable[[Loop, float | None], bool]


def check_acquire(caller: Caller, lock: str) -> None:
    """Raise ClosedError unless the lock may still be acquired during a stop."""
    if is_refused(lock):
        for hold in enclosing_holds(caller):
            record_coordinator_stop(state_of(hold))
        raise stopping_error(caller)


def is_refused(lock: str) -> bool:
    """Return whether a stop refuses the lock. An open block can still write, and `config.update` may need a lock."""
    return not lock.startswith(UPDATE)


def stopping_error(caller: Caller) -> ClosedError:
    return ClosedError(f"{caller.name!r} has been stopped, and is only waiting for its open blocks to end.")


def stop_waiter(caller: Caller) -> StopWaiter:
    """Return a function like `Loop.wait_stopped`, which any thread may call on behalf of the running code."""
    holds = enclosing_holds(caller)
    is_inside = bool(holds) or is_inside_work()

    def wait(loop: Loop, seconds: float | None) -> bool:
        if not (is_inside and loop.has_threads):
            return loop.wait_stopped(seconds)
        waiting = AWAITED.get(caller).waiting_threads
        try:
            waiting.add(threading.get_ident())
            is_signalled = loop.stop_state.signalled.wait(seconds)
        finally:
            waiting.discard(threading.get_ident())
        if is_signalled:
            for hold in holds:
                record_coordinator_stop(state_of(hold))
        return is_signalled

    return wait


def wait_for_update(caller: Caller, waits: Waitable, is_ready: Callable[[], bool], seconds: float | None) -> object:
    """Wait like `Loop.wait_for`, but raise ClosedError if a stop is waiting for the block around the caller."""
    loop = caller.running_loop()
    signalled = loop.stop_state.signalled

    def is_over() -> bool:
        if is_ready():
            return True
        if signalled.is_set() and loop.running and ((holds := enclosing_holds(caller)) or is_inside_work()):
            for hold in holds:
                record_coordinator_stop(state_of(hold))
            raise stopping_error(caller)
        return False

    listener = partial(wake, waits)
    signalled.listeners.append(listener)
    try:
        return loop.wait_for(waits, is_over, seconds)
    finally:
        signalled.listeners.remove(listener)
