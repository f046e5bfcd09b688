"""Each plausible mistake raises TypeError or logs one warning, and the nearest correct program does neither."""

import asyncio
import functools
import inspect
import itertools
import math
import re
import signal
import sys
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, contextmanager, nullcontext
from types import SimpleNamespace

import pytest

import coord
import coord.aio
from coord._features.usage import misuse
from coord._logs.warn_once import WarnOnce
from coord.aio.bridge import bridge_of
from support.node_group import STEADY
from support.waiting import until

MISTAKES = {}
REFUSED = {}


def mistake(text):
    """Register a program. With `wrong=True`, its warning must contain `text`."""
    return lambda program: MISTAKES.setdefault(program, text) and program


def refused(text):
    """Register a program. With `wrong=True`, it must raise a TypeError that contains `text`."""
    return lambda program: REFUSED.setdefault(program, text) and program


@pytest.fixture
def here():
    with coord.Node(registry=None, options=STEADY) as node:
        yield node


@pytest.fixture
def warnings(caplog, monkeypatch):
    monkeypatch.setattr(misuse, "_warned", WarnOnce())
    return lambda: [record.getMessage() for record in caplog.records if record.name == "coord.usage"]


def logged(fn):
    return functools.wraps(fn)(lambda *arguments: fn(*arguments))


def stack(guard, register, wrong, fn=None):
    def pay():
        return "paid"

    return guard(register(fn or pay)) if wrong else register(guard(fn or pay))


@refused("pay() would run without")
def above_schedule(here, wrong):
    stack(here.locked("x"), here.schedule("report", "0 0 29 2 *"), wrong)


@refused("pay() would run without")
def above_a_hook_and_another_decorator(here, wrong):
    def pay(leadership):
        leadership.stopping.wait()

    stack(lambda fn: here.once("x", key="1")(logged(fn)), here.on_leader, wrong, pay)


@refused("would run without")
def above_a_shard_function(here, wrong):
    stack(here.leader_only("x"), here.shards("mail", count=1).on_assigned, wrong, lambda shard: None)


@refused("pay() would run without")
async def above_an_async_hook(here, wrong):
    async def pay():
        pass

    stack(here.locked("x"), here.election("x").on_revoked, wrong, pay)


@refused("ledger() only returned a context manager")
def above_contextmanager(here, wrong):
    def ledger():
        yield

    def exhausted(fn):
        return functools.wraps(fn)(lambda: list(fn()))

    here.locked("x")((contextmanager if wrong else exhausted)(ledger))()
    here.locked("x")(lambda: contextmanager(ledger)())()


@refused("ledger() only returned a context manager")
async def above_asynccontextmanager(here, wrong):
    async def ledger():
        yield

    async def use():
        async with asynccontextmanager(ledger)():
            pass

    await here.locked("x")(asynccontextmanager(ledger) if wrong else use)()


@refused("would run without")
async def above_an_async_schedule(here, wrong):
    async def pay():
        pass

    stack(here.leader_only("x"), here.schedule("report", "0 0 29 2 *"), wrong, pay)


@refused("would run without")
def a_guarded_function_as_a_hook(here, wrong):
    def pay():
        pass

    guarded = here.locked("x")(pay)
    here.election("x").on_revoked(pay if wrong else guarded)


@refused("is not formatted")
async def async_template(here, wrong):
    async def pay(customer):
        pass

    here.leader_only("c/{customer}" if wrong else "c/{eu}")(pay)


@refused("object's address")
async def async_address(here, wrong):
    async def pay():
        pass

    await here.once("x", key="1")(pay)(key=str(object() if wrong else 7))


@mistake("lead() only returned a context manager")
async def hook_above_contextmanager(here, wrong):
    @asynccontextmanager
    async def lead():
        yield

    async def use():
        async with lead():
            pass

    ended = []
    here.wrap_work(lambda work: closing(SimpleNamespace(close=lambda: ended.append(work))))
    election = here.election("x")
    election.on_revoked(lead if wrong else use)
    async with election.lead():
        pass
    await asyncio.to_thread(until, lambda: ended)


@mistake("acquire(timeout=60)")
def handle_timeout(here, wrong):
    lock = here.lock("x", timeout=60)
    for keywords in [{}, {}] if wrong else [{"timeout": -1}, {"timeout": 60}, {"blocking": False}]:
        lock.acquire(**keywords).release()
    with lock:
        pass


@mistake("acquire(timeout=60)")
async def async_handle_timeout(here, wrong):
    await here.lock("x", timeout=60 if wrong else -1).acquire()


