"""`timeout=0` in every public call and command: an immediate, accurate result, and no hidden write."""

import asyncio
import inspect
import math
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from typing import Any

import pytest

import coord
import coord.aio
from coord._features.cluster import Cluster
from coord.testing import Group
from real.client.entry_points import address_in, start
from real.conformance.blocking import EventLoop
from support.command_line import error_line, output, run_forked
from support.etcd_servers import Etcd
from support.node_group import STEADY
from support.waiting import MAX_WAIT
from support.whole_map import all_items

#: Calls by qualified name. Each is given `timeout=0`.
Calls = dict[str, Callable[..., Any]]
TRANSACTION = "5f3a9c0e12b7d481-17-3"


@pytest.fixture(autouse=True)
def slow_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a stalled test machine from being reported, correctly, as a starved thread."""
    for module in ("_client.conditions", "_client.loop", "_features.calls.caller", "aio.bridge"):
        monkeypatch.setattr(f"coord.{module}.RESPONSE_SECONDS", MAX_WAIT)


def commit(begin: Callable[..., Any], timeout: float) -> None:
    transaction = begin(timeout=timeout)
    getattr(transaction, "config", transaction).put("new", 1)
    transaction.commit()


def writes(here: coord.Coordinator) -> Calls:
    """These raise Unavailable, and send nothing."""
    config = here.config
    return {
        "ConfigMap.put": partial(config.put, "k", 2),
        "ConfigMap.compare_and_set": partial(config.compare_and_set, "new", 2, revision=coord.ABSENT),
        "ConfigMap.delete": partial(config.delete, "k"),
        "ConfigMap.delete_prefix": partial(config.delete_prefix, "k"),
        "ConfigMap.renew": partial(config.renew, "k", 0.001),
        "ConfigMap.update": partial(config.update, "k", lambda value: 2),
        "ConfigMap.transaction": partial(commit, config.transaction),
        "Coordinator.transaction": partial(commit, here.transaction),
        "Coordinator.run_transaction": partial(here.run_transaction, lambda tx: tx.put("new", 1), 1),
        "Counter.add": here.counter("counter").add,
        "Barrier.create": here.barrier("barrier").create,
        "Barrier.remove": here.barrier("barrier").remove,
        "Party.join": here.party("party").join,
    }


def requests_to_members(here: coord.Coordinator) -> Calls:
    """These raise Unavailable too. etcd does not support them."""
    register, cluster, address = here.register("register"), here.cluster, "tcp://127.0.0.1:1"
    return {
        "Register.get": register.get,
        "Register.entry": register.entry,
        "Register.set": partial(register.set, 1),
        "Register.compare_and_set": partial(register.compare_and_set, 1, version=coord.ABSENT),
        "Register.increment": register.increment,
        "Register.update": partial(register.update, lambda value: 1),
        "Register.delete": register.delete,
        "Coordinator.registers": here.registers,
        "Coordinator.decide": partial(here.decide, "open", 1),
        "Coordinator.decided": partial(here.decided, "open"),
        "Coordinator.forget": partial(here.forget, "open"),
        "Cluster.add": partial(cluster.add, "d", address),
        "Cluster.replace": partial(cluster.replace, "a", address),
        "Cluster.promote": partial(cluster.promote, "a"),
        "Cluster.demote": partial(cluster.demote, "a"),
        "Cluster.remove": partial(cluster.remove, "a"),
        "Cluster.transfer_leadership": cluster.transfer_leadership,
        "Cluster.end_session": partial(cluster.end_session, here.session.id),
    }


def reads(here: coord.Coordinator, sequencer: str) -> Calls:
    """These return a true value on the only voter. Elsewhere they may raise Unavailable."""
    config = here.config
    return {
        **{
            f"ConfigMap.{name}": partial(getattr(config, name), "k", linearizable=True)
            for name in ("get", "entry", "entries", "keys", "items", "values")
        },
        "Counter.get": here.counter("counter", 7).get,
        "Party.members": lambda timeout: here.party("party").members(linearizable=True, timeout=timeout) == {},
        "Shards.owners": lambda timeout: here.shards("shards", count=1).owners(timeout=timeout) == {0: None},
        "Coordinator.check_sequencer": partial(here.check_sequencer, sequencer),
        "Transactions.in_doubt": lambda timeout: here.transactions.in_doubt(timeout=timeout) == [],
        "Transactions.status": partial(here.transactions.status, TRANSACTION),
        "Transactions.resolve": partial(here.transactions.resolve, TRANSACTION),
        "Cluster.history": here.cluster.history,
    }


def attempts(here: coord.Coordinator) -> Calls:
    """These try once, and succeed because nobody else competes."""

    def block(enter: Callable[..., Any], timeout: float) -> bool:
        with enter(timeout=timeout):
            return True

    return {
        "Lock.acquire": here.lock("acquire").acquire,
        "Coordinator.lock": partial(block, partial(here.lock, "with")),
        "Coordinator.locks": partial(block, partial(here.locks, "first", "second")),
        "Coordinator.locked": lambda timeout: here.locked("locked", timeout=timeout)(lambda: True)(),
        "Coordinator.once": lambda timeout: here.once("job", key="k", on_busy="wait", timeout=timeout)(lambda: True)(),
        "Election.lead": partial(block, here.election("election").lead),
    }


def states(here: coord.Coordinator) -> Calls:
    """These return a true value on every coordinator."""
    return {
        "Coordinator.wait_ready": here.wait_ready,
        "Coordinator.wait": lambda timeout: not here.wait(timeout),
        "ConfigMap.watch": lambda timeout: list(here.config.watch("none", timeout=timeout, max_age=math.inf)) == [],
        "Party.leave": lambda timeout: here.party("party").leave(timeout) is None,
    }


@contextmanager
def interface(here: coord.Coordinator, aio: bool) -> Iterator[Any]:
    """Yield `here`, or the same coordinator through `coord.aio`."""
    with closing(EventLoop()) as loop:
        yield loop.wrap(coord.aio.Coordinator(here)) if aio else here


def outcome(call: Callable[..., Any]) -> Any:
    """Return the result of the call with `timeout=0`, or its exception."""
    try:
        result = call(timeout=0)
        return asyncio.run(result) if inspect.iscoroutine(result) else result
    except coord.CoordError as error:
        return error


def check(here: coord.Coordinator, *, only_voter: bool = False, etcd: bool = False) -> None:
    here.config["k"] = 1
    sequencer = here.lock("held").acquire().sequencer
    for name, call in (writes(here) | ({} if etcd else requests_to_members(here))).items():
        error = outcome(call)
        if not (etcd and isinstance(error, coord.Unsupported)):
            assert isinstance(error, coord.Unavailable | coord.TransactionAborted), (name, error)
            assert "No time is left" in str(error), (name, error)
    for name, call in reads(here, sequencer).items():
        result = outcome(call)
        if isinstance(result, coord.CoordError):
            assert not only_voter, (name, result)
            assert "No time is left" in str(result) or (etcd and isinstance(result, coord.Unsupported)), (name, result)
        else:
            assert result, name
    here.config["last"] = 1  # follows any write that was sent
    assert all_items(here.config, linearizable=True) == {"k": 1, "last": 1}
    assert here.barrier("barrier").wait(0) or not only_voter
    for name, call in (states(here) | attempts(here)).items():
        result = outcome(call)
        assert result and not isinstance(result, coord.CoordError), (name, result)
    assert here.lock("held").acquire(timeout=0) is None
    assert not here.double_barrier("pair", 2).enter(0)


@pytest.mark.parametrize("entry_point", ["node", "process", "open", "connect"])
@pytest.mark.parametrize("aio", [False, True])
def test_calls(entry_point: str, aio: bool, directory: str) -> None:
    with ExitStack() as stack:
        here = stack.enter_context(interface(start(entry_point, directory, STEADY, stack), aio))
        check(here, only_voter=entry_point == "node")
        assert here.registers() == here.registers(decisions=True) == []


@pytest.mark.parametrize("aio", [False, True])
def test_calls_on_etcd(aio: bool) -> None:
    with (
        Etcd(1, "--unsafe-no-fsync") as etcd,
        coord.connect(etcd.address, options=STEADY, timeout=MAX_WAIT) as client,
        interface(client, aio) as here,
    ):
        check(here, etcd=True)


def test_calls_on_a_follower_and_without_a_quorum() -> None:
    with Group(virtual=True) as group:
        here = group.followers()[0]
        check(here)
        sequencer = here.lock("other").acquire().sequencer
        group.partition([here], [node for node in group.running if node is not here])
        for name, call in (writes(here) | requests_to_members(here) | reads(here, sequencer) | states(here)).items():
            started = group.now
            outcome(call)
            assert group.now - started < 0.01, name
        group.run(5.0)
        assert not here.wait_ready(0)


def test_calls_that_continue_in_the_background() -> None:
    with Group(virtual=True) as group:
        here = group.followers()[0]
        config, barrier = here.config, here.double_barrier("alone", 1)
        assert barrier.enter()
        started = group.now
        futures = [
            config.put_async("k", 1, timeout=0),
            config.compare_and_set_async("new", 1, revision=coord.ABSENT, timeout=0),
            config.delete_async("k", timeout=0),
        ]
        assert not barrier.leave(0) and group.now == started
        assert all(future.result() for future in futures)
        group.run(1.0)
        assert config.keys("k") == [] and config["new"] == 1 and barrier.enter()


def test_resolving_a_register_write() -> None:
    with Group(virtual=True) as group:
        register = group.leader().register("register")
        register.set(1)
        group.partition([group.leader()], group.followers())
        with pytest.raises(coord.RegisterUnknown) as raised:
            register.set(2, timeout=0.5)
        started = group.now
        assert isinstance(outcome(raised.value.resolve), coord.RegisterUnknown) and group.now == started


def test_starting_and_stopping(directory: str) -> None:
    address = address_in(directory)
    member = {"data_dir": directory, "bind": address, "options": STEADY, "registry": None}

    def start_and_stop(begin: Callable[..., Any]) -> None:
        result = outcome(begin)
        if isinstance(result, coord.CoordError):
            assert type(result) is coord.Unavailable and "starved" not in str(result) and "slow" not in str(result)
        else:
            assert outcome(result.stop) is None

    start_and_stop(coord.Node(registry=None).start)
    start_and_stop(coord.aio.Node(registry=None).start)
    with coord.open("a", **member):
        start_and_stop(partial(coord.open, "a", **member))
        start_and_stop(partial(coord.connect, address))
        start_and_stop(coord.Client(address).start)
        assert outcome(coord.connect(address).stop) is None


def test_commands(directory: str) -> None:
    at = ("--timeout", "0", "-d", directory)
    with ExitStack() as stack:
        here = start("open", directory, STEADY, stack)
        here.config["k"] = 1
        assert output("get", "k", *at).strip() == "1"
        assert output("hash", *at)
        for command in (
            ("put", "k", "2", "--json"),
            ("delete", "k"),
            ("member", "remove", "a"),
            ("register", "set", "r", "v"),
        ):
            assert "No time is left" in error_line(5, *command, *at)
        assert run_forked("lock", "run", "free", *at, "--", "true").returncode == 0
        assert here.config.get("k", linearizable=True) == 1


#: Covered by the tests above that use no table. `FenceGuard.sqlite` is covered in `tests/real/fencing/test_guards.py`.
SEPARATE = {
    *("ConfigMap.put_async", "ConfigMap.compare_and_set_async", "ConfigMap.delete_async", "RegisterUnknown.resolve"),
    *("Barrier.wait", "DoubleBarrier.enter", "DoubleBarrier.leave", "FenceGuard.sqlite"),
    *("Coordinator.start", "Coordinator.stop"),
    *("open", "connect"),
    "Leadership.wait_stopping",  # it sends no request, and `conformance/test_last_step.py` covers it
    "ScheduleSet.trigger",  # like Job.trigger
    "Job.trigger",  # exempt: it waits for a run in a worker, and not only for the group
}


def public_calls_with_a_timeout() -> Iterator[str]:
    things = [getattr(coord, name) for name in coord.__all__] + [Cluster]
    for thing in things:
        for function in [method for _, method in inspect.getmembers(thing)] if inspect.isclass(thing) else [thing]:
            is_public = inspect.isfunction(getattr(function, "__func__", function)) and function.__name__[0] != "_"
            if is_public and "timeout" in inspect.signature(function).parameters:
                yield function.__qualname__


def test_every_public_call_with_a_timeout_is_covered() -> None:
    with coord.Node(registry=None) as here:
        tables = writes(here), requests_to_members(here), reads(here, ""), attempts(here), states(here)
        covered = SEPARATE.union(*tables)
    assert set(public_calls_with_a_timeout()) == covered
