"""Opens watches, runs their callbacks, and resumes them in a forked child."""

import math
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from datetime import timedelta
from functools import partial
from numbers import Real
from operator import attrgetter
from typing import Any, NamedTuple, Protocol, cast

from coord._client.loop import Loop
from coord._client.view import GroupView
from coord._client.watches import Event, Watch, has_unread_changes, on_exit
from coord._concurrency.callback_scope import call_in_scope
from coord._concurrency.threads import Dispatcher, RunningCallback, Task, Waitable, attempt
from coord._consensus.machine import commands
from coord._consensus.machine.records import KeyChange
from coord._consensus.machine.values import decode_value
from coord._durations import in_seconds
from coord._features.callback_gate import CallbackGate
from coord._features.calls.caller import Caller
from coord._features.calls.config_writes import check_max_age
from coord._features.config import reads
from coord._features.config.own_keys import omitted_under
from coord._features.config.retrying import Retry, check_known_outage, starts_retries
from coord._features.locks.leader_watches import Iteration
from coord._features.usage import misuse
from coord._features.usage.callbacks import check_ignored, check_sync
from coord._logs.logs import blocking_logger
from coord._platform import forks
from coord._text.strings import plain
from coord.errors import ClosedError, CoordError, ForkedError, PermanentError, Unavailable

#: Events that one watch's callback gets before the callbacks of other watches run.
_EVENTS_PER_TASK = 100

_log = blocking_logger("coord.config")

#: Held while an event moves from its watch to `_WatchSource._delivering`, so that a forked child finds it in one of
#: them.
_taking = forks.ForkGuard()


class _Resumable(Protocol):
    """The view of a coordinator that continues in a forked child."""

    def detach(self, watch: Watch) -> object:
        """Return the position of `watch` in the parent, or None if it has none."""
        ...

    def resume(self, watch: Watch, position: Any) -> None: ...


class WatchOptions(NamedTuple):
    """The arguments of `ConfigMap.watch` that determine the events."""

    prefix: str
    from_revision: int | None = None
    initial: bool = True
    conflate: bool = True
    timeout: float | None = None
    exact: bool = False
    max_age: float | timedelta | None = None
    retry: bool = False
    has_callback: bool = False
    #: coord's own watch, which starts from the local copy and reports all keys.
    is_own: bool = False


