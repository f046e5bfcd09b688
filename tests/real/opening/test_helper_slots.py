"""The workers of a host do not all start a helper process when the member is missing."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

import coord
from coord._backends import helper_slots, host
from coord._backends.helper import Helper
from coord._backends.helper_slots import HelperSlots
from coord._platform.platforms import HAS_HELPER_PROCESSES
from coord.transports import hangup
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.skipif(not HAS_HELPER_PROCESSES, reason="this system has no helper processes")


@pytest.fixture
def clock(monkeypatch):
    """Stop the clock of the slots, so that a slow machine admits no additional worker."""
    clock = SimpleNamespace(now=100.0)
    monkeypatch.setattr(helper_slots, "clock", lambda: clock.now)
    monkeypatch.setattr(host, "_LOAD_SECONDS", MAX_WAIT)
    return clock


def open_worker(path, timeout=MAX_WAIT):
    return coord.open(data_dir=path, mode="process", registry=None, timeout=timeout)


def test_eight_workers_start_one_helper_at_boot_and_one_at_a_takeover(directory, clock, monkeypatch):
    helpers = []
    load = Helper.load

    def counted_load(helper, timeout):
        load(helper, timeout)
        helpers.append(helper)

    def owns_helper(worker):
        return worker._backend._host.member is not None

    monkeypatch.setattr(Helper, "load", counted_load)
    # `is_locked` briefly takes the directory's lock, which can make a starting helper fail to get it.
    monkeypatch.setattr(host, "is_locked", lambda path: any(not helper._over.is_set() for helper in helpers))
    with ThreadPoolExecutor(8) as pool:
        workers = sorted(pool.map(open_worker, [f"{directory}/new"] * 8), key=owns_helper)
    try:
        assert len(helpers) == 1
        workers.pop().stop()
        for worker in workers:
            worker.config.put("key", 1, timeout=MAX_WAIT)
        assert len(helpers) == 2
        until(lambda: any(map(owns_helper, workers)))
    finally:
        for worker in sorted(workers, key=owns_helper):
            worker.stop()


def test_paused_workers_do_not_prevent_the_start(directory, monkeypatch):
    monkeypatch.setattr(helper_slots, "_FIRST_INTERVAL_SECONDS", 0.05)
    with HelperSlots(directory).claim(), open_worker(directory) as worker:
        worker.config["key"] = 1


@pytest.mark.skipif(not hangup.HAS_ABSTRACT_NAMES, reason="platform: needs abstract sockets")
def test_a_worker_sleeps_until_the_slot_is_released(directory, clock, monkeypatch):
    sleeps = []
    watch = hangup.Poller.watch
    monkeypatch.setattr(helper_slots, "_FIRST_INTERVAL_SECONDS", 2 * MAX_WAIT)
    monkeypatch.setattr(hangup.Poller, "watch", lambda *arguments: sleeps.append(watch(*arguments)))
    with ThreadPoolExecutor(1) as pool:
        with HelperSlots(directory).claim():
            starting = pool.submit(open_worker, directory, 2 * MAX_WAIT)
            until(lambda: sleeps, "the wait for the slot")
        with starting.result(MAX_WAIT) as worker:
            worker.config["key"] = 1


def test_a_timeout_names_the_wait(directory, clock):
    with HelperSlots(directory).claim(), pytest.raises(coord.Unavailable, match="Another process is starting it"):
        open_worker(directory, timeout=0.2)


def test_each_interval_admits_one_more_worker(directory, clock):
    waiting = [HelperSlots(directory) for _ in range(8)]
    with ExitStack() as paused:
        for now, expected in [(100, 7), (103, 7), (104, 6), (113, 6), (114, 5), (124, 4)]:
            clock.now = now
            waiting = [slots for slots in waiting if not paused.enter_context(slots.claim())]
            assert len(waiting) == expected
    assert os.listdir(directory) == []


def test_a_slot_that_cannot_be_opened_admits_the_worker(directory):
    with HelperSlots(f"{directory}/missing").claim() as has_slot:
        assert has_slot
