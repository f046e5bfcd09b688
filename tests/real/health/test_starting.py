"""The routes of the metrics port while the first start is waiting."""

import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import coord
from coord._backends.client import ClientBackend
from coord.metrics import http
from support.waiting import LONG_WAIT, MAX_WAIT, until

STATUSES = {
    "/": 200,
    "/metrics": 200,
    "/livez": 200,
    "/readyz": 503,
    "/leader": 503,
    "/elected/leader": 503,
    "/report.json": 200,
    "/jobs.json": 200,
    "/job.json": 503,
}


def get(app, path):
    statuses = []
    environ = {"REQUEST_METHOD": "GET", "PATH_INFO": path, "QUERY_STRING": "name=report"}
    body = b"".join(app(environ, lambda status, headers: statuses.append(int(status[:3]))))
    return statuses[0], body.decode()


@pytest.mark.parametrize(
    ("url", "module"), [("postgresql://{}/orders", "psycopg"), ("etcd://{}", "urllib3"), ("tcp://{}", "zmq")]
)
def test_no_route_waits_for_a_server(url, module):
    pytest.importorskip(module)
    # A route that waited for the start would outlast the test's deadline.
    options = coord.Options(default_timeout=10 * LONG_WAIT)
    with socket.socket() as refusing, ThreadPoolExecutor(1 + len(STATUSES)) as threads:
        refusing.bind(("127.0.0.1", 0))
        endpoints = url.format(f"127.0.0.1:{refusing.getsockname()[1]}")
        here = coord.from_env(endpoints=endpoints, options=options, registry=None)
        app = http.wsgi(here)
        try:
            threads.submit(here.start, timeout=10 * LONG_WAIT)
            until(lambda: "not started" not in get(app, "/readyz")[1], "the start waits for the server")
            statuses = threads.map(lambda path: get(app, path)[0], STATUSES, timeout=MAX_WAIT)
            assert dict(zip(STATUSES, statuses, strict=True)) == STATUSES
            assert "is still starting: " in get(app, "/elected/leader")[1]
        finally:
            here.stop()


def test_a_slow_start_does_not_fail_the_liveness_probe(directory, monkeypatch):
    building = threading.Event()
    released = threading.Event()
    build = ClientBackend._build

    def build_slowly(*arguments):
        building.set()
        released.wait()
        return build(*arguments)

    monkeypatch.setattr(ClientBackend, "_build", build_slowly)
    here = coord.from_env(data_dir=f"{directory}/shared", registry=None)
    app = http.wsgi(here)
    with ThreadPoolExecutor(1) as threads:
        start = threads.submit(here.start, timeout=LONG_WAIT)
        try:
            assert building.wait(MAX_WAIT)
            assert {path: get(app, path)[0] for path in STATUSES} == STATUSES
            assert "not started" in get(app, "/readyz")[1]
        finally:
            released.set()
            start.result()
            here.stop()
