"""`LoopFuture` behaves like a `concurrent.futures.Future` for any number of waiters, whenever they start to wait."""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import FIRST_EXCEPTION, TimeoutError, as_completed, wait

import pytest

from coord._concurrency.threads import Dispatcher, LoopFuture, ReentrantEvent
from coord.errors import ForkedError
from support.waiting import MAX_WAIT


@pytest.fixture
def dispatcher() -> Iterator[Dispatcher]:
    made = Dispatcher("answers")
    yield made
    made.close()
    made.join(MAX_WAIT)


def test_an_event_needs_no_field_of_its_base_class() -> None:
    event = ReentrantEvent()
    for name in vars(threading.Event()):
        delattr(event, name)
    assert not event.wait(0)
    (thread := threading.Thread(target=event.set)).start()
    assert event.wait(MAX_WAIT) and event.is_set()
    thread.join()
    event.clear()
    assert not event.is_set() and "unset" in repr(event)


def test_a_future_that_finishes_before_any_wait(dispatcher: Dispatcher) -> None:
    answer = LoopFuture(dispatcher)
    assert not answer.done() and answer.running() and not answer.cancel()
    answer.set_result(7)
    assert answer.done() and answer.result() == answer.result(timeout=0) == 7
    assert answer.exception() is None and not answer.cancelled()


def test_an_error_is_raised_to_every_caller(dispatcher: Dispatcher) -> None:
    answer, error = LoopFuture(dispatcher), KeyError("x")
    answer.set_exception(error)
    for _ in range(2):
        with pytest.raises(KeyError):
            answer.result()
    assert answer.done() and answer.exception() is error


def test_result_times_out(dispatcher: Dispatcher) -> None:
    answer = LoopFuture(dispatcher)
    with pytest.raises(TimeoutError):
        answer.result(timeout=0.001)
    answer.set_result(None)
    assert answer.result() is None


def test_a_waiter_is_woken_whenever_it_starts_to_wait(dispatcher: Dispatcher) -> None:
    """Finish the future and start waiting at the same time, many times over. No waiter may miss the result."""
    for number in range(2000):
        answer, heard = LoopFuture(dispatcher), threading.Event()
        together = threading.Barrier(3)

        def finish(answer: LoopFuture = answer, together: threading.Barrier = together, number: int = number) -> None:
            together.wait()
            answer.set_result(number)

        def listen(
            answer: LoopFuture = answer, together: threading.Barrier = together, heard: threading.Event = heard
        ) -> None:
            together.wait()
            answer.add_done_callback(lambda future: heard.set())

        threads = [threading.Thread(target=finish), threading.Thread(target=listen)]
        for thread in threads:
            thread.start()
        together.wait()
        assert answer.result(MAX_WAIT) == number
        assert heard.wait(MAX_WAIT)
        for thread in threads:
            thread.join()


def test_completing_does_not_wait_for_a_thread_that_was_interrupted_in_the_future(dispatcher: Dispatcher) -> None:
    answer = LoopFuture(dispatcher)
    with answer._condition:  # the block stands for a signal handler that has interrupted a method of the future
        (loop := threading.Thread(target=answer.set_result, args=(7,))).start()
        loop.join(MAX_WAIT)
        assert not loop.is_alive()
        assert answer.result(MAX_WAIT) == 7


def test_the_functions_of_concurrent_futures(dispatcher: Dispatcher) -> None:
    answers = [LoopFuture(dispatcher) for _ in range(4)]
    answers[0].set_result(0)

    def finish() -> None:
        answers[1].set_result(1)
        answers[2].set_exception(KeyError("x"))

    thread = threading.Thread(target=finish)
    thread.start()
    done, rest = wait(answers, MAX_WAIT, FIRST_EXCEPTION)
    thread.join()
    assert {answers[0], answers[2]} <= done and answers[3] in rest
    answers[3].set_result(3)
    assert set(as_completed(answers, MAX_WAIT)) == set(answers)


def test_awaited(dispatcher: Dispatcher) -> None:
    answer = LoopFuture(dispatcher)

    async def waits() -> object:
        asyncio.get_running_loop().call_soon(answer.set_result, "there")
        return await asyncio.wait_for(asyncio.wrap_future(answer), MAX_WAIT)

    assert asyncio.run(waits()) == "there"


def test_callbacks_run_once_in_order_on_the_dispatcher_thread(dispatcher: Dispatcher) -> None:
    answer, calls, last = LoopFuture(dispatcher), list[tuple[int, str]](), threading.Event()

    def call(number: int) -> None:
        calls.append((number, threading.current_thread().name))
        if number == 2:
            last.set()

    answer.add_done_callback(lambda future: call(0))
    answer.add_done_callback(lambda future: call(1))
    answer.set_result(None)
    answer.add_done_callback(lambda future: call(2))
    assert last.wait(MAX_WAIT)
    assert calls == [(number, "answers") for number in range(3)]


def test_future_that_was_pending_at_a_fork_raises_in_the_child(dispatcher: Dispatcher) -> None:
    pending, finished = LoopFuture(dispatcher), LoopFuture(dispatcher)
    finished.set_result(1)
    dispatcher.pid += 1
    for outcome in (pending.result, pending.exception):
        with pytest.raises(ForkedError):
            outcome(0)
    assert (finished.result(), finished.exception()) == (1, None)
