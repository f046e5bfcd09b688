"""A pool's thread may keep the context of the run that started it, as every thread does on free-threaded Python."""

import asyncio
import contextvars
import threading

import pytest

import coord
import coord.aio
from coord._features.running.enclosing import enclosing_works
from coord.testing import in_memory
from support.waiting import MAX_WAIT, until


def charge(here):
    with here.lock("customer", timeout=MAX_WAIT):
        return "charged"


def lose_hold():
    """End the enclosing run's hold, as its time limit does."""
    [work] = enclosing_works()
    hold = work.current_hold
    work.job.revoke()
    until(lambda: hold.lost.is_set)


def test_a_lost_run_that_has_ended_refuses_no_lock(tmp_path):
    here, contexts = coord.from_env(data_dir=tmp_path / "data"), []

    @here.once("report", key="today")
    def report(hold):
        contexts.append(contextvars.copy_context())
        lose_hold()
        charge(here)

    with in_memory(here):
        with pytest.raises(coord.LockLost):
            report()
        assert contexts[0].run(charge, here) == "charged"


@pytest.mark.parametrize("is_scheduled", [False, True])
def test_a_cancelled_run_refuses_locks_only_until_its_executor_call_ends(tmp_path, is_scheduled):
    here = coord.aio.from_env(data_dir=tmp_path / "data", serve=True, registry=None)
    contexts, errors, proceed = [], [], threading.Event()

    def left_call():
        lose_hold()
        assert proceed.wait(MAX_WAIT)
        try:
            charge(here.sync)
        except coord.LockLost as error:
            errors.append(error)

    async def report(hold):
        contexts.append(contextvars.copy_context())
        await asyncio.to_thread(left_call)

    def check():
        [context] = until(lambda: contexts)
        [work] = context.run(enclosing_works)
        until(lambda: not work.thread)
        proceed.set()
        until(lambda: errors and work.hold is None)
        assert context.run(charge, here.sync) == "charged"

    async def main():
        async with here:
            if is_scheduled:
                here.schedule("report", "0 2 1 1 *", immediately=True)(report)
            else:
                with pytest.raises(coord.LockLost):
                    await here.once("report", key="today")(report)()
            await asyncio.to_thread(check)

    asyncio.run(main())
