"""Injects one failure at each place where coord makes a system call.

Usage: ``failures.py KIND DIRECTORY BEGIN STEP``. It starts, uses and stops a member repeatedly, with a different call
site failing each time. The next start on the same directory must succeed, and nothing may leak. Prints a line of JSON
with the number of call sites and the problems found.
"""

import _thread
import errno
import faulthandler
import io
import json
import os
import select
import socket
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import coord
import coord.transports.poller  # a lazy import, which must not happen during a failure
from support.waiting import MAX_WAIT

#: Seconds within which all threads and file descriptors must be released, even on a busy machine.
SETTLED = 20.0
OPTIONS = coord.Options(wal_segment_bytes=64 << 10, snapshot_entries=20, default_timeout=10.0)
ROOT = os.path.dirname(os.path.abspath(coord.__file__))


def no_thread() -> Exception:
    return RuntimeError("can't start new thread")


def no_descriptor() -> Exception:
    return OSError(errno.EMFILE, os.strerror(errno.EMFILE))


def broken() -> Exception:
    return OSError(errno.EIO, os.strerror(errno.EIO))


#: For each call to patch: its module or class, its name, and a function that returns the error to raise.
CALLS: list[tuple[Any, str, Callable[[], Exception]]] = [
    (threading.Thread, "start", no_thread),
    (_thread, "start_new_thread", no_thread),
    (os, "open", no_descriptor),
    (os, "pipe", no_descriptor),
    (os, "dup", no_descriptor),
    (os, "eventfd", no_descriptor),
    (os, "pidfd_open", no_descriptor),
    (io, "open", no_descriptor),
    (socket.socket, "__init__", no_descriptor),
    (socket.socket, "accept", no_descriptor),
    (select, "poll", no_descriptor),
    (select, "epoll", no_descriptor),
    *((os, name, broken) for name in ("pwritev", "pwrite", "pread", "fsync", "fdatasync", "posix_fallocate")),
    *((os, name, broken) for name in ("rename", "unlink", "listdir", "lstat", "close")),
]


class Failing:
    """Patches all of `CALLS`."""

    def __init__(self) -> None:
        self.places: dict[str, None] = {}
        self.wanted = ""
        self.failed = False
        for owner, name, error in CALLS:
            if hasattr(owner, name):
                setattr(owner, name, self.wrap(getattr(owner, name), name, error))

    def wrap(self, real: Callable[..., Any], name: str, error: Callable[[], Exception]) -> Callable[..., Any]:
        def call(*arguments: Any, **more: Any) -> Any:
            frame: Any = sys._getframe(1)
            if frame.f_code.co_name == "accept" and "fileno" in more:  # the socket already has a descriptor
                return real(*arguments, **more)
            lines: list[str] = []
            while frame is not None and len(lines) < 4:
                if frame.f_code.co_filename.startswith(ROOT):
                    lines.append(f"{os.path.relpath(frame.f_code.co_filename, ROOT)}:{frame.f_lineno}")
                frame = frame.f_back
            if lines:
                place = f"{name} at {' < '.join(lines)}"
                self.places[place] = None
                if place == self.wanted and not self.failed:
                    self.failed = True
                    if name == "close":  # a failed close still releases the descriptor
                        real(*arguments, **more)
                    raise error()
            return real(*arguments, **more)

        return call


def scenario(kind: str, path: str) -> None:
    make = coord.Node if kind == "node" else coord.open
    with make("a", data_dir=path, bind=f"ipc://{path}.sock", registry=None, options=OPTIONS) as here:
        seen = threading.Event()
        here.config.watch("k", callback=lambda event: seen.set())
        for number in range(50):
            here.config["k"] = number
        assert seen.wait(MAX_WAIT), "no callback"
        with here.lock("job") as hold:
            assert hold.held()
        with coord.connect(f"ipc://{path}.sock", timeout=10) as client:
            client.config["k"] = 51
            assert here.config.get("k", linearizable=True) == 51


def settle(threads: int, descriptors: int) -> str:
    """Wait until all threads and file descriptors are released. Returns a description of any leak."""
    deadline = time.monotonic() + SETTLED
    while time.monotonic() < deadline:
        names = [thread.name for thread in threading.enumerate()]
        left = len(os.listdir("/proc/self/fd")) - descriptors
        if len(names) <= threads and left <= 0:
            return ""
        time.sleep(0.02)
    return f"left behind: {left} descriptors, threads {names}"


def main() -> None:
    kind, directory, begin, step = sys.argv[1:]
    began, place = [time.monotonic()], "none"

    def watchdog() -> None:
        while time.monotonic() < began[0] + MAX_WAIT:
            time.sleep(0.2)
        faulthandler.dump_traceback()
        print(json.dumps({"places": 0, "wrong": [f"{place}: hangs"]}), flush=True)
        os._exit(1)

    threading.Thread(target=watchdog, daemon=True).start()
    scenario(kind, f"{directory}/warm")
    time.sleep(0.5)
    threads, descriptors = threading.active_count(), len(os.listdir("/proc/self/fd"))
    failing = Failing()
    scenario(kind, f"{directory}/all")
    places, wrong = list(failing.places), []
    for number, place in enumerate(places[int(begin) :: int(step)]):
        began[0] = time.monotonic()
        failing.wanted, failing.failed = place, False
        path = f"{directory}/{number}"
        ended = "it went on"
        try:
            scenario(kind, path)
        except coord.CoordError as error:
            ended = f"{type(error).__name__}: {error}"
            if "internal error" in ended or not failing.failed:
                wrong.append(f"{place}: {ended}"[:400])
        except Exception as error:
            wrong.append(f"{place}: {error!r}"[:400])
        failing.wanted = ""
        left = settle(threads, descriptors)
        if left:
            wrong.append(f"{place}: {left} ({ended})"[:600])
            descriptors = len(os.listdir("/proc/self/fd"))
            threads = threading.active_count()
        try:
            scenario(kind, path)
        except Exception as error:
            wrong.append(f"{place}, the next start: {error!r}"[:400])
        if os.environ.get("COORD_VERBOSE"):
            print(place, "->", ended, file=sys.stderr)
    print(json.dumps({"places": len(places), "wrong": wrong}), flush=True)


if __name__ == "__main__":
    main()
