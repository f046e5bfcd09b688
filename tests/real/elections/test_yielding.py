"""Leader and shard functions that start their work, yield, and stop it."""

import asyncio
import queue
import re
import threading
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial, wraps

import pytest

import coord
import coord.aio
from coord._logs import logs
from support.checkout import ROOT
from support.node_group import STEADY
from support.shard_workers import short_delays  # noqa: F401
from support.waiting import MAX_WAIT, until


@pytest.fixture
def node():
    with coord.Node(registry=None, options=STEADY) as node:
        yield node


def logged(caplog):
    logs.flush(MAX_WAIT)
    return caplog.text


def run(node, main):
    async def entered():
        async with asyncio.timeout(MAX_WAIT):
            await main(coord.aio.Coordinator(node))

    asyncio.run(entered())


def declare(here, kind, function):
    """Declare `function`, and return its handle."""
    if kind == "shard":
        handle = here.shards("s", count=1)
        handle.on_assigned(function)
    else:
        handle = here.election("e")
        handle.on_elected(function)
        handle.volunteer()
    return handle


@pytest.mark.parametrize("kind", ["election", "shard"])
@pytest.mark.parametrize("form", ["plain", "manager", "lambda", "partial"])
@pytest.mark.parametrize("is_async", [False, True])
def test_the_cleanup_runs_once_while_the_lock_is_held(node, caplog, kind, form, is_async):
    steps = []

    def regular(leadership):
        with node.lock("inner"):
            steps.append("start")
            yield
            steps.append((leadership.stopping.is_set(), leadership.held()))

    async def main(here):
        async def asynchronous(leadership):
            async with here.lock("inner"):
                steps.append("start")
                yield
                await asyncio.sleep(0.01)
                steps.append((leadership.stopping.is_set(), leadership.held()))

        plain = asynchronous if is_async else regular
        manager = (asynccontextmanager if is_async else contextmanager)(plain)
        forms = {"plain": plain, "manager": manager, "lambda": lambda term: plain(term), "partial": partial(manager)}
        handle = declare(here, kind, forms[form])
        await asyncio.to_thread(until, lambda: steps)
        assert await handle.close()

    run(node, main)
    assert steps == ["start", (True, True)]
    assert not node.lock("inner").locked()
    assert not re.search("Traceback|returned while", logged(caplog))


def test_a_cancellation_that_was_swallowed_before_the_yield_still_ends_the_function(node):
    steps = []

    async def main(here):
        async def lead():
            with suppress(asyncio.CancelledError):
                steps.append("start")
                await asyncio.Future()
            yield
            await asyncio.sleep(0.01)
            steps.append("stop")

        election = declare(here, "election", lead)
        await asyncio.to_thread(until, lambda: steps)
        assert await election.resign()

    run(node, main)
    assert steps == ["start", "stop"]


@pytest.mark.parametrize("kind", ["election", "shard", "anyio"])
def test_the_code_after_a_task_group_around_the_yield_runs(node, kind):
    steps = []

    async def with_asyncio(leadership):
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.Event().wait())
            steps.append("start")
            yield
            group.cancel()
        await asyncio.sleep(0.01)
        steps.append(asyncio.current_task().cancelling())

    async def with_anyio(leadership):
        async with anyio.create_task_group() as group:
            group.start_soon(anyio.sleep_forever)
            steps.append("start")
            yield
            group.cancel_scope.cancel()
        await asyncio.sleep(0.01)
        steps.append(asyncio.current_task().cancelling())

    async def main(here):
        handle = declare(here, kind, with_anyio if kind == "anyio" else with_asyncio)
        await asyncio.to_thread(until, lambda: steps)
        assert await handle.close()

    anyio = pytest.importorskip("anyio") if kind == "anyio" else None
    run(node, main)
    assert steps == ["start", 0]


def test_every_cancellation_is_withdrawn_before_the_cleanup(node):
    steps = []

    async def function(leadership):
        task = asyncio.current_task()
        steps.append("start")
        with suppress(asyncio.CancelledError):
            await asyncio.Future()
        task.cancel()  # as a library does that passes on a cancellation which it has caught
        yield
        steps.append(task.cancelling())

    async def main(here):
        handle = declare(here, "election", function)
        await asyncio.to_thread(until, lambda: steps)
        assert await handle.close()

    run(node, main)
    assert steps == ["start", 0]