class _WatchSource:
    """Connects one watch to the current lifetime of its coordinator. The watch keeps this object alive."""

    def __init__(self, caller: Caller, callback: Callable[[Event], object] | None, iteration: Iteration) -> None:
        self._caller, self._callback, self._iteration = caller, callback, iteration
        #: None in a forked child, until it has attached.
        self._loop: Loop | None = caller.running_loop()
        self._view: GroupView = caller.view
        self._find: Callable[[], Watch | None] = lambda: None
        #: Where the parent's subscription was at the fork, or why the watch cannot continue.
        self._position: object = None
        #: The event that the callback has not finished yet, and the thread that runs the callback.
        self._delivering: tuple[Event, int] | None = None

    def open(self, options: WatchOptions, notify: Callable[[Watch], None] | None) -> Watch:
        watch = Watch(
            plain(options.prefix),
            exact=options.exact,
            omits=() if options.is_own else omitted_under(options.prefix),
            conflate=options.conflate,
            timeout=options.timeout,
            decode=self._decode,
            notify=None if notify is None else lambda: notify(watch),
            on_close=self._unwatch,
            wait_for=self._wait_for,
        )
        self._find = weakref.ref(watch)
        try:
            self._view.watch(watch, options.from_revision, options.initial)
        except BaseException:
            # The watch could otherwise still start later, without a reader.
            watch.close()
            raise
        self._caller.register(self)
        return watch

    def run(self, task: Task) -> None:
        _run_callback(self._loop, task)

    def deliver_soon(self, watch: Watch) -> None:
        self.run(partial(self._deliver, watch))

    def _deliver(self, watch: Watch) -> None:
        assert self._callback is not None
        thread = threading.get_ident()
        for _ in range(_EVENTS_PER_TASK):
            try:
                with _taking.lock:
                    event = watch.take() if self._delivering is None else self._delivering[0]
                    if event is None:
                        return
                    self._delivering = event, thread
            except CoordError as error:
                if not isinstance(error, ClosedError):
                    _log.warning("The watch on prefix %r has ended: %s", watch.prefix, error)
                watch.close()
                return
            if (loop := self._loop) is not None and loop.dispatcher.running is not None:
                loop.dispatcher.running = RunningCallback(partial(_has_backlog, loop.dispatcher, watch))
            context = Context()  # one for each event, as for other callbacks
            try:
                check_ignored(context.run(call_in_scope, self._callback, event), "watch(callback=...)")
            except KeyboardInterrupt:
                raise
            except BaseException:
                message = "The watch callback for prefix %r raised an error. The watch continues."
                context.run(_log.exception, message, watch.prefix)
            finally:
                self._delivering = None
        self.deliver_soon(watch)

    def _decode(self, change: KeyChange) -> Event:
        # The reader may get the key next, and a client's cache receives the change separately from the watch.
        self._view.saw(change.revision)
        value = None if change.record is None else decode_value(change.record.value)
        return Event(change.kind, change.key, value, change.revision)

    def _unwatch(self, watch: Watch) -> None:
        if self._loop is None:
            self._delivering = None
        else:
            self._view.unwatch(watch)

    def _wait_for(self, waits: Waitable, predicate: Callable[[], bool], seconds: float | None) -> object:
        if predicate():
            return True
        # A forked child attaches here, or raises ForkedError below.
        started, left = self._caller.try_start(-1 if seconds is None else max(0.0, seconds))
        if not started:
            return False
        return self._iteration.wait(waits, predicate, None if seconds is None else left)

    def _ends_at_stop(self) -> bool:
        return (watch := self._find()) is not None and not watch.is_over

    def _carry_over(self, forked: bool) -> None:
        watch = self._find()
        if watch is None or watch.is_over:
            return
        if not forked:
            self._find = lambda: None  # the watch ended with the previous lifetime, even if its reader is unaware
            if self._loop is None:
                self._end(watch, ClosedError(f"{self._caller.name!r} has been stopped."))
            return
        if self._loop is not None:
            self._loop, self._position = None, cast(_Resumable, self._view).detach(watch)
        if self._delivering is not None and self._delivering[1] == threading.get_ident():
            # Otherwise the callback would fork again in this child, and in each of its children.
            self._position = ForkedError("This watch cannot continue in a child process that its callback forked.")
        resumes = self._callback is not None and not isinstance(self._position, CoordError)
        self._caller.when_started(partial(self._resume, watch), describe_watch(watch.prefix) if resumes else "")

    def _resume(self, watch: Watch, loop: Loop) -> None:
        view = self._caller.view
        self._loop, self._view = loop, view
        position, self._position = self._position, None
        if isinstance(position, CoordError):
            self._end(watch, position)
        elif not watch.closed:
            watch.notify_again()
            if position is not None:
                cast(_Resumable, view).resume(watch, position)

    def _end(self, watch: Watch, error: CoordError) -> None:
        """End a watch that was not resumed. Its inherited events are dropped, because the parent delivers them."""
        self._delivering = None
        watch.abort(error)


class _RetryingSource:
    """Stands behind the watch that `retry=True` returns, which has no events of its own.

    Each attempt opens another watch, because a subscription that has timed out may still receive some of the keys. Only
    the watch of the successful attempt reaches the callback.
    """

    def __init__(self, caller: Caller, callback: Callable[[Event], object]) -> None:
        self._caller = caller
        self._callback = callback
        self._opened: Watch | None = None

    def open(self, options: WatchOptions) -> Watch:
        def attempt_open() -> Watch:
            return _open(self._caller, options, self._callback, lambda source: partial(self._notify, source))[1]

        self._retry = Retry(self._caller, describe_watch(options.prefix), attempt_open, self._on_open, self._end)
        self._handle = Watch(
            plain(options.prefix),
            exact=options.exact,
            conflate=options.conflate,
            timeout=options.timeout,
            decode=lambda event: event,
            notify=None,
            on_close=self._close,
        )
        try:
            check_known_outage(self._caller)
            self._on_open(attempt_open())
        except CoordError as error:
            if not starts_retries(error):
                raise
            self._retry.begin(error)
        return self._handle

    def run(self, task: Task) -> None:
        _run_callback(self._caller.loop if self._caller.has_started else None, task)

    def _notify(self, source: _WatchSource, watch: Watch) -> None:
        if watch is self._opened:
            source.deliver_soon(watch)

    def _on_open(self, watch: Watch) -> None:
        self._opened = watch
        watch.when_over(self._end)
        if self._handle.closed:
            watch.close()
        watch.notify_again()

    def _end(self, error: CoordError | None) -> None:
        if error is not None:
            self._handle.end(error)
        self._handle.close()

    def _close(self, handle: Watch) -> None:
        self._retry.cancel()
        if self._opened is not None:
            self._opened.close()


def _run_callback(loop: Loop | None, task: Task) -> None:
    """Run `task` on the callback thread, or on this thread if there is no callback thread."""
    if loop is None:
        attempt(task)
    else:
        loop.dispatcher.run(task)


def _has_backlog(dispatcher: Dispatcher, watch: Watch) -> bool:
    # A watch has only one task at a time, so its own later events are not in the dispatcher's queue.
    return dispatcher.has_backlog() or has_unread_changes(watch)


