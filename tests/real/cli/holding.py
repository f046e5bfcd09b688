"""Helpers for commands that run under a lock: a command that writes a journal, a scripted node, and a proxy."""

import os
import select
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from coord._backends.control.client import control_address
from coord._backends.control.listener import target_of
from coord._backends.control.protocol import (
    DONE,
    HELD,
    ITEM,
    LEASE,
    ConnectionClosed,
    FrameReader,
    receive_frame,
    send_frame,
)
from coord._platform.clock import clock
from coord.transports.address import Address
from support.waiting import MAX_WAIT, until

#: Records its start, SIGTERM, and a heartbeat every 5 ms. On SIGTERM it exits with the given code, unless that is -1.
_COMMAND = """
import os, signal, sys, time
path, code = sys.argv[1], int(sys.argv[2])
boottime = getattr(time, "CLOCK_BOOTTIME", None)
journal = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
token = os.environ.get("COORD_TOKEN") or os.environ.get("COORD_LOCK_TOKEN")
def record(what):
    now = time.monotonic() if boottime is None else time.clock_gettime(boottime)
    os.write(journal, f"{what} {now!r} {os.getpid()} {token}\\n".encode())
def terminate(number, frame):
    record("term")
    if code >= 0:
        os._exit(code)
signal.signal(signal.SIGTERM, terminate)
record("start")
if code == -2:
    os.kill(os.getpid(), signal.SIGKILL)
while True:
    record("alive")
    time.sleep(0.005)
"""
#: A special exit code: the command kills itself right after it starts.
CRASH = -2


class Record(NamedTuple):
    what: str
    at: float
    pid: int
    token: int


