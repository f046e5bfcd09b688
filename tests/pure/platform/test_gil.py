"""The switch interval is lowered while a thread waits for coord, and restored when none does."""

import math
import sys
import threading

import pytest

from coord._concurrency.threads import Waiter
from coord._platform import gil
from coord._platform.gil import FEW_WAITERS, lower_switch_interval, restore_switch_interval

USUAL, SHORT = 0.005, gil._LOW_INTERVAL


@pytest.fixture(autouse=True)
def usual():
    assert sys.getswitchinterval() == USUAL
    yield
    gil.forget_all()
    sys.setswitchinterval(USUAL)


def test_the_switch_interval_is_short_while_any_thread_waits():
    lower_switch_interval("one")
    lower_switch_interval("other")
    lower_switch_interval("one")
    restore_switch_interval("one")
    assert sys.getswitchinterval() == SHORT
    restore_switch_interval("other")
    restore_switch_interval("other")
    assert sys.getswitchinterval() == USUAL


def test_the_switch_interval_is_not_lowered_for_many_waiters():
    for number in range(FEW_WAITERS + 1):
        lower_switch_interval(number)
    assert sys.getswitchinterval() == USUAL
    restore_switch_interval(0)
    assert sys.getswitchinterval() == SHORT


@pytest.mark.parametrize("chosen", [0.01, 0.001, 0.0005, 0.0001])
def test_the_applications_own_switch_interval_is_kept(chosen):
    sys.setswitchinterval(chosen)
    lower_switch_interval("one")
    assert sys.getswitchinterval() == pytest.approx(chosen)
    restore_switch_interval("one")
    assert sys.getswitchinterval() == pytest.approx(chosen)


@pytest.mark.parametrize("chosen", [0.02, 0.0005])
def test_an_interval_set_by_the_application_during_a_wait_is_kept(chosen):
    lower_switch_interval("one")
    sys.setswitchinterval(chosen)
    restore_switch_interval("one")
    assert sys.getswitchinterval() == pytest.approx(chosen)


def test_the_short_interval_is_restored_after_the_application_saved_it_and_set_it_again():
    lower_switch_interval("one")
    saved = sys.getswitchinterval()
    sys.setswitchinterval(1.0)
    restore_switch_interval("one")
    sys.setswitchinterval(saved)
    assert saved < USUAL / 5
    lower_switch_interval("one")
    restore_switch_interval("one")
    assert sys.getswitchinterval() == USUAL


class Asleep:
    """A fake for the lock on which a caller sleeps. It records each timeout and the switch interval."""

    def __init__(self):
        self.slept = []

    def acquire(self, timeout):
        self.slept.append((timeout, sys.getswitchinterval()))
        return False


def test_the_interval_is_low_only_during_the_start_of_a_wait(monkeypatch):
    monkeypatch.setattr("coord._concurrency.threads.SIGNAL_CHECK_SECONDS", 60.0)
    waiter = Waiter()
    waiter._lock = lock = Asleep()
    assert waiter.wait(60.0) is False
    (near, interval), (longer, later) = lock.slept
    assert (interval, later, near + longer) == (SHORT, USUAL, 60.0)
    assert waiter.wait(-1.0) is False
    assert lock.slept[2:] == [(0.0, SHORT)]
    assert sys.getswitchinterval() == USUAL


def test_concurrent_threads_leave_the_switch_interval_unchanged():
    def come_and_go(who):
        for _ in range(3000):
            lower_switch_interval(who)
            restore_switch_interval(who)

    threads = [threading.Thread(target=come_and_go, args=(number,)) for number in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sys.getswitchinterval() == USUAL


class Machine:
    """A fake `time` module for a process with a thread that takes the GIL once it has been free for `delay`."""

    def __init__(self, share, delay):
        self.now, self.share, self.delay = 0.0, share, delay

    def perf_counter(self):
        return self.now

    def process_time(self):
        return self.now * self.share

    def sleep(self, seconds):
        self.now += seconds + (0.005 if seconds > self.delay else 0.0001)


@pytest.mark.parametrize(
    ("share", "delay", "found"),
    [(1.0, 0.0, True), (0.6, 0.003, True), (1.0, math.inf, False), (0.05, 0.0, False)],
    ids=["it computes", "it waits for a processor first", "it computes in C", "only the machine is busy"],
)
def test_a_cpu_bound_thread_is_detected(monkeypatch, share, delay, found):
    machine = Machine(share, delay)
    monkeypatch.setattr(gil, "time", machine)
    monkeypatch.setattr(gil, "sleep", machine.sleep)
    rivals = gil.ContentionDetector()
    machine.now += 2.0
    assert rivals.is_contended() == found