def _check_arguments(options: WatchOptions) -> None:
    prefix, from_revision, timeout = plain(options.prefix), options.from_revision, options.timeout
    if not isinstance(prefix, str):
        raise TypeError(f"prefix={prefix!r} is invalid. Pass a str.")
    if from_revision is not None and (type(from_revision) is not int or not 1 <= from_revision <= commands.SIGNED_MAX):
        raise ValueError(f"from_revision={from_revision!r} is invalid. Pass a revision from 1 to 2**63 - 1.")
    if timeout is not None and (not isinstance(timeout, Real) or math.isnan(timeout)):
        raise ValueError(f"timeout={timeout!r} is invalid. Pass a number of seconds, or None for no limit.")
    if options.max_age is not None:
        check_max_age(in_seconds(options.max_age, "max_age"))
    if options.exact:
        commands.check_key(prefix)


def check_retry(callback: object, options: WatchOptions) -> None:
    """Check the arguments of a watch with `retry=True`, because an outage would hide a mistake until its end."""
    if callback is None:
        raise ValueError("Cannot set retry=True without a callback. Pass a callback, or catch Unavailable.")
    _check_arguments(options)


def describe_watch(prefix: str) -> str:
    return f"the watch on {prefix!r}"


def await_current_keys(caller: Caller, options: WatchOptions) -> None:
    """Wait until a watch that starts next gets current keys, or keys that are recent enough for `max_age`."""
    if options.has_callback and caller.has_started and caller.view.awaits_group:
        return  # a first roll-out must not fail, and the callback gets current keys once this host has joined
    # The first attempt of a retried watch must return, even while a server is loading.
    timeout = caller.default_timeout if options.retry or options.timeout is not None else None
    reads.read(caller, attrgetter("revision"), options.prefix, timeout=timeout, max_age=options.max_age)


def _open(
    caller: Caller,
    options: WatchOptions,
    callback: Callable[[Event], object] | None,
    notifier: Callable[[_WatchSource], Callable[[Watch], None] | None],
) -> tuple[_WatchSource, Watch]:
    _check_arguments(options)
    if not options.exact:
        misuse.check_glob(plain(options.prefix))
    may_wait = options.timeout is None and not options.retry and not options.is_own
    iteration = Iteration(caller)  # before the waits, during which a leader may be told to stop
    while True:
        if may_wait:
            caller.await_group(None)
        caller.running_loop()
        if options.initial and options.from_revision is None and not options.is_own:
            await_current_keys(caller, options)
        source = _WatchSource(caller, callback, iteration)
        try:
            return source, source.open(options, notifier(source))
        except Unavailable as error:
            if not may_wait or isinstance(error, PermanentError) or not caller.serving.calls_outlast_outage():
                raise
            reads.read(caller, attrgetter("revision"), None, linearizable=True)  # waits for the group


def open_watch(caller: Caller, options: WatchOptions, notify: Callable[[Watch], None] | None) -> Watch:
    """Open a watch that the caller polls with `Watch.take`.

    notify: called on any thread when events are available, and not again until all are taken. It must not block.
    """
    return _open(caller, options, None, lambda source: notify)[1]


def watch_keys(
    caller: Caller,
    options: WatchOptions,
    callback: Callable[[Event], object] | None,
    on_end: Callable[[CoordError | None], object] | None = None,
) -> Watch:
    """Implement `ConfigMap.watch`."""
    prefix = options.prefix
    gate = CallbackGate()
    if callback is not None:
        check_sync(callback, "watch(callback=...)")
        callback = gate.guard(callback)
    if on_end is not None:
        check_sync(on_end, "watch(on_end=...)")
        if prefix:
            commands.check_key(prefix)  # a client never subscribes to an invalid prefix, so on_end would never run
    source: _WatchSource | _RetryingSource
    if options.retry:
        check_retry(callback, options)
        assert callback is not None
        source = _RetryingSource(caller, callback)
        watch = source.open(options)
    else:
        source, watch = _open(caller, options, callback, lambda new: None if callback is None else new.deliver_soon)
    if callback is not None:
        on_exit(watch, partial(gate.leave, caller))
    if on_end is not None:
        pending = [on_end]

        def report(error: CoordError | None) -> None:
            with suppress(IndexError):
                fn = pending.pop()
                finalizer.detach()  # it keeps the callbacks alive, and they may reference the watch
                source.run(lambda: check_ignored(fn(error), "watch(on_end=...)"))

        # A watch without a callback also ends when it is garbage-collected, for example after its `for` loop exits.
        finalizer = weakref.finalize(watch, report, None)
        finalizer.atexit = False
        watch.when_over(report)
    return watch
