"""No parameter that takes a function accepts one whose body would never run.

Each case passes a function to one parameter, and then makes coord call it. A new parameter needs a case.
"""

import asyncio
import concurrent.futures
import inspect
import re
import sqlite3
import threading
from contextlib import closing, suppress
from functools import partial

import pytest

import coord
import coord.aio
import coord.testing
from coord._client.lease import JEOPARDY
from coord._consensus.machine import commands
from coord._consensus.raft.batch import encode_entry
from coord._features.calls.caller import caller_of
from support.node_group import QUICK, STEADY
from support.public_parameters import parameters
from support.shard_workers import short_delays  # noqa: F401
from support.simulated_databases import Database
from support.waiting import MAX_WAIT, until


def until_called(called):
    assert called.wait(MAX_WAIT), "the function was not called"


def watch(node, fn, called):
    node.config.watch("k", callback=fn)
    node.config["k"] = 1
    until_called(called)


def on_elected(node, fn, called):
    election = node.election("e")
    election.on_elected(fn)
    election.volunteer()


def on_revoked(node, fn, called):
    election = node.election("e")
    election.on_revoked(fn)
    election.run(lambda leadership: None)


def on_jeopardy(node, fn, called):
    with coord.testing.Group(virtual=True) as group:
        election = group["a"].election("e")
        election.on_jeopardy(fn)
        election.volunteer()
        group.wait_until(lambda: election.is_leader)
        group.partition(["a"])
        group.wait_until(called.is_set)


def on_stuck(make):
    def case(node, fn, called):
        with coord.testing.Group(virtual=True) as group, suppress(coord.LeadershipLost):
            election = make(group["a"], "e", on_stuck=fn, stop_timeout=1, ttl=1)
            with election.lead(MAX_WAIT):
                group.wait_until(called.is_set)

    return case


def run_item(node, fn, called):
    return node.schedule_set("set", immediately=True)(fn).set("item", "@yearly")


def on_assigned(node, fn, called):
    node.shards("s", count=1).on_assigned(fn)


def expire_session(node):
    """Expire the session now. `cluster.end_session` would wait for its TTL."""
    loop = caller_of(node).running_loop()
    entry = encode_entry(commands.expire_session(node.session.id, loop.engine.core.term))
    loop.call(lambda: loop.engine.core.propose(loop.clock(), [entry]), MAX_WAIT)


def shard_on_stuck(make):
    def case(node, fn, called):
        started = threading.Event()
        shards = make(node, "s", count=1, on_stuck=fn, stop_timeout=0)
        shards.on_assigned(lambda shard: (started.set(), called.wait(MAX_WAIT)))
        until_called(started)
        expire_session(node)
        until_called(called)

    return case


def on_lost(node, fn, called):
    node.lock("lock", shared=True).acquire().on_lost(fn)
    node.stop()


def on_change(node, fn, called):
    node.session.on_change(fn)
    assert node.wait_ready(MAX_WAIT)
    node.stop()


def healthcheck(start):
    def case(node, fn, called):
        with start(healthcheck=fn, options=QUICK, registry=None):
            until_called(called)

    return case


def connect(node, fn, called):
    node.transactions.register("db", connect=fn)
    until_called(called)


def work(node, fn, called):
    with coord.testing.Group(virtual=True) as group:
        for each in group.running:
            each.transactions.register("db", connect=Database("db", each.name, False).connect, work=fn)
        group["a"].register("ready").get(timeout=MAX_WAIT)
        transaction = group["a"].transaction(protocol="3pc", participants=["b", "c"])
        transaction.call("b", "db")
        with pytest.raises(coord.TransactionAborted, match="voted no: TypeError"):
            transaction.commit()


def in_group(act):
    def case(node, fn, called):
        with coord.testing.Group(virtual=True) as group:
            act(group, fn)

    return case


def trace(node, fn, called):
    with coord.testing.Group(virtual=True, trace=fn) as group:
        group.leader()


