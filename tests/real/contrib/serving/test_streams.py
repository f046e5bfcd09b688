"""The ASGI middleware warns if a dropped generator keeps its lock, and is silent about other open blocks."""

import asyncio
import copy
import inspect
import re
import threading
from contextlib import ExitStack, aclosing, closing, contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest
from starlette.concurrency import run_in_threadpool
from starlette.middleware.base import BaseHTTPMiddleware
from starlette.requests import ClientDisconnect
from starlette.responses import StreamingResponse

import coord
import coord.aio
from coord._features.calls.caller import caller_of
from coord._features.locks import blocks
from coord._features.usage import misuse
from coord._logs.warn_once import WarnOnce
from coord.contrib import asgi
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until

#: From version 2.4 of ASGI, Starlette expects `send` to report that the client has left.
versions = pytest.mark.parametrize("version", ["2.3", "2.4"])


@pytest.fixture
def here(tmp_path):
    with coord.open(data_dir=tmp_path, registry=None, options=STEADY, mode="thread") as here:
        yield here


@pytest.fixture
def warnings(caplog, monkeypatch):
    monkeypatch.setattr(misuse, "_warned", WarnOnce())
    monkeypatch.setattr(asgi, "_CLOSING_SECONDS", 0)
    return lambda: [record.getMessage() for record in caplog.records if record.name == "coord.usage"]


def rows(here, name="export"):
    with here.lock(name):
        while True:
            yield "row"


async def async_rows(here, name="export"):
    async with coord.aio.Coordinator(here).lock(name):
        while True:
            yield "row"


async def request(here, app, version="2.3", leaves=True, has_thread=False):
    """Send a request whose client leaves after the first row, and wait for the middleware's check.

    has_thread: a thread keeps the request's context beyond the response.
    """
    has_left = asyncio.Event()

    async def receive():
        await has_left.wait()
        return {"type": "http.disconnect"}

    async def send(message):
        if has_left.is_set() and version == "2.4":
            raise OSError
        if leaves and message.get("body"):
            has_left.set()
        await asyncio.sleep(0)  # as a server does, so that an async generator cannot occupy the event loop

    def have_steps_ended():
        return not any(block.origin and block.origin.step() for block in blocks.of_caller(caller_of(here)))

    async def settled(*arguments):
        try:
            await app(*arguments)
        finally:
            # A pool thread drops a step's context just after its result. These tests remove the delay that covers this.
            await asyncio.to_thread(until, lambda: has_thread or have_steps_ended())

    with suppress(ClientDisconnect):
        scope = {"type": "http", "asgi": {"spec_version": version}}
        await asyncio.create_task(asgi.Middleware(settled, here)(scope, receive, send))
    await asyncio.sleep(0.001)  # timers run in order


@pytest.mark.parametrize(("version", "is_wrapped"), [("2.3", False), ("2.4", False), ("2.3", True)])
def test_a_dropped_generator_is_reported_once_and_keeps_its_lock(here, warnings, version, is_wrapped):
    for name in ("export", "other"):
        with closing(rows(here, name)) as generator:
            app = StreamingResponse(generator)
            if is_wrapped:
                app = BaseHTTPMiddleware(app, lambda request, call_next: call_next(request))
            asyncio.run(request(here, app, version))
            assert here.lock(name).locked()
    assert [text.startswith("Lock 'export' is still held") for text in warnings()] == [True]


def test_native_channels_count_as_coroutine_functions(here):
    async def app(scope, receive, send):
        found.extend(map(inspect.iscoroutinefunction, (receive, send)))

    found = []
    asyncio.run(asgi.Middleware(app, here)({"type": "http"}, [].pop, [].append))  # built-in methods, as under Granian
    assert found == [True, True], "asgiref warns about other callables"


def test_the_application_reaches_the_server_through_receive_and_send(here):
    class Connection:
        async def receive(self):
            return {"type": "http.request"}

    async def reply(connection, message):
        sent.append(message)

    async def app(scope, receive, send):
        assert receive.__self__ is connection  # as under uvicorn
        assert isinstance(send, partial) and send.args == (connection,)  # as under Daphne
        assert inspect.iscoroutinefunction(receive) and inspect.iscoroutinefunction(send)
        assert {receive, send} == set(channels)
        assert copy.copy(receive) == copy.deepcopy(receive) == receive
        await send(message=await receive())

    sent = []
    connection = Connection()
    channels = (connection.receive, partial(reply, connection))
    asyncio.run(asgi.Middleware(app, here)({"type": "http"}, *channels))
    assert sent == [{"type": "http.request"}]


