"""An exception from a signal handler leaves none of coord's internal locks held, wherever it is raised."""

import _thread
import logging
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest
from prometheus_client import CollectorRegistry

import coord
from coord._backends import extras
from coord._concurrency.threads import Dispatcher, LoopFuture, ReentrantEvent
from coord._features.calls.caller import caller_of
from coord._logs import logs
from coord._platform import forks
from coord._platform.statements import InterruptSafeCondition
from coord.metrics import collector, local
from coord.metrics.periodic_writer import PeriodicWriter
from support.interruptions import Interrupt, interrupt_everywhere
from support.server import run
from support.waiting import MAX_WAIT, until

PROGRAMS = Path(__file__).with_name("programs")
WITH_STDLIB = ("coord.", "threading", "contextlib", __name__)


def in_other_thread(function):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function).result()


def is_free(lock):
    def probe():
        if taken := lock.acquire(blocking=False):
            lock.release()
        return taken

    return in_other_thread(probe)


def test_fork_hooks(monkeypatch):
    monkeypatch.setattr(forks, "_guarded", forks.WeakOrderedSet())
    forks.install_hooks()
    guards = [forks.ForkGuard(), forks.ForkGuard()]

    def fork():
        with suppress(Interrupt):  # Python forks even if a hook raises
            forks._before_fork()
        forks._after_fork_in_parent()

    for error in interrupt_everywhere(fork):
        assert all(is_free(guard.lock) for guard in guards), error


FORK = """
import _thread, os, signal, sys, threading
{before}
os.register_at_fork(after_in_parent=_thread.interrupt_main)
from coord._platform import forks
from coord._logs import logs
import logging

signal.signal(signal.SIGINT, signal.default_int_handler)
logging.basicConfig(stream=sys.stdout, format="%(message)s")
log = logs.Log("coord.test")
guard = forks.ForkGuard()
forks.install_hooks()
try:
    if not os.fork():
        os._exit(0)
except KeyboardInterrupt:
    pass
thread = threading.Thread(target=lambda: log.warning("free: %s", guard.lock.acquire(blocking=False)), daemon=True)
thread.start()
thread.join(60)
logs.flush(60)
"""


@pytest.mark.posix
@pytest.mark.parametrize(
    "before",
    ["import logging", "", "import logging, gevent.monkey; gevent.monkey.patch_all()"],
    ids=["own hook", "hook of logging", "gevent"],
)
def test_a_signal_during_a_fork(before):
    if "gevent" in before:
        pytest.importorskip("gevent")
    # Without this import, the hook of thread pools would be the one that is interrupted.
    before += before and "; import concurrent.futures.thread"
    assert run("-c", FORK.format(before=before), forked=False) == "free: True\n"


@pytest.mark.posix
def test_an_interrupt_in_a_child_skips_no_later_hook():
    source = """
import os, sys
from coord._platform import forks

forks.after_fork(sys.exit)
forks.after_fork(lambda: os.write(1, b"released"))
if not os.fork():
    os._exit(0)
os.wait()
"""
    assert run("-c", source) == "released"


@pytest.mark.parametrize("has_threads", [True, False])
def test_log_writer(monkeypatch, has_threads):
    if not has_threads:
        monkeypatch.setattr(_thread, "start_new_thread", Mock(side_effect=RuntimeError))
    monkeypatch.setattr(logs._Writer, "_should_write", lambda self, record: True)
    writer = logs._Writer()
    record = logging.makeLogRecord({})
    for error in interrupt_everywhere(lambda: writer.take(Mock(disabled=False), record, None), ("coord._platform.",)):
        logger = Mock(disabled=False)
        writer.take(logger, record, None)
        until(lambda logger=logger: logger.handle.called and not writer._writing.locked(), repr(error), interval=0.001)
    writer.flush(MAX_WAIT)


def test_start_of_a_dispatcher():
    dispatcher = Dispatcher("interrupted")

    def start():
        dispatcher.run(int)

    for error in interrupt_everywhere(start):
        ran = threading.Event()
        dispatcher.run(ran.set)
        assert ran.wait(MAX_WAIT), error
        dispatcher.close()
        dispatcher = Dispatcher("interrupted")
    dispatcher.close()


