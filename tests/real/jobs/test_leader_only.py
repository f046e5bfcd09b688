"""Jobs with `leader_only` on real threads and tasks. `tests/simulated/jobs/test_leader_only.py` has the rules."""

import asyncio
from contextlib import contextmanager

import pytest

import coord
import coord.aio
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until

YEARLY = "0 0 1 1 *"


@pytest.mark.parametrize("otherwise", ["skip", "raise"])
@pytest.mark.parametrize("kind", ["schedule", "set"])
def test_a_skipped_run_passes_to_the_next_leader(tmp_path, otherwise, kind):
    ran = []

    def declare(here, label):
        @here.leader_only("leader", otherwise=otherwise)
        async def work(item=None):
            ran.append(label)

        if kind == "set":
            return here.schedule_set("set", attempts=1, immediately=True)(work)
        return here.schedule("job", YEARLY, attempts=1, immediately=True)(work)

    async def main():
        first = coord.aio.from_env(data_dir=tmp_path, options=STEADY, registry=None)
        second = coord.aio.from_env(data_dir=tmp_path, options=STEADY, registry=None)
        async with first, second:
            election = first.sync.election("leader")
            election.volunteer()
            await asyncio.to_thread(until, lambda: election.is_leader)
            second.sync.election("leader").volunteer()

            @first.wrap_work
            @contextmanager
            def resigning(work):
                ran.append("resigned")
                election.resign()
                yield

            jobs = [declare(first, "first"), declare(second, "second")]
            if kind == "set":
                await jobs[0].set("item", YEARLY)
            await asyncio.to_thread(until, lambda: len(ran) == 2, "the second process runs the job")

    asyncio.run(asyncio.wait_for(main(), 2 * MAX_WAIT))
    assert ran == ["resigned", "second"]


def test_a_schedule_logs_that_the_coordinator_of_its_leader_only_has_stopped(caplog):
    with coord.Node(options=STEADY, registry=None) as electing:
        function = electing.leader_only("leader")(int)
        function()
    with coord.Node(options=STEADY, registry=None) as here:
        here.schedule("job", YEARLY, immediately=True)(function)
        until(lambda: "Schedule 'job' cannot run" in caplog.text, "the error")


def test_a_manual_run_waits_for_the_leadership():
    async def main():
        async with coord.aio.Node(options=STEADY, registry=None) as here:
            election = here.election("leader")
            election.volunteer()
            await election.resign()

            @here.schedule("job", YEARLY, attempts=1)
            @here.leader_only("leader")
            async def job():
                return "result"

            assert (await job.run()).outcome == "busy"
            election.volunteer()
            await asyncio.to_thread(until, lambda: election.is_leader)
            assert await job() == "result"

    asyncio.run(main())


def test_async_calls_return_only_after_their_work():
    async def main():
        async with coord.aio.Node(options=STEADY, registry=None) as here:
            election = here.election("leader")
            election.volunteer()
            await election.resign()

            @here.leader_only("leader")
            async def sweep():
                pass

            @here.once("calls", lock_per_key=True)
            async def calls():
                await sweep()

            with pytest.raises(coord.NotHeld, match="would count as done"):
                await calls(key="1")
            with pytest.raises(coord.Unavailable, match="Retry in"):
                await calls(key="1")

            @here.once("export", key="unused", attempts=1)
            @here.locked("export", on_busy="skip")
            async def export(key):
                await asyncio.sleep(0)
                return key

            async with here.lock("export"):
                with pytest.raises(coord.Unavailable, match="`locked` decorator was busy"):
                    await export(key="1")
            assert await asyncio.gather(export(key="1"), export(key="2")) == ["1", "2"]

    asyncio.run(main())


def test_an_async_manual_run_campaigns_only_for_its_call(tmp_path):
    async def main():
        async with coord.aio.from_env(data_dir=tmp_path, options=STEADY, registry=None, serve=False) as here:

            @here.schedule("job", YEARLY)
            @here.leader_only("leader")
            async def job():
                return "result"

            assert await job() == "result"
            assert await here.election("leader").leader() is None

    asyncio.run(main())
