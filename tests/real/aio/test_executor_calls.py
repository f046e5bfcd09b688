"""A hold outlasts a task that is cancelled while it awaits a call on an executor."""

import asyncio
import pickle
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import coord
from coord._client.lease import SUSPENDED
from coord._client.stop_state import StopPhase
from coord._consensus.names import election_lock, job_lock
from coord._extensions.jobs import operations
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._features.locks.hold_state import request_of, state_of
from real.aio.steps import BACKGROUND, CALLS, Step, cancel, holders, start, stays_held, stepping
from real.aio.support import lose_session, one, run, soon
from support.waiting import MAX_WAIT


@pytest.mark.parametrize("kind", ["block", "locked", "once", "lead", "run"])
def test_a_cancelled_call_ends_immediately_and_releases_when_its_thread_returns(kind):
    async def main():
        async with stepping() as (here, step):
            task = asyncio.create_task(start(here, kind, step.work))
            await soon(step.started.is_set)
            await cancel(task)
            name = step.hold._request.name
            assert step.hold.stopping.is_set()
            assert await stays_held(here, name)
            step.may_end.set()
            await soon(lambda: not holders(here, name))
            assert not step.hold._state.was_lost

    run(main())


@pytest.mark.parametrize("kind", BACKGROUND)
def test_a_crash_asks_the_thread_to_stop_and_waits_for_it(kind):
    async def main():
        async def work(hold):
            if step.hold is None:
                child = asyncio.create_task(step.work(hold))
                await soon(step.started.is_set)
                await cancel(child)
                raise ValueError("crash")

        async with stepping() as (here, step):
            await start(here, kind, work)
            await soon(lambda: step.hold and step.hold.stopping.is_set())
            await asyncio.sleep(0.1)
            assert step.hold.held()
            step.may_end.set()
            await soon(lambda: not step.hold.held())
            assert not step.hold._state.was_lost

    run(main())


@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize("kind", CALLS + BACKGROUND)
def test_a_stop_waits_for_the_thread(kind, is_cancelled):
    async def main():
        async with stepping() as (here, step):
            task = asyncio.create_task(start(here, kind, step.work))
            await soon(step.started.is_set)
            if is_cancelled:
                step.task.cancel()
                await soon(lambda: step.is_cancelled)
            stop = asyncio.create_task(here.stop())
            if kind in ("block", "locked", "lead", "run", "on_elected", "shards"):
                await soon(lambda: step.is_cancelled)
            await asyncio.sleep(0.1)
            assert not stop.done() and step.hold._request.is_in_use
            step.may_end.set()
            await stop
            await asyncio.gather(task, return_exceptions=True)

    run(main())


@pytest.mark.parametrize("kind", ["block", "once", "lead", "leader_only", "on_elected"])
def test_the_end_of_the_grace_period_ends_the_wait(kind):
    async def main():
        async with stepping() as (here, step):
            task = asyncio.create_task(start(here, kind, step.work))
            await soon(step.started.is_set)
            step.task.cancel()
            await here.stop(0.2)
            await asyncio.gather(task, return_exceptions=True)

    run(main())


@pytest.mark.parametrize("kind", CALLS + BACKGROUND)
def test_a_lost_lease_ends_the_hold(kind):
    async def main():
        async with stepping() as (here, step):
            task = asyncio.create_task(start(here, kind, step.work, lock_delay=0))
            await soon(step.started.is_set)
            lose_session(here)
            await soon(lambda: step.is_cancelled and not step.hold._request.is_in_use)
            with suppress(coord.LockLost, coord.LeadershipLost):
                await task
            await here.stop(2 * MAX_WAIT)  # does not wait for the thread

    run(main())


def let_lease_run_out(hold):
    """Signal the holder as an outage does, although its session survives. The group then applies no lock-delay."""
    state = state_of(hold)

    def signal():
        if state.is_plain_lock:
            state.request.on_overdue()
        else:
            for watcher in list(state.loop.engine.own.watchers):
                watcher(state.lease, SUSPENDED)

    state.loop.call(signal, MAX_WAIT)