class Journal:
    """The records that one or more commands write to a file."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._records: list[Record] = []
        #: The number of bytes read so far. The file grows fast and is polled often, so each byte is read once.
        self._read = 0

    def command(self, code: int) -> list[str]:
        """Return a command that runs until SIGTERM, and then exits with `code`. With -1 it ignores SIGTERM."""
        return [sys.executable, "-S", "-c", _COMMAND, str(self.path), str(code)]

    def records(self) -> list[Record]:
        with suppress(FileNotFoundError), self.path.open("rb") as file:
            file.seek(self._read)
            # The last line may be half written.
            whole, end, _ = file.read().rpartition(b"\n")
            self._read += len(whole + end)
            rows = [line.split() for line in whole.decode().splitlines()]
            self._records += [Record(what, float(at), int(pid), int(token)) for what, at, pid, token in rows]
        return list(self._records)

    def wait_for(self, what: str, count: int = 1) -> Record:
        """Wait for `count` records of a kind, and return the last of them."""

        def find() -> list[Record]:
            return [record for record in self.records() if record.what == what][count - 1 : count]

        record: Record = until(find, f"{count} {what!r} records in {self.path}")[0]
        return record

    def last(self, pid: int | None = None) -> Record:
        return [record for record in self.records() if pid in (None, record.pid)][-1]


def wait_until_gone(pid: int) -> None:
    """Wait until the process has exited or is a zombie."""
    until(lambda: is_gone(pid), f"process {pid} exits")


def is_gone(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].startswith("Z")
    return False


#: The arguments of the `hold` request that `coord lock run x` sends.
HOLD: dict[str, Any] = {
    "kind": "lock",
    "name": "x",
    "shared": False,
    "permits": 1,
    "priority": 0,
    "lock_delay": None,
    "value": None,
    "wait": True,
    "timeout": None,
}


class HoldClient:
    """A minimal client for the `hold` operation of the control socket."""

    def __init__(self, address: Address, **more: Any) -> None:
        target = target_of(address)
        self.socket = socket.socket(target.family, socket.SOCK_STREAM)
        self.socket.settimeout(MAX_WAIT)
        self.socket.connect(target.sockaddr)
        self.jeopardy_at = self.ends_at = 0.0
        send_frame(self.socket, [1, "hold", {**HOLD, **more}])

    def __enter__(self) -> HoldClient:
        return self

    def __exit__(self, *exception: object) -> None:
        self.socket.close()

    def expect(self, what: str) -> list[Any]:
        """Return the next message, which must be of this kind. Lease updates before it are recorded."""
        while True:
            answer: list[Any] = receive_frame(self.socket)
            if answer[0] == "item" and answer[1][0] == "lease":
                self.jeopardy_at, self.ends_at = answer[1][1:]
            said = answer[1][0] if answer[0] == "item" else answer[0]
            if said == what:
                return answer
            assert said == "lease", answer

    def end(self) -> None:
        """Disconnect as a dying client would, and record the lease updates that are still in flight."""
        self.socket.shutdown(socket.SHUT_WR)
        with_leases = FrameReader()
        while data := self.socket.recv(65536):
            for frame in with_leases.feed(data):
                self.jeopardy_at, self.ends_at = frame[1][1:]


class ScriptedNode:
    """A fake control socket that sends the messages a test chooses. It serves one client at a time."""

    def __init__(self, workdir: Path) -> None:
        self.at = ("--control", f"ipc://{workdir}/told.sock")
        self.jeopardy_at = self.ends_at = 0.0
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(f"{workdir}/told.sock")
        self._listener.listen(8)
        self._listener.settimeout(MAX_WAIT)
        self._connection = socket.socket(socket.AF_UNIX)

    def accept(self) -> dict[str, Any]:
        """Wait for the next `hold` request, and return its arguments."""
        while True:
            self.hang_up()
            self._connection, _ = self._listener.accept()
            self._connection.settimeout(MAX_WAIT)
            with suppress(ConnectionClosed):
                version, operation, arguments = receive_frame(self._connection)
                assert (version, operation) == (1, "hold")
                return dict(arguments)

    def send(self, *item: object) -> None:
        self.send_raw(list(item))

    def send_raw(self, item: object) -> None:
        send_frame(self._connection, [ITEM, item])

    def grant(self, token: int = 7) -> None:
        self.send(HELD, token, f"sequencer-{token}")

    def lease(self, jeopardy_in: float, ends_in: float) -> None:
        self.jeopardy_at, self.ends_at = clock() + jeopardy_in, clock() + ends_in
        self.send(LEASE, self.jeopardy_at, self.ends_at)

    def receive(self) -> Any:
        """Return the client's next message, or None if it has disconnected."""
        try:
            return receive_frame(self._connection)
        except ConnectionClosed:
            return None

    def done(self) -> None:
        send_frame(self._connection, [DONE, None])

    def hang_up(self) -> None:
        self._connection.close()

    def close(self) -> None:
        self.hang_up()
        self._listener.close()


class LeaseProxy:
    """A proxy in front of a node's control socket that records the last lease that the node granted."""

    def __init__(self, workdir: Path, data_dir: str) -> None:
        self.at = ("--control", f"ipc://{workdir}/ear.sock")
        #: The last lease that the node granted.
        self.jeopardy_at = self.ends_at = 0.0
        self._data_dir = data_dir
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(f"{workdir}/ear.sock")
        self._listener.listen(8)
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            threading.Thread(target=self._forward, args=(client,), daemon=True).start()

    def _forward(self, client: socket.socket) -> None:
        node = socket.socket(socket.AF_UNIX)
        with client, node, suppress(OSError):
            node.connect(target_of(control_address(None, self._data_dir)).sockaddr)
            reader = FrameReader()
            while True:
                for source in select.select([client, node], [], [])[0]:
                    data = source.recv(65536)
                    if source is node:
                        self._record_leases(reader.feed(data))
                    (client if source is node else node).sendall(data)
                    if not data:
                        return

    def _record_leases(self, frames: list[Any]) -> None:
        for frame in frames:
            if frame[0] == ITEM and frame[1] and frame[1][0] == LEASE:
                self.jeopardy_at, self.ends_at = frame[1][1:]


@contextmanager
def lease_proxies(workdir: Path, *data_dirs: str) -> Iterator[list[LeaseProxy]]:
    made = []
    try:
        for number, data_dir in enumerate(data_dirs):
            place = workdir / f"ear{number}"
            place.mkdir()
            made.append(LeaseProxy(place, data_dir))
        yield made
    finally:
        for proxy in made:
            proxy.close()
