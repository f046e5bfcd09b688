"""The switch interval is lowered while a thread waits for coord, and restored when none does."""

import math
import sys
import threading

import pytest

from coord._platform import gil
from coord._platform.gil import FEW_WAITERS, lower_switch_interval, restore_switch_interval
from coord._platform.threads import Waiter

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


def test_many_would_only_be_in_each_others_way():
    for number in range(FEW_WAITERS + 1):
        lower_switch_interval(number)
    assert sys.getswitchinterval() == USUAL
    restore_switch_interval(0)
    assert sys.getswitchinterval() == SHORT


@pytest.mark.parametrize("chosen", [0.01, 0.001, 0.0005, 0.0001])
def test_what_the_host_has_chosen_stays(chosen):
    sys.setswitchinterval(chosen)
    lower_switch_interval("one")
    assert sys.getswitchinterval() == pytest.approx(chosen)
    restore_switch_interval("one")
    assert sys.getswitchinterval() == pytest.approx(chosen)


@pytest.mark.parametrize("chosen", [0.02, 0.0005])
def test_what_the_host_chooses_meanwhile_stays(chosen):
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
    """In place of the lock on which a caller sleeps."""

    def __init__(self):
        self.slept = []

    def acquire(self, timeout):
        self.slept.append((timeout, sys.getswitchinterval()))
        return False


def test_a_caller_hurries_while_an_answer_is_near(monkeypatch):
    monkeypatch.setattr("coord._platform.threads.SIGNAL_CHECK_SECONDS", 60.0)
    waiter = Waiter()
    waiter._lock = lock = Asleep()
    assert waiter.wait(60.0) is False
    (near, interval), (longer, later) = lock.slept
    assert (interval, later, near + longer) == (SHORT, USUAL, 60.0)
    assert waiter.wait(-1.0) is False
    assert lock.slept[2:] == [(0.0, SHORT)]
    assert sys.getswitchinterval() == USUAL


def test_threads_that_come_and_go_leave_it_as_it_was():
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
    """Stands in for `time`, in a process with a thread that takes the interpreter once that was free for `delay`."""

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
def test_a_computing_thread_is_found(monkeypatch, share, delay, found):
    machine = Machine(share, delay)
    monkeypatch.setattr(gil, "time", machine)
    rivals = gil.ContentionDetector()
    machine.now += 2.0
    assert rivals.is_contended() == found
