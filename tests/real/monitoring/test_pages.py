"""What a coordinator shows over HTTP: to probes, to Prometheus, to people. Its status page in a browser:
`test_status_page`."""

from __future__ import annotations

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
from prometheus_client import CollectorRegistry, Gauge

import coord
from coord import health
from coord.metrics import http
from opening.conftest import SMALL, Opener, directory, opened
from support.node_group import Group
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until

__all__ = ["directory", "opened"]  # fixtures


@pytest.fixture
def port() -> int:
    return int(next(free_addresses()).rpartition(":")[2])


@pytest.fixture
def alone(port: int) -> Iterator[coord.Node]:
    """A group of one that serves its pages."""
    with tempfile.TemporaryDirectory(prefix="coord") as folder:
        node = coord.Node("a", bind=f"ipc://{folder}/a", metrics=port, registry=None)
        try:
            yield node.start()
        finally:
            node.stop()


def ask(port: int, path: str, method: str = "GET") -> tuple[int, str]:
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", method=method)
    try:
        with urllib.request.urlopen(request, timeout=MAX_WAIT) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def look(coordinator: Any, path: str) -> tuple[int, str]:
    return visit(http.wsgi(coordinator, CollectorRegistry()), path)


def visit(app: http.WsgiApp, path: str) -> tuple[int, str]:
    """As a server that is there already would."""
    said: list[str] = []
    body = app({"REQUEST_METHOD": "GET", "PATH_INFO": path}, lambda status, headers: said.append(status))
    return int(said[0][:3]), b"".join(body).decode()


def test_probes_follow_what_happens_to_a_group() -> None:
    with tempfile.TemporaryDirectory(prefix="coord") as folder:
        # Leadership stays where it is until somebody is stopped.
        group = Group(folder, election_timeout=(2.0, 3.0), session_ttl=10.0)
        early = group.make("a")
        assert look(early, "/livez") == (200, "ok\n")
        assert look(early, "/readyz") == (503, "'a' is not started\n")
        with ExitStack() as stack:
            stack.callback(group.close)
            group.start()
            leader, (follower, other) = group.leader(), group.followers()
            client = stack.enter_context(coord.connect([group.peers[follower.name]]))
            assert [look(leader, path)[0] for path in ("/livez", "/readyz", "/leader")] == [200, 200, 200]
            assert look(follower, "/readyz") == (200, "ok\n")
            assert look(follower, "/leader") == (503, f"{leader.name} leads\n")
            assert look(client, "/readyz") == (200, "ok\n")
            assert look(client, "/leader") == (503, f"{leader.name} leads\n")

            group.stop(leader.name, other.name)
            # The leader may have handed over to it, and then it leads until it misses its majority.
            until(lambda: look(follower, "/readyz")[0] == look(follower, "/leader")[0] == 503, "it misses the others")
            assert look(follower, "/livez") == (200, "ok\n"), "to start it again would help nobody"
            assert look(client, "/livez") == (200, "ok\n")

            group.stop(follower.name)
            assert "stopped" in look(follower, "/livez")[1]
            until(lambda: look(client, "/readyz")[0] == 503, "it misses its member")
            assert look(client, "/livez") == (200, "ok\n")


def test_a_report_says_what_the_group_holds(alone: coord.Node) -> None:
    with alone.lock("nightly"), alone.election("boss").lead(MAX_WAIT):
        alone.config["k"] = "never shown"
        status, text = look(alone, "/report.json")
    report = json.loads(text)
    assert (status, report["group"], report["leader"], report["problem"]) == (200, "coord", "a", "")
    assert [(lock["name"], lock["holders"][0]["owner"]) for lock in report["locks"]] == [("nightly", "a")]
    assert [election["name"] for election in report["elections"]] == ["boss"]
    assert [row["key"] for row in report["keys"]] == ["k"]
    assert "never shown" not in text


def test_the_server_answers_what_it_knows(alone: coord.Node, port: int) -> None:
    for path in ("/livez", "/readyz", "/leader"):
        assert ask(port, path) == (200, "ok\n")
    assert 'coord_up{group="coord",node="a"} 1.0' in ask(port, "/metrics")[1]
    assert "<title>coord</title>" in ask(port, "/")[1]
    assert ask(port, "/", "HEAD") == (200, "")
    assert ask(port, "/readyz", "POST")[0] == 405
    assert ask(port, "/../etc/passwd")[0] == 404
    alone.stop()
    with pytest.raises(urllib.error.URLError):
        ask(port, "/livez")


def test_other_methods_do_not_change_what_get_is_answered(alone: coord.Node) -> None:
    """A page of metrics is used again for half a second; and others may add to the list of headers."""
    registry = CollectorRegistry()
    Gauge("something", "To be shown.", registry=registry)
    app = http.wsgi(alone, registry)

    def ask_for(method: str) -> tuple[str, int, int]:
        said: list[Any] = []
        environ = {"REQUEST_METHOD": method, "PATH_INFO": "/metrics"}
        body = b"".join(app(environ, lambda status, headers: said.extend((status, headers, len(headers)))))
        said[1].append(("X-Added", "by a middleware"))
        return said[0], said[2], len(body)

    first = ask_for("HEAD")
    assert ask_for("OPTIONS")[0] == "200 OK"
    status, headers, length = ask_for("GET")
    assert (status, headers, 0) == first and length > 0
    assert ask_for("GET") == (status, headers, length)