# Jobs are omitted, because they keep a recovered hold until the thread has returned and the failure is recorded.
@pytest.mark.parametrize("kind", [kind for kind in CALLS + BACKGROUND if kind not in ("once", "schedule")])
@pytest.mark.parametrize("end", ["thread", "lock-delay"])
def test_a_lock_that_is_given_up_after_an_outage_waits_for_the_thread_or_the_lock_delay(kind, end):
    async def main():
        async with stepping() as (here, step):
            delay = 0.5 if end == "lock-delay" else 60
            task = asyncio.create_task(start(here, kind, step.work, lock_delay=delay))
            await soon(step.started.is_set)
            await here.call(let_lease_run_out, step.hold)
            await soon(lambda: step.is_cancelled and state_of(step.hold).was_lost)
            if end == "thread":
                await asyncio.sleep(0.2)  # leaves time for a wrong release
                assert request_of(step.hold).is_in_use
                step.may_end.set()
            await soon(lambda: not request_of(step.hold).is_in_use)
            with suppress(coord.LockLost, coord.LeadershipLost):
                await task

    run(main())


@pytest.mark.parametrize("kind", ["on_elected", "shards", "run"])
def test_a_candidate_that_has_lost_its_session_campaigns_again_after_the_thread_of_its_work(kind):
    async def main():
        async with stepping() as (here, step):
            task = asyncio.create_task(start(here, kind, step.work, lock_delay=60))
            await soon(step.started.is_set)
            view, name = here.sync._caller.view, request_of(step.hold).name
            lose_session(here)
            await soon(lambda: step.is_cancelled)
            await here.config.put("new session", True, ephemeral=True)
            await asyncio.sleep(0.2)  # leaves time for a wrong request
            assert not (await here.call(view.lock, name)).queue
            step.may_end.set()
            await soon(lambda: view.lock(name).queue)
            task.cancel()
            await asyncio.wait([task])

    run(main())


@pytest.mark.parametrize("kind", ["block", "lead", "on_elected"])
def test_a_stop_waits_while_a_lost_lock_is_kept_for_the_thread(kind):
    async def main():
        async with stepping() as (here, step):
            task = asyncio.create_task(start(here, kind, step.work, lock_delay=60))
            await soon(step.started.is_set)
            await here.call(let_lease_run_out, step.hold)
            await soon(lambda: step.is_cancelled)
            await asyncio.gather(task, return_exceptions=True)
            stop = asyncio.create_task(here.stop(4 * MAX_WAIT))
            assert not (await asyncio.wait([stop], timeout=0.3))[0]
            step.may_end.set()
            await stop

    run(main())


def test_a_stop_does_not_wait_for_the_thread_of_a_hook_whose_lock_is_gone():
    async def main():
        async with stepping() as (here, step):
            await start(here, "on_elected", step.work, lock_delay=60)
            await soon(step.started.is_set)
            lose_session(here)
            await soon(lambda: step.is_cancelled)
            await asyncio.wait_for(here.stop(4 * MAX_WAIT), 30)

    run(main())


def test_a_thread_that_resigns_after_a_loss_does_not_wait_for_itself():
    async def main():
        def resign():
            step()
            election.sync.resign()
            resigned.set()

        async def work(leadership):
            step.hold = leadership
            await asyncio.to_thread(resign)

        async with stepping() as (here, step):
            election = here.election("mail", lock_delay=60, stop_timeout=4 * MAX_WAIT)
            election.on_elected(work)
            election.volunteer()
            await soon(step.started.is_set)
            await here.call(let_lease_run_out, step.hold)
            await soon(lambda: state_of(step.hold).left_calls)
            await asyncio.sleep(0.1)  # lets the hook start its wait
            step.may_end.set()
            assert await here.call(resigned.wait, 30)

    resigned = threading.Event()
    run(main())


def test_several_locks_are_all_kept_for_the_thread_after_an_outage():
    async def main():
        async def work():
            async with here.locks("a", "b", "c") as granted:
                holds.extend(granted.values())
                await step.work(holds[0])

        holds = []
        async with stepping() as (here, step):
            task = asyncio.create_task(work())
            await soon(step.started.is_set)
            state_of(holds[0]).loop.call(lambda: [request_of(hold).on_overdue() for hold in holds], MAX_WAIT)
            with pytest.raises(coord.LockLost):
                await task
            assert [await stays_held(here, name) for name in "abc"] == [True] * 3
            step.may_end.set()
            await soon(lambda: not any(holders(here, name) for name in "abc"))

    run(main())


