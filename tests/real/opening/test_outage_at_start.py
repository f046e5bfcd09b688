"""The calls that retry a start while the group is unavailable, and the calls that do not."""

import asyncio
import signal
import threading
from functools import partial

import pytest

import coord
import coord.aio
import coord.contrib.asgi
from coord._concurrency import call_queues
from coord._lifecycle import start_threads
from coord._logs import logs
from coord._process import frameworks, gunicorn
from coord.aio import bridge
from coord.aio.bridge import spawn
from coord.errors import HandshakeFailed
from support.waiting import MAX_WAIT, until


def wait(here, election):
    return here.wait()


def run(here, election):
    return election.run(lambda leadership: "done")


def lock(here, election):
    with here.lock("migrate"):
        return "done"


async def async_wait(here, election):
    return await coord.aio.Coordinator(here).wait()


async def async_run(here, election):
    return await coord.aio.Election(coord.aio.Coordinator(here), election).run(lambda leadership: "done")


async def async_lock(here, election):
    async with coord.aio.Coordinator(here).lock("migrate"):
        return "done"


def long_lock(here, election, timeout=10 * MAX_WAIT):
    return here.lock("migrate").acquire(timeout=timeout)


def long_write(here, election, timeout=10 * MAX_WAIT):
    return here.config.put("k", 1, timeout=timeout)


async def async_long_lock(here, election, timeout=10 * MAX_WAIT):
    return await coord.aio.Coordinator(here).lock("migrate").acquire(timeout=timeout)


async def async_long_write(here, election, timeout=10 * MAX_WAIT):
    return await coord.aio.Coordinator(here).config.put("k", 1, timeout=timeout)


LONG_CALLS = [long_lock, long_write, async_long_lock, async_long_write]
WAITS = [wait, async_wait]
RUNS = [run, async_run]
LOCKS = [lock, async_lock]


def complete(call, here, election=None):
    result = call(here, election or here.election("leader"))
    return asyncio.run(result) if asyncio.iscoroutine(result) else result


def begin(call, here, election=None):
    return spawn(partial(complete, call, here, election))


@pytest.fixture
def loading(monkeypatch):
    monkeypatch.setattr(frameworks, "is_loading", lambda: True)


@pytest.fixture
def failing(directory, monkeypatch):
    """Return a function that returns a coordinator whose next starts raise the given errors."""
    here = coord.from_env(data_dir=directory, registry=None)
    runs = here._caller.lifecycle.backend
    begin_lifetime = runs.begin_lifetime
    errors = []

    def fail_first(timeout):
        if errors:
            raise errors.pop(0)
        begin_lifetime(timeout)

    monkeypatch.setattr(runs, "begin_lifetime", fail_first)
    monkeypatch.setattr(start_threads, "_RETRY_MIN", 0.001)
    yield lambda *added: errors.extend(added) or here
    here.stop()


@pytest.fixture(params=["attempt", "pause"])
def stuck(request, directory, monkeypatch, caplog, loading):
    """Return a coordinator without a group, and a function that waits until it is in a very long attempt or pause."""
    here = coord.from_env(endpoints=f"ipc://{directory}/absent", registry=None)
    monkeypatch.setattr(start_threads, "_RETRY_MIN", 10 * MAX_WAIT)
    if request.param == "attempt":
        here._caller.lifecycle._timeout = 10 * MAX_WAIT
        yield here, partial(until, lambda: here._caller.loop_with_engine)
    else:

        def fail(timeout):
            raise coord.Unavailable("the store is away")

        monkeypatch.setattr(here._caller.lifecycle.backend, "begin_lifetime", fail)
        yield here, partial(until, lambda: "the store is away" in caplog.text)
    here.stop()


