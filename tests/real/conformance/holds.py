"""Helpers for the tests of locks, elections, jobs and recipes."""

import threading
from concurrent.futures import Future
from contextlib import suppress

from coord._features.calls.caller import caller_of
from coord.errors import Unavailable
from real.conformance.blocking import Blocking
from support.waiting import MAX_WAIT, until


def sync(coordinator):
    """Return the synchronous coordinator behind an entry point, to inspect it."""
    return coordinator.target.sync if isinstance(coordinator, Blocking) else coordinator


def take(coordinator, name, **options):
    hold = coordinator.lock(name, **options).acquire(timeout=MAX_WAIT)
    assert hold is not None, f"{coordinator.name} was not granted {name!r}"
    return hold


def idle(coordinator, name):
    """Return whether the lock has no holder, waiter or delay, and the coordinator has no request in flight."""
    info = coordinator.lock(name).describe()
    requests = caller_of(sync(coordinator)).running_loop().engine.requests
    return (info.permits, info.why, len(requests)) == (0, "", 0)


def once_answered(call):
    """Return the result of `call`, whose timeout is so short that the group may need several attempts to meet it."""

    def attempt():
        with suppress(Unavailable):
            return [call()]

    return until(attempt, "an answer in time")[0]


def catch_up(coordinator):
    """Return `coordinator` once its local reads include everything that has been committed."""
    coordinator.config.get("no such key", linearizable=True)
    return coordinator


def election_lock(coordinator, election):
    """Return the holders and the queue of an election, which the public API does not list."""
    return caller_of(sync(catch_up(coordinator))).view.lock(f"election:{election}")


def in_thread(function, /, *arguments, **keywords):
    """Call `function` on a new thread, and return a future. The thread is a daemon: a failed test may leave it."""
    future = Future()

    def run():
        try:
            future.set_result(function(*arguments, **keywords))
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def in_threads(*functions):
    """Call the functions concurrently, and return their results."""
    return [future.result(MAX_WAIT) for future in [in_thread(function) for function in functions]]


def enqueue(lock):
    """Acquire `lock` on a new thread. Return the future of the hold, once the request is in the queue."""
    waiting = len(lock.describe().waiting)
    future = in_thread(lock.acquire, timeout=MAX_WAIT)
    until(lambda: len(lock.describe().waiting) > waiting, "the request to be queued")
    return future
