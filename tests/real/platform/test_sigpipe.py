"""An application has restored the default action of SIGPIPE. No peer that disconnects may terminate it."""

import sys

import pytest

from support.fork_server import run_forked
from support.ports import free_port

START = """
import signal, socket, struct, sys, threading, time, coord
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
directory, port = sys.argv[1], int(sys.argv[2])

def until(condition):
    while not condition():
        time.sleep(0.01)
"""
#: In each program, a write on a connection that was shut down causes the signal every time.
PROGRAMS = {
    "a command": """
from coord._backends.control.client import ControlClient, control_address
with coord.Node("a", data_dir=directory, registry=None) as node:
    with ControlClient(control_address(None, directory)) as command:
        command.call("status")
        command._socket.shutdown(socket.SHUT_RD)
        command.begin("status")
        until(lambda: not node._backend._control.in_use)
""",
    "a scrape": """
from coord.metrics import http
handle, handled = http._Handler.handle, threading.Event()
def handle_after_deadline(self):
    self.connection.shutdown(socket.SHUT_WR)  # as the server does to a slow request
    handle(self)
    handled.set()
http._Handler.handle = handle_after_deadline
with coord.Node("a", metrics=f"127.0.0.1:{port}"), socket.create_connection(("127.0.0.1", port)) as scrape:
    scrape.sendall(b"GET /livez HTTP/1.0\\r\\n\\r\\n")
    handled.wait()
""",
    "a request to etcd": """
from coord._backends.etcd.address import parse
from coord._backends.etcd.gateway import Gateway
with socket.create_server(("127.0.0.1", port)):
    gateway = Gateway(parse(f"etcd://127.0.0.1:{port}"))
    request = gateway._request
    def request_after_failover(connection, *rest):
        gateway._interrupt(connection)  # as another thread does
        request(connection, *rest)
    gateway._request = request_after_failover
    for call in (lambda: gateway.send("kv/range", {}, float("inf")), lambda: gateway.watch({})):
        try:
            call()
        except (coord.Unavailable, coord.OutcomeUnknown):
            continue
        sys.exit("the request succeeded")
""",
    "a probe": """
from coord.transports.address import look_up, parse_peer
from coord.transports.probe import Greeting
with socket.create_server(f"\\0coord-test-{port}", family=socket.AF_UNIX) as server:
    greeting = Greeting(look_up(parse_peer(f"ipc://@coord-test-{port}"))[0])
    server.accept()[0].close()
    assert not greeting.send_hello()
    greeting.close()
""",
}
END = "assert not signal.pthread_sigmask(signal.SIG_BLOCK, ()) and signal.getsignal(signal.SIGPIPE) == signal.SIG_DFL"


@pytest.mark.skipif(sys.platform != "linux", reason="macOS sends SIGPIPE to the process, not to the thread")
@pytest.mark.parametrize("name", PROGRAMS)
def test_the_application_survives(name, tmp_path):
    done = run_forked("-c", START + PROGRAMS[name] + END, tmp_path / "d", str(free_port()))
    assert done.returncode == 0, done.stderr
