"""Runs a worker or a `coord` command on one host of the drill, with that host's network, clock, disk and resolver.

Marker files in the host's directory, which is the working directory, turn the faults on.
"""

import ctypes
import errno
import os
import runpy
import socket
import sys
import time
from pathlib import Path

DNS_NAME = "hosts.test"
CLOCK_SKEW = 600


def enter_network(path):
    """Move the calling thread into the network namespace at `path`, if there is one."""
    if path:
        with open(path, "rb") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):
                raise OSError(ctypes.get_errno(), "Cannot enter the network namespace")


def _sync(descriptor):
    """Skip the real sync, so that a busy disk adds no fault of its own."""
    if os.path.exists("stalled"):
        time.sleep(10)
    if os.path.exists("slow"):
        time.sleep(1.5)
    if os.path.exists("read-only"):
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))


def _resolve(host, *arguments, resolve=socket.getaddrinfo, **options):
    if host != DNS_NAME:
        return resolve(host, *arguments, **options)
    if os.path.exists("no-dns"):
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
    addresses = [record.name for record in Path("../dns").iterdir()]
    return [row for address in addresses for row in resolve(address, *arguments, **options)]


def shorten_thresholds():
    from coord._reporting import monitor
    from coord._reporting import work_problems as work

    monitor.LASTING_SECONDS = 3.0
    monitor._WORK_SECONDS = monitor._WORK_SECONDS_MAX = 1.0
    work.LONG_WAIT_SECONDS = 5.0
    work.VACANT_SECONDS = 3.0


def main():
    enter_network(sys.argv.pop(1))
    if os.path.exists("ahead"):
        assert "coord" not in sys.modules, "coord has already bound the real clock"
        time.time = lambda now=time.time: now() + CLOCK_SKEW
        time.time_ns = lambda now=time.time_ns: now() + CLOCK_SKEW * 10**9
    os.fsync = _sync
    os.fdatasync = _sync
    socket.getaddrinfo = _resolve
    if not os.path.exists("default-thresholds"):
        shorten_thresholds()
    if sys.argv[1] == "worker":
        runpy.run_path(str(Path(__file__).with_name("worker.py")))
    else:
        runpy.run_module("coord.cli", run_name="__main__")


if __name__ == "__main__":
    main()
