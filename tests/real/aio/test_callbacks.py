"""Every callable parameter of `coord.aio` awaits a coroutine function on the event loop, or rejects it."""

import asyncio
import contextvars
import threading

import pytest

import coord
import coord.aio
from coord._logs.logs import Log
from coord.aio.callbacks import Callbacks, Pump
from real.aio.support import lose_session, one, run, soon
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until


async def on_revoked(here, fn):
    election = here.election("e")
    election.on_revoked(fn)
    async with election.lead():
        pass


async def on_elected(here, fn):
    election = here.election("e")
    election.on_elected(fn)
    election.volunteer()


async def on_change(here, fn):
    here.session.on_change(fn)
    await here.config.put("k", 1)
    lose_session(here)


async def on_end(here, fn):
    async with here.config.watch(on_end=fn):
        pass


async def on_stuck(here, fn):
    async def stuck(leadership):
        lose_session(here)
        while True:
            try:
                await called.wait()
                return
            except asyncio.CancelledError:
                continue

    called, election = asyncio.Event(), here.election("e", stop_timeout=0, on_stuck=fn)
    election.on_elected(stuck)
    election.volunteer()
    return called.set


async def watch(here, fn):
    await here.config.put("k", 1)
    here.config.watch("k", callback=fn)


async def on_leader(here, fn):
    here.on_leader(fn)


USES = {
    **{use.__name__: use for use in (on_elected, on_revoked, on_leader, on_change, on_end, on_stuck, watch)},
    "observe": lambda here, fn: here.election("e").observe(fn),
    "party": lambda here, fn: here.party("p").watch(fn),
    "update": lambda here, fn: here.config.update("k", fn),
    "register": lambda here, fn: here.register("r").update(fn),
    "run": lambda here, fn: here.election("e").run(fn),
    "locked": lambda here, fn: here.locked("l")(fn)(),
    "leader_only": lambda here, fn: here.leader_only("e")(fn)(),
}


@pytest.mark.parametrize("hidden", [False, True], ids=["async def", "behind a lambda"])
@pytest.mark.parametrize("use", USES)
def test_coroutine_function_runs_on_the_event_loop(use, hidden):
    async def main():
        loops = asyncio.Queue()

        async def fn(*arguments):
            await asyncio.sleep(0)
            loops.put_nowait(asyncio.get_running_loop())

        # Create one coroutine only. One that is created during the shutdown may never be awaited, and Python would
        # warn.
        unused = [fn]
        async with one() as here:
            finish = await USES[use](
                here, (lambda *arguments: unused.pop()(*arguments) if unused else None) if hidden else fn
            )
            assert await loops.get() is asyncio.get_running_loop()
            if callable(finish):
                finish()

    run(main())


@pytest.mark.parametrize("use", [use for use in USES if use not in ("on_elected", "on_leader")])
def test_generator_function_is_rejected(use):
    async def generator(*arguments):
        yield

    async def main():
        async with one() as here:
            with pytest.raises(TypeError, match="generator"):
                await USES[use](here, generator)

    run(main())


def test_parameters_that_run_on_threads_reject_coroutine_functions():
    async def fn(*arguments):
        raise AssertionError("not called")

    async def main():
        async with one() as here, here.lock("l") as hold:
            with pytest.raises(TypeError, match="coroutine"):
                hold.on_lost(fn)
            with pytest.raises(TypeError, match="coroutine"):
                await here.call(fn)

    run(main())


@pytest.mark.parametrize("entry", ["Node", "open"])
def test_async_health_check_decides_whether_the_session_is_renewed(entry, tmp_path, caplog):
    async def healthy():
        await asyncio.sleep(0)
        return False

    async def main():
        options = coord.Options(heartbeat=0.05, election_timeout=(0.3, 0.5), session_ttl=1.0)  # frequent checks
        async with getattr(coord.aio, entry)(data_dir=tmp_path, healthcheck=healthy, options=options, registry=None):
            await soon(lambda: "the health check failed" in caplog.text)

    run(main())


def test_leader_hook_is_cancelled_at_resignation_and_keeps_the_lock_until_it_ends():
    async def main():
        async with one() as here:
            election, steps, working = here.election("e"), [], asyncio.Event()

            @election.on_elected
            async def work(leadership):
                try:
                    working.set()
                    await asyncio.Event().wait()
                finally:
                    steps.append((await here.election("e").leader()).token == leadership.token)

            @election.on_revoked
            async def revoked(leadership, reason):
                steps.append(reason)

            election.volunteer()
            await working.wait()
            assert await election.resign()
            assert (steps, election.failures) == ([True, "resigned"], 0)

    run(main())


