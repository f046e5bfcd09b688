"""Waiting and cancellation in `coord.aio`, on a member and on etcd. The conformance suite tests the results of
calls."""

import asyncio
import math
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

import coord
import coord.aio
from coord._backends.etcd import kv
from coord._features.elections.candidate import ELECTIONS
from real.aio import support
from real.aio.support import run, soon
from support import etcd_servers
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


@pytest.fixture(scope="module", params=["node", pytest.param("etcd", marks=pytest.mark.slow)])
def etcd(request):
    """An etcd server, or None for the tests on a Node."""
    if request.param == "node":
        yield None
        return
    with etcd_servers.Etcd(1, "--unsafe-no-fsync") as server:
        yield server


@pytest.fixture
def one(etcd, request):
    """A function that returns a coordinator with a group of its own."""
    if etcd is None:
        return support.one
    return lambda: coord.aio.connect(etcd.address, group=request.node.name, name="node", options=STEADY)


@pytest.fixture
def lose_session(etcd):
    def revoke_lease(node: coord.aio.Coordinator) -> None:
        loop = node.caller.running_loop()
        lease = loop.engine.lease
        kv.revoke(etcd.gateway, lease.session, etcd_servers.soon())
        loop.post(loop.engine.own.renew_now)
        until(lambda: lease.ended, "the end of the session")

    return support.lose_session if etcd is None else revoke_lease


def test_many_concurrent_writes(one) -> None:
    async def main() -> None:
        async with one() as node:
            config = node.config
            # The last write waits for all the others, which can take over a minute on etcd on a busy machine.
            writes = (config.put(f"many/{number}", number, timeout=4 * MAX_WAIT) for number in range(2000))
            assert len(set(await asyncio.gather(*writes))) == 2000

    asyncio.run(main())


def test_a_client_has_the_same_interface() -> None:
    async def main() -> None:
        async with (
            coord.aio.Node(
                "a",
                bind="tcp://127.0.0.1:0",
                peers={"a": "tcp://127.0.0.1:1"},
                data_dir=None,
                options=STEADY,
                registry=None,
            ) as node,
        ):
            loop = node.sync._caller.loop
            assert loop is not None
            async with coord.aio.connect(loop.transport.address, options=STEADY) as client:
                await client.config.put("k", 1)
                assert await client.config.get("k") == 1
                assert await client.config.items() == [("k", 1)]
                async with client.lock("x") as hold:
                    assert hold.held()
                async with client.config.watch("k") as events:
                    assert (await anext(events)).value == 1

    run(main())


def test_a_watch_yields_events_until_it_is_closed(one) -> None:
    async def main() -> None:
        async with one() as node:
            await node.config.put("a/1", 1)
            watch = node.config.watch("a/")
            seen = []

            async def read() -> None:
                async for event in watch:
                    seen.append((event.key, event.value))

            reader = asyncio.create_task(read())
            await node.config.put("b/1", 1)
            await node.config.put("a/2", 2)
            await soon(lambda: len(seen) == 2)
            assert seen == [("a/1", 1), ("a/2", 2)]
            watch.close()
            await reader
            assert node.sync._caller.loop is not None
            assert not len(node.sync._caller.loop.engine.watches)

    run(main())


def test_a_watch_continues_after_its_reader_is_cancelled(one) -> None:
    async def main() -> None:
        async with one() as node:
            watch = node.config.watch("k")
            for timeout in (0.0, 0.001, 0.05):
                with pytest.raises(asyncio.TimeoutError):
                    await asyncio.wait_for(anext(watch), timeout)
            await node.config.put("k", 1)
            assert (await anext(watch)).value == 1

    run(main())


def test_an_abandoned_watch_is_closed(one) -> None:
    async def main() -> None:
        async with one() as node:
            await node.config.put("k", 1)
            async for event in node.config.watch():
                assert event.value == 1
                break
            loop = node.sync._caller.loop
            assert loop is not None
            await soon(lambda: not len(loop.engine.watches))

    run(main())


