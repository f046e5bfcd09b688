"""A task that a leader or a job has created, and is awaiting when it must stop, ends before its lock passes on."""

import asyncio
import threading
from asyncio import FIRST_COMPLETED
from contextlib import suppress

import pytest

import coord
import coord.aio
from coord._extensions.jobs import operations
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._features.locks.left_calls import LeftCalls
from coord._logs import logs
from coord.aio import awaited_tasks, executors, work_tasks
from real.aio.support import lose_session, one, run, soon
from support.node_group import STEADY
from support.shard_workers import short_delays  # noqa: F401
from support.waiting import MAX_WAIT, until

NEVER = 3600


@pytest.fixture(autouse=True)
def finish_seconds(monkeypatch):
    def set_to(seconds):
        monkeypatch.setattr(awaited_tasks, "FINISH_SECONDS", seconds)

    set_to(0.05)
    return set_to


class Poller:
    """Stands for a library that polls in its own task, and awaits that task with `asyncio.wait`."""

    def __init__(self):
        self.started = asyncio.Event()
        self.steps = []
        self.task = None

    async def start_polling(self, hold=None):
        if self.task is None:
            self.task = asyncio.create_task(self.poll(hold))
            await asyncio.wait([self.task])
        return True

    async def poll(self, hold):
        self.started.set()
        try:
            await asyncio.Future()
        finally:
            await asyncio.sleep(0.1)  # a second cancellation would interrupt this cleanup
            self.steps.append("ended" if hold is None or hold.held() else "ended without the lock")


async def in_block(election, work):
    with suppress(coord.LeadershipLost):
        async with election.lead() as leadership:
            await work(leadership)


def start(here, kind, work, **options):
    """Start `work` as a leader or shard function, and return its handle."""
    if kind == "shard":
        handle = here.shards("s", count=1, **options)
        handle.on_assigned(work)
        return handle
    handle = here.election("e", **options)
    if kind == "on_elected":
        handle.on_elected(work)
        handle.volunteer()
    else:
        handle.task = asyncio.create_task(handle.run(work) if kind == "run" else in_block(handle, work))
    return handle


@pytest.mark.parametrize("kind", ["on_elected", "shard", "run", "lead"])
def test_the_lock_is_kept_until_the_awaited_task_has_been_cancelled(kind, caplog):
    async def main():
        poller = Poller()
        async with one() as here:
            handle = start(here, kind, poller.start_polling)
            await poller.started.wait()
            assert await handle.close()
            assert poller.steps == ["ended"] and poller.task.cancelling() == 1

    run(main())
    logs.flush(MAX_WAIT)
    assert caplog.text.count("The task 'Poller.poll' is still running") == 1


@pytest.mark.parametrize("kind", ["once", "schedule", "leader_only"])
def test_the_task_is_cancelled_after_a_loss(kind):
    async def main():
        async def work():
            return await poller.start_polling()

        async def call():
            with suppress(coord.LockLost, coord.LeadershipLost):
                while not await function():
                    await asyncio.sleep(0.01)

        poller = Poller()
        async with one() as here, asyncio.TaskGroup() as group:
            if kind == "schedule":
                here.schedule("mail", 1, lock_delay=0)(work)
            else:
                function = (here.once("mail", key="k") if kind == "once" else here.leader_only("mail"))(work)
                group.create_task(call())
            await poller.started.wait()
            await asyncio.to_thread(lose_session, here)
            await asyncio.wait([poller.task])
            assert poller.steps == ["ended"]

    run(main())


def test_the_task_of_a_run_that_an_operator_cancels_is_cancelled():
    async def main():
        async def work():
            await poller.start_polling()

        poller = Poller()
        async with one() as here:
            job = here.once("mail", key="k")(work)
            call = asyncio.create_task(job())
            await poller.started.wait()
            await here.call(operations.cancel, CoordinatorStore(caller_of(here.sync)), "mail", "an operator")
            with pytest.raises(coord.LockLost):
                await call
            await asyncio.wait([poller.task])
            assert poller.steps == ["ended"]

    run(main())