@pytest.mark.parametrize("call", WAITS + RUNS + LOCKS)
def test_a_call_outlasts_an_outage_and_logs_each_cause_once(failing, monkeypatch, caplog, call):
    monkeypatch.setattr(frameworks, "is_loading", lambda: call in LOCKS)
    here = failing(*map(coord.Unavailable, ["silent for 1 s", "silent for 2 s", "in recovery"]))
    result = begin(call, here)
    until(lambda: result.done() or "available again" in caplog.text)
    if call in WAITS:
        assert not result.done()
        here.stop()
    assert result.result(MAX_WAIT) == (True if call in WAITS else "done")
    logs.flush(MAX_WAIT)
    assert [caplog.text.count(text) for text in ("silent for", "in recovery", "available again")] == [1, 1, 1]


@pytest.mark.parametrize("call", LONG_CALLS)
def test_a_call_with_a_long_timeout_retries(failing, call):
    assert complete(call, failing(coord.Unavailable("outage"), coord.Unavailable("outage")))


@pytest.mark.parametrize("call", LONG_CALLS)
def test_a_call_raises_unavailable_when_its_long_timeout_ends(failing, monkeypatch, call):
    def attempt(seconds, start_timeout):
        now[0] += min(seconds, start_timeout)
        if seconds < start_timeout:
            return False
        raise coord.Unavailable("outage")

    now = [0.0]
    here = failing()
    monkeypatch.setattr(start_threads, "clock", lambda: now[0])
    monkeypatch.setattr(start_threads, "_RETRY_MIN", 0.0)
    monkeypatch.setattr(here._caller.lifecycle._threads, "attempt", attempt)
    with pytest.raises(coord.Unavailable, match=r"could not start within .* outage"):
        complete(partial(call, timeout=1000), here)
    assert 1000 - MAX_WAIT < now[0] <= 1000


@pytest.mark.parametrize("call", WAITS + RUNS + LOCKS + LONG_CALLS)
@pytest.mark.parametrize("kind", [HandshakeFailed, coord.ConfigurationError, ImportError])
def test_a_permanent_error_ends_the_retries(failing, loading, call, kind):
    here = failing(coord.Unavailable("outage"), kind("permanent"))
    assert isinstance(begin(call, here).exception(MAX_WAIT), kind)


def test_a_late_failure_of_the_start_is_not_taken_for_a_stop(failing):
    def fail(loop):
        raise coord.Unavailable("late")

    here = failing()
    here._caller.when_started(fail)
    assert isinstance(begin(wait, here).exception(MAX_WAIT), coord.CoordError)


def test_other_calls_do_not_retry(failing, loading):
    here = failing()
    limited_lock = here.lock("migrate", timeout=30)
    unlimited_write = partial(here.config.put, "k", 1, timeout=float("inf"))
    for call in here.start, here.__enter__, partial(here.wait, 30), limited_lock.__enter__, unlimited_write:
        failing(coord.Unavailable("outage"))
        with pytest.raises(coord.Unavailable, match="outage"):
            call()


@pytest.mark.parametrize("call", LOCKS)
def test_a_lock_in_a_script_does_not_retry(failing, call):
    with pytest.raises(coord.Unavailable, match="outage"):
        complete(call, failing(coord.Unavailable("outage")))


@pytest.mark.parametrize(("server", "phase"), [("gunicorn", "startup"), ("gunicorn", "request"), ("other", "startup")])
def test_an_asgi_lock_retries_only_in_a_startup_under_gunicorn(failing, monkeypatch, server, phase):
    monkeypatch.setattr(gunicorn, "is_worker", lambda: server == "gunicorn")
    here = failing(coord.Unavailable("outage"))
    results = []

    async def application(scope, receive, send):
        await receive()
        if phase == "request":
            await send({"type": "lifespan.startup.complete"})
        results.extend(await asyncio.gather(async_lock(here, None), return_exceptions=True))

    async def main():
        events = asyncio.Queue()
        events.put_nowait({"type": "lifespan.startup"})
        events.put_nowait({"type": "lifespan.shutdown"})
        await coord.contrib.asgi.Middleware(application, here)({"type": "lifespan"}, events.get, asyncio.Queue().put)

    asyncio.run(main())
    assert str(results[0]) == ("done" if (server, phase) == ("gunicorn", "startup") else "outage")


