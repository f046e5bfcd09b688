"""Port files, which replace Unix sockets on Windows. An ipc path names a file with a loopback port and a secret key.

Every local user can connect to a loopback port, or listen on it after the member has died. So only the owner can read
the file, each listener has a new key, and both ends of a connection prove that they have the key: through CURVE for
ZeroMQ, and through `authenticate` for a plain socket. The listener locks the file, so an unlocked file is stale.
"""

import errno
import os
import re
import socket
from typing import Any, NamedTuple

from coord._platform import files, forks
from coord._platform.clock import clock
from coord._platform.file_locks import try_lock
from coord._platform.interrupts import reraise_interrupt
from coord._platform.sigpipe import NO_SIGNAL

HOST = "127.0.0.1"
_CONTENT = re.compile(rb"coord port (\d{1,5}) key ([0-9a-f]{64})\n")
_BYTES_MAX = 128


class Port(NamedTuple):
    """The contents of the port file at `path`."""

    path: str
    number: int
    key: bytes

    def __repr__(self) -> str:
        return f"Port({self.path!r}, {self.number})"  # keeps the key out of logs

    def encode(self) -> bytes:
        return f"coord port {self.number} key {self.key.hex()}\n".encode()

    def is_stale(self) -> bool:
        """Return whether the listener that wrote the file is known to be gone."""
        try:
            return read_port(self.path) != self
        except OSError as error:
            reraise_interrupt(error)
            return isinstance(error, NOT_LISTENING)


#: The errors of `read_port` for a missing and for a stale file. They match those of a Unix socket.
NOT_LISTENING = (FileNotFoundError, ConnectionRefusedError)


def new_key() -> bytes:
    return os.urandom(32)


def read_port(path: str) -> Port:
    """Return the port of the process that listens at `path`. Raises one of NOT_LISTENING, or another OSError."""
    fd = files.open_file(path, os.O_RDONLY | files.NO_FOLLOW | files.NO_BLOCK)
    try:
        content = files.read_at(fd, _BYTES_MAX, 0)
        found = _CONTENT.fullmatch(content)
        if found is None and content.strip(b"\0"):  # a power failure can leave the file blank
            raise OSError(errno.ENOTSOCK, "The file is not a coord port file")
        if found is None or try_lock(fd, shared=True):
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        if not files.is_private(fd):
            raise PermissionError(errno.EACCES, f"Other users can access the key ({files.describe_access(fd)})")
        return Port(path, int(found[1]), bytes.fromhex(found[2].decode()))
    finally:
        files.close(fd)


def authenticate(connection: socket.socket, key: bytes, seconds: float, *, is_server: bool) -> None:
    """Prove to the peer that this process has `key`, and check that the peer has it. The key is not sent.

    Raises PermissionError if either proof fails, TimeoutError after `seconds`, or another OSError.
    """
    # Imported here, because the import registers an exit handler.
    with forks.importing("multiprocessing.connection"):
        from multiprocessing import AuthenticationError
        from multiprocessing.connection import answer_challenge, deliver_challenge

    messages: Any = _Messages(connection, clock() + seconds)
    timeout = connection.gettimeout()
    try:
        # Each direction has its own key. Otherwise, a false server could have one client answer another's challenge.
        if is_server:
            deliver_challenge(messages, key + b"client")
            answer_challenge(messages, key + b"server")
        else:
            answer_challenge(messages, key + b"client")
            deliver_challenge(messages, key + b"server")
    except (AuthenticationError, AssertionError, ValueError) as error:  # the type depends on Python's version
        reraise_interrupt(error)
        raise PermissionError(errno.EACCES, "The other process does not have the key in the port file") from None
    connection.settimeout(timeout)


class _Messages:
    """Carries the messages of `multiprocessing`'s handshake. Its own connections have no timeout."""

    def __init__(self, connection: socket.socket, deadline: float) -> None:
        self._connection = connection
        self._deadline = deadline

    def send_bytes(self, message: bytes) -> None:
        self._connection.sendall(bytes([len(message)]) + message, NO_SIGNAL)

    def recv_bytes(self, maxlength: int) -> bytes:
        return self._receive(self._receive(1)[0])

    def _receive(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            self._connection.settimeout(max(0.001, self._deadline - clock()))
            piece = self._connection.recv(size - len(data))
            if not piece:
                raise ConnectionResetError(errno.ECONNRESET, "The connection closed during authentication")
            data += piece
        return data