def test_a_shielded_step_finishes_under_the_lock(finish_seconds):
    finish_seconds(NEVER)

    async def main():
        async def save(leadership):
            started.set()
            await ended.wait()
            await asyncio.sleep(0.2)
            steps.append(leadership.held())

        async def lead(leadership):
            try:
                await asyncio.shield(save(leadership))
            finally:
                ended.set()

        started, ended, steps = asyncio.Event(), asyncio.Event(), []
        async with one() as here:
            election = start(here, "on_elected", lead)
            await started.wait()
            assert await election.resign()
            assert steps == [True]

    run(main())


def test_only_the_tasks_that_the_block_has_created_and_awaits_are_cancelled():
    async def main():
        def idle(create=asyncio.create_task):
            others.append(create(asyncio.Event().wait()))
            return others[-1]

        async def work(leadership):
            idle()
            idle(group.create_task)
            asyncio.gather(idle(), return_exceptions=True)
            with suppress(TimeoutError):
                await asyncio.wait_for(asyncio.shield(idle()), 0.01)
            await asyncio.wait([earlier, asyncio.create_task(poller.poll(leadership))])

        async def resign():
            await poller.started.wait()
            return await election.resign()

        others, poller = [], Poller()
        async with one() as here, asyncio.TaskGroup() as group:
            election, earlier, resigned = here.election("e"), idle(), asyncio.create_task(resign())
            await in_block(election, work)
            assert await resigned and poller.steps == ["ended"]
            assert [task.cancel() for task in others] == [True] * 5
            assert [task.cancelling() for task in others] == [1] * 5

    run(main())


def test_the_tasks_of_as_completed_are_cancelled():
    async def main():
        async def lead(leadership):
            async for _ in asyncio.as_completed([poller.poll(leadership)]):
                pass

        poller = Poller()
        async with one() as here:
            election = start(here, "on_elected", lead)
            await poller.started.wait()
            assert await election.resign() and poller.steps == ["ended"]

    run(main())


def test_many_tasks_do_not_take_a_quadratic_number_of_steps(monkeypatch):
    count, visits, waiters_of = 100, [], awaited_tasks.waiters_of
    monkeypatch.setattr(awaited_tasks, "waiters_of", lambda task: visits.append(task) or waiters_of(task))

    async def main():
        async def lead(leadership):
            tasks.extend(asyncio.create_task(asyncio.Event().wait()) for _ in range(count))
            started.set()
            await asyncio.wait(tasks)

        started, tasks = asyncio.Event(), []
        async with one() as here:
            election = start(here, "on_elected", lead)
            await started.wait()
            assert await election.resign()
            assert all(task.cancelled() for task in tasks)

    run(main())
    assert len(visits) < 10 * count


@pytest.mark.parametrize("cancel_after", [0, NEVER])
def test_shard_items_that_stop_together_share_the_search_for_their_tasks(monkeypatch, cancel_after):
    count, searches, all_tasks = 20, [], asyncio.all_tasks

    async def main():
        async def work(shard):
            tasks[shard] = asyncio.create_task(asyncio.Event().wait())
            await asyncio.wait([tasks[shard], asyncio.create_task(shard.wait_stopping())], return_when=FIRST_COMPLETED)

        tasks = {}
        async with one() as here:
            shards = here.shards("s", count=count, cancel_after=cancel_after)
            shards.on_assigned(work)
            await soon(lambda: len(tasks) == count)
            monkeypatch.setattr(awaited_tasks, "FINISH_SECONDS", NEVER)
            monkeypatch.setattr(asyncio, "all_tasks", lambda loop=None: searches.append(loop) or all_tasks(loop))
            closing = threading.Thread(target=shards.sync.close)
            closing.start()
            until(lambda: all(shard.stopping.is_set() for shard in tasks))  # blocks the loop, so the stops accumulate
            await soon(lambda: all(task in awaited_tasks._entries for task in tasks.values()))
            monkeypatch.setattr(asyncio, "all_tasks", all_tasks)
            for task in tasks.values():
                task.cancel()
            await asyncio.to_thread(closing.join)

    run(main())
    assert 0 < len(searches) < count / 2