#: The function's result matters, so the call raises TypeError for an awaitable or a generator.
RAISING = {
    "ConfigMap.update(fn)": lambda node, fn, called: node.config.update("k", fn),
    "Coordinator.leader_only()(fn)": lambda node, fn, called: until(node.leader_only("e")(fn)),
    "Coordinator.locked()(fn)": lambda node, fn, called: node.locked("lock")(fn)(),
    "Coordinator.locked(name)": lambda node, fn, called: node.locked(fn)(lambda: None)(),
    "Coordinator.once()(fn)": lambda node, fn, called: node.once("job", key="k")(fn)(),
    "Coordinator.once(key)": lambda node, fn, called: node.once("job", key=fn)(lambda: None)(),
    "Coordinator.once(name)": lambda node, fn, called: node.once(fn, key="k")(lambda: None)(),
    "Coordinator.run_transaction(fn)": lambda node, fn, called: node.run_transaction(fn),
    "Coordinator.schedule()(fn)": lambda node, fn, called: node.schedule("job", "@yearly")(fn)(),
    "Election.run(fn)": lambda node, fn, called: node.election("e").run(fn),
    "Register.update(fn)": lambda node, fn, called: node.register("r").update(fn),
    "testing.Group.wait_until(condition)": in_group(lambda group, fn: group.wait_until(fn)),
}
#: The result is ignored, so the function may return a future that is already scheduled.
CALLBACKS = {
    "ConfigMap.watch(callback)": watch,
    "ConfigMap.watch(on_end)": lambda node, fn, called: (node.config.watch("k", on_end=fn), node.stop()),
    "Coordinator.election(on_stuck)": on_stuck(coord.Node.election),
    "Coordinator.on_leader(fn)": lambda node, fn, called: node.on_leader(fn),
    "Coordinator.shards(on_stuck)": shard_on_stuck(coord.Node.shards),
    "Election(on_stuck)": on_stuck(coord.Election),
    "Election.observe(callback)": lambda node, fn, called: node.election("e").observe(fn),
    "Election.on_elected(fn)": on_elected,
    "Election.on_jeopardy(fn)": on_jeopardy,
    "Election.on_revoked(fn)": on_revoked,
    "Hold.on_lost(fn)": on_lost,
    "Party.watch(callback)": lambda node, fn, called: node.party("p").watch(fn),
    "Session.on_change(fn)": on_change,
    "Shards(on_stuck)": shard_on_stuck(coord.Shards),
    "Shards.on_assigned(fn)": on_assigned,
    "testing.Group(trace)": trace,
    "testing.Group.after(action)": in_group(lambda group, fn: (group.after(0, fn), group.run(1))),
}
#: The result matters, but the function is called in the background.
BACKGROUND = {
    "Coordinator.schedule_set()(fn)": run_item,
    "Node(healthcheck)": healthcheck(coord.Node),
    "from_env(healthcheck)": healthcheck(partial(coord.from_env, data_dir="data")),
    "open(healthcheck)": healthcheck(partial(coord.open, data_dir="data")),
    "Transactions.register(connect)": connect,
    "Transactions.register(work)": work,
}
CASES = RAISING | CALLBACKS | BACKGROUND
#: These accept a generator function.
YIELDING = {"Coordinator.on_leader(fn)", "Election.on_elected(fn)", "Shards.on_assigned(fn)"}


async def async_watch(node, fn, called):
    node.config.watch("k", callback=fn)
    await node.config.put("k", 1)


async def async_on_end(node, fn, called):
    await node.config.watch("k", callback=lambda event: None, on_end=fn)
    await node.stop()


async def async_hook(name, node, fn, called):
    election = node.election("e")
    getattr(election, name)(fn)
    await election.run(lambda leadership: called.wait() if name == "on_elected" else None)


async def async_on_jeopardy(node, fn, called):
    election = node.election("e")
    election.on_jeopardy(fn)
    election.volunteer()
    await asyncio.to_thread(until, lambda: election.is_leader)
    loop = caller_of(node.sync).running_loop()
    campaign = election.sync._campaign
    loop.post(partial(campaign.run_locked, campaign._on_lease_changed, loop.engine.lease, JEOPARDY))
    await called.wait()


async def async_on_stuck(node, fn, called):
    election = node.election("e", on_stuck=fn, stop_timeout=0, ttl=0.3, lock_delay=0)
    done = threading.Event()
    election.on_elected(lambda leadership: done.wait(MAX_WAIT))
    election.volunteer()
    await called.wait()
    done.set()


