"""coord keeps working on an interpreter whose frames, bytecode or private names differ from CPython's."""

import asyncio
import contextlib
import inspect
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from operator import methodcaller
from types import ModuleType, SimpleNamespace
from unittest.mock import Mock

import pytest

import coord
from coord._features.locks import lock as locks
from coord._logs import logs
from coord._platform import interrupts, scopes, statements
from coord.aio.schedule import _catch_exit
from support.waiting import MAX_WAIT, until


@pytest.fixture
def here():
    with coord.Node(options=coord.Options(default_timeout=MAX_WAIT), registry=None) as node:
        yield node


class CompiledFrame:
    """A frame as Nuitka builds it on Python 3.10."""

    f_lasti = -1

    def __init__(self, frame):
        self._frame = frame
        self.f_code = SimpleNamespace(co_code=b"", co_name=frame.f_code.co_name, co_flags=frame.f_code.co_flags)

    def __getattr__(self, name):
        return getattr(self._frame, name)


def test_blocks_without_bytecode_release_their_own_holds(here, monkeypatch):
    frames = {}

    def calling_frame():
        frame = sys._getframe(2)
        return frames.setdefault(frame, CompiledFrame(frame))

    def generate():
        with lock as hold:
            yield hold

    monkeypatch.setattr(statements, "calling_frame", calling_frame)
    monkeypatch.setattr(locks, "calling_frame", calling_frame)
    lock = here.lock("x", permits=2)
    generator = generate()
    with ThreadPoolExecutor(1) as pool:
        other = pool.submit(next, generator).result()
    with lock as own:
        next(generator, None)
        assert own.held() and not other.held()
    assert not own.held()


def test_blocks_without_frames_release_their_own_holds(here):
    """Two methods of one object call a function that has no frame, like Cython's."""
    lock = here.lock("x", permits=2)
    entered = threading.Event()
    finish = threading.Event()

    def compiled(*body):
        return map(methodcaller("__call__"), [lock.__enter__, *body, partial(lock.__exit__, None, None, None)])

    class Service:
        def slow(self):
            return list(compiled(entered.set, partial(finish.wait, MAX_WAIT)))

        def quick(self):
            return list(compiled())

    service = Service()
    with ThreadPoolExecutor(1) as pool:
        slow = pool.submit(service.slow)
        try:
            assert entered.wait(MAX_WAIT)
            assert not service.quick()[0].held()
        finally:
            finish.set()
        assert not slow.result()[0].held()


def test_an_exit_stack_without_its_private_queue(here, monkeypatch):
    renamed = ModuleType("contextlib")
    exec(inspect.getsource(contextlib).replace("_exit_callbacks", "_renamed"), vars(renamed))
    monkeypatch.setattr(scopes, "contextlib", renamed)
    with renamed.ExitStack() as stack:
        hold = stack.enter_context(here.lock("x"))
        moved = stack.pop_all()
    assert hold.held()
    moved.close()
    assert not hold.held()


def test_a_pool_job_without_weak_references(here):
    pool = {"__name__": "concurrent.futures.thread"}
    exec("def run(self, function, argument): return function(argument)", pool)
    with contextlib.ExitStack() as stack:
        assert pool["run"](object(), stack.enter_context, here.lock("x")).held()


def test_an_error_from_a_frame_without_argument_names(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(inspect, "getargs", lambda code: ()[code.co_argcount])
        with interrupts.ignoring(OSError):
            raise OSError


def test_the_exit_of_a_signal_handler_without_code_is_not_a_failed_job():
    async def job():
        signal.raise_signal(signal.SIGUSR1)

    previous = signal.signal(signal.SIGUSR1, partial(lambda number, frame: sys.exit()))
    try:
        with pytest.raises(SystemExit):
            asyncio.run(_catch_exit(Mock(), job(), [], Mock()))
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_a_time_limit_without_stacks(here, monkeypatch):
    monkeypatch.delattr(sys, "_current_frames")

    @here.once("job", key=lambda: "key", time_limit=0.1)
    def job(hold):
        hold.lost.wait(MAX_WAIT)
        hold.check()

    with pytest.raises(coord.LockLost):
        job()


def test_stuck_work_without_stacks(here, monkeypatch, caplog):
    monkeypatch.delattr(sys, "_current_frames")
    term = SimpleNamespace(
        loop=here,
        threads=[],
        leadership=SimpleNamespace(name="x", _calls=set()),
        body=SimpleNamespace(thread=threading.current_thread()),
    )
    here.election("x")._candidate.stuck._log_stacks(term, "is stuck")
    until(lambda: "The stack is unavailable" in caplog.text)


def test_a_log_record_with_and_without_frames(monkeypatch, caplog):
    log = logs.Log("coord.frames")
    log.warning("with frames")
    without = SimpleNamespace(**vars(sys))
    del without._getframe
    monkeypatch.setattr("coord._platform.frames.sys", without)
    log.warning("without frames")
    until(lambda: "without frames" in caplog.text)
    files = [record.filename for record in caplog.records if record.name == "coord.frames"]
    assert files == [os.path.basename(__file__), "(unknown file)"]


WITHOUT_CTYPES = """
import os, sys
sys.modules["ctypes"] = None
from coord._platform import children, clock
from coord.cli.locks.child import Child

assert "cannot check" in children.why_noticeable()
Child(["sleep", sys.argv[1]], {}, clock.clock() + float(sys.argv[1]))
os._exit(0)
"""


def test_a_command_ends_with_its_parent_without_ctypes():
    # The command inherits the pipe, so the call returns only after the watchdog has killed the command.
    subprocess.check_output([sys.executable, "-c", WITHOUT_CTYPES, str(2 * MAX_WAIT)], timeout=MAX_WAIT)
