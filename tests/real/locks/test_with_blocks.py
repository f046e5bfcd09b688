"""A `with` block releases the hold that it acquired, whichever threads enter and leave it. Re-entry is reported."""

import _thread
import asyncio
import contextvars
import gc
import queue
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from operator import methodcaller
from typing import Any

import pytest
from greenlet import greenlet

import coord
from coord._features.locks import blocks
from support.waiting import MAX_WAIT, until


class ContextWorker:
    """A worker thread like anyio's: one loop calls every job directly, each in its own context."""

    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[Any] = queue.SimpleQueue()
        threading.Thread(target=self._work, daemon=True).start()

    def submit(self, *call: Any) -> Future[Any]:
        future: Future[Any] = Future()
        self._jobs.put((future, contextvars.copy_context(), call))
        return future

    def shutdown(self, wait: bool) -> None:
        self._jobs.put(None)

    def _work(self) -> None:
        for future, context, call in iter(self._jobs.get, None):
            try:
                future.set_result(context.run(*call))
            except Exception as error:
                future.set_exception(error)


@pytest.fixture(params=[ContextWorker, partial(ThreadPoolExecutor, 1)], ids=["anyio", "executor"])
def workers(request: pytest.FixtureRequest) -> Iterator[list[Any]]:
    made = [request.param() for _ in range(2)]
    yield made
    for worker in made:
        worker.shutdown(wait=False)


def on(worker: Any, *call: Any) -> Any:
    return worker.submit(*call).result(MAX_WAIT)


def generator(manager: Any) -> Iterator[Any]:
    with manager as hold:
        yield hold


def generator_with_stack(manager: Any) -> Iterator[Any]:
    with ExitStack() as stack:
        yield stack.enter_context(manager)


class Delegate:
    def __init__(self, manager: Any) -> None:
        self._manager = manager

    def __enter__(self) -> Any:
        return self._manager.__enter__()

    def __exit__(self, *exception: Any) -> None:
        self._manager.__exit__(*exception)


#: The calls that enter and leave a block.
Steps = tuple[Callable[[], Any], Callable[[], Any]]


def steps_of(manager: Any) -> Steps:
    return manager.__enter__, partial(manager.__exit__, None, None, None)


def in_generator(manager: Any, make: Any = generator) -> Steps:
    steps = make(manager)
    return partial(next, steps), partial(next, steps, None)


def in_stack(manager: Any) -> Steps:
    stack = ExitStack()
    return partial(stack.enter_context, manager), stack.close


STYLES: dict[str, Callable[[Any], Steps]] = {
    "generator": in_generator,
    "dependency": lambda manager: steps_of(contextmanager(generator)(manager)),
    "stack": in_stack,
    "stack in generator": partial(in_generator, make=generator_with_stack),
    "delegate": lambda manager: steps_of(Delegate(manager)),
}
styles = pytest.mark.parametrize("style", STYLES.values(), ids=STYLES)


@styles
@pytest.mark.parametrize("same_handle", [False, True])
def test_the_next_request_on_a_pool_thread_waits(
    alone: coord.Node, workers: Any, style: Any, same_handle: bool
) -> None:
    lock = alone.lock("account")
    (enter_1, leave_1), (enter_2, leave_2) = style(lock), style(lock if same_handle else alone.lock("account"))
    on(workers[0], enter_1)
    second = workers[0].submit(enter_2)
    until(lambda: second.done() or lock.describe().waiting, "the second request")
    on(workers[1], leave_1)
    assert second.result(MAX_WAIT).held()
    on(workers[1], leave_2)
    assert not lock.locked()


