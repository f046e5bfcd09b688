"""Keeps a temporary error in a new worker from stopping the whole server.

A server stops all workers if one exits with its status for a failed boot, because it expects every new worker to fail
in the same way. After any other status, it replaces the worker.
"""

import sys
import time
from collections.abc import Callable
from typing import NoReturn

from coord._logs.logs import blocking_logger
from coord._platform.sleeping import sleep
from coord._process.exit_requests import members_of
from coord.errors import CoordError, PermanentError, TransactionAborted

#: Seconds for which the failed worker waits before it exits. Servers replace a worker without any delay.
_DELAY_SECONDS = 5.0
_POLL_SECONDS = 0.1


def is_temporary(error: BaseException) -> bool:
    """Return whether `error` is an error of coord's that a new worker may not get, or a group of only such errors."""
    if members := members_of(error):
        return all(map(is_temporary, members))
    if isinstance(error, TransactionAborted):
        return error.retryable
    return isinstance(error, CoordError) and not isinstance(error, PermanentError)


def end_worker(error: BaseException, is_wanted: Callable[[], bool] = lambda: True) -> NoReturn:
    """Log `error`, wait, and raise SystemExit with a status after which the server replaces this worker.

    is_wanted: returns False once the server has asked the worker to stop, which ends the wait.
    """
    blocking_logger("coord.host").error(
        "This worker could not start because of a temporary error (%s). It exits in %g s, and the server then "
        "replaces it. The other workers keep running.",
        type(error).__name__,
        _DELAY_SECONDS,
    )
    deadline = time.monotonic() + _DELAY_SECONDS
    while is_wanted() and time.monotonic() < deadline:
        sleep(_POLL_SECONDS)
    sys.exit(1)
