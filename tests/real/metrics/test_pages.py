"""The HTTP endpoints: probes, metrics and the report. `test_status_page.py` tests the status page in a browser."""

import asyncio
import json
import os
import socket
import tempfile
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import CollectorRegistry, Gauge, make_wsgi_app

import coord
from coord._coordinator import health
from coord._features.calls.caller import caller_of
from coord.metrics import http
from real.opening.fixtures import SMALL, Opener, directory, opened
from support.node_group import Group
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until

__all__ = ["directory", "opened"]  # fixtures


@pytest.fixture
def port() -> int:
    return int(next(free_addresses()).rpartition(":")[2])


@pytest.fixture
def single_node(port: int) -> Iterator[coord.Node]:
    """A single-member group that serves the HTTP endpoints."""
    with tempfile.TemporaryDirectory(prefix="coord") as base:
        node = coord.Node("a", bind=f"ipc://{base}/a", metrics=port, registry=None)
        try:
            yield node.start()
        finally:
            node.stop()


def fetch(port: int, path: str, method: str = "GET") -> tuple[int, str]:
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", method=method)
    try:
        with urllib.request.urlopen(request, timeout=MAX_WAIT) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def probe(coordinator: Any, path: str) -> tuple[int, str]:
    return call_wsgi(http.wsgi(coordinator, CollectorRegistry()), path)


def call_wsgi(app: http.WsgiApp, path: str) -> tuple[int, str]:
    """Call the application as a WSGI server would."""
    sent: list[str] = []
    body = app({"REQUEST_METHOD": "GET", "PATH_INFO": path}, lambda status, headers: sent.append(status))
    return int(sent[0][:3]), b"".join(body).decode()


def test_probes_reflect_the_state_of_the_group() -> None:
    with tempfile.TemporaryDirectory(prefix="coord") as base:
        # With these timeouts, the leader changes only when a member is stopped.
        group = Group(base, election_timeout=(2.0, 3.0), session_ttl=10.0)
        early = group.make("a")
        assert probe(early, "/livez") == (200, "ok\n")
        assert probe(early, "/readyz") == (503, "'a' is not started\n")
        with ExitStack() as stack:
            stack.callback(group.close)
            group.start()
            leader, (follower, other) = group.leader(), group.followers()
            client = stack.enter_context(coord.connect([group.peers[follower.name]]))
            assert [probe(leader, path)[0] for path in ("/livez", "/readyz", "/leader")] == [200, 200, 200]
            assert probe(follower, "/readyz") == (200, "ok\n")
            assert probe(follower, "/leader") == (503, f"{leader.name} leads\n")
            assert probe(client, "/readyz") == (200, "ok\n")
            assert probe(client, "/leader") == (503, f"{leader.name} leads\n")

            group.stop(leader.name, other.name)
            # The leader may have handed over to this follower, which then leads until it notices the lost quorum.
            until(lambda: probe(follower, "/readyz")[0] == probe(follower, "/leader")[0] == 503, "the quorum is lost")
            assert probe(follower, "/livez") == (200, "ok\n"), "a restart would not help"
            assert probe(client, "/livez") == (200, "ok\n")

            group.stop(follower.name)
            assert "stopped" in probe(follower, "/livez")[1]
            until(lambda: probe(client, "/readyz")[0] == 503, "the client notices that its member has stopped")
            assert probe(client, "/livez") == (200, "ok\n")


def test_the_report_lists_locks_and_elections_but_no_keys_or_values(single_node: coord.Node) -> None:
    with single_node.lock("nightly"), single_node.election("boss").lead(MAX_WAIT):
        single_node.config["never shown"] = "never shown"
        status, text = probe(single_node, "/report.json")
    report = json.loads(text)
    assert (status, report["group"], report["leader"], report["problem"]) == (200, "coord", "a", "")
    assert [(lock["name"], lock["holders"][0]["owner"]) for lock in report["locks"]] == [("nightly", "a")]
    assert [election["name"] for election in report["elections"]] == ["boss"]
    assert "keys" not in report and "never shown" not in text