@pytest.mark.parametrize("call", WAITS + RUNS + LOCKS + LONG_CALLS)
def test_a_stop_ends_the_retries(stuck, call):
    here, await_stuck = stuck
    result = begin(call, here)
    await_stuck()
    here.stop()
    if call in LOCKS + LONG_CALLS:
        assert isinstance(result.exception(MAX_WAIT), coord.ClosedError)
    else:
        assert result.result(MAX_WAIT) is (True if call in WAITS else None)


@pytest.mark.parametrize("call", RUNS)
@pytest.mark.parametrize("end", [coord.Election.close, coord.Election.resign])
def test_a_resignation_ends_the_retries(stuck, call, end):
    here, await_stuck = stuck
    election = here.election("leader")
    result = begin(call, here, election)
    await_stuck()
    assert end(election)
    assert result.result(MAX_WAIT) is None


@pytest.mark.parametrize("call", RUNS)
def test_a_closed_candidate_does_not_wait_for_the_group(stuck, call):
    here, _ = stuck
    election = here.election("leader")
    election.close()
    assert isinstance(begin(call, here, election).exception(MAX_WAIT), coord.ClosedError)


@pytest.mark.parametrize("call", [async_wait, async_run, async_lock, async_long_lock, async_long_write])
def test_a_cancellation_ends_the_retries(stuck, call):
    here, await_stuck = stuck
    earlier = set(threading.enumerate())

    async def main():
        task = asyncio.create_task(call(here, here.election("leader")))
        await asyncio.to_thread(await_stuck)
        assert task.cancel()

    asyncio.run(main())
    until(lambda: not any(thread.name.startswith("coord-aio") for thread in set(threading.enumerate()) - earlier))


def test_async_calls_that_retry_use_a_limited_number_of_threads_until_a_stop(stuck, monkeypatch):
    here, await_stuck = stuck
    monkeypatch.setattr(bridge, "THREADS", 2)
    monkeypatch.setattr(call_queues, "THREADS", 2)
    earlier = set(threading.enumerate())

    async def main():
        counter = coord.aio.Coordinator(here).counter("requests")
        tasks = [asyncio.create_task(counter.add(1, timeout=10 * MAX_WAIT)) for _ in range(20)]
        await asyncio.to_thread(await_stuck)
        threads = [thread for thread in set(threading.enumerate()) - earlier if thread.name.startswith("coord-aio")]
        await asyncio.to_thread(here.stop)
        errors = await asyncio.gather(*tasks, return_exceptions=True)
        assert len(threads) <= 4
        # A call whose attempt fails during the stop raises the error of that attempt.
        assert all(isinstance(error, coord.ClosedError | coord.Unavailable) for error in errors)

    asyncio.run(main())
    until(lambda: not any(thread.name.startswith("coord-aio") for thread in set(threading.enumerate()) - earlier))


@pytest.mark.parametrize(("call", "action"), [(wait, "raise"), (lock, "raise"), (wait, "stop"), (run, "close")])
def test_a_signal_handler_ends_the_retries(stuck, call, action):
    here, await_stuck = stuck
    election = here.election("leader")

    def interrupt():
        raise InterruptedError

    act = {"raise": interrupt, "stop": here.stop, "close": election.close}[action]
    previous = signal.signal(signal.SIGUSR1, lambda number, frame: act())
    sender = spawn(lambda: await_stuck() and signal.raise_signal(signal.SIGUSR1))
    try:
        if action == "raise":
            with pytest.raises(InterruptedError):
                call(here, election)
        else:
            assert call(here, election) is (True if call is wait else None)
    finally:
        sender.exception()
        signal.signal(signal.SIGUSR1, previous)