def test_a_port_that_is_taken_is_named_and_nothing_is_left_running(alone: coord.Node, port: int) -> None:
    before = threading.active_count()
    second = coord.Node("b", metrics=port, registry=None)
    with pytest.raises(coord.ConfigurationError, match=f"Cannot listen on tcp://127.0.0.1:{port} for metrics"):
        second.start()
    second.stop()
    until(lambda: threading.active_count() <= before, "its threads end")
    assert ask(port, "/livez")[0] == 200


@pytest.mark.parametrize("wrong", [True, 1.5, -1, 70_000, "", "nowhere", "0.0.0.0:", "9464x"])
def test_an_address_nobody_can_listen_on_is_refused(wrong: Any) -> None:
    with pytest.raises(coord.ConfigurationError, match=r"metrics=.*: expected a port") as refusal:
        coord.Node("a", metrics=wrong)
    assert "tcp://" not in str(refusal.value), "this argument is written without it"


def test_who_says_nothing_keeps_nobody_out_for_long(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "_REQUEST_TIMEOUT", 0.5)
    with coord.Node("a", metrics=port, registry=None):
        silent = [socket.create_connection(("127.0.0.1", port)) for _ in range(http._REQUESTS_MAX)]
        try:

            def answered() -> bool:
                try:
                    return ask(port, "/livez")[0] == 200
                except OSError:
                    return False  # there are too many

            until(answered, "the silent ones are cut off")
            assert silent[0].recv(1) == b""
        finally:
            for connection in silent:
                connection.close()


def test_a_stuck_thread_is_told_from_a_late_one(alone: coord.Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(health, "_PROBE_SECONDS", 0.1)
    app = http.wsgi(alone, CollectorRegistry())
    known = json.loads(visit(app, "/report.json")[1])
    monkeypatch.setattr(health, "_REPORT_SECONDS", 0.0)
    free = threading.Event()
    stuck = threading.Thread(target=alone._caller.running_loop().call, args=(lambda: free.wait(MAX_WAIT), MAX_WAIT))
    stuck.start()
    try:
        assert visit(app, "/livez") == (200, "ok\n"), "it is late"
        assert visit(app, "/readyz")[0] == 503
        report = json.loads(visit(app, "/report.json")[1])
        assert report["problem"]
        assert report["term"] == known["term"]
        assert report["age"] > 0
        monkeypatch.setattr(health, "_STUCK_SECONDS", 0.0)
        assert visit(app, "/livez")[0] == 503
    finally:
        free.set()
        stuck.join()
    assert visit(app, "/livez") == (200, "ok\n")


@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")
def test_a_forked_child_lets_go_of_the_port(alone: coord.Node, port: int) -> None:
    asleep, wake = os.pipe()
    child = os.fork()
    if not child:
        os.close(wake)
        os.read(asleep, 1)
        os._exit(0)
    try:
        alone.stop()
        with socket.socket() as other:
            other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            other.bind(("127.0.0.1", port))
            other.listen()
    finally:
        os.close(wake)
        os.close(asleep)
        os.waitpid(child, 0)


def test_whichever_process_of_a_host_runs_the_member_serves_its_pages(opened: Opener, port: int) -> None:
    first, second = opened("a", metrics=port), opened("a", metrics=port)
    assert ask(port, "/leader") == (200, "ok\n")
    assert look(second, "/leader") == (200, "ok\n"), "its member leads"
    assert json.loads(look(second, "/report.json")[1])["node"] == "a"
    first.stop()

    def taken_over() -> bool:
        try:
            return ask(port, "/leader") == (200, "ok\n")
        except OSError:
            return False

    until(taken_over, "the other process runs it now")


def test_a_member_in_a_process_of_its_own_serves_them_there(directory: Path, port: int) -> None:
    with coord.Node(
        "a", data_dir=directory / "data", options=SMALL, mode="process", metrics=port, registry=None
    ) as node:
        assert ask(port, "/readyz") == (200, "ok\n")
        assert 'coord_up{group="coord",node="a"} 1.0' in ask(port, "/metrics")[1]
        assert look(node, "/leader") == (200, "ok\n")


def test_an_asgi_server_can_mount_them(alone: coord.Node) -> None:
    app = http.asgi(alone, CollectorRegistry())

    def call(path: str) -> tuple[int, str]:
        said: list[Any] = []

        async def receive() -> dict[str, Any]:
            return {"type": "http.request", "body": b"", "more_body": False}

        async def send(message: Any) -> None:
            said.append(message)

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
        return said[0]["status"], b"".join(message.get("body", b"") for message in said[1:]).decode()

    assert call("/coord/leader") == (200, "ok\n")
    assert call("/coord")[0] == 308
    assert call("/coord/")[0] == 200
    assert call("/coord/metrics")[0] == 200