def test_locks_exclude_and_are_served_in_order(one) -> None:
    async def main() -> None:
        async with one() as node:
            inside, served = 0, []

            async def work(number: int) -> None:
                nonlocal inside
                async with node.lock("only-one") as hold:
                    inside += 1
                    served.append(hold.token)
                    assert inside == 1
                    await asyncio.sleep(0)
                    inside -= 1

            await asyncio.gather(*(work(number) for number in range(50)))
            assert served == sorted(served)
            assert len(set(served)) == 50
            lock = node.lock("only-one")
            assert await lock.acquire(blocking=False)
            assert await lock.locked()
            assert await node.lock("only-one").acquire(timeout=0.01) is None
            assert await node.lock("only-one").acquire(blocking=False) is None
            with pytest.raises(coord.AlreadyHeld):
                await lock.acquire()
            await lock.release()
            with pytest.raises(coord.NotHeld):
                await lock.release()

    run(main())


def test_tasks_exclude_each_other_in_an_async_with_of_one_handle(one) -> None:
    async def main() -> None:
        async with one() as node:
            billing, inside, tokens = node.lock("billing"), [], []

            async def work(number: int) -> None:
                async with billing as hold:
                    inside.append(number)
                    await asyncio.sleep(0)
                    assert inside == [number]
                    tokens.append(hold.token)
                    inside.remove(number)
                    if number % 2:
                        await billing.release()
                        assert not hold.held()

            await asyncio.gather(*(work(number) for number in range(20)))
            assert len(set(tokens)) == 20
            async with billing:
                with pytest.raises(coord.AlreadyHeld):
                    await billing.__aenter__()
            assert not await billing.locked()

    run(main())


def test_a_cancelled_acquire_leaves_nothing_in_the_queue(one) -> None:
    async def main() -> None:
        async with one() as node:
            async with node.lock("x"):
                waiting = [asyncio.create_task(node.lock("x").acquire()) for _ in range(5)]
                await soon(lambda: len(node.sync.lock("x").describe().waiting) == 5)
                for task in waiting:
                    task.cancel()
                await asyncio.gather(*waiting, return_exceptions=True)
                await soon(lambda: not node.sync.lock("x").describe().waiting)
            await soon(lambda: not node.sync.lock("x").describe().holders)

    run(main())


def test_an_async_job_runs_once(one) -> None:
    async def main() -> None:
        async with one() as node:

            @node.once("report", key="monday")
            async def report(place: str, *, key: str) -> str:
                await node.config.put("seen", key)
                return f"{place} {key}"

            runs = await asyncio.gather(*(report.run("there") for _ in range(5)))
            assert sorted(run.outcome for run in runs) == ["busy"] * 4 + ["ran"] or {"ran", "done"} >= {
                run.outcome for run in runs if run.outcome != "busy"
            }
            assert [run.result for run in runs if run.outcome == "ran"] == ["there monday"]
            assert await report("there") is None
            assert await node.config.get("seen") == "monday"

    run(main())


def test_a_job_whose_lock_is_lost_is_cancelled(one, lose_session) -> None:
    async def main() -> None:
        async with one() as node:

            @node.once("report", key="monday")
            async def report() -> None:
                lose_session(node)
                await asyncio.sleep(MAX_WAIT)

            with pytest.raises(coord.LockLost):
                await report()

    run(main())


def test_the_block_of_a_lost_lock_is_cancelled(one, lose_session) -> None:
    async def main() -> None:
        async with one() as node:

            async def work() -> None:
                async with node.lock("x"):
                    lose_session(node)
                    await asyncio.sleep(MAX_WAIT)

            with pytest.raises(coord.LockLost):
                await work()
            # The task continues, with no cancellation pending.
            await asyncio.sleep(0)
            async with node.lock("x", fenced=True, reclaim=True):
                await node.config.put("after", 1)

    run(main())