@styles
@pytest.mark.parametrize("options", [{"permits": 3}, {"shared": True}], ids=str)
def test_a_block_releases_its_own_hold(alone: coord.Node, workers: Any, style: Any, options: Any) -> None:
    lock = alone.lock("exports", **options)
    blocks = [style(lock) for _ in range(3)]
    holds = [on(workers[number % 2], enter) for number, (enter, _) in enumerate(blocks)]
    for number, expected in ((1, [True, False, True]), (0, [False, False, True]), (2, [False, False, False])):
        on(workers[0], blocks[number][1])
        assert [hold.held() for hold in holds] == expected
    assert not lock.describe().holders


def test_exits_that_match_no_block_release_nothing_early(alone: coord.Node, workers: Any) -> None:
    lock = alone.lock("exports", permits=2)
    holds = [on(worker, lock.__enter__) for worker in workers]
    on(workers[0], lock.__exit__, None, None, None)
    assert all(hold.held() for hold in holds)
    on(workers[0], lock.__exit__, None, None, None)
    until(lambda: not lock.describe().holders, "both releases")


def test_a_pushed_exit_releases_the_acquired_hold(alone: coord.Node, workers: Any) -> None:
    lock = alone.lock("exports", permits=2)
    enter, leave = in_generator(lock)
    with ExitStack() as stack:
        acquired = lock.acquire()
        stack.push(lock)
        entered = on(workers[0], enter)
    assert acquired is not None
    assert (acquired.held(), entered.held()) == (False, True)
    leave()


@pytest.mark.parametrize("style", [in_generator, in_stack])
def test_one_thread_may_keep_several_permits_side_by_side(alone: coord.Node, style: Any) -> None:
    lock = alone.lock("exports", permits=2)
    blocks = [style(lock), style(lock)]
    holds = [enter() for enter, _ in blocks]
    with pytest.raises(coord.AlreadyHeld, match="would wait for itself"):
        style(lock)[0]()
    blocks[0][1]()
    assert [hold.held() for hold in holds] == [False, True]
    blocks[1][1]()


def test_greenlets_release_their_own_holds(alone: coord.Node) -> None:
    lock, main = alone.lock("exports", permits=2), greenlet.getcurrent()

    def work() -> None:
        with lock as hold:
            main.switch(hold)

    first, second = greenlet(work), greenlet(work)
    holds = first.switch(), second.switch()
    first.switch()
    assert [hold.held() for hold in holds] == [False, True]
    second.switch()


def test_release_inside_a_block_follows_it_to_another_thread(alone: coord.Node, workers: Any) -> None:
    lock = alone.lock("exports", permits=2)

    def request() -> Iterator[Any]:
        with lock as hold:
            yield hold
            lock.release()
            yield

    first, second = request(), request()
    holds = on(workers[0], next, first), on(workers[1], next, second)
    on(workers[1], next, first)
    assert [hold.held() for hold in holds] == [False, True]
    first.close()
    second.close()


def test_an_abandoned_generator_releases_its_hold(alone: coord.Node) -> None:
    with ThreadPoolExecutor(1) as pool:
        hold = on(pool, next, generator(alone.lock("account")))
    gc.collect()
    assert not hold.held()


@styles
def test_reentry_within_one_job_is_reported(alone: coord.Node, workers: Any, style: Any) -> None:
    lock = alone.lock("account")

    def job() -> None:
        enter, leave = style(lock)
        enter()
        for again in (lock, alone.lock("account")):
            with pytest.raises(coord.AlreadyHeld):
                contextvars.copy_context().run(again.__enter__)
        leave()

    on(workers[0], job)


@pytest.mark.parametrize("wrap", [lambda lock: lock, contextmanager(generator), Delegate])
def test_nested_blocks_on_one_semaphore_handle_are_reported(alone: coord.Node, wrap: Any) -> None:
    lock = alone.lock("exports", permits=5)
    with wrap(lock), pytest.raises(coord.AlreadyHeld, match="not re-entrant"), wrap(lock):
        pass


