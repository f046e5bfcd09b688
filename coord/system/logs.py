"""Logging for threads that must not wait: they go on at once, and another thread hands their messages to `logging`.

A handler may block for as long as it likes: on a full pipe, a slow disk, a socket. Raft's thread must not (etcd's reads
once all hung on a blocked stderr). The thread that writes lives only while there is something to write.
What must not live here: handlers, levels, formats: they are the host's.
"""

from __future__ import annotations

import _thread
import logging
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from coord.system.forks import Guard
from coord.system.texts import printable, printable_lines

#: Messages that may wait; later ones are dropped, and counted.
WAITING_MAX = 1000
#: One message is written at most REPEATS_MAX times in REPEAT_SECONDS.
REPEATS_MAX = 5
REPEAT_SECONDS = 60.0
#: Messages remembered to find repeats; when there are more, all are forgotten and may be repeated.
_REMEMBERED_MAX = 1000
_DROPPED = "%d messages were dropped: a log handler was too slow"


class Log:
    """As `logging.getLogger(name)`, without waiting. Give it values that do not change: they are formatted later.

    `fields` become attributes of the record, for handlers that write more than the message. `node` is added when the
    message begins with the node's name. A message that keeps coming, the same apart from floats, is left out for a
    while, and the next one says how many were. Control characters are escaped, so a name cannot forge a log line.
    """

    def __init__(self, name: str) -> None:
        self._logger = blocking_logger(name)

    def info(self, message: str, *args: object, **fields: object) -> None:
        self._say(logging.INFO, message, args, fields)

    def warning(self, message: str, *args: object, **fields: object) -> None:
        self._say(logging.WARNING, message, args, fields)

    def error(self, message: str, *args: object, **fields: object) -> None:
        self._say(logging.ERROR, message, args, fields)

    def exception(self, message: str, *args: object, **fields: object) -> None:
        """An error, with the exception that is being handled."""
        self._say(logging.ERROR, message, args, fields, with_exception=True)

    def _say(
        self,
        level: int,
        message: str,
        args: tuple[object, ...],
        fields: dict[str, object],
        *,
        with_exception: bool = False,
    ) -> None:
        logger = self._logger
        if not logger.isEnabledFor(level):
            return
        caller = sys._getframe(2)
        raised = sys.exc_info() if with_exception else None
        place = (caller.f_code.co_filename, caller.f_lineno)
        if args and message.startswith("%s: "):
            fields.setdefault("node", args[0])
        record = logger.makeRecord(logger.name, level, *place, message, args, raised, caller.f_code.co_name, fields)
        _writer.take(logger, record)


def blocking_logger(name: str) -> logging.Logger:
    """Return the logger of that name for threads that may wait for a handler. It escapes control characters too."""
    logger = logging.getLogger(name)
    logger.addFilter(_escape)
    return logger


def clean_up(log: Log, *steps: Callable[[], object]) -> None:
    """Call all, one after the other. What one of them raises is logged, and keeps none of the others from its work."""
    for step in steps:
        try:
            step()
        except Exception:
            log.exception("cleaning up: this step failed, and the others go on")


class _Writer:
    """A thread that logs waits for nothing: not for a lock, nor for another thread to run. `Thread.start` does that,
    which takes seconds among many busy threads. So the count of dropped messages may be one short, at times."""

    def __init__(self) -> None:
        self._reset()

    def _reset(self) -> None:
        self._pid = os.getpid()
        #: Taken by the thread that starts the writing thread, and released by the writing thread when it ends.
        self._writing = threading.Lock()
        #: A handler holds its stream's lock while it writes. A child forked then would deadlock on that stream.
        self._handling = Guard()
        self._ident = 0
        self._waiting: deque[tuple[logging.Logger, logging.LogRecord]] = deque()
        self._dropped = 0
        #: By message: since when it is counted, and how often it came. Only the writing thread touches it.
        self._said: dict[tuple[str, str], tuple[float, int]] = {}

    def take(self, logger: logging.Logger, record: logging.LogRecord) -> None:
        if self._pid != os.getpid():
            # This is a forked child: the writing thread is not here, and its lock may be taken.
            self._reset()
        if len(self._waiting) < WAITING_MAX:
            self._waiting.append((logger, record))
        else:
            self._dropped += 1
        self._begin()

    def flush(self, timeout: float) -> None:
        deadline = time.monotonic() + timeout
        if self._pid != os.getpid() or self._ident == threading.get_ident():
            return
        while (left := deadline - time.monotonic()) > 0 and self._writing.acquire(timeout=left):
            self._writing.release()
            if not (self._waiting or self._dropped):
                return
            self._begin()

    def _begin(self) -> None:
        """Have the waiting messages written. A writing thread looks once more when it has released the lock."""
        if (self._waiting or self._dropped) and self._writing.acquire(blocking=False):
            try:
                _thread.start_new_thread(self._write, (self._writing,))
            except RuntimeError:
                # No thread can be started now; the next message tries again.
                self._writing.release()

    def _write(self, writing: threading.Lock) -> None:
        self._ident = threading.get_ident()
        try:
            while self._waiting or self._dropped:
                dropped, self._dropped = self._dropped, 0
                if dropped:
                    with self._handling.lock:
                        logging.getLogger("coord").warning(_DROPPED, dropped)
                if self._waiting:
                    logger, record = self._waiting.popleft()
                    if self._is_news(record):
                        with self._handling.lock:
                            logger.handle(record)
        finally:
            self._ident = 0
            writing.release()
            self._begin()

    def _is_news(self, record: logging.LogRecord) -> bool:
        key = _gist(record)
        since, times = self._said.get(key, (record.created, 0))
        if record.created - since >= REPEAT_SECONDS:
            if times > REPEATS_MAX:
                record.msg, record.args = f"{record.getMessage()} (left out {times - REPEATS_MAX} more like this)", ()
            since, times = record.created, 0
        if len(self._said) >= _REMEMBERED_MAX:
            self._said.clear()
        self._said[key] = (since, times + 1)
        return times < REPEATS_MAX


def _escape(record: logging.LogRecord) -> bool:
    """Escape control characters, and return True as a logging filter does. A record without any keeps its template, by
    which error trackers group records."""
    # If an argument cannot be formatted, the handler fails in the same way, and `logging` reports that.
    with suppress(Exception):
        if not (message := record.getMessage()).isprintable():
            record.msg, record.args = printable(message), ()
    if record.exc_info:
        trace = logging.Formatter().formatException(record.exc_info)
        if (escaped := printable_lines(trace)) != trace:
            record.exc_text = escaped
    return True


def _gist(record: logging.LogRecord) -> tuple[str, str]:
    """A key that is equal for messages that say the same."""
    args = record.args if isinstance(record.args, tuple) else ()
    raised = record.exc_info[1] if record.exc_info else None
    try:
        return str(record.msg) % tuple(0.0 if isinstance(arg, float) else arg for arg in args), repr(raised)
    except Exception:
        # One of the host's values cannot be formatted. `logging` has its own way to say so.
        return str(record.msg), ""


_writer = _Writer()


def flush(timeout: float) -> None:
    """Wait until everything said so far has reached the handlers, `timeout` seconds at most."""
    _writer.flush(timeout)
