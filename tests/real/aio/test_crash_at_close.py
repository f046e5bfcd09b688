"""The function of `run` raises its crash, even if its cleanup ends the election."""

import asyncio

import pytest

import coord
from real.aio.support import one, run


@pytest.mark.parametrize("awaits_again", [False, True])
@pytest.mark.parametrize("how", ["close", "resign", "stop"])
def test_the_crash_is_raised(how, awaits_again):
    async def main():
        async def work(leadership):
            try:
                try:
                    raise KeyError("cause")
                except KeyError:
                    raise ValueError("crash")  # noqa: B904
            finally:
                await getattr(here if how == "stop" else election, how)()
                if awaits_again:
                    await asyncio.Event().wait()

        async with one() as here:
            election = here.election("mail")
            with pytest.raises(ValueError, match="crash") as raised:
                await election.run(work)
            assert isinstance(raised.value.__context__, KeyError)

    run(main())


def test_the_synchronous_run_raises_it_too():
    def work(leadership):
        try:
            raise ValueError("crash")
        finally:
            election.close()

    with coord.Node(registry=None) as here, pytest.raises(ValueError, match="crash"):
        (election := here.election("mail")).run(work)


@pytest.mark.parametrize("where", ["around run", "before the end", "closed by another task"])
def test_a_handled_exception_is_not_raised(where):
    async def main():
        async def work(leadership):
            if where == "around run":
                await election.close()
            try:
                raise ValueError("handled")
            except ValueError:
                if where == "before the end":
                    await election.close()
                else:
                    tasks.append(asyncio.create_task(election.close()))
                    await asyncio.Event().wait()
            await asyncio.Event().wait()

        tasks = []
        async with one() as here:
            election = here.election("mail")
            try:
                raise KeyError("outer")
            except KeyError:
                assert await election.run(work) is None
            await asyncio.gather(*tasks)

    run(main())
