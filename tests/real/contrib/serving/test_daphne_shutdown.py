"""Daphne keeps listening while coord waits for running work."""

import signal
import subprocess
import sys

import httpx
import pytest

from support.server import environment
from support.waiting import MAX_WAIT, until

pytest.importorskip("daphne")

APPLICATION = """
import pathlib, time
import coord.aio, coord.contrib.asgi

here = coord.aio.from_env(data_dir="data", options=coord.Options(session_ttl=300))

@here.sync.on_leader
def lead(leadership):
    pathlib.Path("elected").touch()
    leadership.stopping.wait()
    pathlib.Path("stopping").touch()
    while not pathlib.Path("finish").exists():
        time.sleep(0.01)

async def hello(scope, receive, send):
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body"})

application = coord.contrib.asgi.Middleware(hello, here)
"""


@pytest.mark.slow
def test_a_request_during_the_shutdown_is_refused(directory):
    (directory / "late.py").write_text(APPLICATION)
    socket = str(directory / "socket")
    command = [sys.executable, "-m", "daphne", "late:application", "--unix-socket", socket]
    client = httpx.Client(transport=httpx.HTTPTransport(uds=socket), timeout=MAX_WAIT)
    with client, subprocess.Popen(command, cwd=directory, env=environment()) as server:
        try:
            until((directory / "elected").exists)
            assert client.get("http://shop/").status_code == 200
            server.send_signal(signal.SIGTERM)
            until((directory / "stopping").exists)
            assert client.get("http://shop/").status_code == 503
            (directory / "finish").touch()
            assert server.wait(MAX_WAIT) == 0
        finally:
            server.kill()
