"""Port files, the local sockets of Windows. These tests turn them on for every system."""

import os
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest
import zmq

import coord
from coord._backends.control.client import ControlClient, Unreachable
from coord._backends.control.listener import Listener, address_in
from coord._backends.control.protocol import VERSION, send_frame
from coord.errors import ConfigurationError, Unsupported
from coord.transports import address
from coord.transports.curve import SharedKey, public_of
from coord.transports.dialer import Dialer
from coord.transports.ipc import is_listening
from coord.transports.poller import wait_readable
from coord.transports.port_file import HOST, authenticate, new_key, read_port
from coord.transports.zeromq import ZeroMQTransport
from support import waiting
from support.transport_harness import Member, until
from support.waiting import MAX_WAIT

pytestmark = pytest.mark.ported


@pytest.fixture(autouse=True)
def port_files(monkeypatch):
    monkeypatch.setattr(address, "USES_PORT_FILES", True)


@pytest.fixture
def stack(port_files):
    with ExitStack() as opened:
        yield opened


@pytest.fixture
def start(stack):
    def started(transport, path=None):
        stack.callback(transport.close)
        transport.start()
        if path is not None:
            transport.set_peers({"server": f"ipc://{path}"})
        return Member(transport)

    return started


@pytest.fixture
def path(tmp_path):
    return tmp_path / "a sockét"


@pytest.fixture(params=["bind", "attach"])
def serve(request, start, path):
    return lambda: start(ZeroMQTransport(**{"bind": None, request.param: f"ipc://{path}"}))


def exchange(server, client, frame):
    """Have the server echo a frame, and return the client's route."""
    routes = []

    def is_echoed():
        client.transport.send("server", frame)
        server.transport.poll(0.005)
        for route, received in server.transport.receive(64):
            routes.append(route)
            server.transport.reply(route, received)
        return frame in client.frames

    until(is_echoed, client)
    return routes[-1]


def test_a_client_follows_a_member_that_restarts_with_a_new_port_and_key(start, serve, path):
    client = start(Dialer(), path)
    server = serve()
    exchange(server, client, b"first")
    old = read_port(str(path))
    server.transport.close()
    path.write_bytes(old.encode())  # as after a kill
    assert not is_listening(address.parse_peer(f"ipc://{path}"))
    until(lambda: "gone" in client.kinds("server"), client)
    exchange(serve(), client, b"second")
    assert read_port(str(path)).key != old.key


@pytest.mark.parametrize("reason", ["handshake", "unknown_key"], ids=["no key", "wrong key"])
def test_a_client_without_the_key_is_rejected(stack, serve, path, reason):
    server = serve()
    port = read_port(str(path))
    dealer = stack.enter_context(stack.enter_context(zmq.Context()).socket(zmq.DEALER))
    dealer.linger = 0
    if reason == "unknown_key":
        dealer.curve_serverkey = public_of(port.key)
        dealer.curve_publickey, dealer.curve_secretkey = zmq.curve_keypair()
    dealer.connect(f"tcp://{HOST}:{port.number}")
    with suppress(zmq.Again):  # already rejected
        dealer.send(b"hello", zmq.NOBLOCK)
    until(lambda: server.frames or server.transport.dropped()[reason], server)
    assert not server.frames


@pytest.mark.parametrize("has_key", [False, True])
def test_a_client_does_not_trust_another_server_on_the_port(start, serve, path, has_key):
    serve()
    other = start(ZeroMQTransport(f"tcp://{HOST}:0", keys=SharedKey(new_key()) if has_key else None))
    port = read_port(str(path))
    with open(path, "r+b") as file:
        file.write(port._replace(number=address.parse_peer(other.transport.address).port).encode())
        file.truncate()
    client = start(Dialer(), path)
    until(lambda: client.events or other.transport.dropped()["handshake"], client, other)
    assert "up" not in client.kinds("server")


