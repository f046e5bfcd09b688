"""Opens a subscription in the background, after an outage has made the first attempt fail."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple, Protocol

from coord._client.loop import Loop
from coord._concurrency.threads import Dispatcher, copy_error
from coord._features.calls.caller import Caller, CallerVar
from coord._logs.logs import Log
from coord._platform import forks
from coord._process import delayed
from coord.errors import ClosedError, CoordError, ErrorKind, PermanentError, RetryableError, kind_of

_log = Log("coord.config")

#: Seconds between two attempts on a running coordinator.
_PAUSE_SECONDS = 1.0
#: Held while an open subscription is passed on, so that a forked child inherits either the subscription or its retry.
_passing = forks.ForkGuard()


class Closable(Protocol):
    @property
    def closed(self) -> bool: ...

    def close(self) -> None: ...


def _is_outage(error: BaseException) -> bool:
    return isinstance(error, RetryableError) and not isinstance(error, PermanentError)


def starts_retries(error: CoordError) -> bool:
    """Return whether the first attempt's error may be temporary. The start limits the retries of a read-only server."""
    return _is_outage(error) or kind_of(error) == ErrorKind.READ_ONLY


@contextmanager
def suggesting_retry(caller: Caller) -> Iterator[None]:
    """Name the argument `retry` in the error of an outage, if that error may halt a server."""
    try:
        yield
    except CoordError as error:
        if not starts_retries(error) or not (caller.serving.is_loading or caller.serving.is_in_lifespan_startup):
            raise
        remedy = "To let the server start during an outage, open the watch with a callback and retry=True."
        explained = copy_error(error)  # all calls that have waited for a start share its error
        explained.args = (f"{str(error).rstrip('.')}. {remedy}",)
        raise explained.with_traceback(error.__traceback__) from error.__cause__


class _Handlers(NamedTuple):
    open: Callable[[], Closable]
    on_open: Callable[..., None]
    on_failure: Callable[[CoordError], None]


class Retry[C: Closable]:
    """Starts the coordinator, and then repeats `open`. A forked child continues the retries, and a stop ends them."""

    def __init__(
        self,
        caller: Caller,
        subject: str,
        open: Callable[[], C],
        on_open: Callable[[C], None],
        on_failure: Callable[[CoordError], None],
    ) -> None:
        """Prepare the retries. Unless they are cancelled, exactly one of the last two functions is called.

        subject: names the subscription in the log.
        open: makes one attempt, and may block.
        on_open, on_failure: may be called on any thread, and must not block.
        """
        self._caller = caller
        self._subject = subject
        #: Empty once the retries have ended. The thread that removes the item decides how they end.
        self._pending = [_Handlers(open, on_open, on_failure)]

    @property
    def is_pending(self) -> bool:
        return bool(self._pending)

    def begin(self, error: CoordError) -> None:
        """Start retrying after the first attempt has raised `error`. Does not block."""
        caller = self._caller
        message = "%s: %s is not open yet. Do not repeat the call, because it opens when the group is back. Cause: %s"
        # An error's later sentences have its remedy, which is usually to repeat the call.
        _log.warning(message, caller.name, self._subject, str(error).partition(". ")[0])
        _LATEST.set(caller, (self, copy_error(error)))
        caller.register(self)
        caller.when_started(self._on_started, self._subject)
        self._start_coordinator()

    def cancel(self) -> bool:
        """End the retries. Return False if they had already ended."""
        self._caller.cancel_at_start(self._on_started)
        return self._take() is not None

    def _take(self) -> _Handlers | None:
        with suppress(IndexError):
            return self._pending.pop()
        return None

    def _fail(self, error: Exception) -> None:
        if (handlers := self._take()) is None:
            return
        self.cancel()
        if not isinstance(error, ClosedError):
            _log.error("%s: %s could not be opened, and is not retried: %s", self._caller.name, self._subject, error)
        handlers.on_failure(error if isinstance(error, CoordError) else CoordError(f"The start failed: {error!r}"))

    def _stopped(self) -> ClosedError:
        return ClosedError(f"{self._caller.name!r} was stopped before {self._subject} was open.")

    @contextmanager
    def _failing(self, pid: int) -> Iterator[None]:
        """End the retries if the block raises an error, unless it is the parent's code that runs in a forked child."""
        try:
            yield
        except Exception as error:
            if os.getpid() == pid:
                self._fail(error)

    # -- until the coordinator runs

    def _start_coordinator(self) -> None:
        lifecycle = self._caller.lifecycle
        pid = os.getpid()

        def start() -> None:
            with self._failing(pid):
                lifecycle.outlast_outage(lambda: bool(self._pending) and os.getpid() == pid)

        if self._pending and lifecycle.start_pending:
            _run_once(Dispatcher("coord-watch"), start)

    def _ends_at_stop(self) -> bool:
        return bool(self._pending)

    def _carry_over(self, forked: bool) -> None:
        if not forked:
            self._fail(self._stopped())
        elif self._pending:
            self._caller.when_started(self._on_started, self._subject)
            delayed.call_later(forks.SETTLE_SECONDS, self._start_in_child)

    def _start_in_child(self) -> None:
        # The parent may never have started, and the child then has no other reason to attach.
        if not forks.is_multiprocessing_child():
            self._start_coordinator()

    # -- while it runs

    def _on_started(self, loop: Loop) -> None:
        pid = os.getpid()

        def end() -> None:
            with self._failing(pid):
                loop.check()
                raise self._stopped()

        loop.at_end.append(end)
        if loop.running:
            self._schedule(loop, pid, 0.0)
        else:
            end()

    def _schedule(self, loop: Loop, pid: int, seconds: float) -> None:
        loop.later(seconds, lambda: _run_once(loop.executor("watch"), partial(self._attempt, loop, pid)))

    def _attempt(self, loop: Loop, pid: int) -> None:
        for handlers in self._pending[:] if os.getpid() == pid else ():
            with self._failing(pid):
                try:
                    self._pass_on(handlers.open())
                except CoordError as error:
                    if not _is_outage(error):
                        raise
                    self._schedule(loop, pid, _PAUSE_SECONDS)

    def _pass_on(self, source: Closable) -> None:
        with _passing.lock:
            if (handlers := self._take()) is not None:
                handlers.on_open(source)
        if handlers is None:
            source.close()
        else:
            _log.info("%s: %s is open now.", self._caller.name, self._subject)


#: The latest retry of each coordinator, and the error that started it.
_LATEST: CallerVar[tuple[Retry[Any], CoordError] | None] = CallerVar(lambda: None, per_lifetime=False)


def check_known_outage(caller: Caller) -> None:
    """Raise the error of a subscription that is still being retried, in place of another one's first attempt.

    Each attempt can take `default_timeout`, so a few of them would exceed a server's limit for its startup.
    """
    if (latest := _LATEST.get(caller)) is not None:
        retry, error = latest
        if retry.is_pending:
            raise copy_error(error)


def _run_once(thread: Dispatcher, task: Callable[[], None]) -> None:
    thread.run(task)
    thread.run(thread.close)  # closing it here would run the task on this thread if no other can be started