async def async_shard_on_stuck(node, fn, called):
    started, done = threading.Event(), threading.Event()
    shards = node.shards("s", count=1, on_stuck=fn, stop_timeout=0)
    shards.on_assigned(lambda shard: (started.set(), done.wait(MAX_WAIT)))
    await asyncio.to_thread(until_called, started)
    expire_session(node.sync)
    await called.wait()
    done.set()


async def async_on_change(node, fn, called):
    assert await node.wait_ready(MAX_WAIT)
    node.session.on_change(fn)
    await node.stop()


async def async_leader_only(node, fn, called):
    decorated = node.leader_only("e")(fn)
    while not called.is_set():
        await decorated()


async def async_participant(name, node, fn, called):
    functions = {"connect": partial(sqlite3.connect, "db"), "write": lambda *_: None, "read": lambda *_: None}
    with suppress(AssertionError, AttributeError):  # `fn` neither connects nor writes
        await asyncio.to_thread(coord.testing.check_participant, **functions | {name: fn})


async def async_healthcheck(make, node, fn, called):
    async with make(healthcheck=fn, options=QUICK, registry=None):
        await called.wait()


#: `coord.aio` awaits the function.
AWAITED = {
    "aio.ConfigMap.update(fn)": lambda node, fn, called: node.config.update("k", fn),
    "aio.ConfigMap.watch(callback)": async_watch,
    "aio.ConfigMap.watch(on_end)": async_on_end,
    "aio.Coordinator.election(on_stuck)": async_on_stuck,
    "aio.Coordinator.leader_only()(fn)": async_leader_only,
    "aio.Coordinator.locked()(fn)": lambda node, fn, called: node.locked("lock")(fn)(),
    "aio.Coordinator.on_leader(fn)": lambda node, fn, called: node.on_leader(fn),
    "aio.Coordinator.once()(fn)": lambda node, fn, called: node.once("job", key="k")(fn)(),
    "aio.Coordinator.once(key)": lambda node, fn, called: node.once("job", key=fn)(partial(asyncio.sleep, 0))(),
    "aio.Coordinator.run_transaction(fn)": lambda node, fn, called: node.run_transaction(fn),
    "aio.Coordinator.schedule()(fn)": lambda node, fn, called: node.schedule("job", "@yearly")(fn)(),
    "aio.Coordinator.schedule_set()(fn)": run_item,
    "aio.Coordinator.shards(on_stuck)": async_shard_on_stuck,
    "aio.Election.observe(callback)": lambda node, fn, called: node.election("e").observe(fn),
    "aio.Election.on_elected(fn)": partial(async_hook, "on_elected"),
    "aio.Election.on_jeopardy(fn)": async_on_jeopardy,
    "aio.Election.on_revoked(fn)": partial(async_hook, "on_revoked"),
    "aio.Election.run(fn)": lambda node, fn, called: node.election("e").run(fn),
    "aio.Node(healthcheck)": partial(async_healthcheck, coord.aio.Node),
    "aio.from_env(healthcheck)": partial(async_healthcheck, partial(coord.aio.from_env, data_dir="data")),
    "aio.open(healthcheck)": partial(async_healthcheck, partial(coord.aio.open, data_dir="data")),
    "aio.Party.watch(callback)": lambda node, fn, called: node.party("p").watch(fn),
    "aio.Register.update(fn)": lambda node, fn, called: node.register("r").update(fn),
    "aio.Session.on_change(fn)": async_on_change,
    "aio.Shards.on_assigned(fn)": lambda node, fn, called: node.shards("s", count=1).on_assigned(fn),
    "aio.Transactions.register(connect)": lambda node, fn, called: node.transactions.register("db", connect=fn),
    **{f"testing.check_participant({name})": partial(async_participant, name) for name in ("connect", "read", "write")},
}
#: `coord.aio` needs a regular function, too.
NOT_AWAITED = {
    "aio.Coordinator.call(function)": lambda node, fn, called: node.call(fn),
    "aio.Coordinator.locked(name)": lambda node, fn, called: node.locked(fn)(coroutine),
    "aio.Coordinator.once(name)": lambda node, fn, called: node.once(fn, key="k")(coroutine),
    "aio.Transactions.register(work)": lambda node, fn, called: node.transactions.register("db", connect=list, work=fn),
}
#: The function must return a context manager.
WRAPPERS = {
    "Coordinator.wrap_work(wrapper)": lambda node: node,
    "aio.Coordinator.wrap_work(wrapper)": coord.aio.Coordinator,
}
#: Only coord calls these.
INTERNAL = re.compile(r"(aio\.)?(Health|Hold|Leadership|Observation|RegisterUnknown|ScheduleSet|Watch(\.when_over)?)\(")


