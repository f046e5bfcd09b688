"""Ctrl-C at every line of acquiring and releasing leaves no hold and no request behind."""

import itertools
import linecache
import sys
from functools import partial

import pytest

from coord._features.locks import delays, hold_state, nesting, timeouts
from coord._features.locks import hold as hold_module
from coord._features.locks import lock as lock_module
from real.conformance.holds import idle, take
from support.waiting import MAX_WAIT, until

# These tests are slow, and all clients run the same lines. Tasks are cancelled instead: see tests/real/aio.
pytestmark = [pytest.mark.only_on("single", "process", "connect", "etcd", "postgres"), pytest.mark.not_on("aio")]

_FILES = {
    lock_module.__file__,
    hold_module.__file__,
    hold_state.__file__,
    delays.__file__,
    nesting.__file__,
    timeouts.__file__,
}


def _can_be_interrupted(frame):
    """Exclude the start and end of a `with` of a bare mutex, where the interpreter handles no signal."""
    return not linecache.getline(frame.f_code.co_filename, frame.f_lineno).strip().startswith("with self._mutex")


def _interrupt_at(line, lines, frame, event, argument):
    if frame.f_code.co_filename not in _FILES:
        return None
    if event == "line" and _can_be_interrupted(frame) and next(lines) == line:
        sys.settrace(None)
        raise KeyboardInterrupt
    return partial(_interrupt_at, line, lines)


def interrupted(action):
    """Interrupt `action` before each of its lines in turn, and yield the line's number after each interrupt."""
    before = sys.gettrace()
    for line in range(1, 500):
        sys.settrace(partial(_interrupt_at, line, itertools.count(1)))
        try:
            action()
        except KeyboardInterrupt:
            pass
        else:
            assert line > 12, "too few lines of the action were interrupted"
            return
        finally:
            sys.settrace(before)
        yield line
    raise AssertionError("the action never completes")


def test_an_interrupted_acquire(here, prefix):
    lock = here.lock(prefix)
    for line in interrupted(lambda: lock.acquire(timeout=MAX_WAIT)):
        until(lambda: idle(here, prefix), f"nothing left, after line {line}")
    lock.release()


def test_an_interrupted_wait(here, prefix):
    lock = here.lock(prefix)
    with take(here, prefix):
        for line in interrupted(lambda: lock.acquire(timeout=0.001)):
            until(lambda: not lock.describe().waiting, f"an empty queue, after line {line}")
            assert len(lock.describe().holders) == 1
    until(lambda: idle(here, prefix))


def test_an_interrupted_block(here, prefix):
    lock = here.lock(prefix)

    def action():
        with lock:
            pass

    for line in interrupted(action):
        until(lambda: idle(here, prefix), f"nothing left, after line {line}")


def test_an_interrupted_release(here, prefix):
    lock, has_begun = here.lock(prefix), False
    holds = [lock.acquire(timeout=MAX_WAIT)]
    for line in interrupted(lambda: holds[-1].release()):
        if holds[-1].held():
            assert not has_begun, f"it is held after line {line}, although an earlier line released it"
            holds[-1].release()
        else:
            has_begun = True
        until(lambda: idle(here, prefix), f"the lock to be free, after line {line}")
        holds.append(lock.acquire(timeout=MAX_WAIT))
