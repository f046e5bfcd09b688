"""A faster `LoopFuture`. It needs the private fields of `Future`, so it is used only if it passes a self-test."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, as_completed
from functools import cache
from typing import Any

from coord._platform.interrupts import ignoring
from coord._platform.statements import InterruptSafeCondition
from coord._platform.threads import BRIEF_WAIT_SECONDS, Dispatcher, LoopFuture

_RUNNING = "RUNNING"
_FINISHED = "FINISHED"


class _OnDemand:
    """A field of a future that is created on first access, because only waiting threads need it.

    Reading the field marks the future as in use.
    """

    def __init__(self, make: Callable[[], Any]) -> None:
        self._make = make

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        if instance is None:
            return self
        fields = vars(instance)
        fields["_in_use"] = True
        return fields.setdefault(self._name, self._make())


class LazyFuture(LoopFuture):
    """A future that is cheap to create, and whose completion never waits long for another thread.

    The condition and the waiter lists are created lazily, because most futures finish before any thread waits for them.
    Creating and completing a future takes 3 µs, compared with 9 µs with the base constructor and about 60 µs for a
    whole pipelined write.
    """

    _condition: Any = _OnDemand(InterruptSafeCondition)
    _waiters: Any = _OnDemand(list)
    _done_callbacks: Any = _OnDemand(list)
    _invoke_callbacks: Callable[[], None]

    def __init__(self, dispatcher: Dispatcher) -> None:
        # Skip the base constructor, which creates every field. These are its field names, unchanged since Python 3.2.
        self._dispatcher = dispatcher
        self._in_use = False
        self._state = _RUNNING
        self._result = self._exception = None

    def set_result(self, result: Any) -> None:
        self._result = result
        self._finish()

    def set_exception(self, exception: BaseException | None) -> None:
        self._exception = exception
        self._finish()

    def _finish(self) -> None:
        # The order matters. A waiting thread creates the condition first, and then checks the state.
        self._state = _FINISHED
        if self._in_use and not self._notify_waiters(BRIEF_WAIT_SECONDS):
            # A signal handler may have interrupted the condition's holder, and may be waiting for this thread.
            self._dispatcher.run(self._notify_waiters)

    def _notify_waiters(self, seconds: float = -1) -> bool:
        """Wake the waiters and run the callbacks. Return False if the lock cannot be acquired within `seconds`."""
        if not self._condition.acquire(timeout=seconds):
            return False
        try:
            for waiter in self._waiters:
                (waiter.add_result if self._exception is None else waiter.add_exception)(self)
            self._condition.notify_all()
        finally:
            self._condition.release()
        self._invoke_callbacks()
        return True

    def result(self, timeout: float | None = None) -> Any:
        if self._state == _FINISHED and self._exception is None:
            return self._result
        return super().result(timeout)

    def _wait_once(self, timeout: float | None) -> bool:
        with self._condition:
            return bool(self._condition.wait_for(self.done, timeout))

    def done(self) -> bool:
        return self._state == _FINISHED


@cache
def future_class() -> type[LoopFuture]:
    """Return `LazyFuture` if it works on this Python, and otherwise `LoopFuture`."""
    with ignoring(Exception):
        if _passes_self_test():
            return LazyFuture
    return LoopFuture


def _passes_self_test() -> bool:
    """Use every private name of `Future` that `LazyFuture` needs. Never blocks, and starts no thread."""
    if set(vars(Future())) != {"_condition", "_done_callbacks", "_exception", "_result", "_state", "_waiters"}:
        return False
    dispatcher = Dispatcher("coord-self-test")
    dispatcher.close()
    first, succeeding, failing = (LazyFuture(dispatcher) for _ in range(3))
    first.set_result(None)
    waiting = as_completed([first, succeeding, failing], timeout=0)
    next(waiting)  # adds a waiter to each future
    called: list[object] = []
    succeeding.add_done_callback(called.append)
    succeeding.set_result(1)
    was_running = failing.running()
    failing.set_exception(error := ValueError())
    return (
        was_running and called == [succeeding] and Future.result(succeeding, 0) == 1 and failing.exception(0) is error
    )
