"""A run may start a thread or task that calls the same job with another key, and never waits for itself forever."""

import asyncio
import contextvars
from concurrent.futures import ThreadPoolExecutor

import pytest

import coord
import coord.aio
from coord._consensus.names import job_lock
from coord.testing import in_memory
from support.waiting import MAX_WAIT

#: Far less than `MAX_WAIT`, but enough for the requests that the tests expect to succeed.
DEFAULT_TIMEOUT = 2.0


def test_a_run_that_waits_for_its_own_thread_gets_an_error(tmp_path):
    here = coord.from_env(data_dir=tmp_path / "data")

    @here.once("tree", key="root")
    def visit(key):
        if key == "root":
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(here, "default_timeout", DEFAULT_TIMEOUT)
                return pool.submit(contextvars.copy_context().run, visit, key="leaf").exception(MAX_WAIT)
        return key

    with in_memory(here), ThreadPoolExecutor() as pool:
        error = visit()
    assert isinstance(error, coord.LockTimeout)
    assert "lock_per_key" in str(error)


def test_a_run_that_awaits_its_own_task_gets_an_error(tmp_path):
    here = coord.aio.from_env(data_dir=tmp_path / "data")

    @here.once("tree", key="root")
    async def visit(key):
        if key == "root":
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(here.sync, "default_timeout", DEFAULT_TIMEOUT)
                return await asyncio.wait_for(asyncio.gather(visit(key="leaf"), return_exceptions=True), MAX_WAIT)
        return key

    with in_memory(here):
        [error] = asyncio.run(visit())
    assert isinstance(error, coord.LockTimeout)
    assert "lock_per_key" in str(error)


def test_a_task_that_the_run_does_not_await_runs_its_key_afterwards(tmp_path):
    here, tasks = coord.aio.from_env(data_dir=tmp_path / "data"), []

    @here.once("pages", key="first")
    async def fetch(key):
        if key == "first":
            tasks.append(asyncio.create_task(fetch(key="second")))
            while not (await here.lock(job_lock("pages")).describe()).waiting:
                await asyncio.sleep(0.01)
        return key

    async def main():
        return await asyncio.wait_for(fetch(), MAX_WAIT), await tasks[0]

    with in_memory(here):
        assert asyncio.run(main()) == ("first", "second")
