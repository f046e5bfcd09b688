"""An exception on any line of a block's entry or exit leaves the lock free. A running block keeps its lock."""

import asyncio
import gc
import itertools
import linecache
import os
import re
import sys
import threading
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from inspect import CO_COROUTINE
from opcode import opname

import pytest

import coord
import coord.aio
from coord._consensus.names import update_lock
from coord._features.calls.caller import caller_of
from coord._features.locks import blocks
from support.slow import slow
from support.waiting import MAX_WAIT, until
from support.work import without_collections

# An exception may come between the call of an async function and its `await`.
pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


class TimeLimit(Exception):
    pass


def can_be_interrupted(frame):
    """Exclude places where the interpreter handles no signal, and where an exception would skip its own cleanup."""
    if opname[frame.f_code.co_code[frame.f_lasti]] in ("NOP", "POP_EXCEPT", "PUSH_EXC_INFO"):
        return False
    line = linecache.getline(frame.f_code.co_filename, frame.f_lineno)
    return not re.match(r"\s*with \S+\.\w*(mutex|lock|condition|reentrant):", line)


def is_in_callback(frame):
    """Return whether an event loop or a future would log an exception from `frame`, so that no caller receives it."""
    while frame is not None and not frame.f_code.co_flags & CO_COROUTINE and frame.f_code is not interrupt.__code__:
        if frame.f_globals.get("__name__", "") in ("asyncio.events", "concurrent.futures._base"):
            return True
        frame = frame.f_back
    return False


def interrupt(action, done, depth):
    """Raise at the first line of `action` that is not in `done`. Return the exception, or None if no line is left.

    Lines are identified by `depth` call sites too. Counting would skip some, because the path depends on timing.
    """
    raised, own = [], sys._getframe()

    def on_call(frame, event, argument):
        is_ours = frame.f_globals.get("__name__", "").startswith("coord.") or frame.f_code.co_name == "block"
        if not is_ours or is_in_callback(frame):
            return None
        callers, lines, is_new = [], itertools.count(), frame.f_lineno == frame.f_code.co_firstlineno
        while (frame := frame.f_back) is not own:
            callers.append((frame.f_code.co_name, frame.f_lasti))
        seen = done.setdefault(tuple(callers[:depth]), set())

        def on_line(frame, event, argument):
            is_first = not next(lines) and is_new
            if event == "line" and (place := (id(frame.f_code), frame.f_lasti)) not in seen:
                seen.add(place)
                if is_first or can_be_interrupted(frame):
                    raised.append(TimeLimit(repr(frame), callers))
                    raise raised[0]  # this also ends the tracing
            return on_line

        return on_line

    before = sys.gettrace()
    sys.settrace(on_call)
    try:
        action()
    except TimeLimit:
        pass
    finally:
        sys.settrace(before)
    return raised[0] if raised else None


# The release must not depend on the collector. Also, CPython fails to warn about an unawaited coroutine if it collects
# that coroutine inside a named tuple's constructor, which has no builtins.
@without_collections()
def check_every_line(here, name, action, depth=None):
    caller, done = caller_of(here), {}
    engine = caller.running_loop().engine
    requests = engine.requests
    threads = threading.enumerate()

    def is_free():
        if any(thread.name == "coord-aio-wait" and thread not in threads for thread in threading.enumerate()):
            return False
        facts = caller.view.lock(name)
        is_idle = not (len(requests) or len(engine.numbering) or requests.cache.borrowers() or facts.queue)
        return is_idle and len(facts.holders) == (name in requests.cache.holds)

    action()
    # The exception stays alive with its traceback, as in an error reporter.
    while error := interrupt(action, done, depth):
        caller.running_loop().call(lambda: None, MAX_WAIT)
        until(is_free, f"a free lock after {error}", interval=0.001)
        assert not caller.jobs.threads and not caller.jobs.executing, error
        sets = [each for index in (blocks._open, blocks._by_thread, blocks._movable) for each in index.copy().values()]
        assert not any(block.lock == (caller, name) for each in sets if each for block in each.copy()), error
        assert not blocks.in_tasks.get((caller, name)), error
        gc.collect(0)
        action()
    assert sum(map(len, done.values())) > 50
    gc.collect()  # while the warning filter applies


# After a slow inline call, a worker dials again. An exception may then come before the new socket has an owner, so
# Python closes it when the exception is freed.
redials = pytest.mark.filterwarnings("ignore:unclosed <socket.socket:ResourceWarning")


@pytest.fixture(params=["node", pytest.param("worker", marks=[pytest.mark.slow, redials])])
def here(request, directory):
    if request.param == "node":
        yield request.getfixturevalue("alone")
    else:  # a worker sends inline calls
        with coord.open(data_dir=f"{directory}/data", registry=None, mode="process") as worker:
            yield worker


kinds = pytest.mark.parametrize(
    "options",
    [{}, *slow({"reentrant": True}, {"cached": True}, {"shared": True}, {"permits": 2}, {"ttl": 600})],
    ids=lambda options: "".join(options) or "plain",
)


@kinds
def test_with(here, options):
    lock = here.lock("account", **options)

    def block():
        with lock as hold:
            assert hold.held()

    check_every_line(here, "account", block)


@kinds
def test_decorator(here, options):
    check_every_line(here, "account", here.locked("account", **options)(lambda hold: hold.check()))


def test_a_block_that_raises(here):
    lock = here.lock("account")

    def block():
        with lock:
            raise KeyError

    check_every_line(here, "account", partial(pytest.raises, KeyError, block))


@pytest.fixture
def run():
    loop = asyncio.new_event_loop()
    yield lambda function: loop.run_until_complete(function())
    loop.close()