def test_an_internal_error_shows_only_its_type(single_node: coord.Node) -> None:
    def fail() -> Any:
        raise KeyError("never shown")

    loop = caller_of(single_node).running_loop()
    loop.post(lambda: loop.background(fail))
    until(lambda: "never shown" in single_node.health().why_not_alive(), "the background thread stops")
    for path in ("/livez", "/readyz", "/leader", "/elected/boss", "/report.json", "/jobs.json"):
        text = probe(single_node, path)[1]
        assert "Please report this bug: KeyError" in text and "never shown" not in text, path


def test_the_server_serves_known_paths_and_rejects_others(single_node: coord.Node, port: int) -> None:
    for path in ("/livez", "/readyz", "/leader"):
        assert fetch(port, path) == (200, "ok\n")
    assert 'coord_up{group="coord",node="a"} 1.0' in fetch(port, "/metrics")[1]
    assert "<title>coord</title>" in fetch(port, "/")[1]
    assert fetch(port, "/", "HEAD") == (200, "")
    assert fetch(port, "/readyz", "POST")[0] == 405
    assert fetch(port, "/../etc/passwd")[0] == 404
    single_node.stop()
    with pytest.raises(urllib.error.URLError):
        fetch(port, "/livez")


def test_a_post_to_the_metrics_is_not_treated_as_a_get(single_node: coord.Node, port: int) -> None:
    """The status is that of `prometheus_client`: 405, except in its old releases, which accept every method."""
    expected: list[str] = []
    make_wsgi_app(CollectorRegistry())(
        {"REQUEST_METHOD": "POST", "PATH_INFO": "/metrics"}, lambda status, headers: expected.append(status)
    )
    assert fetch(port, "/metrics")[0] == 200  # the response to a POST must not come from the cache either
    assert fetch(port, "/metrics", "POST")[0] == int(expected[0][:3])


def test_head_and_options_do_not_affect_the_cached_response(single_node: coord.Node) -> None:
    """The metrics response is cached for half a second, and middleware may append to its list of headers."""
    registry = CollectorRegistry()
    Gauge("something", "To be shown.", registry=registry)
    app = http.wsgi(single_node, registry)

    def ask_for(method: str) -> tuple[str, int, int]:
        sent: list[Any] = []
        environ = {"REQUEST_METHOD": method, "PATH_INFO": "/metrics"}
        body = b"".join(app(environ, lambda status, headers: sent.extend((status, headers, len(headers)))))
        sent[1].append(("X-Added", "by a middleware"))
        return sent[0], sent[2], len(body)

    first = ask_for("HEAD")
    assert ask_for("OPTIONS")[0] == "200 OK"
    status, headers, length = ask_for("GET")
    assert (status, headers, 0) == first and length > 0
    assert ask_for("GET") == (status, headers, length)


def test_a_port_in_use_raises_and_leaves_no_threads(single_node: coord.Node, port: int) -> None:
    before = threading.active_count()
    second = coord.Node("b", metrics=port, registry=None)
    with pytest.raises(coord.ConfigurationError, match=f"Cannot listen on tcp://127.0.0.1:{port} for metrics"):
        second.start()
    second.stop()
    until(lambda: threading.active_count() <= before, "the failed node's threads end")
    assert fetch(port, "/livez")[0] == 200


@pytest.mark.parametrize("wrong", [True, 1.5, -1, 70_000, "", "nowhere", "0.0.0.0:", "9464x"])
def test_an_invalid_address_is_rejected(wrong: Any) -> None:
    with pytest.raises(coord.ConfigurationError, match=r"metrics=.*: expected a port") as refusal:
        coord.Node("a", metrics=wrong)
    assert "tcp://" not in str(refusal.value), "metrics= takes an address without a scheme"


@pytest.mark.parametrize("wrong", [True, False, 9464.0, ("localhost", 9464)])
def test_an_address_of_the_wrong_type_is_not_reported_as_out_of_range(wrong: Any) -> None:
    with pytest.raises(coord.ConfigurationError) as refusal:
        coord.Node("a", metrics=wrong)
    assert str(refusal.value).startswith(f"Invalid metrics={wrong!r}: expected a port, or an address")


def test_idle_connections_time_out(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "_REQUEST_TIMEOUT", 0.5)
    with coord.Node("a", metrics=port, registry=None):
        silent = [socket.create_connection(("127.0.0.1", port)) for _ in range(http._REQUESTS_MAX)]
        try:

            def answered() -> bool:
                try:
                    return fetch(port, "/livez")[0] == 200
                except OSError:
                    return False  # the server has too many connections

            until(answered, "the idle connections are closed")
            assert silent[0].recv(1) == b""
        finally:
            for connection in silent:
                connection.close()


