"""The function of an async `run`, or the block of `lead`, ends its own election or coordinator."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

import coord
from real.aio.support import one, run
from support.waiting import MAX_WAIT

#: A call that waits for its own caller outlasts the deadline of `run`.
LONG = 3 * MAX_WAIT
ENDINGS = {
    "close": lambda here, election: election.close(),
    "resign": lambda here, election: election.resign(),
    "stop": lambda here, election: here.stop(LONG),
}


async def until_transferred(election):
    """Step down as for an operator's transfer, and wait for the cancellation."""
    candidate = election.sync._candidate
    campaign = candidate.campaign
    campaign.loop.post(partial(campaign.run_locked, candidate._transfer, campaign.term, ""))
    await asyncio.Event().wait()


@pytest.mark.parametrize("ending", ENDINGS)
def test_the_cleanup_of_run_does_not_wait_for_itself(ending):
    async def main():
        async with one() as here:
            election = here.election("daemon", stop_timeout=LONG)
            results = []

            async def serve(leadership):
                try:
                    await until_transferred(election)
                finally:
                    results.append(await ENDINGS[ending](here, election))

            assert await election.run(serve) is None
            assert results == [None if ending == "stop" else False]

    run(main())


def test_the_cleanup_of_lead_does_not_wait_for_itself():
    async def main():
        async with one() as here:
            election = here.election("daemon", stop_timeout=LONG)
            results = []
            tasks = []

            async def lead():
                async with election.lead():
                    try:
                        tasks.append(asyncio.create_task(election.resign()))
                        await asyncio.Event().wait()
                    finally:
                        results.append(await election.close())

            with pytest.raises(coord.LeadershipLost):
                await lead()
            assert results == [False]
            assert await tasks[0] is True  # a task that the block has started still waits for the release

    run(main())


@pytest.mark.parametrize("ending", ENDINGS)
def test_run_returns_after_an_ending_between_two_terms(ending, monkeypatch):
    async def main():
        async with one() as here:
            election = here.election("daemon")
            running_loop = here._bridge.running_loop
            terms = []

            async def end_first():
                monkeypatch.undo()
                await ENDINGS[ending](here, election)
                return await running_loop()

            async def serve(leadership):
                terms.append(leadership)
                if len(terms) > 1:
                    return "led again"
                monkeypatch.setattr(here._bridge, "running_loop", end_first)
                await until_transferred(election)

            assert await election.run(serve) is None
            if ending == "resign":
                assert await election.run(serve) == "led again"

    run(main())


def test_a_resignation_in_an_except_clause_ends_the_function_at_its_next_await():
    async def main():
        async with one() as here:
            election = here.election("daemon")

            async def serve(leadership):
                try:
                    raise ConnectionError
                except ConnectionError:
                    assert not await election.resign()
                await asyncio.Event().wait()
                return "worked after the resignation"

            assert await election.run(serve) is None

    run(main())


@pytest.mark.parametrize("ending", ENDINGS)
def test_an_ending_outside_the_cleanup_cancels_the_function(ending):
    async def main():
        async with one() as here:
            election = here.election("daemon")

            async def serve(leadership):
                with suppress(asyncio.CancelledError):
                    await ENDINGS[ending](here, election)
                    return "not cancelled"
                return await here.counter("cleanups").add()

            try:
                raise KeyError("handled by the caller of run")
            except KeyError:
                assert await election.run(serve) == 1

    run(main())
