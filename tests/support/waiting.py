"""Waiting for other threads and processes, with deadlines that a busy machine does not reach."""

import threading
import time
from collections.abc import Callable
from typing import Any

#: Seconds after which a test gives up waiting for an event.
MAX_WAIT = 60.0
#: The same for a whole program, such as an example or a nested pytest run.
LONG_WAIT = 120.0

# Tests patch `time.sleep`, so the pause waits on an event that is never set.
_pause = threading.Event()


def until(condition: Callable[[], Any], what: str = "", seconds: float = MAX_WAIT, interval: float = 0.01) -> Any:
    """Poll `condition` until its result is true, and return that result. `what` describes it in the failure."""
    deadline = time.monotonic() + seconds
    while not (value := condition()):
        assert time.monotonic() < deadline, f"gave up waiting: {what}"
        _pause.wait(interval)
    return value
