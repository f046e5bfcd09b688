"""The times of a stop, in seconds. Deployments have tuned their own timeouts to them.

The procedure runs on a clock that only its waits advance, and closing takes all the time that it gets.
"""

import math
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest

from coord._client.stop_state import StopPhase, StopState
from coord._features.calls.caller import Jobs
from coord._features.locks import closing, open_work
from coord._features.stopping import procedure, reports
from coord._process import exit_threads, stop_limits

NEVER = math.inf


class Clock:
    now = 0.0

    def __call__(self):
        return self.now

    def wait(self, end, deadline):
        """Wait until `end` or `deadline`, and return whether `end` has come."""
        self.now = max(self.now, min(end, deadline))
        return self.now >= end


class Work:
    """Background work that ends at the given time."""

    def __init__(self, clock, end):
        self._clock, self._end = clock, end

    def begin_close(self, phase):
        return False

    def wait_stopped(self, phase, started_at, deadline):
        return self._clock.wait(self._end, deadline)


class Backend(procedure.Stoppable):
    """A coordinator whose work and whose open block end at the given times."""

    #: When closing ended, and whether it ended the session.
    closed = None

    def __init__(self, clock, *, work=0, block=0, is_elastic=False):
        self._clock = clock
        self.is_elastic = is_elastic
        loop = SimpleNamespace(clock=clock, stop_state=StopState())
        self._caller = SimpleNamespace(
            has_started=True,
            loop=loop,
            running_loop=lambda: loop,
            lifecycle=SimpleNamespace(stop=self.end_lifetime),
            jobs=Jobs(),
            _lifetime_values={},
            _lasting_values={},
            background_work=lambda: [Work(clock, work)],
            block=block,
        )

    def begin_lifetime(self, timeout):
        pass

    def _close(self, deadline, *, end_session):
        self._clock.wait(NEVER, deadline)
        self.closed = (self._clock(), end_session)


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(procedure, "clock", clock)
    monkeypatch.setattr(procedure, "exit_started_at", {})
    monkeypatch.setattr(exit_threads, "_first_step_at", {})
    monkeypatch.setattr(closing, "await_blocks", lambda caller, end: set() if clock.wait(caller.block, end) else {"l"})
    monkeypatch.setattr(open_work, "exempt_enclosing", lambda caller: None)
    for name in ("await_calls", "signal_blocks"):
        monkeypatch.setattr(closing, name, lambda *arguments: None)
    monkeypatch.setattr(reports, "warn_about_blocks", lambda *arguments: None)
    return clock


def exit_process(*backends):
    procedure.advance_for_exit(backends, StopPhase.DRAINING)
    procedure.advance_for_exit(backends, StopPhase.FINISHING)
    procedure.stop_for_exit(lambda: backends)
    return [backend.closed for backend in backends]


@pytest.mark.parametrize(
    ("timeout", "coordinator", "closed"),
    [
        (None, {}, (5, True)),
        (None, {"work": 8, "block": 12}, (17, True)),
        (None, {"work": NEVER}, (25, False)),
        (None, {"work": 8, "block": NEVER}, (25, False)),
        (None, {"work": 8, "is_elastic": True}, (20, True)),
        (None, {"work": 19, "is_elastic": True}, (24, True)),
        (60, {"work": 30}, (60, True)),
        (10, {"work": NEVER, "block": NEVER}, (11, False)),
        (0.5, {"block": NEVER}, (1, False)),
        (0, {"work": NEVER}, (0, False)),
    ],
)
def test_a_stop(clock, timeout, coordinator, closed):
    backend = Backend(clock, **coordinator)
    backend.stop(timeout)
    assert backend.closed == closed