@refused("Pass timeout=0.5")
def positional_timeout(here, wrong):
    assert here.lock("x").acquire(0.5 if wrong else 1)
    assert not here.lock("x").acquire(0)


@refused("Pass timeout=5")
async def async_positional_timeout(here, wrong):
    assert await here.lock("x").acquire(5 if wrong else True)
    assert not await here.lock("x").acquire(False)


@refused("Pass timeout=1.0")
def positional_timeout_that_equals_true(here, wrong):
    assert here.lock("x", shared=True).acquire(1.0 if wrong else 1)


@refused("object's address")
def address_in_a_lock(here, wrong):
    here.lock(f"account/{object()}" if wrong else "wallet at 0xab12")


@refused("object's address")
def address_in_a_period_key(here, wrong):
    here.once("x", lock_per_key=True)(list)(key=str(object() if wrong else 7))


@mistake("stopping.wait() of 'x' blocks the event loop")
async def blocking_wait(here, wrong):
    async with here.lock("x") as hold:
        hold.stopping.wait(0.001 if wrong else 0)
        await asyncio.to_thread(hold.stopping.wait, 0.001)


@mistake("blocks the event loop")
async def blocking_wait_for_the_stop(here, wrong):
    here.sync.wait(0.001 if wrong else 0)
    await here.wait(0.001)


@mistake("returned a Future")
def work_continues_after_the_call(here, wrong):
    here.locked("x")(lambda: Future() if wrong else here.config.put_async("a", 1))()


@mistake("returned a Response")
def streamed_response(here, wrong):
    flask = pytest.importorskip("flask")
    here.locked("x")(lambda: flask.Response((row for row in "ab") if wrong else "ab"))()


def run(program, here, wrong):
    async def main():
        handle = coord.aio.Coordinator(here)
        await program(handle, wrong)
        await handle.stop()

    asyncio.run(main()) if inspect.iscoroutinefunction(program) else program(here, wrong)


@pytest.mark.filterwarnings("ignore:.*is not a coroutine function")
@pytest.mark.parametrize("wrong", [True, False])
@pytest.mark.parametrize("program", REFUSED)
def test_a_mistake_that_leaves_work_unprotected_raises(here, warnings, program, wrong):
    with pytest.raises(TypeError, match=re.escape(REFUSED[program])) if wrong else nullcontext():
        run(program, here, wrong)
    assert warnings() == []


def test_a_function_may_be_shared_without_a_guard_above_its_registration(here):
    class Account:
        def pay(self):
            pass

    def report():
        pass

    here.once("manual", key="1")(report)
    here.schedule("report", "0 0 29 2 *")(report)
    here.once("another", key="1")(report)
    here.election("x").on_revoked(Account().pay)
    here.locked("x")(Account().pay)
    here.election("x").on_revoked(print)
    here.locked("x")(print)


def test_a_stored_item_with_an_address_can_be_removed(here, monkeypatch):
    items, item = here.schedule_set("reports")(lambda item: None), str(object())
    with pytest.raises(TypeError, match="object's address"):
        items.set(item, "0 0 29 2 *")
    with monkeypatch.context() as patch:
        patch.setattr("coord._features.usage.arguments.check_address", lambda name, what: None)
        items.set(item, "0 0 29 2 *")
    assert items.remove(item)


@pytest.mark.parametrize("wrong", [True, False])
@pytest.mark.parametrize("program", MISTAKES)
def test_a_mistake_warns_once(here, warnings, program, wrong):
    run(program, here, wrong)
    assert [MISTAKES[program] in text for text in warnings()] == ([True] if wrong else [])


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("method", ["wait", "enter", "leave"])
def test_a_barrier_without_a_timeout_has_no_deadline(here, method, is_async, monkeypatch):
    def deadline_of(caller, loop, timeout):
        """Let every limited wait run out immediately, and open the barrier only for an endless wait."""
        if timeout != -1:
            return loop.clock()
        while opening:
            opening.pop()()
        return math.inf

    def call(*timeout):
        async def main():
            return await getattr(getattr(coord.aio, type(barrier).__name__)(bridge, barrier), method)(*timeout)

        barrier = here.barrier("x") if method == "wait" else here.double_barrier(str(next(numbers)), 2)
        partner = here.double_barrier(barrier.name, 2)
        opening.clear()
        if method == "leave":
            assert all(pool.map(lambda each: each.enter(), (barrier, partner)))
        opening.append(functools.partial(pool.submit, barrier.remove if method == "wait" else getattr(partner, method)))
        return runner.run_until_complete(main()) if is_async else getattr(barrier, method)(*timeout)

    numbers, opening = itertools.count(), []
    bridge = bridge_of(coord.aio.Coordinator(here))
    here.barrier("x").create()
    monkeypatch.setattr("coord._extensions.recipes.barrier.deadline_of", deadline_of)
    with closing(asyncio.new_event_loop()) as runner, ThreadPoolExecutor() as pool:
        assert (call(0), call(None), call()) == (False, False, True)


