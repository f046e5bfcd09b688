"""A call that starts a lazy or forked handle returns within its own timeout, and the start continues."""

import asyncio
import inspect
import threading
from contextlib import suppress
from dataclasses import replace

import pytest

import coord
import coord.aio
from coord._backends.shared import SharedBackend
from coord._client.loop import Loop
from coord._features.calls import caller
from real.opening.fixtures import SMALL
from support.public_parameters import parameters
from support.waiting import MAX_WAIT, until

#: A call that ignores its own timeout waits for one of these instead, until the start gives up after `MAX_WAIT`.
PATIENT = {"lazy": True, "timeout": 3600.0, "options": replace(SMALL, default_timeout=3600.0)}
SEQUENCER = f"v1:{'0' * 32}:x:1:1:1:k"
ADDRESS = "tcp://127.0.0.1:1"


def entered(manager):
    if hasattr(manager, "__aenter__"):
        return manager.__aenter__()
    return manager.__enter__()


def commit(here, timeout):
    transaction = here.config.transaction(timeout=timeout)
    transaction.put("k", 1)
    return transaction.commit()


#: Calls that raise Unavailable.
RAISING = {
    "Barrier.create": lambda here, t: here.barrier("b").create(timeout=t),
    "Barrier.remove": lambda here, t: here.barrier("b").remove(timeout=t),
    "Cluster.add": lambda here, t: here.cluster.add("d", ADDRESS, timeout=t),
    "Cluster.demote": lambda here, t: here.cluster.demote("d", timeout=t),
    "Cluster.end_session": lambda here, t: here.cluster.end_session(1, timeout=t),
    "Cluster.history": lambda here, t: here.cluster.history(timeout=t),
    "Cluster.promote": lambda here, t: here.cluster.promote("d", timeout=t),
    "Cluster.remove": lambda here, t: here.cluster.remove("d", timeout=t),
    "Cluster.replace": lambda here, t: here.cluster.replace("d", ADDRESS, timeout=t),
    "Cluster.transfer_leadership": lambda here, t: here.cluster.transfer_leadership(timeout=t),
    "ConfigMap.compare_and_set": lambda here, t: here.config.compare_and_set("k", 1, revision=1, timeout=t),
    "ConfigMap.compare_and_set_async": lambda here, t: here.config.compare_and_set_async("k", 1, revision=1, timeout=t),
    "ConfigMap.delete": lambda here, t: here.config.delete("k", timeout=t),
    "ConfigMap.delete_async": lambda here, t: here.config.delete_async("k", timeout=t),
    "ConfigMap.delete_prefix": lambda here, t: here.config.delete_prefix("k", timeout=t),
    "ConfigMap.entries": lambda here, t: here.config.entries(timeout=t),
    "ConfigMap.entry": lambda here, t: here.config.entry("k", timeout=t),
    "ConfigMap.get": lambda here, t: here.config.get("k", timeout=t),
    "ConfigMap.items": lambda here, t: here.config.items(timeout=t),
    "ConfigMap.keys": lambda here, t: here.config.keys(timeout=t),
    "ConfigMap.put": lambda here, t: here.config.put("k", 1, ephemeral=True, timeout=t),
    "ConfigMap.put_async": lambda here, t: here.config.put_async("k", 1, timeout=t),
    "ConfigMap.renew": lambda here, t: here.config.renew("k", 5, timeout=t),
    "ConfigMap.transaction": commit,
    "ConfigMap.update": lambda here, t: here.config.update("k", str, timeout=t),
    "ConfigMap.values": lambda here, t: here.config.values(timeout=t),
    "Coordinator.check_sequencer": lambda here, t: here.check_sequencer(SEQUENCER, timeout=t),
    "Coordinator.decide": lambda here, t: here.decide("d", 1, timeout=t),
    "Coordinator.decided": lambda here, t: here.decided("d", timeout=t),
    "Coordinator.forget": lambda here, t: here.forget("d", timeout=t),
    "Coordinator.registers": lambda here, t: here.registers(timeout=t),
    "Coordinator.run_transaction": lambda here, t: here.run_transaction(lambda tx: tx.put("k", 1), 1, timeout=t),
    "Counter.add": lambda here, t: here.counter("c").add(1, timeout=t),
    "Counter.get": lambda here, t: here.counter("c").get(timeout=t),
    "DoubleBarrier.leave": lambda here, t: here.double_barrier("b", 2).leave(timeout=t),
    "Job.trigger": lambda here, t: here.schedule("j", "@yearly")(lambda: None).trigger(timeout=t),
    "Party.join": lambda here, t: here.party("p").join(timeout=t),
    "Party.leave": lambda here, t: here.party("p").leave(timeout=t),
    "Party.members": lambda here, t: here.party("p").members(timeout=t),
    "Register.compare_and_set": lambda here, t: here.register("r").compare_and_set(1, version=1, timeout=t),
    "Register.delete": lambda here, t: here.register("r").delete(timeout=t),
    "Register.entry": lambda here, t: here.register("r").entry(timeout=t),
    "Register.get": lambda here, t: here.register("r").get(timeout=t),
    "Register.increment": lambda here, t: here.register("r").increment(timeout=t),
    "Register.set": lambda here, t: here.register("r").set(1, timeout=t),
    "Register.update": lambda here, t: here.register("r").update(str, timeout=t),
    "ScheduleSet.trigger": lambda here, t: here.schedule_set("s")(lambda item: None).trigger("i", timeout=t),
    "Shards.owners": lambda here, t: here.shards("s", count=1).owners(timeout=t),
    "Transactions.in_doubt": lambda here, t: here.transactions.in_doubt(timeout=t),
    "Transactions.resolve": lambda here, t: here.transactions.resolve("id", timeout=t),
    "Transactions.status": lambda here, t: here.transactions.status("id", timeout=t),
}
#: Calls that report a timeout in their own way, as they do on a running handle.
REPORTING = {
    "Barrier.wait": (lambda here, t: here.barrier("b").wait(timeout=t), False),
    "Coordinator.lock": (lambda here, t: entered(here.lock("l", timeout=t)), coord.LockTimeout),
    "Coordinator.locks": (lambda here, t: entered(here.locks("l", "m", timeout=t)), coord.LockTimeout),
    "Coordinator.locked": (lambda here, t: here.locked("l", timeout=t)(lambda: 1)(), coord.LockTimeout),
    "Coordinator.wait": (lambda here, t: here.wait(timeout=t), False),
    "Coordinator.wait_ready": (lambda here, t: here.wait_ready(timeout=t), False),
    "DoubleBarrier.enter": (lambda here, t: here.double_barrier("b", 2).enter(timeout=t), False),
    "Election.lead": (lambda here, t: entered(here.election("e").lead(timeout=t)), coord.LockTimeout),
    "Lock.acquire": (lambda here, t: here.lock("l").acquire(timeout=t), None),
}
CALLS = {**{name: (call, coord.Unavailable) for name, call in RAISING.items()}, **REPORTING}
#: These timeouts limit something else, such as a start, a stop, or the wait for a job's lock or for an event.
OTHER_TIMEOUTS = {
    *("open", "connect", "Coordinator.start", "Coordinator.stop", "Coordinator.once", "Coordinator.transaction"),
    *("ConfigMap.watch", "Watch", "RegisterUnknown.resolve", "FenceGuard.sqlite", "Leadership.wait_stopping"),
    *("Lock", "Transaction", "DistributedTransaction", "ThreePhaseTransaction"),
}


