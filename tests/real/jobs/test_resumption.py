"""Whether a job's run counts as completed if its lease expires meanwhile, with real threads and tasks.

`simulated/jobs/test_outages.py` checks the other rules.
"""

import asyncio
import contextvars
import gc
import weakref
from contextlib import suppress

import pytest

import coord
import coord.aio
from coord._extensions.jobs import resumption
from coord._extensions.jobs.invocation import JobInvocation
from coord._features.calls.caller import caller_of
from coord._records.job_keys import ended_paths
from support.command_line import output
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


@pytest.fixture
def settings(tmp_path):
    return {"data_dir": tmp_path, "registry": None, "options": STEADY, "mode": "thread"}


def lapse(here):
    """End the lease as a long outage does."""
    loop = caller_of(here).running_loop()

    def age():
        loop.engine.lease.begin(-1e9, -1e9)
        loop.engine.own.give_up_if_lapsed()
        loop.engine.own.renew_now()

    loop.call(age, MAX_WAIT)


@pytest.mark.parametrize("lock_per_key", [False, True])
def test_a_function_that_outlasts_its_lease_counts(settings, lock_per_key, caplog):
    with coord.open(**settings) as here:
        job = here.once("job", key="1", lock_per_key=lock_per_key)(lambda: lapse(here))
        assert [job.run().outcome, job.run().outcome] == ["ran", "done"]
        until(lambda: "stopped early" in caplog.text and "`hold` parameter" in caplog.text, "the risk is logged")


def test_a_coroutine_that_has_returned_counts(settings, monkeypatch):
    finish = JobInvocation.finish

    async def work():
        return "result"

    async def main():
        async with coord.aio.open(**settings) as here:
            monkeypatch.setattr(JobInvocation, "finish", lambda *arguments: lapse(here.sync) or finish(*arguments))
            return await here.once("job", key="1")(work)()

    assert asyncio.run(main()) == "result"


@pytest.mark.parametrize("kind", ["once", "lock_per_key", "schedule"])
def test_a_coroutine_that_swallows_its_cancellation_does_not_count(settings, kind):
    runs = []

    async def main():
        async def work():
            runs.append(1)
            if len(runs) == 1:
                lapse(here.sync)
                with suppress(asyncio.CancelledError):
                    await asyncio.Event().wait()

        async with coord.aio.open(**settings) as here:
            if kind == "schedule":
                job = here.schedule("job", "0 0 29 2 *", immediately=True)(work)
                await asyncio.to_thread(until, job.sync.last_success, "a run counts")
            else:
                job = here.once("job", key="1", on_busy="wait", timeout=MAX_WAIT, lock_per_key=kind != "once")(work)
                with pytest.raises(coord.LockLost):
                    await job()
                await job()

    asyncio.run(main())
    assert len(runs) == 2


def test_a_revocation_is_marked_for_a_holder_that_might_not_see_it(settings):
    with coord.open(**settings) as here:
        here.lock("once:job").acquire()
        output("lock", "release", "once:job", "--keep-session", "-d", str(settings["data_dir"]))
        assert ended_paths(["once:job"]) == here.config.keys("coord/once", linearizable=True)


def test_a_function_that_watches_another_hold_does_not_count(settings):
    with coord.open(**settings) as here:
        other = here.lock("other").acquire()
        with pytest.raises(coord.LockLost):
            here.once("job", key="1")(lambda: lapse(here) or other.lost.is_set())()


def test_the_outer_run_counts_if_the_lease_expires_in_a_nested_job(settings):
    with coord.open(**settings) as here:
        inner = here.once("inner", key="1")(lambda: lapse(here) or "result")
        assert here.once("outer", key="1")(lambda: inner())() == "result"


def test_a_hold_that_is_lost_before_it_is_watched_ends_the_attempt(settings, monkeypatch):
    watch = resumption.RunHolds.watch
    faults = [lapse]

    def late_watch(*arguments):
        if faults:
            faults.pop()(here)
        watch(*arguments)

    monkeypatch.setattr(resumption.RunHolds, "watch", late_watch)
    with coord.open(**settings) as here:
        until(here.schedule("job", "0 0 29 2 *", immediately=True)(lambda: None).last_success, "a run counts")


def test_a_context_that_outlives_a_run_does_not_keep_the_coordinator(settings):
    with coord.open(**settings) as here:
        context = here.once("job", key="1")(lambda: contextvars.copy_context())()
    caller = weakref.ref(caller_of(here))
    del here
    until(lambda: gc.collect() >= 0 and caller() is None, "the coordinator is freed", interval=0.2)
    assert context is not None
