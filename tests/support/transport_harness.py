"""Helpers for the transport tests: transports that the test polls itself, in this process or in a subprocess."""

import signal
import socket
import sys
import time
from collections.abc import Callable
from pathlib import Path

from coord.transports.base import LOOKUP, Transport
from coord.transports.memory import MemoryNetwork, MemoryTransport
from coord.transports.zeromq import ZeroMQTransport
from support.checkout import TESTS
from support.fork_server import ForkedProcess
from support.waiting import MAX_WAIT


class Member:
    """A transport, with the frames and events that it has delivered so far."""

    def __init__(self, transport: Transport) -> None:
        self.transport = transport
        self.frames: list[bytes] = []
        self.events: list[tuple[str, str]] = []
        #: The error of each DNS lookup, or "".
        self.lookups: list[str] = []

    def iterate(self, timeout: float = 0.005, limit: int = 64) -> None:
        self.transport.poll(timeout)
        self.frames += [frame for _, frame in self.transport.receive(limit)]
        events = self.transport.events()
        self.events += [(event.kind, event.peer) for event in events if event.kind != LOOKUP]
        self.lookups += [event.why for event in events if event.kind == LOOKUP]

    def kinds(self, peer: str) -> list[str]:
        return [kind for kind, about in self.events if about == peer]


def until(condition: Callable[[], bool], *members: Member) -> None:
    """Poll every member until `condition` holds."""
    deadline = time.monotonic() + MAX_WAIT
    while not condition():
        assert time.monotonic() < deadline, "gave up waiting"
        for member in members:
            member.iterate()


def poll_for(seconds: float, *members: Member) -> None:
    """Poll every member for `seconds`, to check that something does not happen."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        for member in members:
            member.iterate()


#: The bytes that an anonymous, unencrypted peer sends before its first frame (ZMTP 3.0).
GREETING = b"\xff" + bytes(8) + b"\x7f\x03\x00" + b"NULL".ljust(20, b"\0") + bytes(32)
READY_DEALER = b"\x04\x1c\x05READY\x0bSocket-Type\x00\x00\x00\x06DEALER"
READY_ROUTER = READY_DEALER.replace(b"DEALER", b"ROUTER")


def handshake(connection: socket.socket, ready: bytes, timeout: float = MAX_WAIT) -> None:
    """Complete the ZMTP handshake on a raw connection, so that frames can follow. Raises TimeoutError."""
    connection.settimeout(timeout)
    connection.sendall(GREETING + ready)
    answer = b""
    while b"READY" not in answer:  # the other end would parse an earlier frame as a ZMTP command
        received = connection.recv(4096)
        assert received, "the other end closed the connection"
        answer += received


class TransportHarness:
    """Creates members on one kind of transport, and closes any that a test leaves open."""

    def __init__(self, kind: str, directory: Path) -> None:
        self.kind, self.direct = kind.removesuffix(" direct"), kind.endswith(" direct")
        self._directory = directory
        self._network = MemoryNetwork(seed=1, queue_frames=64)
        self._addresses: dict[str, str] = {}
        self._made: list[Transport] = []

    def make(self, name: str) -> Transport:
        """Return an unstarted transport for `name`, at its previous address if it had one."""
        transport: Transport
        if self.kind == "memory":
            transport = MemoryTransport(self._network, name, queue_frames=64)
        else:
            address = self._addresses.get(name, self._first_address(name))
            transport = ZeroMQTransport(address, max_frame_bytes=1 << 20, direct=self.direct)
        self._made.append(transport)
        return transport

    def start(self, name: str) -> Member:
        transport = self.make(name)
        transport.start()
        self._addresses[name] = transport.address
        return Member(transport)

    def address(self, name: str) -> str:
        return self._addresses[name]

    def unused_address(self) -> str:
        """Return an address on which nothing listens."""
        probe = self.start("nobody")
        probe.transport.close()
        return self._addresses["nobody"]

    def pair(self) -> tuple[Member, Member]:
        """Members a and b, connected both ways."""
        a, b = self.start("a"), self.start("b")
        a.transport.set_peers({"b": self.address("b")})
        b.transport.set_peers({"a": self.address("a")})
        until(lambda: a.kinds("b") == ["up"] and b.kinds("a") == ["up"], a, b)
        return a, b

    def close(self) -> None:
        for transport in self._made:
            transport.close()

    def _first_address(self, name: str) -> str:
        return "tcp://127.0.0.1:0" if self.kind == "tcp" else f"ipc://{self._directory}/{name}.sock"


class OtherProcess:
    """A member in a subprocess, which exits when its standard input is closed."""

    def __init__(self, script: str, *arguments: str) -> None:
        self.process = ForkedProcess(TESTS / "real" / "transports" / script, *arguments, stderr=sys.stderr, text=True)
        assert self.process.stdout is not None
        self.address = self.process.stdout.readline().strip()
        assert self.address, "the process did not start"

    def ask(self, line: str) -> str:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(f"{line}\n")
        self.process.stdin.flush()
        return self.process.stdout.readline().strip()

    def end(self) -> None:
        """Kill the process, even if it is paused."""
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()
        for pipe in (self.process.stdin, self.process.stdout):
            assert pipe is not None
            pipe.close()