def test_livez_distinguishes_a_stuck_loop_from_a_late_one(
    single_node: coord.Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(health, "PROBE_SECONDS", 0.1)
    app = http.wsgi(single_node, CollectorRegistry())
    known = json.loads(call_wsgi(app, "/report.json")[1])
    monkeypatch.setattr(health, "_REPORT_SECONDS", 0.0)
    free = threading.Event()
    stuck = threading.Thread(
        target=single_node._caller.running_loop().call, args=(lambda: free.wait(MAX_WAIT), MAX_WAIT)
    )
    stuck.start()
    try:
        assert call_wsgi(app, "/livez") == (200, "ok\n"), "a late loop is still alive"
        assert call_wsgi(app, "/readyz")[0] == 503
        report = json.loads(call_wsgi(app, "/report.json")[1])
        assert report["problem"]
        assert report["term"] == known["term"]
        assert report["age"] > 0
        monkeypatch.setattr(health, "_STUCK_SECONDS", 0.0)
        assert call_wsgi(app, "/livez")[0] == 503
    finally:
        free.set()
        stuck.join()
    assert call_wsgi(app, "/livez") == (200, "ok\n")


@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")
def test_a_forked_child_closes_the_listening_socket(single_node: coord.Node, port: int) -> None:
    asleep, wake = os.pipe()
    child = os.fork()
    if not child:
        os.close(wake)
        os.read(asleep, 1)
        os._exit(0)
    try:
        single_node.stop()
        with socket.socket() as other:
            other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            other.bind(("127.0.0.1", port))
            other.listen()
    finally:
        os.close(wake)
        os.close(asleep)
        os.waitpid(child, 0)


def test_the_port_moves_with_the_member(opened: Opener, port: int) -> None:
    first, second = opened("a", metrics=port), opened("a", metrics=port)
    assert fetch(port, "/leader") == (200, "ok\n")
    assert probe(second, "/leader") == (200, "ok\n"), "the second worker's member is the leader"
    assert json.loads(probe(second, "/report.json")[1])["node"] == "a"
    first.stop()

    def taken_over() -> bool:
        try:
            return fetch(port, "/leader") == (200, "ok\n")
        except OSError:
            return False

    until(taken_over, "the second worker runs the member")


def test_a_member_in_process_mode_serves_the_pages(directory: Path, port: int) -> None:
    with coord.Node(
        "a", data_dir=directory / "data", options=SMALL, mode="process", metrics=port, registry=None
    ) as node:
        assert fetch(port, "/readyz") == (200, "ok\n")
        assert 'coord_up{group="coord",node="a"} 1.0' in fetch(port, "/metrics")[1]
        assert probe(node, "/leader") == (200, "ok\n")


def test_the_pages_can_be_mounted_in_an_asgi_server(single_node: coord.Node) -> None:
    app = http.asgi(single_node, CollectorRegistry())

    def call(path: str) -> tuple[int, str]:
        sent: list[Any] = []

        async def receive() -> dict[str, Any]:
            return {"type": "http.request", "body": b"", "more_body": False}

        async def send(message: Any) -> None:
            sent.append(message)

        scope = {
            "type": "http",
            "method": "GET",
            "root_path": "/coord",
            "path": path,
            "headers": [],
            "query_string": b"",
        }

        async def serve() -> None:
            await app(scope, receive, send)

        asyncio.run(serve())
        return sent[0]["status"], b"".join(message.get("body", b"") for message in sent[1:]).decode()

    assert call("/coord/leader") == (200, "ok\n")
    assert call("/coord")[0] == 308
    assert call("/coord/")[0] == 200
    assert call("/coord/metrics")[0] == 200


@pytest.mark.parametrize("kind", ["lifespan", "websocket"])
def test_the_asgi_app_rejects_other_protocols(single_node: coord.Node, kind: str) -> None:
    app: Any = http.asgi(single_node, CollectorRegistry())
    with pytest.raises(ValueError, match=f"only serves HTTP, but the ASGI scope type is {kind}"):
        asyncio.run(app({"type": kind}, None, None))