def test_workers_need_no_group_key_and_are_told_apart_from_peers(start, path, tmp_path):
    keys = SharedKey(new_key())
    server = start(ZeroMQTransport(f"ipc://{tmp_path / 'b'}", attach=f"ipc://{path}", keys=keys))
    worker = start(Dialer(), path)
    route = exchange(server, worker, b"worker~1")
    assert server.transport.is_worker(route)
    assert server.transport.key_of(route) == b""
    until(lambda: worker.transport.send("server", b"member") and server.transport.dropped()["forged"], worker, server)
    worker.transport.close()
    until(lambda: not server.transport.is_worker(route), server)
    route = exchange(server, start(Dialer(keys=keys), tmp_path / "b"), b"peer")
    assert not server.transport.is_worker(route)
    assert server.transport.key_of(route) == keys.public


def test_a_lost_file_is_written_again(start, serve, path):
    server = serve()
    path.rename(path.with_name("moved"))
    server.transport.rebind()
    exchange(server, start(Dialer(), path), b"hello")
    assert server.transport.why_not_listening() == ""
    server.transport.close()
    assert os.listdir(path.parent) == ["moved"]


def test_a_path_that_is_in_use_is_left_alone(serve, path):
    path.write_text("notes")
    with pytest.raises(ConfigurationError, match="is not a socket"):
        serve()
    assert path.read_text() == "notes"
    path.unlink()
    serve()
    with pytest.raises(ConfigurationError, match="another process listens"):
        serve()


@pytest.mark.posix
def test_a_key_that_others_can_read_is_not_used(serve, path):
    serve()
    path.chmod(0o644)
    with pytest.raises(PermissionError, match="Other users"):
        read_port(str(path))


def test_abstract_sockets_are_unsupported():
    with pytest.raises(Unsupported, match="Use a file path"):
        address.parse_bind("ipc://@name")


def test_commands_need_the_key(tmp_path):
    control = address_in(str(tmp_path))
    with coord.Node("a", data_dir=str(tmp_path), registry=None):
        waiting.until(lambda: is_listening(control), "the control socket")
        target = (HOST, read_port(control.path).number)
        with socket.create_connection(target, MAX_WAIT) as connection:
            with pytest.raises(PermissionError):
                authenticate(connection, new_key(), MAX_WAIT, is_server=False)
            assert connection.recv(1) == b""  # the server counts the connection before it closes it
        with socket.create_connection(target, MAX_WAIT) as connection, suppress(ConnectionError):
            send_frame(connection, [VERSION, "status", {}])
            while connection.recv(4096):
                pass
        with ControlClient(control) as client:
            statistics = client.call("status", MAX_WAIT)["control"]
    assert statistics["served"] == 0
    assert statistics["dropped"] == 2
    with pytest.raises(Unreachable, match="no member is listening"):
        ControlClient(control)


def test_stopping_closes_an_idle_command_even_if_shutdown_wakes_no_reader(stack, tmp_path, monkeypatch):
    monkeypatch.setattr("coord._backends.control.server._shut", lambda connection, how: None)
    monkeypatch.setattr("coord._backends.control.server._IDLE_SECONDS", 10 * MAX_WAIT)
    control = address_in(str(tmp_path))
    with coord.Node("a", data_dir=str(tmp_path), registry=None):
        waiting.until(lambda: is_listening(control), "the control socket")
        client = stack.enter_context(ControlClient(control))
        client.call("status", MAX_WAIT)
    assert wait_readable([client.fileno()], MAX_WAIT)


def test_a_command_does_not_trust_a_server_that_admits_everyone(stack, tmp_path):
    listener = Listener(address_in(str(tmp_path)))
    stack.callback(listener.close)
    listener.socket.settimeout(MAX_WAIT)
    connecting = stack.enter_context(ThreadPoolExecutor(1)).submit(ControlClient, listener.address)
    connection = stack.enter_context(listener.socket.accept()[0])
    for message in (b"#CHALLENGE#" + bytes(20), b"#WELCOME#", bytes(16)):
        connection.sendall(bytes([len(message)]) + message)
    with pytest.raises(Unreachable, match="does not have the key"):
        connecting.result(MAX_WAIT)