def test_the_time_limit_ends_a_job_that_waits_for_its_thread():
    async def main():
        async with stepping() as (here, step):
            task = asyncio.create_task(start(here, "once", step.work, time_limit=0.5, lock_delay=0))
            while not (step.started.is_set() or task.done()):
                await asyncio.sleep(0.01)
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            await soon(lambda: not holders(here, job_lock("mail")))

    run(main())


def test_a_job_that_has_timed_out_records_its_failure_after_the_thread():
    async def main():
        async with stepping() as (here, step):

            @here.once("mail", key="k", attempts=1)
            async def job(hold):
                child = asyncio.create_task(step.work(hold))
                await soon(step.started.is_set)
                await cancel(child)
                raise TimeoutError

            with pytest.raises(TimeoutError):
                await job()
            assert await stays_held(here, job_lock("mail"))
            assert step.hold.stopping.is_set()
            step.may_end.set()
            await soon(lambda: not holders(here, job_lock("mail")))
            records = await here.config.items("coord/")
            assert "TimeoutError" in repr(records)

    run(main())


@pytest.mark.parametrize("kind", ["once", "schedule"])
def test_a_job_that_returns_asks_its_thread_to_stop_and_then_succeeds(kind):
    async def main():
        async def work(hold):
            if step.hold is None:
                child = asyncio.create_task(step.work(hold))
                await soon(step.started.is_set)
                await cancel(child)

        async with stepping() as (here, step):
            task = asyncio.create_task(start(here, kind, work))
            await soon(lambda: step.hold and step.hold.stopping.is_set())
            assert await stays_held(here, job_lock("mail"))
            step.may_end.set()
            await task
            await soon(lambda: not step.hold.held())
            assert not step.hold._state.was_lost
            assert "'done'" in repr(await here.config.items("coord/"))

    run(main())


def test_a_job_that_returns_during_a_stop_counts_although_its_thread_sees_stopping():
    async def main():
        def poll(hold):
            step.started.set()
            hold.stopping.wait(2 * MAX_WAIT)

        async with stepping() as (here, step):

            @here.once("mail", key="k")
            async def job(hold):
                child = asyncio.create_task(asyncio.to_thread(poll, hold))
                await soon(lambda: here.sync._caller.stop_phase >= StopPhase.DRAINING)
                await cancel(child)
                return "fallback"

            task = asyncio.create_task(job())
            await soon(step.started.is_set)
            await here.stop(2 * MAX_WAIT)
            assert await task == "fallback"

    run(main())


@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize("kind", ["once", "schedule"])
def test_an_operator_cancels_a_job_that_waits_for_its_thread(kind, is_cancelled):
    async def main():
        async with stepping() as (here, step):
            task = asyncio.create_task(start(here, kind, step.work, lock_delay=0))
            await soon(step.started.is_set)
            if is_cancelled:
                step.task.cancel()
                await soon(step.hold.stopping.is_set)
            await here.call(operations.cancel, CoordinatorStore(caller_of(here.sync)), "mail", "an operator")
            await soon(lambda: step.is_cancelled and not step.hold._request.is_in_use)
            await asyncio.gather(task, return_exceptions=True)
            await here.stop(2 * MAX_WAIT)  # does not wait for the thread

    run(main())


def test_a_candidate_leads_again_after_the_thread_of_its_previous_block():
    async def main():
        async def lead():
            async with election.lead() as leadership:
                await step.work(leadership)

        async with stepping() as (here, step):
            election = here.election("mail")
            task = asyncio.create_task(lead())
            await soon(step.started.is_set)
            await cancel(task)
            assert not election.is_leader
            with pytest.raises(coord.LockTimeout, match="previous term"):
                async with election.lead(0.01):
                    pass
            task = asyncio.create_task(lead())
            step.may_end.set()
            await task

    run(main())


class OtherExecutor(ThreadPoolExecutor):
    """Stands for a process pool, which must get the function itself."""

    def submit(self, fn, /, *arguments):
        assert isinstance(fn, Step)
        return super().submit(fn, *arguments)


