"""The ASGI middleware with unusual applications and with test clients. test_start_and_stop.py uses real servers."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import httpx
import pytest
from starlette.applications import Starlette

import coord
import coord.testing
from coord._features.calls.caller import caller_of
from coord._process import frameworks
from coord.contrib import asgi
from real.contrib.serving.declarations import declare
from support.waiting import until

pytestmark = pytest.mark.newest

SERVER = {"type": "lifespan", "asgi": {"version": "3.0"}}
TEST_CLIENT = {"type": "lifespan"}


@pytest.fixture
def here(directory, monkeypatch):
    monkeypatch.setattr(frameworks, "is_pytest", False)
    here = coord.from_env(data_dir=directory / "data", registry=None)
    yield here
    here.stop()


def run_lifespan(app, scope=SERVER, meanwhile=lambda: None):
    """Act as a server, and return the application's responses."""
    pending = ["startup"]
    sent = []

    async def receive():
        if not pending:
            await asyncio.to_thread(meanwhile)
        return {"type": f"lifespan.{pending.pop() if pending else 'shutdown'}"}

    async def send(event):
        sent.append(event["type"].removeprefix("lifespan."))

    asyncio.run(app(dict(scope), receive, send))
    return sent


def scripted(script):
    async def app(scope, receive, send):
        for step in script.split():
            if step == "raise":
                raise ValueError("the application's error")
            await (receive() if step == "receive" else send({"type": step}))

    return app


@pytest.mark.parametrize(
    ("script", "responses"),
    [
        ("", "startup.complete shutdown.complete"),
        ("raise", "startup.complete shutdown.complete"),
        ("http.response.start", "startup.complete shutdown.complete"),
        ("receive receive", "startup.complete shutdown.complete"),
        ("receive lifespan.startup.complete raise", "startup.complete shutdown.complete"),
        ("receive lifespan.startup.complete", "startup.complete shutdown.complete"),
        ("receive lifespan.startup.complete receive raise", "startup.complete shutdown.failed"),
        ("receive lifespan.startup.failed", "startup.failed"),
    ],
)
def test_the_server_gets_one_response_to_each_event(here, caplog, script, responses):
    elected = []
    here.on_leader(elected.append)
    app = asgi.Middleware(scripted(script), here)
    assert run_lifespan(app, meanwhile=lambda: until(lambda: elected)) == responses.split()
    assert bool(elected) == (responses != "startup.failed")
    assert ("the application's error" in caplog.text) == script.endswith("complete raise")
    with pytest.raises(coord.ClosedError):
        here.config.get("key")


def test_an_exception_during_the_startup_reaches_the_server_and_starts_no_work(here):
    with pytest.raises(ValueError, match="the application's error"):
        run_lifespan(asgi.Middleware(scripted("receive raise"), here))
    assert caller_of(here).serving.awaits_request


@pytest.mark.parametrize("wrap", [asgi.Middleware, asgi.with_lifespan])
def test_the_startup_completes_without_the_group(here, directory, monkeypatch, wrap):
    monkeypatch.setattr(asgi, "_CONNECT_SECONDS", 0.1)
    address = f"ipc://{directory}/member"
    client = coord.from_env(endpoints=address, registry=None)
    ran = declare(client)
    member = coord.Node(bind=address, registry=None)
    try:
        sent = run_lifespan(wrap(Starlette(), client), meanwhile=lambda: (member.start(), until(lambda: len(ran) == 3)))
    finally:
        member.stop()
    assert sent == ["startup.complete", "shutdown.complete"]


def test_only_the_outermost_plugin_starts_and_stops_the_work(here):
    serving = caller_of(here).serving

    @asynccontextmanager
    async def lifespan(app):
        async with asgi.lifespan(here)(app):
            assert serving.decision().reason == "the application is starting"
            yield
        here.config["closed"] = True

    app = asgi.Middleware(asgi.Middleware(Starlette(lifespan=lifespan), here), here)
    assert run_lifespan(app) == ["startup.complete", "shutdown.complete"]


def test_the_test_clients_of_an_unknown_runner_start_nothing(here, directory):
    declare(here)
    app = asgi.Middleware(Starlette(), here)

    async def request():
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
            assert (await client.get("http://test/")).status_code == 404

    run_lifespan(app, TEST_CLIENT)
    asyncio.run(request())
    assert caller_of(here).serving.awaits_request
    assert not (directory / "data").exists()


def test_under_pytest_the_work_runs_only_in_an_in_memory_group(here, directory, monkeypatch):
    monkeypatch.setattr(frameworks, "is_pytest", True)
    ran = declare(here)
    app = asgi.Middleware(Starlette(), here)
    run_lifespan(app)
    assert caller_of(here).serving.awaits_request
    with coord.testing.in_memory(here):
        run_lifespan(app, TEST_CLIENT, lambda: until(lambda: "leader" in ran))
    assert "leader" in ran
    assert caller_of(here).serving.awaits_request
    assert not (directory / "data").exists()


def test_the_lifespan_plugin_warns_a_test_that_runs_real_work(here, monkeypatch):
    monkeypatch.setattr(frameworks, "is_pytest", True)
    with pytest.warns(RuntimeWarning, match="in the real group"):
        run_lifespan(Starlette(lifespan=asgi.lifespan(here)), TEST_CLIENT)
