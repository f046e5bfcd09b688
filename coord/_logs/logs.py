"""Non-blocking logging. The caller returns immediately, and a background thread passes the record to `logging`.

A log handler can block indefinitely on a full pipe, a slow disk or a socket, and the Raft thread must never block like
that. (A blocked stderr once hung all reads in etcd.) The writer thread exists only while there are records to write.
If the process cannot start that thread, the caller writes the records itself.
Handlers, levels and formats are left to the application, but a disabled logger still passes on warnings and errors.
"""

import _thread
import logging
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from contextvars import Context, copy_context
from types import TracebackType
from typing import Any

from coord._logs.tracebacks import application_traceback
from coord._platform import forks
from coord._platform.forks import ForkGuard
from coord._platform.frames import call_site
from coord._platform.interrupts import Mutex, acquire_into, ignoring, interrupt_in
from coord._platform.sleeping import sleep
from coord._text.strings import printable, printable_lines

#: Maximum number of queued messages. Further messages are dropped and counted.
WAITING_MAX = 1000
#: One message is written at most REPEATS_MAX times in REPEAT_SECONDS.
REPEATS_MAX = 5
REPEAT_SECONDS = 60.0
#: Maximum number of messages tracked for rate limiting. At the limit, the history is cleared.
_REMEMBERED_MAX = 1000
#: Seconds after which a busy writer thread counts as blocked, so that `catch_up` no longer waits for it.
_BLOCKED_SECONDS = 1.0
_DROPPED = "%d messages were dropped because a log handler was too slow."

#: By name. Unlike `logging.getLogger`, a lookup here takes no lock.
_loggers: dict[str, logging.Logger] = {}


_STACK_SUFFIX = "\n%s"


class _Stack(str):
    """An argument of a record that is already escaped, except for its line breaks."""


class Log:
    """A non-blocking version of `logging.getLogger(name)`. Pass immutable arguments, because they are formatted later.

    `fields` become attributes of the record, for structured logging. The `node` field is added if the message starts
    with the node's name. Repeated messages that differ only in float arguments are suppressed for a while, and the next
    one reports how many were suppressed. Control characters are escaped, so a name cannot forge a log line.
    The field `stack` is also appended to the message, and keeps its line breaks. Many JSON formatters would drop the
    standard attribute for stacks.
    """

    def __init__(self, name: str) -> None:
        self._logger = _named(name)

    def log(self, level: int, message: str, *args: object, **fields: object) -> None:
        self._emit(level, message, args, fields)

    def debug(self, message: str, *args: object, **fields: object) -> None:
        self._emit(logging.DEBUG, message, args, fields)

    def info(self, message: str, *args: object, **fields: object) -> None:
        self._emit(logging.INFO, message, args, fields)

    def warning(self, message: str, *args: object, **fields: object) -> None:
        self._emit(logging.WARNING, message, args, fields)

    def error(self, message: str, *args: object, **fields: object) -> None:
        self._emit(logging.ERROR, message, args, fields)

    def exception(self, message: str, *args: object, **fields: object) -> None:
        """Log an error with the traceback of the exception being handled."""
        self._emit(logging.ERROR, message, args, fields, sys.exc_info()[1])

    def failure(self, error: BaseException, message: str, *args: object) -> None:
        """Log an exception of the application's function, with a traceback that starts in that function.

        The handlers run in a copy of the current context, where error trackers keep their tags and breadcrumbs.
        """
        self._emit(logging.ERROR, message, args, {}, error, copy_context(), application_traceback(error))

    def _emit(
        self,
        level: int,
        message: str,
        args: tuple[object, ...],
        fields: dict[str, object],
        error: BaseException | None = None,
        context: Context | None = None,
        trace: TracebackType | None = None,
    ) -> None:
        logger = _enabled(self._logger)
        # The logger's own check may wait for the global lock of `logging`, which this thread must never do.
        if level < logger.getEffectiveLevel() or level <= logger.manager.disable:
            return
        file, line, function = call_site(2)
        raised = None if error is None else (type(error), error, trace or error.__traceback__)
        if args and message.startswith("%s: "):
            fields.setdefault("node", args[0])
        if stack := fields.pop("stack", ""):
            message += _STACK_SUFFIX
            args = (*args, _Stack(printable_lines(str(stack).rstrip())))
        record = logger.makeRecord(logger.name, level, file, line, message, args, raised, function, fields)
        if stack:
            vars(record).setdefault("stack", stack)  # the application's record factory may use that name
        _writer.take(logger, record, context)