def test_a_shared_search_is_not_reused_after_other_code_has_run():
    async def main():
        def stop():
            work_tasks.tasks_under(left, loop)

        def create_and_search():
            task = loop.create_task(asyncio.sleep(0))
            found.set_result(task in work_tasks.tasks_under(left, loop))

        loop, found, left = asyncio.get_running_loop(), asyncio.Future(), LeftCalls(hold=None)
        untrack = executors.track(left)
        # The second stop keeps the batch alive while `create_and_search` runs.
        work_tasks.schedule_stop(loop, stop)
        loop.call_soon(loop.call_soon, create_and_search)
        work_tasks.schedule_stop(loop, stop)
        assert await found
        untrack()

    run(main())


def test_a_task_that_is_created_in_a_lock_block_belongs_to_the_enclosing_leader():
    async def main():
        async def lead(leadership):
            async with here.lock("inner"):
                await poller.start_polling(leadership)

        poller = Poller()
        async with one() as here:
            election = start(here, "on_elected", lead)
            await poller.started.wait()
            assert await election.resign()
            assert poller.steps == ["ended"]

    run(main())


def test_nested_tasks_get_one_cancellation_each():
    async def main():
        async def library(leadership):
            async with asyncio.TaskGroup() as group:
                grouped.task = group.create_task(grouped.poll(leadership))
                await waited.start_polling(leadership)

        async def lead(leadership):
            await asyncio.shield(library(leadership))

        grouped, waited = Poller(), Poller()
        async with one() as here:
            election = start(here, "on_elected", lead)
            await waited.started.wait()
            assert await election.resign()
            assert [(each.steps, each.task.cancelling()) for each in (grouped, waited)] == [(["ended"], 1)] * 2

    run(main())


def test_the_work_that_the_task_starts_after_its_function_has_ended_keeps_the_lock(finish_seconds):
    finish_seconds(0.5)

    async def main():
        def blocking(leadership):
            entered.set()
            cancelled.wait(MAX_WAIT)
            threading.Event().wait(0.2)
            steps.append(leadership.held())

        async def step(leadership):
            try:
                call = asyncio.get_running_loop().run_in_executor(None, blocking, leadership)
                entered.wait(MAX_WAIT)  # a cancellation would drop a call whose thread has not started yet
                await call
            finally:
                cancelled.set()

        async def library(leadership):
            started.set()
            await ended.wait()
            await asyncio.shield(step(leadership))

        async def lead(leadership):
            try:
                await asyncio.shield(library(leadership))
            finally:
                ended.set()

        started, ended, cancelled, steps = asyncio.Event(), asyncio.Event(), threading.Event(), []
        entered = threading.Event()
        async with one() as here:
            election = start(here, "on_elected", lead)
            await started.wait()
            assert await election.resign() and steps == [True]

    run(main())


@pytest.mark.parametrize("kind", ["on_elected", "run"])
def test_a_function_that_returns_in_its_last_step_leaves_no_task(kind):
    async def main():
        async def lead(leadership):
            tasks = map(asyncio.create_task, (poller.poll(leadership), leadership.wait_stopping()))
            await asyncio.wait(set(tasks), return_when=asyncio.FIRST_COMPLETED)

        poller = Poller()
        async with one() as here:
            election = start(here, kind, lead, cancel_after=NEVER)
            await poller.started.wait()
            assert await election.resign() and poller.steps == ["ended"]

    run(main())


@pytest.mark.parametrize("kind", ["run", "once"])
def test_a_cancellation_by_the_application_ends_the_task_before_the_next_holder_starts(kind):
    async def main():
        async def work(hold):
            if poller.task is None:
                with suppress(TimeoutError):
                    await asyncio.wait_for(asyncio.shield(pool := asyncio.create_task(asyncio.Event().wait())), 0.01)
                pools.append(pool)
                await poller.start_polling(hold)
            return poller.steps[:]

        def call():
            return here.election("e").run(work) if kind == "run" else job()

        poller, pools = Poller(), []
        async with one() as here:
            job = here.once("mail", key="k", on_busy="wait", retry=0)(work)
            first = asyncio.create_task(call())
            await poller.started.wait()
            first.cancel()
            await asyncio.wait([first])
            assert await call() == ["ended"]
            assert not pools[0].cancelling()

    run(main())


