"""The ASGI middleware with unusual applications and with test clients. test_start_and_stop.py uses real servers."""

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
from real.contrib.serving.lifespans import TEST_CLIENT, run_lifespan
from support.waiting import until


@pytest.fixture
def here(directory, monkeypatch):
    monkeypatch.setattr(frameworks, "is_pytest", False)
    here = coord.from_env(data_dir=directory / "data", registry=None)
    yield here
    here.stop()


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
    here.on_leader(lambda leadership: (yield elected.append(leadership)))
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


def test_the_startup_completes_without_the_group(here, directory):
    address = f"ipc://{directory}/member"
    client = coord.from_env(endpoints=address, registry=None)
    ran = declare(client)
    app = asgi.Middleware(Starlette(), client)
    member = coord.Node(bind=address, registry=None)
    try:
        sent = run_lifespan(app, meanwhile=lambda: (member.start(), until(lambda: len(ran) == 3)))
    finally:
        member.stop()
    assert sent == ["startup.complete", "shutdown.complete"]


def test_only_the_outermost_plugin_starts_and_stops_the_work(here):
    serving = caller_of(here).serving

    @asynccontextmanager
    async def lifespan(app):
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


def test_a_coordinator_that_cannot_start_is_reported_and_the_server_runs(here, directory, caplog):
    (directory / "data").touch()
    app = asgi.Middleware(Starlette(), here)
    sent = run_lifespan(app, meanwhile=lambda: until(lambda: str(directory / "data") in caplog.text))
    assert sent == ["startup.complete", "shutdown.complete"]


def test_a_coordinator_that_cannot_be_reopened_fails_the_startup(here, monkeypatch):
    def reopen():
        raise coord.Unavailable("The previous stop has not completed.")

    monkeypatch.setattr(caller_of(here).lifecycle, "reopen", reopen)
    assert run_lifespan(asgi.Middleware(Starlette(), here)) == ["startup.failed"]