def test_the_end_of_the_event_loop_fails_a_function_that_has_yielded(node, caplog):
    steps = []

    async def lead(leadership):
        steps.append(leadership)
        yield
        steps.append("stop")

    async def main(here):
        declare(here, "election", lead)
        await asyncio.to_thread(until, lambda: steps)

    run(node, main)
    assert steps[1] == "stop"
    assert steps[0].lost.wait(MAX_WAIT), "the process still leads, and does no work"
    until(lambda: "its event loop ended" in caplog.text, "the failure")


def test_the_wrappers_surround_an_async_generator_in_its_task(node):
    tasks = []

    @node.wrap_work
    @contextmanager
    def wrapper(work):
        tasks.append(asyncio.current_task())
        yield
        tasks.append(asyncio.current_task())

    async def main(here):
        async def lead():
            tasks.append(asyncio.current_task())
            yield

        election = declare(here, "election", lead)
        await asyncio.to_thread(until, lambda: len(tasks) == 2)
        await election.resign()

    run(node, main)
    assert tasks == [tasks[0]] * 3


@pytest.mark.parametrize("fault", ["second yield", "exception"])
def test_a_faulty_cleanup_is_a_failure(node, caplog, fault):
    started = threading.Event()

    def lead():
        started.set()
        yield
        if fault == "exception":
            raise OSError("cannot stop")
        yield

    election = declare(node, "election", lead)
    assert started.wait(MAX_WAIT) and election.resign()
    assert election.failures == 1
    assert ("cannot stop" if fault == "exception" else "lead() yielded more than once") in logged(caplog)


def test_another_context_manager_is_not_entered(node, caplog):
    lock = threading.Lock()
    node.on_leader(lambda leadership: lock)
    until(lambda: "returned while it leads" in caplog.text)
    assert not lock.locked()


@pytest.mark.parametrize("api", ["sync", "async"])
def test_a_function_that_cannot_learn_of_the_end_is_refused(node, api):
    here = node if api == "sync" else coord.aio.Coordinator(node)
    refused = partial(pytest.raises, TypeError, match=r"start\(\) cannot learn .* a bare `yield`")

    def start():
        raise AssertionError("must not run")

    def idle():
        yield

    with refused():
        here.on_leader(start)
    here.on_leader(idle)  # the refused function has left nothing behind
    before, after = here.election("before"), here.election("after")
    before.on_elected(start)
    with refused():
        before.volunteer()
    after.volunteer()
    with refused():
        after.on_elected(start)
    assert node.election("before").leader() is None


@pytest.mark.parametrize("outer", [lambda function: function, partial], ids=["plain", "partial"])
def test_an_async_function_below_a_regular_decorator_is_accepted(node, outer):
    async def main(here):
        started = asyncio.Event()

        async def consume():
            started.set()
            await asyncio.Future()

        here.on_leader(outer(wraps(consume)(lambda *arguments, **keywords: consume(*arguments, **keywords))))
        await started.wait()

    run(node, main)


def test_an_async_function_that_returns_is_reported(node, caplog):
    async def main(here):
        @here.on_leader
        async def start():
            pass

        await asyncio.to_thread(until, lambda: "start() returned while it leads" in caplog.text)

    run(node, main)


def test_a_hook_may_return_during_run(node, caplog):
    election, called = node.election("e"), threading.Event()
    election.on_elected(called.set)
    assert election.run(lambda leadership: called.wait(MAX_WAIT))
    assert "returned while" not in logged(caplog)


def test_the_scheduler_of_the_guide_runs_in_each_term_and_only_then(node, caplog):
    pytest.importorskip("apscheduler")
    page = (ROOT / "docs/guides/elections.md").read_text()
    (code,) = [block for block in re.findall(r"(?s)```python\n(.*?)```", page) if "BackgroundScheduler" in block]
    polls = queue.SimpleQueue()
    exec(code.replace("seconds=5", "seconds=0.05").replace("print(", "report("), {"here": node, "report": polls.put})
    for _ in range(2):
        polls.get(timeout=MAX_WAIT)
        assert node.election("leader").resign()
        assert not [thread for thread in threading.enumerate() if thread.name == "APScheduler"]
        while not polls.empty():
            polls.get()
        node.election("leader").volunteer()
    assert not re.search("Traceback|returned while", logged(caplog))
