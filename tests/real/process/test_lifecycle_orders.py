"""Every order of start, first use, failure, stop, fork and exit, against a backend that opens nothing."""

import os
import threading
from itertools import product

import pytest

import coord
from coord._backends.client import ClientBackend
from coord._coordinator.coordinator import set_backend
from coord._features.calls.caller import caller_of
from coord._process import startups
from support.waiting import MAX_WAIT, until

#: For each state and event: the error, if any, and the next state. "-" keeps the state. An "abort" is a start during
#: which a signal handler calls `stop`, and "reopen" is the first step of a plugin.
RESTARTABLE = """
            new            waiting        running  stopped        forked
start       running        running        -        running        Forked:-
failed      Storage:-      Storage:-      -        Storage:-      Forked:-
abort       Closed:stopped Closed:stopped -        Closed:-       Forked:-
use         Closed:-       running        -        Closed:-       Forked:-
failed_use  Closed:-       Storage:-      -        Closed:-       Forked:-
stop        stopped        stopped        stopped  -              -
exit        -              -              stopped  -              -
reopen      waiting        -              -        waiting        -
fork        -              -              {child}  -              -
"""
SINGLE_RUN = """
            new        running          stopped   forked
start       running    Configuration:-  Closed:-  Forked:-
failed      Storage:-  Configuration:-  Closed:-  Forked:-
abort       Closed:-   Configuration:-  Closed:-  Forked:-
use         Closed:-   -                Closed:-  Forked:-
stop        -          stopped          -         -
exit        -          stopped          -         -
"""


def parse(table):
    states, *rows = (line.split() for line in table.strip().splitlines())
    return {event: dict(zip(states, cells, strict=True)) for event, *cells in rows}


class FakeLoop:
    error = None

    @property
    def running(self):
        return self.error is None

    def check(self):
        if self.error is not None:
            raise self.error

    def disown(self, error):
        self.error = error


class FakeBackend(ClientBackend):
    def during_start(self):
        pass

    def begin_lifetime(self, timeout):
        assert self._caller.loop is None, "two runs overlap"
        self.during_start()
        startups.check()
        self._caller.loop = FakeLoop()
        self._caller.started()

    def end_lifetime(self, timeout):
        if self._caller.loop is not None:
            self._caller.loop.error = coord.ClosedError("stopped")


class Handle:
    """Has a method for each event."""

    def __init__(self, **restartable):
        self.here = coord.Client(["ipc://unused"], name="test")
        self.caller = caller_of(self.here)
        self.backend = FakeBackend(self.here, ["ipc://unused"], name="test")
        set_backend(self.here, self.backend)
        if restartable:
            self.caller.lifecycle.make_restartable(**restartable)
        self.start = self.here.start
        self.stop = self.here.stop
        #: The runs of which a registration has been notified.
        self.runs = []
        self.caller.at_each_start(self.runs.append)

    @property
    def is_running(self):
        return self.caller.loop is not None and self.caller.loop.running

    def use(self):
        self.caller.running_loop().check()

    def failed(self):
        self._disturb(self.start, self._fail)

    def failed_use(self):
        self._disturb(self.use, self._fail)

    def abort(self):
        self._disturb(self.start, self.stop)

    def exit(self):
        if self.is_running:  # a backend registers each run with the exit handler
            self.backend.stop(0.0)

    def reopen(self):
        self.caller.lifecycle.reopen()

    def fork(self):
        """Continue as the child. A real fork would take too long for thousands of orders."""
        self.caller.pid = -1
        self.caller._release_in_child()

    def _fail(self):
        raise coord.StorageError("injected")

    def _disturb(self, call, disturbance):
        self.backend.during_start = disturbance
        try:
            call()
        finally:
            del self.backend.during_start

    def error_of(self, event):
        try:
            getattr(self, event)()
        except coord.CoordError as error:
            return type(error).__name__.removesuffix("Error")
        return ""


def follow(handle, table, state, events):
    runs = len(handle.runs)
    for event in (*events, "use", "stop"):
        error, _, following = table[event][state].rpartition(":")
        state = state if following == "-" else following
        runs += following == "running"
        assert handle.error_of(event) == error, (events, event)
        assert handle.is_running == (state == "running"), (events, event)
        assert len(handle.runs) == runs, (events, event)


@pytest.mark.parametrize("length", [3, pytest.param(4, marks=pytest.mark.slow)])
@pytest.mark.parametrize("attach", [False, True])
@pytest.mark.parametrize("lazy", [False, True])
def test_every_order_of_a_restartable_handle(lazy, attach, length):
    table = parse(RESTARTABLE.format(child="waiting" if attach else "forked"))
    for events in product(table, repeat=length):
        follow(Handle(lazy=lazy, attach=attach), table, "waiting" if lazy else "new", events)


@pytest.mark.parametrize("state", ["new", "forked"])
def test_every_order_of_a_handle_with_one_run(state):
    table = parse(SINGLE_RUN)
    for events in product(table, repeat=3):
        handle = Handle()
        if state == "forked":
            handle.start()
            handle.fork()
        follow(handle, table, state, events)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("is_aborted", [False, True])
@pytest.mark.parametrize("kind", ["attach", "raise", "one run"])
def test_a_fork_while_another_thread_is_starting(kind, is_aborted):
    handle = Handle() if kind == "one run" else Handle(lazy=False, attach=kind == "attach")
    is_starting = threading.Event()
    has_forked = threading.Event()
    errors = []

    def pause():
        is_starting.set()
        has_forked.wait(MAX_WAIT)

    handle.backend.during_start = pause
    threading.Thread(target=lambda: errors.append(handle.error_of("start"))).start()
    assert is_starting.wait(MAX_WAIT)
    del handle.backend.during_start
    if is_aborted:
        handle.stop(0)
    expected = "Forked" if kind == "one run" else "Closed" if is_aborted else ""
    if not (pid := os.fork()):
        try:
            os._exit([handle.error_of(event) for event in ("use", "start", "use")] != [expected, "", ""])
        finally:
            os._exit(2)
    has_forked.set()
    assert os.waitpid(pid, 0)[1] == 0
    until(lambda: errors)
    assert errors == ["Closed" if is_aborted else ""]
    handle.stop()


def test_the_late_end_of_an_aborted_start_does_not_affect_the_next_start():
    handle = Handle()
    gates = []
    errors = []

    def pause():
        gates.append(gate := threading.Event())
        gate.wait(MAX_WAIT)

    def start(number):
        threading.Thread(target=lambda: errors.append(handle.error_of("start"))).start()
        until(lambda: len(gates) == number)

    handle.backend.during_start = pause
    start(1)
    handle.stop(0)
    start(2)
    gates[0].set()
    until(lambda: errors)
    handle.stop(0)
    gates[1].set()
    until(lambda: len(errors) == 2)
    assert errors == ["Closed", "Closed"]
