"""A lost lock raises its own error, also after a `TaskGroup` has failed, and no other cancellation is swallowed.

The loss is recognized by the count in `Task.cancelling()`, which a `TaskGroup` and `asyncio.timeout` change too.
"""

import asyncio
from contextlib import contextmanager, suppress

import pytest

import coord
from coord._concurrency.event_loops import Interruption
from real.aio.support import lose_session, one, run


async def fail_in_group():
    async def fail():
        raise ConnectionError

    async with asyncio.TaskGroup() as group:
        group.create_task(fail())


async def handle_failure(is_wanted=True):
    if is_wanted:
        with suppress(Exception):
            await fail_in_group()


async def iterations(count=20):
    for _ in range(count):
        await asyncio.sleep(0)


async def forever():
    await asyncio.Event().wait()


async def spinning():
    while True:
        await asyncio.sleep(0)


async def with_cleanup():
    try:
        await forever()
    finally:
        await iterations()


async def in_child():
    await asyncio.create_task(with_cleanup())


async def gathered():
    await asyncio.gather(spinning(), with_cleanup(), return_exceptions=True)


async def with_wait_for():
    await asyncio.wait_for(with_cleanup(), 600)


async def in_group():
    async with asyncio.TaskGroup() as group:
        group.create_task(with_cleanup())


async def in_handler():
    try:
        raise ConnectionError
    except ConnectionError:
        await with_cleanup()


async def in_handler_of_group():
    try:
        await fail_in_group()
    except Exception:
        await with_cleanup()


BODIES = [forever, spinning, with_cleanup, in_child, gathered, with_wait_for, in_group]
HANDLERS = [in_handler, in_handler_of_group]


class Block:
    """Uses an `Interruption` as a lock does, but lets the test choose the loop iteration of the loss."""

    @contextmanager
    def entered(self):
        interruption = Interruption()
        self.lose = interruption.interrupt
        try:
            yield
        except BaseException as error:
            self.is_lost = interruption.end(error)
            if not self.is_lost:
                raise

    async def run(self, body, failure="never"):
        await handle_failure(failure == "before")
        async with asyncio.timeout(None) as self.timeout:
            with self.entered():
                await handle_failure(failure == "inside")
                await body()


async def play(work, *steps, gap=0):
    """Run `work`, call each step with its task at intervals of `gap` loop iterations, and return the finished task."""
    task = asyncio.create_task(work)
    await iterations()
    for step in steps:
        step(task)
        await iterations(gap)
    await asyncio.wait([task])
    return task


@pytest.mark.parametrize("body", BODIES + HANDLERS)
def test_a_failed_group_does_not_hide_a_loss(body):
    block = Block()
    for failure in ["never", "before"] + ["inside"] * (body in BODIES):
        run(play(block.run(body, failure), lambda task: block.lose()))
        assert block.is_lost, failure


@pytest.mark.parametrize("failure", ["never", "before", "inside"])
@pytest.mark.parametrize("body", BODIES + HANDLERS)
def test_the_application_cancels_around_a_loss(body, failure):
    def lose(task):
        block.lose()

    def expire(task):
        block.timeout.reschedule(0)

    def cancel(task):
        accepted.append(task.cancel())

    async def main():
        for gap in range(5):
            assert (await play(block.run(body, failure), cancel, lose, gap=gap)).cancelled()
            assert (await play(block.run(body, failure), lose, cancel, gap=gap)).cancelled() == accepted[-1]
            task = await play(block.run(body, failure), expire, lose, gap=gap)
            assert isinstance(task.exception(), TimeoutError)

    block = Block()
    accepted = []
    run(main())


def test_a_cancellation_of_the_running_task_is_kept():
    async def body():
        asyncio.current_task().cancel()  # as `asyncio.run` does at Ctrl-C
        block.lose()
        await spinning()

    block = Block()
    run(play(block.run(body)))
    assert not block.is_lost


def test_a_block_in_the_cleanup_of_a_cancelled_task_keeps_the_cancellation():
    async def work():
        try:
            await forever()
        finally:
            await block.run(forever)

    block = Block()
    run(play(work(), asyncio.Task.cancel, lambda task: block.lose(), gap=5))
    assert not block.is_lost


@pytest.mark.parametrize("gap", [0, 1, 5])
@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("failure", ["never", "before"])
def test_the_outer_of_two_lost_blocks_ends_the_cancellation(failure, order, gap):
    outer = Block()
    inner = Block()
    steps = [lambda task: outer.lose(), lambda task: inner.lose()][::order]
    run(play(outer.run(lambda: inner.run(with_cleanup), failure), *steps, gap=gap))
    assert outer.is_lost and not inner.is_lost


@pytest.mark.parametrize("kind", ["locked", "once", "lead"])
def test_a_loss_after_a_handled_failure_raises_the_usual_error(kind):
    async def main():
        async def work():
            await handle_failure()
            lose_session(here)
            await forever()

        async def lead():
            async with here.election("work").lead():
                await work()

        async with one() as here:
            call = {"locked": here.locked("work")(work), "once": here.once("work", key="k")(work), "lead": lead}[kind]
            with pytest.raises(coord.LeadershipLost if kind == "lead" else coord.LockLost):
                await asyncio.create_task(call())

    run(main())
