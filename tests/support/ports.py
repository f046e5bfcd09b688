"""Ports that no two tests are given at once, in whichever process each of them runs.

Who binds a port to see that it is free has to let go of it before the process under test can have it; then another
test may be given it. So a port is also locked, by a file, until the process that asked for it ends.
"""

from __future__ import annotations

import fcntl
import os
import random
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

#: Below those that a system gives to whoever dials: none of those may sit on a member's port while it is down.
_PORTS = range(15_000, 30_000)
_kept: list[int] = []


def free_port() -> int:
    """A port on loopback that nobody listens on, and that no other test is given while this process lives."""
    directory = Path(tempfile.gettempdir()) / f"coord-test-ports-{os.getuid()}"
    directory.mkdir(mode=0o700, exist_ok=True)
    for port in random.SystemRandom().sample(_PORTS, len(_PORTS)):
        lock = os.open(directory / str(port), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(("127.0.0.1", port))
        except OSError:
            os.close(lock)
            continue
        _kept.append(lock)
        return port
    raise OSError("no port is free")


def free_addresses() -> Iterator[str]:
    """Loopback addresses of such ports, as many as are asked for."""
    while True:
        yield f"tcp://127.0.0.1:{free_port()}"
