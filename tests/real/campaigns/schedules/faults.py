"""Faults of the worker that usually runs a schedule. Each function returns once the schedule has recovered."""

import os
import signal
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from coord import Options
from real.campaigns.schedules.journal import EXPIRED, FAULT, KILLED, RECOVERED
from real.jobs.schedules.driver import Event, ScheduleDriver
from support.waiting import until

#: Periods to wait for another worker. If a fault happens to hit a run, the job is blocked, so the fault is retried.
_PERIODS_MAX = 5


def runs_after(driver: ScheduleDriver, moment: float, kind: str = "end") -> list[Event]:
    return [event for event in driver.events(kind) if event.due > moment]


def preferred(driver: ScheduleDriver) -> int:
    """Wait until one worker has completed two runs in a row, and return its pid early in the following period."""
    since = time.time()

    def find() -> int | None:
        pids = [end.pid for end in runs_after(driver, since)[-2:]]
        return pids[1] if len(pids) == 2 and pids[0] == pids[1] else None

    pid: int = until(find, "two runs in one worker")
    time.sleep(driver.period / 4)  # This makes it unlikely, but not impossible, that the worker still holds the lock.
    return pid


@contextmanager
def fault(driver: ScheduleDriver, pid: int) -> Iterator[float]:
    """Record the time from the start of a fault to the first run after its end. Yields the start time."""
    yield driver.record(FAULT, pid).time
    ended = time.time()
    until(lambda: runs_after(driver, ended), "a run after the fault")
    driver.record(RECOVERED, pid)


@contextmanager
def _stopped(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@contextmanager
def _blocked(driver: ScheduleDriver, pid: int) -> Iterator[None]:
    driver.block_event_loop(pid)
    try:
        yield
    finally:
        driver.unblock_event_loop()


def _stall(driver: ScheduleDriver, stalled: Callable[[int], object], runs: int, expires: bool = False) -> list[Event]:
    """Stall the preferred worker until others have completed `runs` runs. Return the starts of those runs."""

    def attempt() -> list[Event]:
        pid = preferred(driver)
        with fault(driver, pid), stalled(pid):
            stalled_at = time.time()
            if expires:
                driver.record(EXPIRED, pid)
            with suppress(AssertionError):
                seconds = (runs + _PERIODS_MAX) * driver.period
                until(lambda: len(runs_after(driver, stalled_at)) >= runs, seconds=seconds)
            ends = {(end.due, end.pid) for end in runs_after(driver, stalled_at)}
            return [start for start in runs_after(driver, stalled_at, "start") if (start.due, start.pid) in ends]

    return until(attempt, "another worker to take over")


def freeze(driver: ScheduleDriver, runs: int = 1) -> list[Event]:
    """Send SIGSTOP between two runs."""
    return _stall(driver, _stopped, runs)


def freeze_beyond_session(driver: ScheduleDriver) -> list[Event]:
    """Send SIGSTOP between two runs, and let the worker continue after the default session TTL."""
    return _stall(driver, _stopped, round(Options().session_ttl / driver.period) + 2, expires=True)


def freeze_all(driver: ScheduleDriver, pids: Collection[int]) -> list[Event]:
    """Send SIGSTOP to these workers between two runs, whichever worker is preferred."""

    @contextmanager
    def stopped(_: int) -> Iterator[None]:
        with ExitStack() as stack:
            for pid in pids:
                stack.enter_context(_stopped(pid))
            yield

    return _stall(driver, stopped, 1)


def block(driver: ScheduleDriver, runs: int = 1) -> list[Event]:
    """Block the event loop between two runs. The worker's threads, and therefore its session, continue."""
    return _stall(driver, partial(_blocked, driver), runs)


def _in_run(driver: ScheduleDriver, seconds: float) -> Event:
    earlier = len(driver.events("prolonged"))
    driver.prolong_next_run(seconds)
    return until(lambda: driver.events("prolonged")[earlier:], "a long run")[0]


def freeze_in_run(driver: ScheduleDriver) -> list[Event]:
    """Send SIGSTOP during a run, for longer than a period. The worker keeps the lock, so the others must wait."""
    pid = _in_run(driver, driver.period / 2).pid
    with fault(driver, pid) as began, _stopped(pid):
        time.sleep(1.75 * driver.period)
    return runs_after(driver, began, "start")[:1]


def _is_stopped(pid: int) -> bool:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"


def _kill(driver: ScheduleDriver, pid: int) -> list[Event]:
    with fault(driver, pid) as began:
        # While the worker is stopped, it can neither add to the journal nor lose its lock to another worker.
        os.kill(pid, signal.SIGSTOP)
        until(lambda: _is_stopped(pid), "the worker to stop")
        driver.record(KILLED, pid)
        os.kill(pid, signal.SIGKILL)
    return runs_after(driver, began, "start")[:1]


def kill(driver: ScheduleDriver) -> list[Event]:
    return _kill(driver, preferred(driver))


def kill_in_run(driver: ScheduleDriver) -> list[Event]:
    return _kill(driver, _in_run(driver, 3600).pid)


def terminate_in_run(driver: ScheduleDriver) -> list[Event]:
    """Send SIGTERM during a run, which must finish. The server replaces the worker."""
    pid = _in_run(driver, driver.period / 2).pid
    with fault(driver, pid) as began:
        os.kill(pid, signal.SIGTERM)
    return runs_after(driver, began, "start")[:1]


def reload(driver: ScheduleDriver) -> list[Event]:
    """Make gunicorn replace all workers on the preferred worker's machine."""
    pid = preferred(driver)
    with fault(driver, pid) as began:
        os.kill(os.getpgid(pid), signal.SIGHUP)
        until(lambda: not os.path.exists(f"/proc/{pid}"), "the old worker to exit")
    return runs_after(driver, began, "start")