@pytest.mark.parametrize("wrap", [lambda lock: lock, contextmanager(generator)])
def test_reentry_is_reported_after_a_move_to_another_thread(alone: coord.Node, workers: Any, wrap: Any) -> None:
    def request() -> Iterator[None]:
        with wrap(alone.lock("account")):
            yield
            alone.lock("account").acquire()

    steps = request()
    on(workers[0], next, steps)
    with pytest.raises(coord.AlreadyHeld, match="would wait for itself"):
        on(workers[1], next, steps)


def test_a_task_that_would_block_the_holders_event_loop_is_reported(alone: coord.Node, workers: Any) -> None:
    async def request() -> None:
        with alone.lock("account"):
            await asyncio.sleep(0)

    async def main() -> Any:
        return await asyncio.gather(request(), request(), return_exceptions=True)

    first, second = on(workers[0], asyncio.run, main())
    assert first is None
    assert isinstance(second, coord.AlreadyHeld)


def test_resign_on_the_thread_that_entered_lead_waits_for_the_block(alone: coord.Node, workers: Any) -> None:
    election = alone.election("scheduler", stop_timeout=MAX_WAIT)
    enter, leave = in_generator(election.lead())
    leadership = on(workers[0], enter)
    resigned = workers[0].submit(election.resign)
    assert leadership.stopping.wait(MAX_WAIT)
    on(workers[1], leave)
    assert resigned.result(MAX_WAIT) is True


def test_resign_inside_lead_does_not_wait_for_itself_on_another_thread(alone: coord.Node, workers: Any) -> None:
    election = alone.election("scheduler", stop_timeout=2 * MAX_WAIT)

    def request() -> Iterator[Any]:
        with election.lead():
            yield
            yield election.resign()

    steps = request()
    on(workers[0], next, steps)
    assert on(workers[1], next, steps) is False
    on(workers[0], next, steps, None)


def test_blocks_that_were_popped_from_their_stack_and_released_do_not_accumulate(alone, monkeypatch):
    monkeypatch.setattr(blocks, "_RELEASED_MAX", 5)
    monkeypatch.setattr(blocks, "_stacked", {})
    monkeypatch.setattr(blocks, "_unreleased", 0)
    lock = alone.lock("lock")
    for _ in range(20):
        with ExitStack() as stack:
            stack.enter_context(lock)
            stack.pop_all()
        lock.release()
    assert len(blocks.of_handle(lock, lock._key)) <= 6


@pytest.mark.parametrize("wrap", [lambda lock: lock, Delegate])
@pytest.mark.parametrize("closed", [0, 1])
def test_a_block_is_identified_after_pop_all(alone, wrap, closed):
    """This also fails if a Python release changes the private queue that `scopes.exit_stack_of` reads."""
    manager, holds, stacks = wrap(alone.lock("exports", permits=2)), [], []
    for _ in range(2):
        with ExitStack() as stack:
            holds.append(stack.enter_context(manager))
            stacks.append(stack.pop_all())
    stacks[closed].close()
    assert not holds[closed].held() and holds[1 - closed].held()
    stacks[1 - closed].close()


def test_an_ambiguous_exit_in_one_thread_releases_nothing_early(alone):
    lock = alone.lock("exports", permits=2)

    def enter():
        return lock.__enter__()

    holds = [enter(), enter()]
    lock.__exit__(None, None, None)
    assert all(hold.held() for hold in holds)
    lock.__exit__(None, None, None)
    until(lambda: not lock.describe().holders, "both releases")


@pytest.mark.parametrize("of_hold", [False, True])
def test_a_caller_without_a_python_frame(alone, of_hold):
    lock, results = alone.lock("account"), []
    manager = lock.acquire() if of_hold else lock
    calls = manager.__enter__, lock.locked, partial(manager.__exit__, None, None, None), lock.locked
    _thread.start_new_thread(results.extend, (map(methodcaller("__call__"), calls),))
    until(lambda: len(results) == 4, "the calls")
    assert results[1::2] == [True, False]
