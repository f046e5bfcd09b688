"""When a member lowers the GIL switch interval, so that CPU-bound application threads do not delay it."""

import math
import os
import sys
import threading
from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace

import pytest

import coord
from coord._client import loop as loops
from coord._client.counters import Counters
from coord._client.loop import Loop
from coord._client.remote.engine import Remote
from coord._member.replica import Replica
from coord._platform import gil
from coord._platform.gil import FEW_WAITERS

USUAL = 0.005


@pytest.fixture
def lowered_by(monkeypatch):
    """The loops that have lowered the switch interval. Other threads may lower it too, so its value proves nothing."""
    now = set()
    monkeypatch.setattr(loops, "lower_switch_interval", now.add)
    monkeypatch.setattr(loops, "restore_switch_interval", now.discard)
    return now


def test_a_caller_lowers_the_switch_interval_before_it_wakes_the_loop(tmp_path, monkeypatch):
    done = []
    with coord.Node("a", data_dir=tmp_path, registry=None) as node:
        loop, lower_switch_interval, caller = (
            node._caller.running_loop(),
            loops.lower_switch_interval,
            threading.current_thread(),
        )
        wake = loop.transport.wake

        def note(what, act, *arguments):
            if threading.current_thread() is caller:
                done.append(what)
            act(*arguments)

        monkeypatch.setattr(loops, "lower_switch_interval", lambda who: note("lower", lower_switch_interval, who))
        monkeypatch.setattr(loop.transport, "wake", lambda: note("wake", wake))
        node.config["x"] = 1
        assert done == ["lower", "wake"]


class LoopStub:
    """The attributes that one iteration of `Loop` needs."""

    def __init__(self, lowered_by, in_flight):
        self._many, self._flooded, self._due, self._next_beat, self.beat = False, False, math.inf, math.inf, 1.0
        self._fork_guard, self._iterations_started = SimpleNamespace(lock=nullcontext()), 0
        self._engine = SimpleNamespace(in_flight=in_flight, idle_until=None, counters=SimpleNamespace(busy=0.0))
        self.at_work, self.asleep, self._lowered_by = [], [], lowered_by

    def _work(self):
        self.at_work.append(self in self._lowered_by)
        return math.inf

    def _record_lag(self, lag):
        pass


@pytest.mark.parametrize(
    ("in_flight", "at_work", "asleep"),
    [(0, True, False), (1, True, True), (FEW_WAITERS, True, True), (FEW_WAITERS + 1, False, False)],
)
def test_the_interval_is_low_during_work_and_with_few_requests_in_flight(lowered_by, in_flight, at_work, asleep):
    loop = LoopStub(lowered_by, in_flight)
    for _ in range(2):
        Loop._iterate(loop)
        loop.asleep.append(loop in lowered_by)
    assert (loop.at_work[-1], loop.asleep) == (at_work, [asleep] * 2)


@pytest.mark.parametrize(
    ("works", "sleeps", "cause"), [(2.0, 0.0, "the last iteration took 2.00 s"), (0.0, 2.0, "the application")]
)
def test_the_lag_warning_names_the_likely_cause(lowered_by, monkeypatch, works, sleeps, cause):
    now, said, loop = [0.0], [], LoopStub(lowered_by, 0)

    def work():
        now[0] += works
        return math.inf

    # Other loops may run in this process: they keep the real clock, and their warnings are ignored.
    here, clock = threading.current_thread(), loops.clock
    monkeypatch.setattr(loops, "clock", lambda: now[0] if threading.current_thread() is here else clock())
    loop.name, loop.engine, loop._work = "stand", SimpleNamespace(counters=Counters()), work
    loop.engine.options = SimpleNamespace(lease=0.9)
    loop._record_lag = partial(Loop._record_lag, loop)
    monkeypatch.setattr(loops, "_log", SimpleNamespace(warning=lambda text, *values: said.append(text % values)))
    Loop._iterate(loop)
    now[0] += sleeps
    Loop._iterate(loop)
    (line,) = [line for line in said if line.startswith("stand: ")]
    assert line.startswith(
        f"stand: the background thread woke 1.00 s late, which can cost locks. Likely cause: {cause}"
    )
    assert line.endswith("or the process was paused.")


def test_requests_in_flight_are_counted():
    core = SimpleNamespace(leader="b", commit=3, log=SimpleNamespace(last_index=5))
    member = SimpleNamespace(core=core, unanswered=1, registers=SimpleNamespace(paxos=None))
    client = SimpleNamespace(connection=SimpleNamespace(address="ipc://b"), unanswered=1, queries=[2, 3])
    assert (Replica.in_flight.fget(member), Remote.in_flight.fget(client)) == (2, 3)
    core.leader = client.connection.address = None
    assert (Replica.in_flight.fget(member), Remote.in_flight.fget(client)) == (0, 0)
    member.registers.paxos = SimpleNamespace(proposer=SimpleNamespace(active={"a register": None}))
    assert Replica.in_flight.fget(member) == 2, "registers need no leader"


def test_a_call_after_the_stop_does_not_lower_the_interval(tmp_path):
    node = coord.Node("a", data_dir=tmp_path, registry=None).start()
    loop = node._caller.running_loop()
    node.stop()
    done = threading.Event()
    loop.post(done.set)
    assert done.is_set()
    assert loop not in gil._waiters


def test_a_forked_child_restores_the_switch_interval(tmp_path):
    with coord.Node("a", data_dir=tmp_path, registry=None):
        gil.lower_switch_interval(tmp_path)
        try:
            child = os.fork()
            if child == 0:
                os._exit(0 if sys.getswitchinterval() == USUAL else 1)
        finally:
            gil.restore_switch_interval(tmp_path)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0


def test_a_forked_child_that_posts_to_the_loop_of_its_parent_keeps_the_switch_interval(tmp_path):
    """A finalizer in the child can post to the parent's loop."""
    with coord.Node("a", data_dir=tmp_path, registry=None) as node:
        loop = node._caller.running_loop()
        child = os.fork()
        if child == 0:
            try:
                loop.post(lambda: None)
            finally:
                os._exit(0 if sys.getswitchinterval() == USUAL else 1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