@kinds
def test_async_with(here, options, run):
    lock = coord.aio.Coordinator(here).lock("account", **options)

    async def block():
        async with lock as hold:
            assert hold.held()

    check_every_line(here, "account", partial(run, block))


async def work():
    pass


@kinds
def test_async_decorator(here, options, run):
    check_every_line(here, "account", partial(run, coord.aio.Coordinator(here).locked("account", **options)(work)))


@pytest.mark.slow
def test_several_locks(here):
    def block():
        with here.locks("account", "other", timeout=MAX_WAIT):  # times out if an earlier call has left a lock held
            pass

    check_every_line(here, "account", block, depth=2)


@pytest.mark.slow
def test_several_async_locks(here, run):
    async def block():
        async with coord.aio.Coordinator(here).locks("account", "other", timeout=MAX_WAIT):
            pass

    check_every_line(here, "account", partial(run, block), depth=2)


@pytest.mark.parametrize("is_async", [False, True])
def test_an_inner_use_of_a_reentrant_lock_ends_only_itself(here, is_async):
    api = coord.aio.Coordinator(here) if is_async else here
    lock, outer = api.lock("account", reentrant=True), here.lock("account", reentrant=True)
    decorated = api.locked("account", reentrant=True)(work if is_async else lambda: None)

    def block():
        with lock:
            decorated()

    async def async_block():
        async with lock:
            await decorated()

    def run_in_this_task():
        with pytest.raises(StopIteration):  # an inner use never waits
            async_block().send(None)

    async def check():
        done, is_interrupted = {}, True
        while is_interrupted:
            hold = outer.acquire()
            is_interrupted = interrupt(run_in_this_task if is_async else block, done, 1)
            assert hold.held(), is_interrupted
            outer.release()
            assert not hold.held(), is_interrupted
        assert sum(map(len, done.values())) > 50

    with without_collections():
        asyncio.run(check())


def test_lead(here):
    election = here.election("boss")

    def block():
        with election.lead(MAX_WAIT) as leadership:
            assert leadership.held()

    check_every_line(here, "election:boss", block)


@pytest.mark.slow
def test_election_run(here):
    check_every_line(here, "election:boss", partial(here.election("boss").run, lambda leadership: None))


def test_async_lead(here, run):
    election = coord.aio.Coordinator(here).election("boss")

    async def block():
        async with election.lead(MAX_WAIT) as leadership:
            assert leadership.held()

    check_every_line(here, "election:boss", partial(run, block))


def new_keys():
    return partial(next, map("{:06}".format, itertools.count()))


@pytest.mark.slow
def test_once(here):
    check_every_line(here, "once:report", here.once("report", key=new_keys())(lambda: None), depth=0)


@pytest.mark.slow
def test_async_once(here, run):
    check_every_line(
        here, "once:report", partial(run, coord.aio.Coordinator(here).once("report", key=new_keys())(work))
    )


@pytest.mark.slow
def test_a_contested_update(here):
    here.config._contested["count"] = float("inf")
    name = update_lock("count")
    check_every_line(here, name, partial(here.config.update, "count", lambda count: count + 1, default=0))


def test_a_write_leaves_no_sequence_number_open(here):
    check_every_line(here, "unused", partial(here.config.put, "key", 1))


def test_a_hold_without_a_with_statement_outlives_its_caller(alone):
    def by_hand(lock):
        _leave = lock.__exit__
        return lock.__enter__()

    def popped(lock):
        with ExitStack() as stack:
            hold = stack.enter_context(lock)
            stack.pop_all()
        return hold

    async def popped_in_task(lock):
        async with AsyncExitStack() as stack:
            hold = await stack.enter_async_context(lock)
            stack.pop_all()
        return hold

    holds = [by_hand(alone.lock("a")), popped(alone.lock("b")), alone.lock("c").acquire()]
    holds.append(asyncio.run(popped_in_task(coord.aio.Coordinator(alone).lock("d"))))
    gc.collect()
    assert all(hold.held() for hold in holds)


def test_a_with_block_can_call_exit_and_enter_explicitly(alone):
    lock = alone.lock("account")
    with lock:
        lock.__exit__(None, None, None)
        again = lock.__enter__()
        assert again.held()
    assert not again.held()


def test_a_collected_generator_cleans_up_under_its_lock(alone, run):
    seen = []

    async def rows(cycle):
        async with coord.aio.Coordinator(alone).lock("a") as hold:
            try:
                yield
            finally:
                await asyncio.sleep(0)
                seen.append(hold.held())

    async def main():
        cycle = []
        cycle.append(rows(cycle))
        await anext(cycle[0])
        del cycle
        # One collection may not suffice, because it does nothing while another thread is collecting.
        await asyncio.to_thread(until, lambda: (gc.collect(), seen)[1])
        await asyncio.to_thread(until, lambda: not alone.lock("a").locked())
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    run(main)
    assert seen == [True]


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_that_leaves_the_block_releases_nothing(here):
    child = None
    try:
        with here.lock("account") as hold:
            if child := os.fork():
                os.waitpid(child, 0)
                assert here.check_sequencer(hold.sequencer)
    finally:
        if child == 0:
            os._exit(0)


@without_collections()
def test_the_work_of_a_block_does_not_grow_with_other_open_blocks(alone):
    def lines(name):
        count, before = itertools.count(), sys.gettrace()

        def trace(frame, event, argument):
            next(count)
            return trace

        sys.settrace(trace)
        try:
            with ExitStack() as stack:
                stack.enter_context(alone.lock(name))
        finally:
            sys.settrace(before)
        return next(count)

    few = max(map(lines, "abcde"))
    with ExitStack() as stack:
        for number in range(600):
            stack.enter_context(alone.lock(f"other/{number}"))
        assert min(map(lines, "abcde")) < few + 300
