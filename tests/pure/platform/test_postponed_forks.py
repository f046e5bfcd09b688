"""A step that never releases the guard of `forks.postponed` must not slow down all later steps."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from coord._platform import forks
from support.interruptions import at_line


@pytest.fixture
def in_other_thread(monkeypatch):
    monkeypatch.setattr(forks, "_innermost", forks._StepGuard())
    monkeypatch.setattr(forks, "_POSTPONING_SECONDS", 0.001)
    with ThreadPoolExecutor(1) as pool:
        yield lambda function: pool.submit(function).result()


def step():
    with suppress(InterruptedError), forks.postponed():
        pass


def interrupt():
    raise InterruptedError


def is_guard_free():
    lock = forks._innermost.lock
    if is_free := lock.acquire(blocking=False):
        lock.release()
    return is_free


def test_an_interrupted_step_delays_only_the_next_one(in_other_thread):
    for line in itertools.count():
        if not at_line(line, interrupt, step, forks.postponed.__wrapped__):
            break
        in_other_thread(step)
        assert in_other_thread(is_guard_free), line
    assert line > 3


def test_forks_wait_for_a_slow_step_until_it_ends(in_other_thread):
    lock = forks._innermost.lock
    with forks.postponed():
        in_other_thread(step)
        assert lock in [guard.lock for guard in forks._guarded.all()]
    assert lock not in [guard.lock for guard in forks._guarded.all()]


def test_a_fork_in_progress_keeps_its_guard(in_other_thread):
    forks.install_hooks()
    forks._before_fork()
    try:
        in_other_thread(step)
        assert not in_other_thread(is_guard_free)
    finally:
        forks._after_fork_in_parent()


def test_a_fork_takes_a_replaced_guard_after_the_ordinary_ones(in_other_thread):
    forks.install_hooks()
    replaced = forks._innermost
    ordinary = forks.ForkGuard()
    with forks.postponed():
        in_other_thread(step)
    forks._before_fork()
    order = forks._taken[threading.get_ident()]
    forks._after_fork_in_parent()
    assert order.index(ordinary.lock) < order.index(replaced.lock) < order.index(forks._innermost.lock)