def test_a_barrier_without_a_timeout_raises_instead_of_returning_false(here, monkeypatch):
    def fail(*arguments, **keywords):
        raise coord.Unavailable("The group is away.")

    monkeypatch.setattr(coord.ConfigMap, "entry", fail)
    assert here.barrier("x").wait(60) is False
    with pytest.raises(coord.Unavailable):
        here.barrier("x").wait()


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("decorator", "options"), [("locked", {}), ("once", {"key": "may"})])
def test_a_name_function_may_ignore_the_other_arguments(here, decorator, options, is_async):
    def charge(hold, amount, customer):
        return hold.name

    async def charge_async(hold, amount, customer):
        return hold.name

    handle = coord.aio.Coordinator(here) if is_async else here
    decorate = getattr(handle, decorator)(lambda customer, **_: f"customer-{customer}", **options)
    name = asyncio.run(decorate(charge_async)(5, 7)) if is_async else decorate(charge)(5, 7)
    assert name.endswith("customer-7")


@pytest.mark.parametrize("method", ["keys", "items", "values", "entries", "watch"])
def test_a_pattern_as_a_prefix(here, warnings, method):
    getattr(here.config, method)("db/")
    here.config.watch("db/*", exact=True)
    assert not warnings()
    getattr(here.config, method)("db/*")
    assert ["Pass 'db/'" in text for text in warnings()] == [True]


def test_a_star_inside_a_deleted_prefix_is_literal(here, warnings):
    here.config["db/*/url"] = here.config["db/a/url"] = 1
    assert here.config.delete_prefix("db/*/") == 1
    assert ["Pass 'db/'" in text for text in warnings()] == [True]


@pytest.mark.parametrize("kind", ["key", "register"])
@pytest.mark.parametrize("missing", [object(), ()])
def test_an_update_can_recognize_a_sentinel_by_identity(here, kind, missing):
    update = functools.partial(here.config.update, "x") if kind == "key" else here.register("x").update
    assert update(lambda value: value is missing, default=missing) is True


def test_an_update_accepts_a_default_that_cannot_be_printed(here):
    class Detached:
        def __repr__(self):
            raise LookupError

    assert here.config.update("x", len, default=[Detached()]) == 1


def test_an_interrupt_ends_an_update_while_it_checks_its_default(here):
    class Interrupted:
        def __repr__(self):
            signal.raise_signal(signal.SIGINT)

    def time_out(number, frame):
        raise TimeoutError("soft time limit")

    previous = signal.signal(signal.SIGINT, time_out)
    try:
        with pytest.raises(TimeoutError, match="soft time limit"):
            here.config.update("x", len, default=[Interrupted()])
    finally:
        signal.signal(signal.SIGINT, previous)
    assert "x" not in here.config


def test_a_decorators_own_warning_names_the_applications_file(here):
    def pay():
        pass

    with pytest.warns(UserWarning, match="not a coroutine function") as caught:
        coord.aio.Coordinator(here).locked("x")(pay)
    assert caught[0].filename == __file__


def test_a_wait_in_a_callback_of_an_event_loop_warns(here, warnings, monkeypatch):
    monkeypatch.delitem(sys.modules, "greenlet", raising=False)

    async def main():
        asyncio.get_running_loop().call_soon(here.wait, 0.001)
        await asyncio.sleep(0)

    asyncio.run(main())
    assert ["blocks the event loop" in text for text in warnings()] == [True]


def test_a_wait_beside_an_event_loop_in_a_suspended_greenlet_does_not_warn(here, warnings):
    """Playwright's synchronous API runs its event loop in this way."""
    greenlet = pytest.importorskip("greenlet")
    application = greenlet.getcurrent()
    with closing(asyncio.new_event_loop()) as loop:
        loop.call_soon(application.switch)
        dispatcher = greenlet.greenlet(loop.run_forever)
        dispatcher.switch()
        try:
            assert asyncio.get_running_loop() is loop
            here.wait(0.001)
        finally:
            loop.stop()
            dispatcher.switch()
    assert warnings() == []


def test_errors_show_the_correct_use(here):
    with pytest.raises(TypeError, match=r"with here\.lock\("), here.locked("x"):
        pass
    with pytest.raises(TypeError, match=r"config\.update\(key, "):
        here.config.update({"a": 1})
    with pytest.raises(TypeError, match="delete_prefix"):
        here.config.clear()
