"""Makes the callback of a watch or an observation end with the `with` block around it."""

import os
import threading
from collections.abc import Callable
from contextvars import ContextVar
from functools import wraps
from typing import Any

from coord._concurrency.threads import Bell, is_awaited, wait_for
from coord._features.calls.caller import Caller
from coord._features.running.consequences import LEADER
from coord._features.running.enclosing import enclosing_works
from coord._logs.logs import Log
from coord._platform.owners import is_on_event_loop

_log = Log("coord.config")


class GatedCall:
    """One call of a callback. A context manager would cost more than a short callback does."""

    def __init__(self, gate: CallbackGate) -> None:
        self.gate = gate
        self.pid = os.getpid()
        self.thread = threading.get_ident()
        self._outer = _current.get()

    def begin(self) -> bool:
        """Return whether the call may start. Use this in a `try` statement whose `finally` clause calls `end`."""
        _current.set(self)
        return self.gate.admit(self)

    def end(self) -> None:
        _current.set(self._outer)  # `reset` would fail if the garbage collector ends a coroutine
        self.gate.dismiss(self)


#: The call that the running code is part of. The tasks that a callback starts inherit it.
_current: ContextVar[GatedCall | None] = ContextVar("coord.callback", default=None)


class CallbackGate:
    """Admits the calls of one callback until its block ends.

    No lock is needed: a call adds itself and then checks the flag, and an exit sets it and then checks the calls.
    """

    def __init__(self) -> None:
        self._is_shut = False
        self._calls: set[GatedCall] = set()
        #: Each is called on any thread when a call has ended.
        self.listeners: set[Callable[[], None]] = set()
        #: Each cancels a running async call, from any thread.
        self.cancellers: set[Callable[[], None]] = set()

    def guard(self, callback: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a regular function, so that its calls pass this gate."""

        @wraps(callback, updated=())
        def guarded(*arguments: Any) -> Any:
            call = GatedCall(self)
            try:
                return callback(*arguments) if call.begin() else None
            finally:
                call.end()

        return guarded

    def admit(self, call: GatedCall) -> bool:
        self._calls.add(call)
        return not self._is_shut

    def dismiss(self, call: GatedCall) -> None:
        self._calls.discard(call)
        for listener in self.listeners.copy():
            listener()

    def shut(self) -> None:
        self._is_shut = True

    def is_idle(self) -> bool:
        """Return whether no call is running, apart from the caller's own and those of a parent process."""
        return all(call is _current.get() or call.pid != os.getpid() for call in self._calls.copy())

    def leave(self, caller: Caller, error: object) -> None:
        """Implement the exit of a `with` block, which `error` has ended unless it is None."""
        self.shut()
        if self.is_idle() or not isinstance(error, Exception | None) or self._may_need_this_thread():
            return
        bell = Bell()
        try:
            self.listeners.add(bell.ring)
            while not wait_for(bell, self.is_idle, caller.default_timeout) and keeps_waiting(caller):
                pass
        finally:
            self.listeners.discard(bell.ring)

    def _may_need_this_thread(self) -> bool:
        return (
            is_awaited()
            or is_on_event_loop()
            or any(call.thread == threading.get_ident() for call in self._calls.copy())
        )


def keeps_waiting(caller: Caller) -> bool:
    """Return whether an exit that has waited for `default_timeout` must continue to wait. If not, log a warning.

    The callback may need something that the code around the block holds, so the wait has a limit. The end of a term has
    none, because the successor would work beside the callback. `stop_timeout` applies there instead.
    """
    if any(work.kind is LEADER and (hold := work.hold) and hold.stopping.peek() for work in enclosing_works()):
        return True
    _log.warning(
        "The callback of a watch or an observation is still running %g s after its `with` block ended, so the program "
        "continues beside it. Add timeouts to the callback's blocking calls, or call `close` instead of using `with`.",
        caller.default_timeout,
    )
    return False


def exempt_this_callback() -> None:
    """Let its block end without the calling callback, which is about to wait for work that may contain that block."""
    if (call := _current.get()) is not None:
        call.gate.dismiss(call)
