"""ASGI workers that are threads of one process, as Granian's are on free-threaded Python. Each runs the lifespan."""

import asyncio
import queue
import threading
from concurrent.futures import Future

import pytest

import coord
import coord.aio
from coord._features.calls.caller import caller_of
from coord._process import frameworks
from coord.contrib import _asgi_lifespan, asgi
from real.contrib.serving.lifespans import SERVER
from support.waiting import MAX_WAIT, until


@pytest.fixture
def here(directory, monkeypatch):
    monkeypatch.setattr(frameworks, "is_pytest", False)
    here = coord.aio.from_env(data_dir=directory / "data", registry=None)
    yield here
    here.sync.stop()


@pytest.fixture
def start(here):
    """Return a function that starts a worker, and does not wait for its startup."""
    workers = []
    app = asgi.Middleware(application, here)

    def start(**steps):
        workers.append(Worker(app, steps))
        return workers[-1]

    yield start
    for worker in workers:
        worker.close()


async def application(scope, receive, send):
    for phase in "startup", "shutdown":
        await receive()
        outcome = await asyncio.to_thread(scope["steps"].get(phase, lambda: "complete"))
        await send({"type": f"lifespan.{phase}.{outcome}"})
        if outcome == "failed":
            return


class Worker:
    """Its event loop stops without cancelling any task, and stays open until the end of the test."""

    def __init__(self, app, steps):
        self.loop = asyncio.new_event_loop()
        self._events, self._responses = asyncio.Queue(), queue.SimpleQueue()
        self._events.put_nowait({"type": "lifespan.startup"})
        lifespan = app({**SERVER, "steps": steps}, self._events.get, self._send)
        self._thread = threading.Thread(target=self.loop.run_until_complete, args=(lifespan,), daemon=True)
        self._thread.start()

    async def _send(self, event):
        self._responses.put(event["type"].removeprefix("lifespan."))

    def expect(self, response="startup.complete"):
        assert self._responses.get(timeout=MAX_WAIT) == response
        return self

    def begin_shutdown(self):
        self.loop.call_soon_threadsafe(self._events.put_nowait, {"type": "lifespan.shutdown"})

    def shut_down(self):
        self.begin_shutdown()
        self.expect("shutdown.complete")
        self._thread.join(MAX_WAIT)

    def close(self):
        self.begin_shutdown()
        self._thread.join(MAX_WAIT)
        self.loop.close()


class Pause:
    """A step of the application that lasts until `ends` is set."""

    def __init__(self):
        self.began, self.ends = threading.Event(), threading.Event()

    def __call__(self):
        self.began.set()
        assert self.ends.wait(MAX_WAIT)
        return "complete"


def record_terms(here):
    terms = []

    @here.on_leader
    async def lead(leadership):
        terms.append(asyncio.get_running_loop())
        try:
            await asyncio.Event().wait()
        finally:
            terms.append("ended")

    return terms


def test_a_reload_moves_the_work_and_the_callbacks_and_only_the_last_worker_stops(here, start):
    terms, seen = record_terms(here), []

    async def on_change(event):
        seen.append(asyncio.get_running_loop())

    async def watch():
        return await here.config.watch("key", callback=on_change)

    old = start().expect()
    asyncio.run_coroutine_threadsafe(watch(), old.loop).result(MAX_WAIT)
    until(lambda: terms)
    new = start().expect()
    old.shut_down()
    until(lambda: terms == [old.loop, "ended", new.loop])
    here.sync.config["key"] = 1
    until(lambda: seen == [new.loop])
    new.shut_down()
    assert terms == [old.loop, "ended", new.loop, "ended"]
    with pytest.raises(coord.ClosedError):
        here.sync.config.get("key")


def test_another_worker_that_fails_or_ends_does_not_disturb_the_work(here, start):
    terms = record_terms(here)
    first = start().expect()
    until(lambda: terms)
    start(startup=lambda: "failed").expect("startup.failed")
    start().expect().shut_down()
    here.sync.config["key"] = 1
    assert terms == [first.loop]


def test_the_work_waits_if_the_remaining_worker_is_still_starting(here, start):
    terms, startup = record_terms(here), Pause()
    old = start().expect()
    until(lambda: terms)
    new = start(startup=startup)
    assert startup.began.wait(MAX_WAIT)
    old.shut_down()
    assert caller_of(here).serving.decision().reason
    startup.ends.set()
    until(lambda: terms == [old.loop, "ended", new.loop])


def test_a_worker_that_starts_during_the_last_shutdown_gets_a_running_coordinator(here, start, monkeypatch):
    terms, shutdown, attempts = record_terms(here), Pause(), []
    old = start(shutdown=shutdown).expect()
    until(lambda: terms)
    old.begin_shutdown()
    assert shutdown.began.wait(MAX_WAIT)
    original = _asgi_lifespan.Steps._try_to_open
    monkeypatch.setattr(_asgi_lifespan.Steps, "_try_to_open", lambda steps: original(steps) or attempts.append(steps))
    new = start()
    until(lambda: attempts)
    shutdown.ends.set()
    until(lambda: terms == [old.loop, "ended", new.loop])


def test_a_slow_shutdown_can_use_the_coordinator_after_the_other_worker_has_ended(here, start):
    shutdown = Pause()
    slow, fast = start(shutdown=shutdown).expect(), start().expect()
    here.sync.config["key"] = 1
    slow.begin_shutdown()
    assert shutdown.began.wait(MAX_WAIT)
    fast.shut_down()
    here.sync.config["key"] = 2
    shutdown.ends.set()
    slow.expect("shutdown.complete")
    with pytest.raises(coord.ClosedError):
        here.sync.config.get("key")


def test_a_startup_that_is_cancelled_early_does_not_keep_the_coordinator_running(here, start, monkeypatch):
    worker = start().expect()
    here.sync.config["key"] = 1
    monkeypatch.setattr(_asgi_lifespan, "spawn", lambda function: Future())

    async def cancel_a_startup():
        events = asyncio.Queue()
        events.put_nowait({"type": "lifespan.startup"})
        lifespan = asyncio.create_task(asgi.Middleware(application, here)(SERVER, events.get, events.put))
        while not caller_of(here).serving.is_in_lifespan_startup:
            await asyncio.sleep(0)
        lifespan.cancel()
        await asyncio.wait([lifespan])

    asyncio.run_coroutine_threadsafe(cancel_a_startup(), worker.loop).result(MAX_WAIT)
    here.sync.config["key"] = 2
    worker.shut_down()
    with pytest.raises(coord.ClosedError):
        here.sync.config.get("key")
