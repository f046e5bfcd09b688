"""Keeps a write to a closed connection from killing the application.

Python ignores SIGPIPE, but many programs restore its default action, which terminates the process. Pass `NO_SIGNAL` to
every send on a socket. Use `blocked` where a library does the sending.
"""

import signal
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager

NO_SIGNAL = int(getattr(socket, "MSG_NOSIGNAL", 0))


@contextmanager
def blocked() -> Iterator[None]:
    """Discard any SIGPIPE that the current thread causes inside the block. The write raises BrokenPipeError instead.

    Keep the block short, because threads and processes that it starts inherit the signal mask.
    """
    if sys.platform == "win32":  # there is no such signal
        yield
        return
    if signal.SIGPIPE in signal.pthread_sigmask(signal.SIG_BLOCK, ()):
        yield
        return
    try:
        signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGPIPE,))
        yield
    finally:
        if hasattr(signal, "sigtimedwait"):  # not on macOS, which sends SIGPIPE to the whole process
            signal.sigtimedwait((signal.SIGPIPE,), 0)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, (signal.SIGPIPE,))
