"""Measures the machine's disk sync and network round trip. No commit can be faster than their sum."""

import os
import socket
import threading
import time
from pathlib import Path

from coord.cli.diagnostics.load import Histogram


def sync(directory: Path, times: int) -> Histogram:
    """Time repeated 512-byte writes to a preallocated file, each followed by fdatasync."""
    took, block = Histogram(), b"x" * 512
    descriptor = os.open(directory / "floor", os.O_RDWR | os.O_CREAT, 0o600)
    synced = getattr(os, "fdatasync", os.fsync)
    try:
        os.write(descriptor, bytes(times * len(block)))
        os.fsync(descriptor)
        for number in range(times):
            began = time.perf_counter()
            os.pwrite(descriptor, block, number * len(block))
            synced(descriptor)
            took.add([time.perf_counter() - began])
    finally:
        os.close(descriptor)
    return took


def round_trip(times: int) -> Histogram:
    """Time one-byte TCP round trips between two threads."""
    took = Histogram()
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as near:
        far, _ = server.accept()
        with far:
            for end in (near, far):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

            def echo() -> None:
                while data := far.recv(1):
                    far.sendall(data)

            thread = threading.Thread(target=echo)
            thread.start()
            for _ in range(times):
                began = time.perf_counter()
                near.sendall(b"x")
                near.recv(1)
                took.add([time.perf_counter() - began])
            near.shutdown(socket.SHUT_WR)
            thread.join()
    return took