def blocking_logger(name: str) -> logging.LoggerAdapter[logging.Logger]:
    """Return a logger that escapes control characters, for threads that can afford to block in a handler."""
    return _BlockingLogger(_named(name))


class _BlockingLogger(logging.LoggerAdapter[logging.Logger]):
    def log(self, level: int, msg: object, *args: object, stacklevel: int = 1, **keywords: Any) -> None:
        _enabled(self.logger).log(level, msg, *args, stacklevel=stacklevel + 1, **keywords)


def _enabled(logger: logging.Logger) -> logging.Logger:
    """Return `logger`, or if it is disabled, a substitute that passes warnings and errors to the same handlers.

    By default, `dictConfig` and `fileConfig` disable every existing logger, and Alembic calls the latter in each
    migration. That must not hide the failures of background work, which no caller sees. Levels and filters still apply.
    """
    if not logger.disabled:
        return logger
    substitute = logging.Logger(logger.name, max(logging.WARNING, logger.getEffectiveLevel()))
    substitute.parent, substitute.filters = logger, logger.filters
    return substitute


def _named(name: str) -> logging.Logger:
    logger = logging.getLogger(name)
    logger.addFilter(_escape)
    logger.addFilter(_avoid_closed_streams)
    _loggers[name] = logger
    return logger


def enable_all() -> None:
    """Undo `disable_existing_loggers` for coord's loggers."""
    for logger in list(_loggers.values()):
        logger.disabled = False


def clean_up(log: Log, *steps: Callable[[], object]) -> None:
    """Run all `steps` in order. If a step raises an exception, log it and continue with the remaining steps.

    A signal handler's exception is raised after the last step.
    """
    interrupt = None
    for step in steps:
        try:
            step()
        except Exception as error:
            interrupt = interrupt or interrupt_in(error)
            log.exception("A cleanup step failed. Continuing with the remaining steps.")
    if interrupt is not None:
        raise interrupt


class _Writer:
    """Writes queued records on a background thread.

    Below the thread limit, a thread that logs never waits for a lock or for another thread. This rules out
    `Thread.start`, which can block for seconds when many threads are busy. Without a lock, the count of dropped
    messages may occasionally be one too low.
    """

    def __init__(self) -> None:
        self._reset()

    def _reset(self) -> None:
        self._pid = os.getpid()
        #: Taken by the thread that starts the writing thread, and released by the writing thread when it ends.
        self._writing = threading.Lock()
        #: A handler holds its stream's lock while it writes. A child forked then would deadlock on that stream.
        self._handling = ForkGuard()
        self._ident = 0
        self._waiting: deque[tuple[logging.Logger, logging.LogRecord, Context | None]] = deque()
        #: When the writer thread was started, by the monotonic clock.
        self.busy_since = 0.0
        self._dropped = 0
        #: The start of each message's rate limit window, and its count. Only the writer thread uses this.
        self._repeats: dict[int, tuple[float, int]] = {}

    def take(self, logger: logging.Logger, record: logging.LogRecord, context: Context | None) -> None:
        if self._pid != os.getpid():
            # This is a forked child. The writer thread does not exist here, and its lock may be held.
            self._reset()
        if len(self._waiting) < WAITING_MAX:
            self._waiting.append((logger, record, context))
        else:
            self._dropped += 1
        self._begin()

    def flush(self, timeout: float) -> None:
        deadline = time.monotonic() + timeout
        if self._pid != os.getpid() or self._ident == threading.get_ident():
            return
        while (self._waiting or self._dropped or self._writing.locked()) and time.monotonic() < deadline:
            self._begin()
            # The lock may precede gevent's patches. Waiting for it would then block the writer's greenlet too.
            sleep(0.001)

    def _begin(self) -> None:
        """Start the writer thread if needed. A running writer checks the queue again after it releases the lock."""
        writing = self._writing
        while self._waiting or self._dropped:
            taken: list[Mutex] = []
            started: list[int] = []
            try:
                acquire_into(taken, writing, 0)
                if not taken:
                    return
                self.busy_since = time.monotonic()
                with ignoring(RuntimeError):
                    if forks.embedder is None or not forks.embedder.forks_without_hooks():
                        # As in `acquire_into`, no signal handler can run between the start and its record.
                        started.extend(map(_thread.start_new_thread, [self._run], [(writing,)], strict=True))
                        return
                # Without a thread, risk a slow handler. Otherwise even the reports of the thread limit would be lost.
                with ignoring(Exception):  # a failing handler must not stop the member
                    self._write()
            finally:
                if taken and not started:
                    writing.release()

    def _run(self, writing: Mutex) -> None:
        try:
            self._write()
        finally:
            writing.release()
            self._begin()

    def _write(self) -> None:
        try:
            self._ident = threading.get_ident()
            while self._waiting or self._dropped:
                dropped, self._dropped = self._dropped, 0
                if dropped:
                    with self._handling.lock:
                        _enabled(logging.getLogger("coord")).warning(_DROPPED, dropped)
                if self._waiting:
                    logger, record, context = self._waiting.popleft()
                    if self._should_write(record):
                        with self._handling.lock:
                            (Context() if context is None else context).run(_enabled(logger).handle, record)
        finally:
            self._ident = 0

    def _should_write(self, record: logging.LogRecord) -> bool:
        key = _repeat_key(record)
        since, times = self._repeats.get(key, (record.created, 0))
        if record.created - since >= REPEAT_SECONDS:
            if times > REPEATS_MAX:
                record.msg, record.args = (
                    f"{record.getMessage()} ({times - REPEATS_MAX} similar messages suppressed)",
                    (),
                )
            since, times = record.created, 0
        if len(self._repeats) >= _REMEMBERED_MAX:
            self._repeats.clear()
        self._repeats[key] = (since, times + 1)
        return times < REPEATS_MAX


