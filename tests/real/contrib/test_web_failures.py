"""The ASGI middleware and the mounted dashboard with interrupted, malformed and unanswerable requests."""

import asyncio
import json
import sys
from types import SimpleNamespace
from unittest import mock

import flask
import httpx
import pytest

import coord
import coord.contrib.flask
from coord._features.calls.caller import caller_of
from coord._process import frameworks
from coord.contrib import _mount, asgi, dashboard
from real.contrib.serving.lifespans import SERVER
from real.dashboard.viewer import Viewer, patient_actions  # noqa: F401
from support.node_group import STEADY


@pytest.fixture
def node():
    with coord.Node("web", options=STEADY, registry=None) as node:
        yield node


@pytest.fixture
def here(directory, monkeypatch):
    monkeypatch.setattr(frameworks, "is_pytest", False)
    here = coord.from_env(data_dir=directory / "data", registry=None)
    yield here
    here.stop()


async def call(app, scope, *events):
    """Act as a server that sends `events`, and return the application's messages."""
    send = mock.AsyncMock()
    await app(scope, mock.AsyncMock(side_effect=events), send)
    return [each.args[0] for each in send.call_args_list]


def test_a_cancelled_lifespan_stops_the_coordinator(here):
    app = asgi.Middleware(lambda *arguments: asyncio.sleep(0), here)  # it has no lifespan that could report a failure
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(call(app, dict(SERVER), {"type": "lifespan.startup"}, asyncio.CancelledError))
    with pytest.raises(coord.ClosedError):
        here.config.get("key")


def test_an_endless_chain_of_middleware_is_served(here):
    class Proxy:
        @property
        def app(self):
            return Proxy()

        async def __call__(self, scope, receive, send):
            await send("served")

    assert asyncio.run(call(asgi.Middleware(Proxy(), here), {"type": "websocket"})) == ["served"]


def test_connections_are_refused_while_twisted_shuts_down(here, monkeypatch):
    pytest.importorskip("twisted")
    reactor, inner = mock.Mock(), mock.AsyncMock(spec=lambda: None)
    monkeypatch.setitem(sys.modules, "twisted.internet.reactor", reactor)
    app = asgi.Middleware(inner, here)

    async def main():
        reactor.callWhenRunning.call_args.args[-1]()
        await reactor.addSystemEventTrigger.call_args.args[-1]().asFuture(asyncio.get_running_loop())
        assert await call(app, {"type": "websocket"}) == [{"type": "websocket.close"}]
        assert (await call(app, {"type": "http"}))[0]["status"] == 503

    asyncio.run(main())
    inner.assert_not_called()


def test_the_dashboard_closes_a_websocket(node):
    app = dashboard.asgi(node, authorize=lambda scope: True)
    assert asyncio.run(call(app, {"type": "websocket"})) == [{"type": "websocket.close"}]


def test_an_edit_whose_client_disconnects_is_not_saved(node):
    app, token = dashboard.asgi(node, authorize=lambda scope: True, settings="s/"), b"0" * 32
    body = json.dumps({"key": "s/k", "revision": str(node.config.put("s/k", "old")), "text": "new"}).encode()
    headers = [(b"cookie", b"coord_token=" + token), (b"x-coord-token", token)]
    scope = {"type": "http", "method": "POST", "path": "/coord-setting", "headers": headers, "query_string": b""}
    events = {"type": "http.request", "body": body[:-3], "more_body": True}, {"type": "http.disconnect"}
    assert asyncio.run(call(app, scope, *events))[0]["status"] == 400
    assert node.config["s/k"] == "old"


class AsyncCallable:
    async def __call__(self, request):
        return True


@pytest.mark.parametrize("mount", [dashboard.wsgi, dashboard.asgi, coord.contrib.flask.dashboard])
def test_each_mount_checks_its_arguments(node, mount):
    with pytest.raises(TypeError, match="The admin page cannot use 'app:here'"):
        mount("app:here", authorize=bool)
    with pytest.raises(TypeError, match="authorize=True is not a function"):
        mount(node, authorize=True)
    if mount is not dashboard.asgi:
        with pytest.raises(TypeError, match="WSGI cannot await"):
            mount(node, authorize=AsyncCallable())


@pytest.mark.parametrize("length", ["", "-1", "²", "9" * 5000], ids=["none", "negative", "superscript", "huge"])
def test_a_body_without_a_valid_length_is_not_read(node, length):
    app, start_response, stream = dashboard.wsgi(node, authorize=lambda environ: True), mock.Mock(), mock.Mock()
    environ = {"REQUEST_METHOD": "POST", "PATH_INFO": "/action", "CONTENT_LENGTH": length, "wsgi.input": stream}
    app(environ | {"HTTP_COOKIE": f"coord_token={'0' * 32}", "HTTP_X_COORD_TOKEN": "0" * 32}, start_response)
    assert start_response.call_args.args[0].startswith("411")
    stream.read.assert_not_called()


def test_the_editor_responds_with_503_without_the_group(node, caplog):
    viewer, revision = Viewer.of(node, settings="s/"), node.config.put("s/k", 1)
    with mock.patch.object(_mount, "apply_edit", side_effect=[coord.Unavailable(), coord.OutcomeUnknown()]):
        assert [viewer.edit("s/k", "2", revision).status_code for _ in range(2)] == [503, 503]
    node.stop()
    assert viewer.edit("s/k", "2", revision).status_code == 503
    assert "asked to change setting 's/k': ClosedError" in caplog.text
    response = viewer.client.get("/coord-settings.json")
    assert response.status_code == 503 and response.json()["message"]


def test_the_dashboard_reports_a_coordinator_that_cannot_start(here, directory):
    (directory / "data").touch()
    with pytest.raises(coord.CoordError):
        caller_of(here).await_start(-1)
    assert Viewer.of(here).get("report.json")["problems"]


def test_the_flask_dashboard_is_exempt_from_a_csrf_extension_that_is_added_later(node):
    app, exempt = flask.Flask("shop"), set()
    app.register_blueprint(coord.contrib.flask.dashboard(node, authorize=lambda request: True), url_prefix="/coord")
    app.extensions["csrf"] = SimpleNamespace(exempt=exempt.add)

    @app.before_request
    def protect():  # as Flask-WTF does
        if app.view_functions[flask.request.endpoint] not in exempt:
            flask.abort(400)

    client = httpx.Client(transport=httpx.WSGITransport(app), base_url="http://shop.test")
    assert Viewer(client, "/coord").get("session.json")["actions"]