@pytest.mark.parametrize("form", ["lead", "on_elected"])
def test_release_of_a_leadership_by_its_async_work_does_not_wait_for_that_work(form, caplog):
    async def work(leadership):
        leadership.release()
        await asyncio.Event().wait()

    async def main():
        async with one() as here:
            election, ended = here.election("e", stop_timeout=MAX_WAIT), asyncio.Queue()
            election.on_revoked(lambda leadership, reason: ended.put(reason))
            if form == "lead":
                assert await election.run(work) is None
            else:
                election.on_elected(work)
                election.volunteer()
            assert await ended.get() == "resigned"

    run(main())
    assert "did not stop within" not in caplog.text


def test_hook_that_closes_its_election_does_not_wait_for_itself():
    async def main():
        async with one() as here:
            election, results = here.election("e", stop_timeout=86_400), []

            @election.on_revoked
            async def revoked(leadership, reason):
                results.append(await election.close())

            async with election.lead():
                pass
            assert results == [False]

    run(main())


@pytest.mark.parametrize("cancels", [True, False], ids=["asyncio.run", "loop.close"])
def test_end_of_the_event_loop_ends_the_term_of_an_async_hook(cancels, monkeypatch):
    monkeypatch.setattr("coord.aio.callbacks._CHECK_SECONDS", 0.01)

    async def main():
        working = asyncio.Event()

        @coord.aio.Coordinator(node).on_leader
        async def work(leadership):
            working.set()
            await asyncio.sleep(10 * MAX_WAIT)

        await working.wait()

    with coord.Node(options=STEADY, registry=None) as node:
        if cancels:
            run(main())
        else:
            loop = asyncio.new_event_loop()
            loop.run_until_complete(main())
            loop.close()
        until(lambda: node.election("leader").leader() is None)


def test_waiting_callback_delays_neither_other_callbacks_nor_the_loss_of_a_lock():
    async def main():
        async with one() as here:
            entered, seen = asyncio.Event(), asyncio.Queue()

            async def stall(event):
                entered.set()
                await asyncio.Event().wait()

            await here.config.put("k", 1)
            here.config.watch("k", callback=stall)
            await entered.wait()
            here.config.watch("k", callback=seen.put)
            assert (await seen.get()).value == 1
            with pytest.raises(coord.LockLost):  # noqa: PT012
                async with here.lock("l"):
                    lose_session(here)
                    await asyncio.Event().wait()

    run(main())


def test_watch_callback_gets_events_in_order_and_survives_errors():
    async def main():
        async with one() as here:
            seen, ended = [], asyncio.Queue()

            async def callback(event):
                await asyncio.sleep(0)
                seen.append(event.value)
                if event.value == 4:
                    watch.close()
                raise asyncio.CancelledError if event.value % 2 else ZeroDivisionError

            watch = await here.config.watch("k", conflate=False, callback=callback, on_end=ended.put)
            for value in range(6):
                await here.config.put("k", value)
            assert (await ended.get(), seen) == (None, [0, 1, 2, 3, 4])

    run(main())


def deliver(callback, count, factory=None):
    """Call `callback(number, iterations)` through a pump. `iterations` counts those of the event loop."""

    async def main():
        loop, iterations, ended = asyncio.get_running_loop(), 0, asyncio.Event()

        async def call(number):
            if number == count - 1:
                ended.set()
            callback(number, iterations)

        loop.set_task_factory(factory)
        queued = Callbacks(set()).queued(call, "watch")
        for number in range(count):
            queued(number)
        while not ended.is_set():
            await asyncio.sleep(0)
            iterations += 1

    run(main())


def test_other_tasks_run_between_calls_that_never_suspend():
    """A callback may then hand its events to a consumer with `put_nowait`, even through a bounded queue."""
    seen = []
    deliver(lambda number, iterations: seen.append(iterations), 30)
    assert len(set(seen)) == 30


