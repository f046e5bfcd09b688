"""Async jobs: the function runs in the caller's task, and every way of ending it is recorded and releases the lock."""

import asyncio
import contextvars
import gc
import inspect
import threading
from collections.abc import AsyncIterator, Coroutine, Iterator
from typing import Any

import pytest

import coord
import coord.aio
from coord._client.stop_state import StopPhase
from coord._extensions.jobs.invocation import JobInvocation
from coord._extensions.jobs.store import CoordinatorStore
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until

#: More than the threads that a coordinator keeps.
MANY = 70


@pytest.fixture
def node() -> Iterator[coord.Node]:
    with coord.Node(options=STEADY, registry=None) as node:
        yield node


@pytest.fixture
def here(node: coord.Node) -> coord.aio.Coordinator:
    return coord.aio.Coordinator(node)


def run(main: Coroutine[Any, Any, Any]) -> Any:
    return asyncio.run(asyncio.wait_for(main, MAX_WAIT))


def record(node: coord.Node) -> dict[str, Any]:
    return node.config.get("coord/once/report/monday", {})


def is_locked(node: coord.Node) -> bool:
    return node.lock("once:report").locked()


class Hanging:
    """A job that runs until `proceed` is set."""

    def __init__(self, here: coord.aio.Coordinator, **options: Any) -> None:
        self.started, self.proceed, self.ended = asyncio.Event(), asyncio.Event(), False
        self.job = here.once("report", key="monday", **options)(self._work)

    async def _work(self) -> str:
        self.started.set()
        try:
            await self.proceed.wait()
        finally:
            self.ended = True
        return "worked"

    async def start(self) -> asyncio.Future[coord.JobRun]:
        task = asyncio.ensure_future(self.job.run())
        await self.started.wait()
        return task