def test_an_error_in_the_block_takes_precedence_over_the_loss(one, lose_session) -> None:
    async def main() -> None:
        async with one() as node:

            async def work() -> None:
                async with node.lock("x"):
                    lose_session(node)
                    try:
                        await asyncio.sleep(MAX_WAIT)
                    except asyncio.CancelledError:
                        raise ZeroDivisionError from None

            with pytest.raises(ZeroDivisionError):
                await work()

    run(main())


def test_cancelling_a_block_releases_the_lock(one) -> None:
    async def main() -> None:
        async with one() as node:
            entered = asyncio.Event()

            async def work() -> None:
                async with node.lock("x"):
                    entered.set()
                    await asyncio.sleep(MAX_WAIT)

            task = asyncio.create_task(work())
            await entered.wait()
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            assert await node.lock("x").acquire(timeout=MAX_WAIT)

    run(main())


def test_lead_holds_the_leadership_and_run_returns_the_result(one) -> None:
    async def main() -> None:
        async with one() as node:
            election = node.election("scheduler", value="here")
            async with election.lead() as leadership:
                assert election.is_leader and leadership.token > 0
                leader = await election.leader()
                assert leader is not None and leader.value == "here"
                with pytest.raises(coord.LockTimeout):
                    async with node.election("scheduler").lead(timeout=0.05):
                        raise AssertionError("there is a leader")
            assert not election.is_leader

            async def work(leadership: coord.Hold, factor: int) -> int:
                return factor * len(leadership.name)

            assert await election.run(work, 2) == 2 * len("scheduler")

    run(main())


def test_a_crash_of_the_leader_is_recorded_before_it_is_raised(one, monkeypatch) -> None:
    monkeypatch.setattr("coord._features.elections.work_failures._WRITE_SECONDS", MAX_WAIT)

    async def fail(leadership: coord.Hold, kind: type[BaseException]) -> None:
        raise kind("offline")

    async def main() -> None:
        async with one() as node:
            election = node.election("scheduler")
            for kind in OSError, asyncio.CancelledError:
                with pytest.raises(kind):
                    await election.run(fail, kind)
                with pytest.raises(kind):
                    async with election.lead() as leadership:
                        await fail(leadership, kind)
                record = await node.config.get("coord/failures/election/scheduler", linearizable=True)
                assert (record["error"], record["failures"]) == ("OSError('offline')", 2)
                assert "in fail" in record["traceback"]

    run(main())


def test_a_request_to_exit_with_status_0_is_not_recorded(one) -> None:
    request = pytest.importorskip("click.exceptions").Exit

    async def leave(leadership: coord.Hold) -> None:
        raise request(0)

    async def main() -> None:
        async with one() as node:
            election = node.election("scheduler")
            with pytest.raises(request):
                await election.run(leave)
            with pytest.raises(request):
                async with election.lead() as leadership:
                    await leave(leadership)
            assert await node.config.get("coord/failures/election/scheduler", linearizable=True) is None

    run(main())


def test_a_deposed_leader_is_cancelled_and_campaigns_again(one, lose_session) -> None:
    async def main() -> None:
        async with one() as node:
            tokens: list[int] = []

            async def work(leadership: coord.Hold) -> None:
                tokens.append(leadership.token)
                if len(tokens) == 1:
                    lose_session(node)
                    await asyncio.sleep(MAX_WAIT)

            await node.election("scheduler", lock_delay=0.0).run(work)
            assert len(tokens) == 2 and tokens[0] < tokens[1]

    run(main())


def test_a_cancelled_candidate_withdraws(one) -> None:
    async def main() -> None:
        async with one() as node, node.election("scheduler").lead():
            other = node.election("scheduler")
            standing = asyncio.create_task(other.lead().__aenter__())
            await soon(lambda: len(ELECTIONS.get(node.sync._caller)["scheduler"]) == 2)
            standing.cancel()
            with pytest.raises(asyncio.CancelledError):
                await standing
            await soon(lambda: len(ELECTIONS.get(node.sync._caller)["scheduler"]) == 1)

    run(main())