@pytest.mark.parametrize("has_factory", [False, True], ids=["default", "task factory"])
def test_each_call_has_its_own_task_and_context(has_factory):
    variable, tasks, values, made = contextvars.ContextVar("variable", default=None), [], [], []

    def factory(loop, coroutine, **options):
        made.append(asyncio.Task(coroutine, loop=loop, **options))
        return made[-1]

    def callback(number, iterations):
        tasks.append(asyncio.current_task())
        values.append(variable.get())
        variable.set(number)
        if number % 2:
            raise asyncio.CancelledError
        tasks[-1].cancel()

    deliver(callback, 4, factory if has_factory else None)
    assert (len(set(tasks)), values) == (4, [None] * 4)
    assert not has_factory or set(tasks) <= set(made)


@pytest.mark.parametrize("interrupt", [KeyboardInterrupt, SystemExit])
def test_later_calls_follow_an_interrupted_call_when_the_event_loop_runs_again(interrupt):
    seen, ended = [], asyncio.Event()

    async def call(number):
        seen.append(number)
        if not number:
            raise interrupt
        ended.set()

    async def main():
        queued = Callbacks(set()).queued(call, "watch")
        queued(0)
        queued(1)
        await asyncio.Future()

    with asyncio.Runner() as runner:
        with pytest.raises(interrupt):
            runner.run(main())
        assert seen == [0]
        runner.run(asyncio.wait_for(ended.wait(), MAX_WAIT))


def test_events_wait_for_the_next_event_loop():
    seen = []

    async def callback(event):
        seen.append(event.value)

    async def main():
        await here.wait_ready()
        await soon(lambda: seen)

    with coord.Node(options=STEADY, registry=None) as node:
        here = coord.aio.Coordinator(node)
        here.config.watch("k", callback=callback)
        node.config["k"] = 1
        run(main())
    assert seen == [1]


def test_regular_callback_runs_on_a_thread():
    async def main():
        async with one() as here:
            threads = []
            await here.config.put("k", 1)
            here.config.watch("k", callback=lambda event: threads.append(threading.current_thread()))
            await here.config.update("k", lambda value: threads.append(threading.current_thread()))
            await soon(lambda: len(threads) > 1)
            assert threading.current_thread() not in threads

    run(main())


def test_concurrent_update_functions_can_make_calls_in_the_callers_context():
    number = contextvars.ContextVar("number")

    async def main():
        async with one() as here:

            async def compute(value):
                await here.status()
                return number.get()

            async def update(own):
                number.set(own)
                return await here.config.update(f"k{own}", compute, timeout=MAX_WAIT)

            assert await asyncio.gather(*map(update, range(6))) == list(range(6))

    run(main())


def test_cancelled_update_cancels_its_function():
    async def main():
        async with one() as here:
            entered, ended = asyncio.Event(), asyncio.Event()

            async def compute(value):
                try:
                    entered.set()
                    await asyncio.Event().wait()
                finally:
                    ended.set()

            task = asyncio.create_task(here.config.update("k", compute))
            await entered.wait()
            task.cancel()
            await ended.wait()
            assert await here.config.get("k", "absent", linearizable=True) == "absent"

    run(main())


@pytest.mark.parametrize("kind", ["config", "register"])
def test_synchronous_update_rejects_coroutines(kind):
    async def fn(value):
        return 1

    with coord.Node(options=STEADY, registry=None) as node:
        update = (lambda fn: node.config.update("k", fn)) if kind == "config" else node.register("r").update
        with pytest.raises(TypeError, match="would not run"):
            update(fn)
        with pytest.raises(TypeError, match="instead of finishing"):
            update(lambda value: fn(value))


def test_a_hook_that_ends_with_its_event_loop_logs_the_remedy(caplog):
    with coord.Node(options=STEADY, registry=None) as node:
        here = coord.aio.Coordinator(node)

        async def main():
            leading = asyncio.Event()

            @here.on_leader
            async def lead(leadership):
                leading.set()
                await asyncio.Event().wait()

            await leading.wait()

        run(main())
        until(lambda: "event loop ended" in caplog.text, "the error")


def test_a_callback_without_an_event_loop_warns_once(caplog):
    pump = Pump(Callbacks(set()), lambda: None, lambda: False, "watch")
    for _ in range(3):
        pump.wake()
    Log("coord.host").warning("last")
    until(lambda: "last" in caplog.messages, "all records")
    assert caplog.text.count("cannot run until the coordinator is used from an event loop") == 1