def _escape(record: logging.LogRecord) -> bool:
    """Escape control characters in a log record. This is a logging filter that always returns True.

    A record without control characters keeps its message template, which error trackers use to group records.
    """
    # If an argument cannot be formatted, the handler fails in the same way, and `logging` reports that.
    with ignoring(Exception):
        message = record.getMessage()
        stack = next((one for one in record.args or () if isinstance(one, _Stack)), None)
        if stack is None:
            if not message.isprintable():
                record.msg, record.args = printable(message), ()
        elif not (head := message.replace(f"\n{stack}", "")).isprintable():
            record.msg = f"%s{_STACK_SUFFIX}"
            record.args = printable(head), stack
    if record.exc_info:
        trace = logging.Formatter().formatException(record.exc_info)
        if (escaped := printable_lines(trace)) != trace:
            record.exc_text = escaped
    return True


def _avoid_closed_streams(record: logging.LogRecord) -> bool:
    """Pass a record only to the handlers that can still write. A test runner closes its streams before coord stops."""
    handlers: list[logging.Handler] = []
    logger: logging.Logger | None = _loggers.get(record.name)
    while logger is not None:
        handlers += logger.handlers
        logger = logger.parent if logger.propagate else None
    if not handlers:
        return not _is_closed(logging.lastResort)
    if not any(map(_is_closed, handlers)):
        return True
    for handler in handlers:
        if record.levelno >= handler.level and not _is_closed(handler):
            handler.handle(record)
    return False


def _is_closed(handler: object) -> bool:
    return getattr(getattr(handler, "stream", None), "closed", False) is True


def _repeat_key(record: logging.LogRecord) -> int:
    """Return a hash that is equal for repeats of the same message. The text itself may contain megabytes of input."""
    args = record.args if isinstance(record.args, tuple) else ()
    raised = record.exc_info[1] if record.exc_info else None
    try:
        return hash((str(record.msg) % tuple(0.0 if isinstance(arg, float) else arg for arg in args), repr(raised)))
    except Exception:
        # One of the application's values cannot be formatted. `logging` reports that itself.
        return hash(str(record.msg))


_writer = _Writer()


def flush(timeout: float) -> None:
    """Wait up to `timeout` seconds for all queued messages to reach the handlers."""
    _writer.flush(timeout)


def catch_up() -> None:
    """Wait briefly for all queued messages to reach the handlers. Returns immediately if a handler is blocked."""
    _writer.flush(_writer.busy_since + _BLOCKED_SECONDS - time.monotonic())