@pytest.mark.parametrize(
    ("coordinator", "closed"),
    [
        ({"work": 8, "block": NEVER}, (25, False)),
        ({"work": NEVER}, (25, False)),
        ({"work": NEVER, "block": NEVER}, (27, False)),
    ],
)
def test_a_stop_after_a_plugin(clock, coordinator, closed):
    backend = Backend(clock, **coordinator)
    procedure.advance([backend._caller], StopPhase.FINISHING, 20)
    backend.stop()
    assert backend.closed == closed


@pytest.mark.parametrize(
    ("coordinator", "closed"),
    [
        ({}, (5, True)),
        ({"work": 5, "block": NEVER}, (25, False)),
        ({"work": 21}, (26, True)),
        ({"work": NEVER}, (27, False)),
        ({"work": NEVER, "block": NEVER}, (29, False)),
        ({"work": 8, "is_elastic": True}, (20, True)),
    ],
)
def test_an_exit(clock, coordinator, closed):
    assert exit_process(Backend(clock, **coordinator)) == [closed]


def test_the_coordinators_of_an_exit_share_both_deadlines(clock):
    stuck = [Backend(clock, work=NEVER, block=NEVER) for _ in range(3)]
    assert exit_process(*stuck, Backend(clock)) == [(29, False)] * 3 + [(29, True)]


@pytest.mark.parametrize(("earlier_work", "wait"), [(0, (0, 5)), (12, (12, 16))])
def test_the_wait_for_calls_overlaps_the_work_of_the_next_coordinator(clock, monkeypatch, earlier_work, wait):
    backends = [Backend(clock, work=earlier_work), calling := Backend(clock), Backend(clock, work=17)]
    waits = []

    def await_calls(caller, deadline):
        if caller is calling._caller:
            started = clock()
            clock.wait(started + 5, deadline)  # the time for a `leader_only` call starts with the first wait for it
            waits.append((started, clock()))

    monkeypatch.setattr(closing, "await_calls", await_calls)
    procedure.advance([backend._caller for backend in backends], StopPhase.CLOSING)
    assert (waits, clock()) == ([wait], 17)


def test_an_elastic_group_and_another_group_share_the_time_for_closing(clock):
    assert exit_process(Backend(clock, is_elastic=True), Backend(clock, work=20)) == [(25, True), (22.5, True)]


def test_a_coordinator_that_starts_during_an_exit_is_stopped_too(clock):
    first, late = Backend(clock, work=3), Backend(clock)
    procedure.stop_for_exit(lambda: [first, late] if clock() else [first])
    assert late.closed == (8, True)


def test_overlapping_stops_warn_only_once_about_a_block(clock, monkeypatch):
    backend, warnings = Backend(clock), []
    handlers = [lambda: backend.stop(0)]

    def await_blocks(caller, deadline):
        if handlers:
            handlers.pop()()  # like a signal handler, or another thread
        return {"l"}

    monkeypatch.setattr(closing, "await_blocks", await_blocks)
    monkeypatch.setattr(reports, "warn_about_blocks", lambda caller, running: warnings.append(running))
    backend.stop()
    assert warnings == [{"l"}]
    assert backend.closed == (5, False)


def test_the_fixed_limits():
    assert (stop_limits.DAEMON_SECONDS, stop_limits.DUPLICATE_SECONDS, stop_limits.EXECUTOR_SECONDS) == (2, 1, 3)


def test_all_work_is_signalled_in_order_and_then_awaited_in_reverse_even_after_a_timeout(clock):
    backend, work = Backend(clock), Mock()
    work.first.wait_stopped.return_value, work.second.wait_stopped.return_value = True, False
    backend._caller.background_work = lambda: [work.first, work.second]
    assert not procedure.advance([backend._caller], StopPhase.FINISHING, 7)
    assert work.mock_calls == [
        call.first.begin_close(StopPhase.FINISHING),
        call.second.begin_close(StopPhase.FINISHING),
        call.second.wait_stopped(StopPhase.FINISHING, 0, 7),
        call.first.wait_stopped(StopPhase.FINISHING, 0, 7),
    ]