@pytest.fixture
def finish(monkeypatch):
    """Every start hangs until this event is set."""
    begin_lifetime, finish = SharedBackend.begin_lifetime, threading.Event()

    def hang(backend, timeout):
        if not finish.wait(MAX_WAIT):
            raise AssertionError("a call waited for the start")
        begin_lifetime(backend, timeout)

    monkeypatch.setattr(SharedBackend, "begin_lifetime", hang)
    monkeypatch.setattr(caller, "RESPONSE_SECONDS", 0.0)
    yield finish
    finish.set()


def test_every_timeout_is_covered():
    timed = {label.removesuffix("(timeout)") for label in parameters(coord) if label.endswith("(timeout)")}
    assert timed - OTHER_TIMEOUTS == CALLS.keys()


@pytest.mark.parametrize("api", ["sync", "async"])
def test_each_call_ends_at_its_own_timeout(opened, finish, api):
    here = opened(**PATIENT)

    async def outcome(call):
        try:
            result = call(here if api == "sync" else coord.aio.Coordinator(here), 0.01)
            return await result if inspect.isawaitable(result) else result
        except coord.CoordError as error:
            return type(error)

    calls = {name: pair for name, pair in CALLS.items() if api == "sync" or not name.endswith("_async")}
    found = {name: asyncio.run(outcome(call)) for name, (call, _) in calls.items()}
    assert found == {name: expected for name, (_, expected) in calls.items()}
    finish.set()
    until(lambda: not here._caller.lifecycle.start_pending, "the start ends without another call")
    assert here.config.get("k") is None


def test_calls_time_out_while_the_loop_has_no_engine(opened, monkeypatch):
    set_up = Loop._set_up
    finish = threading.Event()
    here = opened(**PATIENT)

    def slow_set_up(loop):
        if loop is here._caller.loop:
            finish.wait(MAX_WAIT)
        set_up(loop)

    def outcome(call):
        try:
            return call(here, 0.01)
        except coord.CoordError as error:
            return type(error)

    monkeypatch.setattr(Loop, "_set_up", slow_set_up)
    monkeypatch.setattr(caller, "RESPONSE_SECONDS", 0.0)
    try:
        assert not here.wait_ready(0.01)
        until(lambda: here._caller.loop, "the start has created its loop")
        found = {name: outcome(call) for name, (call, _) in CALLS.items()}
        assert found == {name: expected for name, (_, expected) in CALLS.items()}
        with pytest.raises(coord.LockTimeout, match="still starting"):
            entered(here.lock("l", timeout=0.01))
        assert here.once("job", key=lambda: None)(lambda: None).run().outcome == "not_now"
    finally:
        finish.set()
    assert here.wait_ready(MAX_WAIT)


def test_a_call_without_a_timeout_parameter_waits_for_the_default_timeout(opened, finish):
    here = opened(**PATIENT)
    here.default_timeout = 0.01
    for call in (lambda: here.config["k"], here.status, lambda: here.lock("l").acquire(blocking=False)):
        with pytest.raises(coord.Unavailable, match="still starting"):
            call()


def test_a_start_that_fails_after_the_call_is_logged_and_retried(opened, monkeypatch, caplog):
    begin_lifetime, fail, timeouts = SharedBackend.begin_lifetime, threading.Event(), []

    def fail_once(backend, timeout):
        timeouts.append(timeout)
        if len(timeouts) == 1 and fail.wait(MAX_WAIT):
            raise coord.StorageError("the disk is missing")
        begin_lifetime(backend, timeout)

    monkeypatch.setattr(SharedBackend, "begin_lifetime", fail_once)
    here = opened(**PATIENT)
    assert here.lock("l").acquire(timeout=0.01) is None
    fail.set()
    until(lambda: "the disk is missing" in caplog.text, "the warning")
    with suppress(coord.StorageError):  # the failed attempt may not have ended yet
        here.wait_ready()
    assert here.wait_ready()
    assert min(timeouts) > 3000, "a lazy start gets the timeout of coord.open"