@pytest.mark.parametrize("begin", ["acquire", "put", "get", "lead", "watch"])
def test_cancellation_at_any_step_leaks_nothing(begin: str, one) -> None:
    """Cancel the call after more and more event loop iterations, until it completes first."""

    async def main() -> None:
        async with one() as node:
            calls: dict[str, Callable[[], Awaitable[Any]]] = {
                "acquire": lambda: node.lock("x").acquire(),
                "put": lambda: node.config.put("k", 1),
                "get": lambda: node.config.get("k", linearizable=True),
                "lead": lambda: leads(node),
                "watch": lambda: first(node),
            }
            await node.config.put("k", 1)
            for steps in range(200):
                task = asyncio.ensure_future(calls[begin]())
                for _ in range(steps):
                    await asyncio.sleep(0)
                if task.done():
                    break
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
                if begin == "acquire":
                    # A request that was not withdrawn would block the next one forever.
                    await soon(lambda: not node.sync.lock("x").describe().holders)
            loop = node.sync._caller.loop
            assert loop is not None
            await soon(lambda: not loop.engine.numbering.unanswered() and not len(loop.engine.watches))
            if begin == "lead":
                assert await node.lock("y").acquire()
                await soon(lambda: not any(ELECTIONS.get(node.sync._caller).values()))

    run(main())


def test_lead_that_is_cancelled_before_its_thread_campaigns_keeps_no_leadership(
    monkeypatch: pytest.MonkeyPatch, one
) -> None:
    cancelled, served = threading.Event(), threading.Event()
    serve = coord.aio.Lead._serve

    def serve_late(*arguments: Any) -> None:
        cancelled.wait(MAX_WAIT)
        try:
            serve(*arguments)
        finally:
            served.set()

    monkeypatch.setattr(coord.aio.Lead, "_serve", serve_late)

    async def main() -> None:
        async with one() as node:
            task = asyncio.ensure_future(leads(node))
            await asyncio.sleep(0)
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            cancelled.set()
            await soon(served.is_set)
            await soon(lambda: node.sync.election("e").leader() is None)

    run(main())


async def leads(node: coord.aio.Coordinator) -> None:
    async with node.election("e").lead():
        await asyncio.sleep(0)


async def first(node: coord.aio.Coordinator) -> Any:
    async with node.config.watch("k") as events:
        return await anext(events)


def test_no_thread_is_left_behind(one) -> None:
    async def main() -> None:
        async with one() as node:
            await node.status()
            async with node.election("e").lead():
                pass

    before = set(threading.enumerate())
    run(main())
    until(lambda: not [thread for thread in threading.enumerate() if thread not in before and "coord" in thread.name])


def test_reads_of_an_empty_member_never_wait_on_the_event_loop(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    waited_on = set()

    def is_loading(replica: Any, now: float) -> bool:
        waited_on.add(threading.current_thread())
        return loading

    async def main() -> None:
        nonlocal loading
        peers = {name: f"ipc://{tmp_path}/{name}" for name in "abc"}
        async with coord.aio.Node("a", bind=peers["a"], peers=peers, data_dir=tmp_path / "d", registry=None) as node:
            with pytest.raises(coord.Unavailable):
                await node.config.get("k", timeout=0.1, max_age=math.inf)  # the group cannot be reached
            loading = True
            waited_on.clear()
            with pytest.raises(coord.Unavailable, match="has no data yet"):
                await node.config.get("k", timeout=0.1)

    loading = False
    monkeypatch.setattr("coord._member.status.ReplicaStatus.is_loading", is_loading)
    run(main())
    assert waited_on and threading.current_thread() not in waited_on