def test_a_job_that_handles_its_own_timeout_leaves_the_task_running():
    async def main():
        async def work():
            with suppress(TimeoutError):
                await asyncio.wait_for(poller.start_polling(), 0.01)

        poller = Poller()
        async with one() as here:
            await here.once("mail", key="k")(work)()
            await asyncio.sleep(0.2)
            assert not poller.task.cancelling()

    run(main())


def test_the_task_of_a_lock_block_keeps_running():
    async def main():
        poller = Poller()
        async with one() as here:
            block = asyncio.create_task(here.locked("mail")(poller.start_polling)())
            await poller.started.wait()
            await asyncio.to_thread(lose_session, here)
            with pytest.raises(coord.LockLost):
                await block
            await asyncio.sleep(0.2)
            assert not poller.task.cancelling()

    run(main())


@pytest.mark.parametrize("is_first", [True, False], ids=["ends the term", "follows its end"])
@pytest.mark.parametrize("on_thread", [False, True], ids=["awaited", "on a thread"])
def test_a_task_that_resigns_does_not_wait_for_itself(finish_seconds, is_first, on_thread):
    finish_seconds(NEVER)

    async def main():
        def resign_in_worker():
            return election.sync.resign()

        async def resign():
            started.set()
            if not is_first:
                await asyncio.wait([election.task])
            call = asyncio.to_thread(resign_in_worker) if on_thread else election.resign()
            (result,) = await asyncio.gather(call)
            resigned.set_result(result)

        async def lead(leadership):
            await asyncio.shield(resign())

        started, resigned = asyncio.Event(), asyncio.Future()
        async with one() as here:
            election = start(here, "run", lead)
            await started.wait()
            if not is_first:
                election.task.cancel()
            assert await resigned

    run(main())


def test_a_left_task_that_resigns_on_a_thread_waits_only_for_the_other_tasks(finish_seconds):
    finish_seconds(NEVER)

    async def main():
        def resign_in_worker():
            return election.sync.resign()

        async def resign():
            await soon(lambda: poller.task in awaited_tasks._entries)
            return await asyncio.to_thread(resign_in_worker)

        async def lead(leadership):
            poller.task = asyncio.create_task(poller.poll(leadership))
            poller.resigning = asyncio.create_task(resign())
            await asyncio.wait([poller.task, poller.resigning])

        poller = Poller()
        async with one() as here:
            election = start(here, "on_elected", lead)
            await poller.started.wait()
            first = asyncio.create_task(election.resign())
            await soon(lambda: poller.resigning in awaited_tasks._ending)
            poller.task.cancel()
            assert await poller.resigning and await first
            assert poller.steps == ["ended"]

    run(main())


def test_the_code_after_a_block_does_not_keep_its_leadership(finish_seconds):
    finish_seconds(NEVER)

    async def main():
        async def work(leadership):
            asyncio.current_task().get_loop().call_soon(leadership.release)
            await asyncio.shield(finished.wait())

        finished, unrelated = asyncio.Event(), threading.Event()
        async with one() as here:
            await in_block(here.election("e"), work)
            with suppress(TimeoutError):
                await asyncio.wait_for(asyncio.to_thread(unrelated.wait, 2 * MAX_WAIT), 0.1)
            finished.set()
            try:
                await soon(lambda: here.sync.election("e").leader() is None)
            finally:
                unrelated.set()

    run(main())


def test_a_closed_event_loop_does_not_keep_the_leadership(finish_seconds):
    finish_seconds(NEVER)

    async def main(here):
        poller = Poller()
        election = start(here, "run", lambda leadership: asyncio.shield(poller.started.wait()))
        await soon(lambda: len(asyncio.all_tasks(loop)) == 3)
        election.task.cancel()
        await asyncio.wait([election.task])

    with coord.Node(options=STEADY, registry=None) as node:
        loop = asyncio.new_event_loop()
        loop.set_exception_handler(lambda loop, context: None)  # the task is destroyed while it is pending
        loop.run_until_complete(main(coord.aio.Coordinator(node)))
        assert node.election("e").leader() is not None
        loop.close()
        until(lambda: node.election("e").leader() is None)