def test_a_dispatcher_keeps_one_thread_if_the_interrupted_start_succeeded(monkeypatch):
    start = threading.Thread.start
    dispatcher = Dispatcher("interrupted")
    threads = []

    def interrupted(thread):
        start(thread)
        raise Interrupt

    with monkeypatch.context() as patch, suppress(Interrupt):
        patch.setattr(threading.Thread, "start", interrupted)
        dispatcher.run(lambda: threads.append(threading.current_thread()))
    until(lambda: threads)
    dispatcher.run(int)
    dispatcher.close()
    assert threads == [dispatcher.thread]


@pytest.mark.parametrize("method", ["read", "catch_up"])
def test_local_metrics(monkeypatch, method):
    monkeypatch.setattr(local, "PerNameTotals", Mock())
    monkeypatch.setattr(local, "with_labels", Mock())
    source = local.LocalSource("group", "a", Mock())
    for error in interrupt_everywhere(getattr(source, method)):
        assert is_free(source._updating), error


def test_metrics_registry():
    registry = CollectorRegistry()
    for error in interrupt_everywhere(lambda: collector._is_free(registry)):
        assert collector._is_free(registry), error


def test_an_interrupted_close_of_a_metrics_writer_can_be_repeated(monkeypatch):
    monkeypatch.setattr(PeriodicWriter, "__abstractmethods__", frozenset())
    closes = interrupt_everywhere(PeriodicWriter("unused", 1).close, WITH_STDLIB)
    thread = threading.Thread(target=list, args=[closes], daemon=True)
    thread.start()
    thread.join(MAX_WAIT)
    assert not thread.is_alive()


def test_start_lock(tmp_path):
    here = coord.from_env(data_dir=tmp_path, registry=None)
    lifecycle = caller_of(here).lifecycle
    lock = lifecycle._locks["start"] = threading.RLock()
    here.stop()
    for error in interrupt_everywhere(lifecycle.reopen, WITH_STDLIB):
        assert is_free(lock), error
        here.stop()
    here.stop()


def test_import_of_a_backend(monkeypatch):
    monkeypatch.setattr(extras, "_checked", {"etcd"})
    forks.install_hooks()

    def load():
        with extras.loading("etcd"):
            pass

    for error in interrupt_everywhere(load, WITH_STDLIB):
        assert is_free(forks._imports.lock), error


def test_an_event_that_the_loop_sets():
    event = ReentrantEvent()
    event.set()
    for error in interrupt_everywhere(lambda: event.wait(0), WITH_STDLIB):
        assert is_free(event._reentrant), error


def test_a_wait_for_a_future():
    future = LoopFuture(Dispatcher("unused"))
    future.set_result(None)
    for error in interrupt_everywhere(future.result, (*WITH_STDLIB, "concurrent.futures._base")):
        assert is_free(future._condition), error


@pytest.mark.parametrize("kind", ["future", "barrier", "forked barrier"])
def test_conditions_that_the_loop_needs(kind):
    if kind == "future":
        owner = LoopFuture(Dispatcher("unused"))
    else:
        owner = coord.Node(registry=None).double_barrier("barrier", 2)
        owner._carry_over(forked=kind == "forked barrier")
    condition = owner._condition

    def use():
        with condition:
            pass

    for error in interrupt_everywhere(use, ("threading", __name__)):
        assert is_free(condition), error


@pytest.mark.parametrize("create", [threading.Lock, threading.RLock, InterruptSafeCondition])
def test_a_with_statement(create):
    mutex = create()

    def use():
        with mutex:
            pass

    for error in interrupt_everywhere(use, WITH_STDLIB):
        assert is_free(mutex), error


@pytest.mark.posix
def test_real_signals_leak_no_mutex():
    """A profile function only imitates the places at which Python runs signal handlers."""
    assert run(str(PROGRAMS / "interrupted_mutexes.py"), forked=False) == "0\n"


@pytest.mark.parametrize("has_gevent", [False, True])
def test_a_wait_releases_every_level_of_a_condition(has_gevent):
    if has_gevent:
        pytest.importorskip("gevent")
    source = f"""
from coord._platform.statements import InterruptSafeCondition
if {has_gevent}:
    import gevent.monkey
    gevent.monkey.patch_all()
import threading

def notify():
    with condition:
        condition.notify()

condition = InterruptSafeCondition()
with condition, condition:
    threading.Thread(target=notify, daemon=True).start()
    print(condition.wait(60))
"""
    assert run("-c", source, forked=False) == "True\n"
