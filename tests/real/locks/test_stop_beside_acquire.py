"""A stop treats another thread's hold from `acquire` as an open block."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import coord
import coord.aio
from support.node_group import STEADY
from support.waiting import MAX_WAIT


def new_node():
    return coord.aio.Node(options=STEADY, registry=None)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("cached", [False, True])
def test_a_stop_signals_the_hold_and_waits_for_its_release(is_async, cached):
    def work():
        hold = here.lock("export", cached=cached).acquire()
        acquired.set()
        assert hold.stopping.wait(MAX_WAIT)
        is_awaited = not stopped.wait(0.1) and hold._request.is_in_use
        with suppress(coord.NotHeld):
            hold.release()
        return is_awaited

    acquired = threading.Event()
    stopped = threading.Event()
    node = new_node()
    with ThreadPoolExecutor(1) as pool, node.sync as here:
        result = pool.submit(work)
        assert acquired.wait(MAX_WAIT)
        asyncio.run(node.stop(4 * MAX_WAIT)) if is_async else here.stop(4 * MAX_WAIT)
        stopped.set()
        assert result.result()


@pytest.mark.parametrize("holder", ["main thread", "ended thread", "stopping thread", "stopping event loop"])
def test_a_stop_does_not_wait_for_other_holds(holder):
    def stop():
        if holder.startswith("stopping"):
            here.lock("export").acquire()
        asyncio.run(node.stop(4 * MAX_WAIT)) if holder == "stopping event loop" else here.stop(4 * MAX_WAIT)

    node = new_node()
    with ThreadPoolExecutor(1) as pool, node.sync as here:
        if holder == "main thread":
            here.lock("export").acquire()
        elif holder == "ended thread":
            thread = threading.Thread(target=here.lock("export").acquire)
            thread.start()
            thread.join()
        pool.submit(stop).result(MAX_WAIT)


def test_a_holder_that_waits_for_the_stop_does_not_delay_it():
    def work():
        hold = here.lock("export").acquire()
        acquired.set()
        here.wait()
        with suppress(coord.NotHeld):
            hold.release()

    acquired = threading.Event()
    with ThreadPoolExecutor(2) as pool, new_node().sync as here:
        result = pool.submit(work)
        assert acquired.wait(MAX_WAIT)
        pool.submit(here.stop, 4 * MAX_WAIT).result(MAX_WAIT)
        result.result()