class Gate:
    """Blocks one step of every run until `opened` is set."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
        self.reached, self.opened, self.succeeded = threading.Event(), threading.Event(), threading.Event()
        owner = JobInvocation if hasattr(JobInvocation, step) else CoordinatorStore
        original = getattr(owner, step)

        def gated(*arguments: Any) -> None:
            self.reached.set()
            assert self.opened.wait(MAX_WAIT)
            original(*arguments)
            self.succeeded.set()

        monkeypatch.setattr(owner, step, gated)


def test_the_function_runs_in_the_callers_task_and_context(here: coord.aio.Coordinator) -> None:
    request: contextvars.ContextVar[str] = contextvars.ContextVar("request")

    @here.once("report", key=request.get)
    async def report(key: str, region: str) -> Any:
        request.set("changed")
        return asyncio.current_task(), key, region

    async def main() -> None:
        request.set("monday")
        assert await report("eu") == (asyncio.current_task(), "monday", "eu")
        assert request.get() == "changed"

    run(main())


def test_many_jobs_run_concurrently(here: coord.aio.Coordinator) -> None:
    async def main() -> None:
        started, all_started = [], asyncio.Event()

        @here.once(lambda tenant: f"bill/{tenant}", key="monday")
        async def bill(tenant: int) -> int:
            started.append(tenant)
            if len(started) == MANY:
                all_started.set()
            await all_started.wait()
            return await here.call(int, tenant)

        assert await asyncio.gather(*map(bill, range(MANY))) == list(range(MANY))

    run(main())


def test_many_calls_wait_for_the_lock_and_can_be_cancelled(node: coord.Node, here: coord.aio.Coordinator) -> None:
    async def queue_has(length: int) -> None:
        await asyncio.to_thread(until, lambda: len(node.lock("once:report").describe().waiting) == length)

    async def main() -> None:
        hanging = Hanging(here, on_busy="wait")
        first = await hanging.start()
        others = [asyncio.ensure_future(hanging.job.run()) for _ in range(MANY)]
        await queue_has(MANY)
        assert (await Hanging(here).job.run()).outcome == "busy"
        for task in others[2:]:
            task.cancel()
        await queue_has(2)
        hanging.proceed.set()
        assert [each.outcome for each in await asyncio.gather(first, *others[:2])] == ["ran", "done", "done"]

    run(main())


def test_cancellation_ends_the_function_and_is_recorded(node: coord.Node, here: coord.aio.Coordinator) -> None:
    async def main() -> None:
        hanging = Hanging(here, retry=0)
        task = await hanging.start()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert hanging.ended and not is_locked(node)
        assert (record(node)["state"], record(node)["error"]) == ("failed", "CancelledError()")
        hanging.proceed.set()
        assert await hanging.job() == "worked"

    run(main())


def test_a_task_that_is_cancelled_again_and_again_still_ends_its_run(
    node: coord.Node, here: coord.aio.Coordinator
) -> None:
    """The cancel scopes of anyio, and so of FastAPI, cancel every await."""

    async def main() -> None:
        task = await Hanging(here).start()
        while task.cancel():
            await asyncio.sleep(0)

    run(main())
    until(lambda: not is_locked(node))
    assert record(node)["state"] == "failed"


@pytest.mark.parametrize(("step", "state", "calls"), [("_commit", "failed", 0), ("_record_end", "done", 1)])
def test_cancellation_while_a_record_is_written(
    node: coord.Node, here: coord.aio.Coordinator, monkeypatch: pytest.MonkeyPatch, step: str, state: str, calls: int
) -> None:
    gate, called = Gate(monkeypatch, step), []

    @here.once("report", key="monday")
    async def report() -> None:
        called.append(True)

    async def main() -> None:
        task = asyncio.ensure_future(report())
        await asyncio.to_thread(gate.reached.wait, MAX_WAIT)
        while task.cancel():
            await asyncio.sleep(0)

    run(main())
    assert is_locked(node)
    gate.opened.set()
    until(lambda: not is_locked(node))
    assert (record(node)["state"], len(called)) == (state, calls)


def test_the_end_of_the_event_loop_ends_the_run(node: coord.Node, here: coord.aio.Coordinator) -> None:
    hanging = Hanging(here)
    run(hanging.start())
    assert hanging.ended and record(node)["state"] == "failed" and not is_locked(node)


def test_the_task_of_a_closed_event_loop_releases_the_lock_when_collected(
    node: coord.Node, here: coord.aio.Coordinator
) -> None:
    loop = asyncio.new_event_loop()
    loop.run_until_complete(asyncio.wait_for(Hanging(here).start(), MAX_WAIT))
    loop.close()
    until(lambda: gc.collect() >= 0 and not is_locked(node))
    assert record(node)["state"] == "running"


def test_stop_waits_for_a_running_job_and_starts_no_other(node: coord.Node, here: coord.aio.Coordinator) -> None:
    async def main() -> None:
        hanging = Hanging(here)
        task = await hanging.start()
        stopping = asyncio.ensure_future(here.stop(MAX_WAIT))
        await asyncio.to_thread(until, lambda: here.caller.stop_phase >= StopPhase.DRAINING)
        with pytest.raises(coord.ClosedError, match="was not started"):
            await here.once("other", key="monday")(asyncio.sleep)(0)
        assert not stopping.done()
        hanging.proceed.set()
        assert await task == coord.JobRun("ran", "monday", "worked")
        await stopping

    run(main())


def test_stop_after_the_event_loop_waits_for_the_record(
    node: coord.Node, here: coord.aio.Coordinator, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`stop` is called on the thread that ran the event loop, as at the exit of the process."""
    gate = Gate(monkeypatch, "_record_end")

    async def main() -> None:
        hanging = Hanging(here)
        await hanging.start()
        hanging.proceed.set()
        await asyncio.to_thread(gate.reached.wait, MAX_WAIT)

    run(main())
    caller = here.caller
    opener = threading.Thread(
        target=lambda: (until(lambda: caller.stop_phase >= StopPhase.DRAINING), gate.opened.set())
    )
    opener.start()
    node.stop(MAX_WAIT)
    opener.join()
    assert gate.succeeded.is_set()


def test_stop_does_not_wait_for_the_job_that_calls_it(here: coord.aio.Coordinator) -> None:
    @here.once("report", key="monday")
    async def report() -> None:
        await here.stop(2 * MAX_WAIT)

    with pytest.raises(coord.CoordError):
        run(report())


def test_results_and_key_functions_are_checked(node: coord.Node, here: coord.aio.Coordinator) -> None:
    async def monday() -> str:
        return "monday"

    async def pages() -> AsyncIterator[str]:
        yield "monday"

    with pytest.raises(TypeError, match="would not run its body"):
        here.once("report", key=pages)
    with pytest.raises(TypeError, match="instead of finishing its work"):
        run(here.once("report", key=monday)(lambda: pages()).run())
    assert record(node)["state"] == "failed"
    assert run(here.once("other", key=lambda: monday())(lambda: monday()).run()) == coord.JobRun(
        "ran", "monday", "monday"
    )


def test_a_method_is_a_job_and_a_coroutine_function(here: coord.aio.Coordinator) -> None:
    class Billing:
        @here.once("report", key="monday")
        async def charge(self, key: str, amount: int) -> Any:
            return self, key, amount

    billing = Billing()
    assert inspect.iscoroutinefunction(billing.charge)
    assert run(billing.charge.run(5)).result == (billing, "monday", 5)
