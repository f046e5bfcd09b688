"""The attributes and methods that only `coord.aio` has.

`tests/real/aio` covers cancellation and the event loop.
"""

import asyncio
import threading

import pytest

import coord
import coord.aio
from support.waiting import MAX_WAIT

COVERS = (coord.aio.AsyncJob, coord.aio.Cluster, coord.aio.ConfigMap, coord.aio.Transactions)


@pytest.mark.only_on("aio")
def test_the_synchronous_handles_are_available(entry, here):
    wrapped = here.target
    assert isinstance(wrapped.sync, coord.Coordinator)
    for name in ("cluster", "config", "transactions"):
        assert getattr(wrapped, name).sync is getattr(wrapped.sync, name)
    assert here.has_copy is entry.has_copy


@pytest.mark.only_on("aio")
def test_a_job_has_blocking_methods(here):
    job = here.target.once("blocking-methods", key="monday")(lambda: None)
    job.sync.pause()
    assert [job.sync.resume(), job.sync.resume()] == [True, False]


@pytest.mark.only_on("aio")
def test_call_runs_a_function_on_a_thread(here):
    name, arguments = here.call(
        lambda *arguments, last: (threading.current_thread().name, [*arguments, last]), 1, last=2
    )
    assert name.startswith("coord-aio") and arguments == [1, 2]


@pytest.mark.only_on("aio")
@pytest.mark.needs("cluster")
def test_members_is_that_of_the_cluster(deployment, here):
    assert tuple(member.name for member in here.members()) == deployment.members


@pytest.mark.not_on("aio")
@pytest.mark.needs("renewal with another ttl")
def test_any_coordinator_can_be_wrapped(here):
    async def main():
        awaited = coord.aio.Coordinator(here)
        config = awaited.config
        await config.put("k2", 2)
        await config.put("k", 1)
        assert [entry.value for entry in await config.entries("k", linearizable=True)] == [1, 2]
        async with config.watch("k", exact=True) as watch:
            assert (await anext(watch)).key == "k"
            await config.renew("k", 0.001)
            assert (await anext(watch)).kind == "delete"
            assert await config.delete_prefix("k") == 1
            await awaited.stop()
            with pytest.raises(coord.ClosedError):
                await anext(watch)

    asyncio.run(asyncio.wait_for(main(), MAX_WAIT))
