"""Continues a test in a forked child, and reports its outcome in the parent."""

import multiprocessing
import os
import signal
import sys
import threading
import traceback
import warnings
from collections.abc import Callable

import pytest

from real.conformance.deployment import Deployment
from support.waiting import MAX_WAIT

#: A test may wait for several things, each for `MAX_WAIT`.
_CHILD_SECONDS = 4 * MAX_WAIT


class _ChildEnded(BaseException):
    """Ends the test in the parent, after the child has run the rest of it."""


class Fork:
    """The fork of one test."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        #: In the child: the connection to the parent.
        self._parent = None
        self._failures: list[str] = []

    def run(self, test: Callable[[], object], stop: Callable[[], None]) -> None:
        """Run `test`, which calls `fork`. The child calls `stop` afterwards, and exits."""
        try:
            test()
        except _ChildEnded:
            if self._failures:
                raise pytest.fail.Exception("\n".join(self._failures), pytrace=False) from None
            return
        except BaseException:
            if self._parent is None:
                raise
            self._failures.append(f"In the forked child:\n{traceback.format_exc()}")
        assert self._parent is not None, "the test has the fixture `fork`, but did not call it"
        try:
            stop()
            self._parent.send(self._failures)
        except BaseException:
            traceback.print_exc()
        finally:
            sys.stderr.flush()
            os._exit(0)

    def fork(self, in_parent: Callable[[], object] | None = None) -> None:
        """Return in the child only. The parent calls `in_parent` before the child continues."""
        to_child, to_parent = multiprocessing.Pipe()
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)  # about forking a process with threads
            pid = os.fork()
        if pid == 0:
            to_child.close()
            self._parent = to_parent
            threading.excepthook = self._record_thread_error
            to_parent.recv()
            return
        to_parent.close()
        try:
            if in_parent is not None:
                in_parent()
            self._serve(to_child)
        finally:
            to_child.close()
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
        raise _ChildEnded

    def expire(self, session: int) -> None:
        """End `session`. The child asks the parent, where the members run."""
        if self._parent is None:
            self._deployment.expire(session)
        else:
            self._parent.send(session)
            self._parent.recv()

    def _serve(self, child) -> None:
        while True:
            child.send(None)
            assert child.poll(_CHILD_SECONDS), "the forked child hangs"
            message = child.recv()
            if isinstance(message, list):
                self._failures = message
                return
            self._deployment.expire(message)

    def _record_thread_error(self, raised) -> None:
        self._failures.append(
            "On a thread of the forked child:\n" + "".join(traceback.format_exception(raised.exc_value))
        )