@pytest.mark.parametrize("kind", [ThreadPoolExecutor, OtherExecutor])
def test_a_call_on_any_executor_and_in_a_child_task_counts(kind):
    async def main():
        async def work(hold):
            call = asyncio.get_running_loop().run_in_executor(pool, step)
            await asyncio.gather(asyncio.wait_for(call, MAX_WAIT), asyncio.Event().wait())

        with kind(1) as pool:
            async with stepping() as (here, step):
                task = asyncio.create_task(start(here, "block", work))
                await soon(step.started.is_set)
                await cancel(task)
                assert await stays_held(here, "mail")
                step.may_end.set()
                async with here.lock("mail"):
                    pass

    run(main())


@pytest.mark.parametrize("call", ["unawaited", "unawaited and cancelled", "queued", "lookup", "coord"])
def test_exempt_calls_keep_no_lock(call, monkeypatch):
    async def main():
        loop = asyncio.get_running_loop()
        with ThreadPoolExecutor(1) as pool:
            async with stepping() as (here, step):
                async with here.lock("mail"):
                    if call == "lookup":
                        monkeypatch.setattr(socket, "getaddrinfo", lambda *arguments: step())
                        task = asyncio.create_task(loop.getaddrinfo("localhost", 1))
                    elif call == "coord":
                        watch = here.sync.config.watch("none/")
                        task = asyncio.create_task(asyncio.to_thread(watch.__next__))
                        await asyncio.sleep(0.05)
                        step.started.set()
                    else:
                        task = loop.run_in_executor(pool, step)
                    await soon(step.started.is_set)
                    if call == "queued":
                        with pytest.raises(asyncio.TimeoutError):
                            await asyncio.wait_for(loop.run_in_executor(pool, pytest.fail), 0.01)
                    elif call != "unawaited":
                        task.cancel()
                        await asyncio.sleep(0)
                assert not await here.lock("mail").locked()

    run(main())


def test_results_and_exceptions_of_calls_are_unchanged():
    async def main():
        loop = asyncio.get_running_loop()
        async with one() as here, here.lock("mail"):
            assert await asyncio.to_thread(int, "10", base=2) == 2
            assert await loop.run_in_executor(executor=None, func=list) == []
            with pytest.raises(ValueError, match="invalid literal"):
                await loop.run_in_executor(None, int, "x")

    run(main())


def test_a_default_executor_may_pickle_the_function():
    class Pickling(ThreadPoolExecutor):
        """Stands for an InterpreterPoolExecutor."""

        def submit(self, fn, /, *arguments):
            return super().submit(pickle.loads(pickle.dumps(fn)), *arguments)

    async def main():
        loop = asyncio.get_running_loop()
        async with one() as here, here.lock("mail"):
            loop.set_default_executor(Pickling(1))
            assert await loop.run_in_executor(None, abs, -1) == 1

    run(main())


@pytest.mark.parametrize("kind", ["lead", "on_elected"])
@pytest.mark.parametrize("how", ["resign", "stop"])
def test_a_thread_that_ends_its_own_term_is_not_awaited(kind, how):
    async def main():
        async def work(leadership):
            await asyncio.to_thread(lambda: results.append(election.sync.resign() if how == "resign" else stop()))

        def stop():
            here.sync.stop(4 * MAX_WAIT)
            return True

        async with one() as here:
            election = here.election("mail", stop_timeout=4 * MAX_WAIT)
            if kind == "lead":
                with pytest.raises(coord.LeadershipLost):
                    async with election.lead() as leadership:
                        await work(leadership)
            else:
                election.on_elected(work)
                election.volunteer()
            await soon(lambda: results)

    results = []
    run(main())
    assert results == [True]


def test_a_resignation_waits_for_the_thread_of_a_hook():
    async def main():
        async with stepping() as (here, step):
            election = here.election("mail")
            election.on_elected(lambda leadership: step.work(leadership))
            election.volunteer()
            await soon(step.started.is_set)
            resignation = asyncio.create_task(election.resign())
            await soon(lambda: step.is_cancelled)
            assert await stays_held(here, election_lock("mail"))
            step.may_end.set()
            assert await resignation

    run(main())
