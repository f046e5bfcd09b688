"""A shared lock that is acquired inside its own block never waits forever behind a writer."""

import asyncio

import pytest

import coord
import coord.aio
from coord._features.locks import lock as lock_module
from real.conformance.holds import enqueue, in_thread
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.not_on("aio")


@pytest.mark.parametrize("cached", [False, True])
def test_a_nested_reader_fails_only_behind_a_writer(here, prefix, cached):
    @here.locked(prefix, shared=True, cached=cached)
    def read():
        return "read"

    def outer():
        read()
        with here.lock(prefix, shared=True, cached=cached) as hold:
            assert read() == "read"
            writer = enqueue(here.lock(prefix))
            with pytest.raises(coord.AlreadyHeld, match="queued behind"):
                read()
            assert hold.held()
        writer.result(MAX_WAIT).release()

    in_thread(outer).result(MAX_WAIT)


def test_a_nested_reader_in_a_task(here, prefix):
    async def outer():
        tasks = coord.aio.Coordinator(here)
        async with tasks.lock(prefix, shared=True):
            writer = enqueue(here.lock(prefix))
            with pytest.raises(coord.AlreadyHeld, match="queued behind"):
                await tasks.lock(prefix, shared=True).acquire()
            with pytest.raises(coord.AlreadyHeld, match="queued behind"):
                here.lock(prefix, shared=True).acquire()
        writer.result(MAX_WAIT).release()

    in_thread(asyncio.run, outer()).result(MAX_WAIT)


def test_a_reader_on_another_thread_waits(here, prefix, monkeypatch):
    monkeypatch.setattr(lock_module, "_NESTED_CHECK_SECONDS", 0.001)
    with here.lock(prefix, shared=True):
        writer = enqueue(here.lock(prefix))
        reader = in_thread(here.lock(prefix, shared=True).acquire)
        until(lambda: len(here.lock(prefix).describe().waiting) == 2)
        assert here.lock(prefix, shared=True).acquire(timeout=0.1) is None
    writer.result(MAX_WAIT).release()
    reader.result(MAX_WAIT).release()
