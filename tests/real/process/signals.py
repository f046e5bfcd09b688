"""Delivers a signal at each line of an API call, with a handler that also calls the API.

Usage: ``signals.py KIND PATH CALL HANDLER BEGIN STEP``. Prints a line of JSON with the number of lines that the call
executes and the problems found.
"""

import faulthandler
import json
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

from prometheus_client import CollectorRegistry

import coord

#: In seconds: the timeout of the handler's call, the allowance for a busy machine, and the watchdog's limit.
TIMEOUT, SLOW, WATCHDOG = 10.0, 20.0, 90.0


#: Parts of the file names that are traced: coord, and the libraries whose locks it uses.
_TRACED = (f"{os.sep}coord{os.sep}", f"{os.sep}prometheus_client{os.sep}registry", "threading.py")
_registry = CollectorRegistry()


class Lines:
    """Raises the signal once the main thread has executed a given number of traced lines."""

    def __init__(self) -> None:
        self.count, self.wanted, self.place = 0, 0, ""

    def trace(self, frame: Any, event: str, argument: object) -> Any:
        name = frame.f_code.co_filename
        if not any(part in name for part in _TRACED):
            return None
        if event == "line":
            self.count += 1
            if self.count == self.wanted:
                self.place = f"{os.path.basename(name)}:{frame.f_lineno}"
                sys.settrace(None)
                signal.raise_signal(signal.SIGUSR1)
        return self.trace

    def during(self, call: Callable[[], object], line: int) -> None:
        self.count, self.wanted, self.place = 0, line, ""
        sys.settrace(self.trace)
        try:
            call()
        finally:
            sys.settrace(None)


def make(kind: str, path: str) -> Any:
    # A sync thread adds one more thread that others wait for.
    options = coord.Options(wal_segment_bytes=64 << 10, default_timeout=10.0, fsync="thread")
    if kind == "node":
        return coord.Node("a", data_dir=path, registry=_registry, options=options)
    return coord.open("a", data_dir=path, registry=_registry, options=options, lazy=True)


def main() -> None:
    kind, path, call_name, handler_name, begin, step = sys.argv[1:]
    here = make(kind, path)
    if kind == "node":
        here.start()
    here.config["count"] = 0
    holds: list[Any] = []
    wrong: list[str] = []
    lines = Lines()
    began = [time.monotonic()]

    def watchdog() -> None:
        while time.monotonic() < began[0] + WATCHDOG:
            time.sleep(0.2)
        faulthandler.dump_traceback()
        print(json.dumps({"lines": 0, "wrong": [f"{lines.place}: hangs"]}), flush=True)
        os._exit(1)

    def lock() -> None:
        with here.lock("job"):
            pass

    def elect() -> None:
        with here.election("boss").lead(timeout=10):
            pass

    def watch() -> None:
        with here.config.watch("count") as changes:
            here.config["count"] = 1
            next(changes)

    def future() -> None:
        here.config.put_async("count", 2).result(5)

    def restart() -> None:
        nonlocal here
        here.stop()
        here = make(kind, path)
        if kind == "node":
            here.start()

    calls = {
        "put": lambda: here.config.put("count", 1),
        "get": lambda: here.config.get("count", linearizable=True),
        "lock": lock,
        "elect": elect,
        "watch": watch,
        "future": future,
        "restart": restart,
    }

    def put() -> None:
        here.config.put("count", 3, timeout=TIMEOUT)

    def take() -> None:
        holds.append(here.lock("handler").acquire(timeout=TIMEOUT))

    def release() -> None:
        for hold in holds:
            if hold is not None and hold.held():
                hold.release()
        holds.clear()

    def stop() -> None:
        here.stop(1.0)  # waits the whole second if the signal has interrupted a leader's work

    handlers = {"put": put, "lock": lambda: (take(), release()), "stop": stop}

    def handle(number: int, frame: object) -> None:
        at = time.monotonic()
        try:
            handlers[handler_name]()
        except coord.CoordError as error:
            if handler_name != "stop" and call_name != "restart":
                wrong.append(f"{lines.place}: {type(error).__name__}: {error}"[:300])
        if time.monotonic() > at + 2 * TIMEOUT + SLOW:
            wrong.append(f"{lines.place}: took {time.monotonic() - at:.1f} s")

    signal.signal(signal.SIGUSR1, handle)
    threading.Thread(target=watchdog, daemon=True).start()
    line = int(begin)
    while True:
        began[0] = time.monotonic()
        try:
            lines.during(calls[call_name], line)
        except coord.CoordError as error:
            if handler_name != "stop":
                wrong.append(f"{lines.place}, the call: {type(error).__name__}: {error}"[:300])
        if not lines.place:
            break
        if handler_name == "stop":
            here.stop()
            here = make(kind, path)
            if kind == "node":
                here.start()
        line += int(step)
    began[0] = time.monotonic()
    here.config.put("count", 4)
    here.stop()
    print(json.dumps({"lines": lines.count, "wrong": wrong}), flush=True)


if __name__ == "__main__":
    main()
