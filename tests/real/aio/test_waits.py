"""Long waits use threads of their own, and end when their task is cancelled."""

import asyncio
import threading

import pytest

import coord
from coord._features.elections.candidate import ELECTIONS
from real.aio.support import one, run, soon
from support.waiting import MAX_WAIT, until


async def lead(here):
    async with here.election("e").lead():
        raise AssertionError("there is another leader")


async def leave(here):
    first, second = here.double_barrier("round", 2), here.double_barrier("round", 2)
    await asyncio.gather(first.enter(-1), second.enter(-1))
    await first.leave(-1)


async def observe(here):
    async with here.election("vacant").observe() as leaders:
        async for leader in leaders:
            assert leader is None


WAITS = {
    "barrier": lambda here: here.barrier("b").wait(-1),
    "enter": lambda here: here.double_barrier("d", 100).enter(-1),
    "leave": leave,
    "lead": lead,
    "observe": observe,
    "wait": lambda here: here.wait(),
}


def waiting_threads() -> int:
    return sum(thread.name == "coord-aio-wait" for thread in threading.enumerate())


@pytest.mark.parametrize("name", WAITS)
def test_the_thread_of_a_wait_ends_when_it_is_cancelled(name):
    async def main():
        async with one() as here:
            await here.barrier("b").create()
            here.election("e").volunteer()
            await soon(lambda: here.sync.election("e").leader() and not waiting_threads())
            tasks = [asyncio.create_task(WAITS[name](here)) for _ in range(3)]
            await soon(lambda: waiting_threads() >= 3)
            assert (await here.status()).quorum_ok
            for task in tasks:
                assert task.cancel()
            await asyncio.wait(tasks)
            assert all(task.cancelled() for task in tasks)
            await soon(lambda: not waiting_threads())

    run(main())


def test_cancelled_participant_gives_up_its_seat_and_can_enter_again(monkeypatch):
    monkeypatch.setattr("coord.aio.bridge.RESPONSE_SECONDS", MAX_WAIT)

    async def main():
        async with one() as here:
            first, second = here.double_barrier("d", 2), here.double_barrier("d", 2)
            task = asyncio.create_task(first.enter(-1))
            await soon(lambda: here.sync.config.keys("coord/double-barrier/"))
            task.cancel()
            await asyncio.wait([task])
            await soon(lambda: not here.sync.config.keys("coord/double-barrier/"))
            assert await asyncio.gather(first.enter(-1), second.enter(-1)) == [True, True]

    run(main())


def test_join_that_succeeds_as_its_task_is_cancelled_is_undone():
    async def main():
        async with one() as here:
            party = here.party("p")
            task = asyncio.create_task(party.join())
            await asyncio.sleep(0)
            # Keeps the event loop from resuming the task.
            until(lambda: party.sync.members() and not waiting_threads())
            task.cancel()
            await asyncio.wait([task])
            assert task.cancelled()
            await soon(lambda: not party.sync.members())

    run(main())


def test_cancelled_reader_of_an_observation_misses_nothing():
    async def main():
        async with one() as here, here.election("e").observe() as leaders:
            assert await anext(leaders) is None
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(anext(leaders), 0.01)
            here.election("e").volunteer()
            assert (await anext(leaders)).name == here.name

    run(main())


@pytest.mark.parametrize("end", ["resign", "close"])
def test_run_returns_none_when_the_election_is_ended_elsewhere(end):
    async def main():
        async with one() as here:
            leader, follower, terms = here.election("e"), here.election("e"), []

            async def work(leadership):
                terms.append(leadership)
                await asyncio.Event().wait()

            leading = asyncio.create_task(leader.run(work))
            await soon(lambda: terms)
            waiting = asyncio.create_task(follower.run(work))
            await soon(lambda: len(ELECTIONS.get(here.caller)["e"]) == 2)
            for election, task in ((follower, waiting), (leader, leading)):
                await getattr(election, end)()
                assert await task is None
            assert len(terms) == 1

    run(main())


def test_stop_iteration_on_a_thread_is_an_error():
    with pytest.raises(RuntimeError, match="StopIteration"):
        run(coord.aio.Node().call(next, iter(())))
