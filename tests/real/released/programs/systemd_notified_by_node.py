"""Waits for the readiness and a watchdog ping of a `Node`, on a socket that takes the place of systemd."""

import os
import socket

import coord
from coord.contrib import systemd

address = f"coord-program-{os.getpid()}"
os.environ["NOTIFY_SOCKET"] = f"@{address}"
os.environ["WATCHDOG_USEC"] = "1000000"
with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
    listener.bind(f"\0{address}")
    node = coord.Node("a", registry=None)
    systemd.notify(node)
    with node:
        expected = {"READY=1", "STATUS=a: leads its group", "WATCHDOG=1"}
        while expected:
            expected -= set(listener.recv(4096).decode().splitlines())
        print("exiting")
