"""Raises an exception from a real signal handler, as a task's time limit does."""

import signal
import sys

import pytest

_SIGNAL = signal.SIGBREAK if sys.platform == "win32" else signal.SIGUSR1


class SoftTimeLimit(Exception):
    """Like Celery's SoftTimeLimitExceeded."""


def run_handler(handler):
    before = signal.signal(_SIGNAL, handler)
    try:
        signal.raise_signal(_SIGNAL)
    finally:
        signal.signal(_SIGNAL, before)


def expire(error):
    def handler(number, frame):
        raise error

    run_handler(handler)


def assert_reaches_caller(call, function):
    """Run `call`, and check that it raises the TimeoutError of a handler that runs when `function` is first called.

    function: the name of a Python function, or the qualified name of a built-in.
    """
    error = TimeoutError("the task took too long")

    def profile(frame, event, argument):
        if function == (argument.__qualname__ if event == "c_call" else frame.f_code.co_name):
            del frame  # or this function would itself look like a signal handler
            expire(error)

    sys.setprofile(profile)
    try:
        with pytest.raises(TimeoutError) as raised:
            call()
    finally:
        sys.setprofile(None)
    assert raised.value is error
