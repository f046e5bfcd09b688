"""Idle waits leave the switch interval alone, and finished calls leave nothing in memory."""

import gc
import logging
import threading
import tracemalloc
import weakref

import pytest

import coord
from coord._concurrency import threads
from coord._logs import logs
from support.time_limits import assert_reaches_caller
from support.waiting import MAX_WAIT, until


@pytest.fixture(scope="module")
def here(tmp_path_factory):
    with coord.open(data_dir=tmp_path_factory.mktemp("data"), registry=None, mode="thread") as here:
        here.default_timeout = MAX_WAIT
        yield here


def test_polling_an_idle_watch_does_not_lower_the_switch_interval(here, monkeypatch):
    lowered = []
    with here.config.watch("idle", timeout=0.01) as watch:
        monkeypatch.setattr(threads, "lower_switch_interval", lowered.append)
        assert list(watch) == []
        assert threading.get_ident() not in lowered


def test_polling_an_idle_watch_keeps_no_waiters(here):
    with here.config.watch("idle", timeout=0.01) as watch:
        assert list(watch) == []
        assert not watch._bell._waiting


def test_an_interrupted_wait_removes_its_condition(here):
    loop = here._caller.loop

    def never():
        return None

    def wait():
        loop._await(never, MAX_WAIT, idle=True)

    assert_reaches_caller(wait, "wait_idle")
    assert never not in loop.call(lambda: dict(loop._conditions.awaited), MAX_WAIT)


class Listener:
    def notify(self, event):
        pass


@pytest.mark.parametrize(
    "subscribe",
    [
        lambda here, notify: here.election("leader").observe(notify),
        lambda here, notify: here.config.watch("key", callback=notify, on_end=notify),
    ],
    ids=["observe", "watch"],
)
def test_a_closed_subscription_is_freed(here, subscribe):
    listener = Listener()
    listener.subscription = subscribe(here, listener.notify)
    listener.subscription.close()
    reference = weakref.ref(listener)
    del listener

    def is_freed():
        gc.collect()
        return reference() is None

    until(is_freed, "the listener to be freed", interval=0.2)


def test_the_log_does_not_keep_the_input_of_exceptions(monkeypatch):
    monkeypatch.setattr(logging.getLogger("coord.failing"), "propagate", False)  # pytest keeps the records
    log, size = logs.Log("coord.failing"), 1_000_000
    tracemalloc.start()
    try:
        for number in range(10):
            try:
                (b"a" * size + b"\xff").decode()
            except UnicodeDecodeError:
                log.exception("Run %d failed.", number)
        logs.flush(MAX_WAIT)
        assert tracemalloc.get_traced_memory()[0] < 5 * size
    finally:
        tracemalloc.stop()
