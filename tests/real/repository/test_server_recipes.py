"""Runs the servers of integrations.md that have no plugin, and stops them during a request that holds a lock."""

# ruff: noqa: F811

import signal
import socket
from contextlib import closing
from http.client import HTTPConnection

import pytest

from real.repository.guide_programs import here, host, snippet  # noqa: F401
from support.ports import free_port
from support.waiting import MAX_WAIT, until

#: A request for /NAME holds a lock until the test sets the key "finish/NAME".
APPLICATION = """
import asyncio
import coord.aio

here = coord.aio.from_env(data_dir="shared")

async def charge(customer):
    async with here.lock(f"customer/{customer}"):
        await here.config.put(f"started/{customer}", True)
        while not await here.config.get(f"finish/{customer}"):
            await asyncio.sleep(0.02)
        await here.config.put(f"charged/{customer}", True)

@here.on_leader
async def lead():
    await here.config.put("leading", True)
    yield
    await here.config.put("charged before the stop", await here.config.keys("charged/"))
"""
AIOHTTP_ROUTE = """
async def handle(request):
    await charge(request.match_info["customer"])
    return web.Response(text="x")
app.router.add_get("/{customer}", handle)
"""
TORNADO_ROUTE = """
class Charge(Handler):
    async def get(self, customer):
        await charge(customer)
        self.write("x" * int(self.get_argument("size", "1")))
app = tornado.web.Application([("/(.+)", Charge)])
"""


def aiohttp(port, grace):
    changes = {
        "web.run_app(": f"{AIOHTTP_ROUTE}web.run_app(",
        "port=8000": f"host='127.0.0.1', port={port}",
        "shutdown_timeout=5": f"shutdown_timeout={grace}",
    }
    return snippet("integrations", "from aiohttp", changes)


def tornado(port, grace):
    code = snippet("integrations", "import tornado", {"timeout(10)": f"timeout({grace})"})
    return f"{code}{TORNADO_ROUTE}asyncio.run(serve(app, {port}, '127.0.0.1'))"


RECIPES = {"aiohttp": aiohttp, "tornado": tornado}


class Server:
    """A running recipe. `grace` is the number of seconds that its requests have after SIGTERM."""

    def __init__(self, host, here, framework, grace):
        pytest.importorskip(framework)
        self._config = here.config
        self._port = free_port()
        self.program = host.start("-c", APPLICATION + RECIPES[framework](self._port, grace), forked=False)
        until(lambda: self._is_listening() and "leading" in self._config, "the server listens and leads")

    def _is_listening(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._port)) == 0

    def start_request(self, customer, query=""):
        """Return a context manager for the connection of a request that holds its lock."""
        connection = HTTPConnection("127.0.0.1", self._port, timeout=MAX_WAIT)
        connection.request("GET", f"/{customer}{query}")
        until(lambda: f"started/{customer}" in self._config, "the request holds its lock")
        return closing(connection)

    def finish_request(self, customer):
        self._config[f"finish/{customer}"] = True
        until(lambda: f"charged/{customer}" in self._config, "the request has done its work")

    def begin_stop(self):
        self.program.send_signal(signal.SIGTERM)
        until(self._is_port_free, "the server stops listening")

    def _is_port_free(self):
        # It must not connect, because asyncio logs an error for a connection that it accepts while its server closes.
        try:
            socket.create_server(("127.0.0.1", self._port)).close()
        except OSError:
            return False
        return True


def answer(connection):
    with connection.getresponse() as response:
        return response.status, len(response.read())


@pytest.mark.parametrize("framework", RECIPES)
def test_requests_finish_before_the_coordinator_stops(host, here, framework):
    server = Server(host, here, framework, grace=10 * MAX_WAIT)
    with server.start_request("bob"):
        pass  # this client leaves, but its handler continues
    with server.start_request("ada") as connection:
        server.begin_stop()
        server.finish_request("ada")
        assert answer(connection) == (200, 1)
        server.finish_request("bob")
        server.program.wait(code=0)
    assert here.config["charged before the stop"] == ["charged/ada", "charged/bob"]
    assert "Traceback" not in server.program.errors


@pytest.mark.parametrize("framework", RECIPES)
def test_a_request_that_hangs_does_not_prevent_the_stop(host, here, framework):
    server = Server(host, here, framework, grace=0.1)
    with server.start_request("ada"):
        assert server.program.terminate() == 0
    assert here.config["charged before the stop"] == []
    with here.lock("customer/ada", timeout=MAX_WAIT):
        pass


def test_tornado_serves_open_connections_and_slow_clients_during_the_stop(host, here):
    size = 32_000_000  # more than the sockets can buffer
    server = Server(host, here, "tornado", grace=10 * MAX_WAIT)
    with server.start_request("bob") as kept, server.start_request("ada", f"?size={size}") as slow:
        server.finish_request("bob")
        assert answer(kept) == (200, 1)
        server.begin_stop()
        server.finish_request("ada")
        kept.request("GET", "/bob")
        with kept.getresponse() as response:
            assert (response.status, response.getheader("Connection")) == (200, "close")
        assert answer(slow) == (200, size)
    server.program.wait(code=0)