@pytest.fixture
def node(directory, monkeypatch):
    monkeypatch.chdir(directory)
    with coord.Node(options=STEADY, registry=None) as node:
        yield node


def test_every_parameter_that_takes_a_function_has_a_case():
    found = parameters(coord) | parameters(coord.aio) | parameters(coord.testing)
    takes_function = {label for label, kind in found.items() if "Callable" in kind and not INTERNAL.match(label)}
    assert takes_function == {label for label in CASES | AWAITED | NOT_AWAITED | WRAPPERS if "()" not in label}


async def coroutine(*arguments):
    raise AssertionError("never runs")


def generator(*arguments):
    yield


async def async_generator(*arguments):
    yield


@pytest.mark.parametrize("label", CASES)
def test_a_function_whose_body_would_not_run_is_rejected(node, label):
    called = threading.Event()
    called.set()
    for fn in (coroutine, async_generator) if label in YIELDING else (coroutine, generator, async_generator):
        with pytest.raises(TypeError, match=f"{fn.__name__} is a coroutine or generator function"):
            CASES[label](node, fn, called)


@pytest.mark.parametrize("label", WRAPPERS)
def test_a_wrapper_whose_body_would_not_run_is_rejected(node, label):
    for fn in (coroutine, generator, async_generator):
        with pytest.raises(TypeError, match="returns a synchronous context manager"):
            WRAPPERS[label](node).wrap_work(fn)


def returning(make):
    """Return a function that returns `make()`, an event that it sets, and the list of its results."""
    called, results = threading.Event(), []

    def fn(*arguments):
        results.append(make())
        called.set()
        return results[-1]

    return fn, called, results


@pytest.mark.parametrize("label", CASES)
def test_a_hidden_coroutine_is_an_error(node, label, caplog):
    fn, called, results = returning(coroutine)
    if label in RAISING or label.startswith("testing."):
        with pytest.raises(TypeError, match="instead of finishing its work"):
            CASES[label](node, fn, called)
    else:
        CASES[label](node, fn, called)
        if label != "Transactions.register(work)":
            until(lambda: "instead of finishing its work" in caplog.text, "the error in the log")
    assert inspect.getcoroutinestate(results[0]) == inspect.CORO_CLOSED


@pytest.mark.parametrize("label", CALLBACKS)
def test_a_callback_may_return_a_scheduled_future(node, label, caplog):
    with closing(asyncio.new_event_loop()) as loop:
        fn, called, _ = returning(loop.create_future)
        CASES[label](node, fn, called)
        until_called(called)
        node.stop()
    assert "instead of finishing its work" not in caplog.text


def test_a_health_check_that_returns_a_future_is_unhealthy(caplog):
    with coord.Node(healthcheck=concurrent.futures.Future, options=QUICK, registry=None):
        until(lambda: "the health check returned a future" in caplog.text, "the warning")


def run_async_case(case, fn, called):
    async def main():
        async with coord.aio.Node(options=STEADY, registry=None) as node:
            result = case(node, fn, called)
            if inspect.isawaitable(result):
                await result
            await called.wait()

    asyncio.run(asyncio.wait_for(main(), MAX_WAIT))


@pytest.mark.parametrize("hidden", [False, True], ids=["declared", "hidden"])
@pytest.mark.parametrize("label", AWAITED)
def test_aio_awaits_a_coroutine_function(label, hidden, directory, monkeypatch):
    monkeypatch.chdir(directory)
    called = asyncio.Event()

    async def fn(*arguments):
        called.set()
        return "result"

    run_async_case(AWAITED[label], (lambda *arguments: fn()) if hidden else fn, called)
    assert called.is_set()


@pytest.mark.parametrize("label", NOT_AWAITED)
def test_aio_rejects_a_coroutine_function_that_it_would_not_await(label):
    with pytest.raises(TypeError, match="coroutine is a coroutine"):
        run_async_case(NOT_AWAITED[label], coroutine, asyncio.Event())
