"""Allocates ports that are unique among all test processes.

A port that was probed with bind must be released before the process under test can use it, and another test could
take it meanwhile. Each port therefore also has a lock file, which is held until the allocating process exits.
"""

import os
import random
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

from coord._platform import file_locks
from support.windows import IS_WINDOWS

#: Below the ephemeral range, so that no outgoing connection takes a member's port while the member is down.
_PORTS = range(15_000, 30_000)
_kept: list[int] = []


def free_port() -> int:
    """Return an unused loopback port, which is reserved until this process exits."""
    user = "own" if IS_WINDOWS else os.getuid()  # on Windows, each user has a temporary directory
    directory = Path(tempfile.gettempdir()) / f"coord-test-ports-{user}"
    directory.mkdir(mode=0o700, exist_ok=True)
    for port in random.SystemRandom().sample(_PORTS, len(_PORTS)):
        lock = os.open(directory / str(port), os.O_RDWR | os.O_CREAT, 0o600)
        try:
            file_locks.lock(lock)
            with socket.socket() as probe:
                probe.setsockopt(
                    socket.SOL_SOCKET, socket.SO_EXCLUSIVEADDRUSE if IS_WINDOWS else socket.SO_REUSEADDR, 1
                )
                probe.bind(("127.0.0.1", port))
        except OSError:
            os.close(lock)
            continue
        _kept.append(lock)
        return port
    raise OSError("no port is free")


def free_addresses() -> Iterator[str]:
    """Yield loopback addresses with ports from `free_port`."""
    while True:
        yield f"tcp://127.0.0.1:{free_port()}"
