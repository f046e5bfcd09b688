"""The processes of one loopback pod: a master that forks workers and stops them at SIGTERM, as gunicorn does.

Once it is ready, each worker writes new keys, competes for one lock and observes the group. It appends the results to
a history file of its own. Processes end through the interpreter's normal exit, without calling `stop()`.
"""

import contextlib
import ctypes
import itertools
import json
import logging
import os
import signal
import threading
from pathlib import Path
from typing import Any

import coord
from coord._platform import spawn
from coord._platform.clock import clock
from real.elastic import pod_system

PREFIX = "writes/"
_PR_SET_PDEATHSIG = 1
_OBSERVE_SECONDS = 0.5


class Worker:
    def __init__(self, here: coord.Client, settings: dict[str, Any]) -> None:
        self._here, self._settings = here, settings
        self._name = f"{settings['name']}.{os.getpid()}"
        path = Path(settings["directory"]) / f"{self._name}.history"
        self._history = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        self._stopping = threading.Event()

    def run(self) -> None:
        """Work until SIGTERM arrives. The caller must have blocked that signal."""
        health = self._here.health()
        why_not_ready = getattr(health, "why_not_ready", None) or health.ready  # 0.12.0 runs this module too
        while why_not_ready():
            if signal.sigtimedwait([signal.SIGTERM], 0.2):
                return
        tasks = (self._write, self._lock, self._observe) if self._settings["pace"] else (self._observe,)
        threads = [threading.Thread(target=task) for task in tasks]
        for thread in threads:
            thread.start()
        signal.sigwait([signal.SIGTERM])
        self._stopping.set()
        for thread in threads:
            thread.join()

    def _record(self, *event: object) -> None:
        os.write(self._history, f"{json.dumps(event)}\n".encode())

    def _write(self) -> None:
        for number in itertools.count():
            if self._stopping.wait(self._settings["pace"]):
                return
            key, started = f"{PREFIX}{self._name}/{number}", clock()
            while not self._stopping.is_set():
                try:
                    self._here.config.put(key, number, timeout=5)
                except coord.CoordError as error:
                    self._back_off(error)
                else:
                    self._record("write", key, self._name, started, clock())
                    break

    def _lock(self) -> None:
        while not self._stopping.wait(self._settings["pace"]):
            try:
                # A fenced lock has no lock-delay that would hide a `held()` that stays true for too long.
                if hold := self._here.lock("the lock", fenced=True).acquire(timeout=1):
                    with hold:
                        self._hold(hold)
            except coord.CoordError as error:
                self._back_off(error)

    def _hold(self, hold: coord.Hold) -> None:
        token, first = hold.token, clock()
        while (now := clock()) < first + self._settings["hold_seconds"] and hold.held():
            self._record("hold", token, self._name, first, now)
            if self._stopping.wait(0.05):
                return

    def _observe(self) -> None:
        seen = None
        while not self._stopping.is_set():
            with contextlib.suppress(coord.CoordError):
                status = self._here.status()
                if status.leader and status.applied_index and seen != (status.cluster_id, len(status.members)):
                    seen = status.cluster_id, len(status.members)
                    self._record("group", *seen)
            self._stopping.wait(_OBSERVE_SECONDS)

    def _back_off(self, error: coord.CoordError) -> None:
        logging.info("a call failed: %r", error)
        self._stopping.wait(0.2)


def open_coordinator(settings: dict[str, Any]) -> coord.Client:
    options = {name: tuple(value) if isinstance(value, list) else value for name, value in settings["options"].items()}
    return coord.open(keys=coord.Keys(os.environ["COORD_SECRET"]), options=coord.Options(**options), **settings["open"])


def die_with(parent: int) -> None:
    """Have the kernel kill this process when its parent dies, even if this process is paused then."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        os._exit(1)


def _crash(failure: threading.ExceptHookArgs) -> None:
    logging.critical("unexpected exception", exc_info=failure.exc_value)
    os._exit(1)


def _add_clock(record: logging.LogRecord) -> bool:
    """Add the time to a log record, from the clock that the history files use."""
    record.clock = clock()
    return True


def set_up_logging() -> None:
    """Log to stderr, and exit at an unexpected exception in any thread."""
    logging.basicConfig(level=logging.INFO, format="%(clock).3f %(process)d %(levelname)s %(name)s %(message)s")
    logging.root.handlers[0].addFilter(_add_clock)
    threading.excepthook = _crash


def _supervise(workers: list[int]) -> int:
    """Pass SIGTERM on to the workers. Returns the exit code: 1 as soon as a worker fails."""
    while workers:
        if signal.sigwait([signal.SIGTERM, signal.SIGCHLD]) == signal.SIGTERM:
            for pid in workers:
                os.kill(pid, signal.SIGTERM)
        for pid in list(workers):
            exited, status = os.waitpid(pid, os.WNOHANG)
            if exited and status:
                logging.critical("worker %d exited with code %d", pid, os.waitstatus_to_exitcode(status))
                return 1
            if exited:
                workers.remove(pid)
    return 0


def main() -> int:
    settings = json.loads(os.environ[pod_system.SETTINGS])
    die_with(settings["parent"])
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM, signal.SIGCHLD])
    # The helper process ignores PYTHONPATH and sitecustomize.
    spawn._PROGRAM = f"import runpy; runpy.run_path({pod_system.__file__!r})['install']()\n{spawn._PROGRAM}"
    set_up_logging()
    logging.info("running %s", coord.__file__)
    preloaded = open_coordinator(settings) if settings["open"].get("on_fork") == "attach" else None
    master, workers = os.getpid(), []
    for _ in range(settings["workers"]):
        if (pid := os.fork()) == 0:
            die_with(master)
            Worker(preloaded or open_coordinator(settings), settings).run()
            return 0
        workers.append(pid)
    return _supervise(workers)