@pytest.mark.parametrize(("version", "is_wrapped"), [("2.3", False), ("2.4", False), ("2.3", True)])
def test_a_dropped_async_generator_is_reported_and_keeps_its_lock(here, warnings, version, is_wrapped):
    async def main():
        async with aclosing(async_rows(here)) as generator:
            app = StreamingResponse(generator)
            if is_wrapped:
                app = BaseHTTPMiddleware(app, lambda request, call_next: call_next(request))
            await request(here, app, version)
            assert await asyncio.to_thread(here.lock("export").locked)

    asyncio.run(main())
    assert [text.startswith("Lock 'export' is still held") for text in warnings()] == [True]


@pytest.mark.parametrize("state", ["consuming", "closing"])
def test_an_async_generator_that_a_task_still_uses_is_not_reported(here, warnings, state):
    is_busy = asyncio.Event()
    is_over = asyncio.Event()
    tasks = []

    async def pause():
        is_busy.set()
        await is_over.wait()

    async def slow_rows():
        async with coord.aio.Coordinator(here).lock("export"):
            try:
                yield "row"
            finally:
                await pause()

    async def work():
        async with aclosing(slow_rows()) as generator:
            if state == "closing":
                await asyncio.ensure_future(anext(generator))
            else:
                await anext(generator)
                await pause()

    async def app(scope, receive, send):
        tasks.append(asyncio.create_task(work()))
        await is_busy.wait()
        await StreamingResponse(iter(lambda: "row", None))(scope, receive, send)

    async def main():
        await request(here, app)
        is_over.set()
        await tasks[0]

    asyncio.run(main())
    assert warnings() == []


@versions
@pytest.mark.parametrize("generate", [rows, async_rows])
def test_the_manuals_response_releases_the_lock(here, warnings, version, generate):
    manual = (Path(__file__).parents[4] / "docs/guides/asyncio.md").read_text(encoding="utf-8")
    names = {}
    exec(re.search(r"## Streamed responses.*?```python\n(.*?)```", manual, re.DOTALL)[1], names)
    response = names["ClosingResponse"](generate(here))

    async def main():
        await request(here, response, version)
        return await asyncio.to_thread(here.lock("export").locked)  # before `asyncio.run` closes any async generator

    assert (asyncio.run(main()), warnings()) == (False, [])


def test_a_generator_that_outlives_a_complete_response_is_not_reported(here, warnings):
    async def app(scope, receive, send):
        await run_in_threadpool(next, generator)
        await StreamingResponse(iter("ab"))(scope, receive, send)

    with closing(rows(here)) as generator:
        asyncio.run(request(here, app, leaves=False))
    assert warnings() == []


def test_a_thread_that_outlives_a_stream_is_not_reported(here, warnings):
    has_lock = threading.Event()
    is_over = threading.Event()
    tasks = []

    def work():
        with closing(rows(here)) as generator:
            next(generator)
            has_lock.set()
            is_over.wait(MAX_WAIT)

    async def app(scope, receive, send):
        tasks.append(asyncio.create_task(run_in_threadpool(work)))
        await asyncio.to_thread(has_lock.wait, MAX_WAIT)
        await StreamingResponse(iter(lambda: "row", None))(scope, receive, send)

    async def main():
        await request(here, app, has_thread=True)
        is_over.set()
        await tasks[0]

    asyncio.run(main())
    assert warnings() == []


@pytest.mark.parametrize("owner", ["generator", "exit stack"])
def test_a_context_manager_is_reported_only_inside_a_generator(here, warnings, owner):
    @contextmanager
    def device():
        with here.lock("device"):
            yield

    def frames():
        with device():
            yield from iter(lambda: "frame", None)

    async def app(scope, receive, send):
        if owner == "exit stack":
            await run_in_threadpool(stack.enter_context, device())
        rows = stack.enter_context(closing(frames())) if owner == "generator" else iter(lambda: "row", None)
        await StreamingResponse(rows)(scope, receive, send)

    with ExitStack() as stack:
        asyncio.run(request(here, app))
    assert len(warnings()) == (owner == "generator")
