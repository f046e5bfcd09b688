"""Fails a test that leaves a coordinator, a coord thread or a process running. Otherwise a later test would fail.

The check runs after the test's teardown. A fixture that several tests share may own whatever those tests start, such as
a restarted member. Their leaks are therefore reported when that fixture ends, with the name of the test.
"""

import gc
import os
import signal
import sys
import threading
import time
import traceback
import weakref
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from coord._client.loop import Loop
from coord._features.stopping import exits

#: Seconds within which a stopped thread or process must have ended.
GRACE_SECONDS = 30.0
#: Descendants inherit this variable, which identifies them after their parent has exited.
_OWNER = "LEAK_CHECK_OWNER"
#: Parts of the command lines of servers that run until the tests end.
_SERVERS = (b"support.fork_server", b"multiprocessing.resource_tracker", b"multiprocessing.forkserver")
_COLLECTION = "a garbage collection"


class Process(NamedTuple):
    pid: int
    #: The start time, because process ids are reused.
    started: bytes
    parent: int


class _Cycle:
    """An object that only the garbage collector frees."""


class LeakCheck:
    NAME = "leak-check"

    def __init__(self) -> None:
        os.environ[_OWNER] = str(os.getpid())
        #: For everything that is running: the test or fixture that started it, and the fixtures that may own it.
        self._origins: dict[Any, tuple[str, set[pytest.FixtureDef]]] = {}
        self._shared: set[pytest.FixtureDef] = set()
        #: Leaks that were reported and could not be stopped.
        self._reported: set[Any] = set()
        #: Processes of other programs.
        self._foreign = _pids()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef) -> Iterator[Any]:
        try:
            return (yield)
        finally:
            if fixturedef.scope != "function":
                self._shared.add(fixturedef)
                self._record(f"the fixture {fixturedef.argname}", {fixturedef})

    def pytest_fixture_post_finalizer(self, fixturedef: pytest.FixtureDef) -> None:
        self._shared.discard(fixturedef)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(self, item: pytest.Item) -> Iterator[None]:
        used = getattr(item, "fixturenames", ())
        # A fixture of the whole session ends too late for a useful report.
        owners = {one for one in self._shared if one.argname in used and one.scope != "session"}
        try:
            yield
        finally:
            leaks = self._await_leaks(item.nodeid, owners)
            report = [f"{_describe(leak)}, started by {self._origins[leak][0]}" for leak in leaks]
            self._reported.update(leaks)
            for leak in leaks:
                _stop(leak)
        if report:
            pytest.fail("\n".join(["Still running after the test:", *report]), pytrace=False)

    def _await_leaks(self, test: str, owners: set[pytest.FixtureDef]) -> list[Any]:
        started, has_collected = time.monotonic(), False
        while True:
            self._record(test, owners)
            leaks = [one for one, (_, keepers) in self._origins.items() if keepers.isdisjoint(self._shared)]
            waited = time.monotonic() - started
            if not leaks or waited >= GRACE_SECONDS:
                return leaks
            if waited > GRACE_SECONDS / 30 and not has_collected:
                gc.collect()  # the threads of an unreferenced pool end only now
                has_collected = True
            time.sleep(0.01)

    def _record(self, origin: str, owners: set[pytest.FixtureDef]) -> None:
        found = *_coordinators(), *_threads(), *self._processes(), *_collections()
        running = [one for one in found if one not in self._reported]
        self._origins = {one: self._origins.get(one, (origin, owners)) for one in running}

    def _processes(self) -> list[Process]:
        """Return the processes that tests have started, but not the children of those processes."""
        pids, me = _pids(), os.getpid()
        self._foreign &= pids
        found = {pid: process for pid in pids - self._foreign if (process := _process(pid)) is not None}
        marker = f"{_OWNER}={me}".encode()

        def is_ours(process: Process) -> bool:
            parent = found.get(process.parent)
            if process.parent == me or (parent is not None and is_ours(parent)):
                return True
            return marker in _read(process.pid, "environ").split(b"\0")

        def is_server(process: Process) -> bool:
            return process.parent == me and any(part in _read(process.pid, "cmdline") for part in _SERVERS)

        self._foreign.update(pid for pid, process in found.items() if not is_ours(process))
        ours = {pid: one for pid, one in found.items() if pid not in self._foreign and not is_server(one)}
        return [process for process in ours.values() if process.parent not in ours]


def register(config: pytest.Config) -> None:
    config.pluginmanager.register(LeakCheck(), LeakCheck.NAME)


def _coordinators() -> list[Any]:
    """Return the running backends. Clients share a thread, so the threads alone would not identify a leaked client."""
    backends = exits._started.all()
    return [one for one in backends if type(loop := _loop_of(one)) is Loop and loop.running]


def _loop_of(backend: Any) -> Any:
    return getattr(getattr(backend, "_caller", None), "loop", None)


def _threads() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name.startswith("coord")]


def _collections() -> list[str]:
    """Return an entry if another thread is inside a garbage collection.

    If a finalizer hangs there, `gc.collect` does nothing from then on, so no unreferenced client would ever stop.
    """
    cycle = _Cycle()
    cycle.itself, alive = cycle, weakref.ref(cycle)
    del cycle
    gc.collect(1)
    return [] if alive() is None else [_COLLECTION]


def _pids() -> set[int]:
    """Return the ids of all processes, or nothing on a system without /proc."""
    has_proc = sys.platform == "linux" and os.path.isdir("/proc")
    return {int(name) for name in (os.listdir("/proc") if has_proc else ()) if name.isdigit()}


def _process(pid: int) -> Process | None:
    fields = _read(pid, "stat").rpartition(b")")[2].split()
    return Process(pid, fields[19], int(fields[1])) if fields and fields[0] not in b"ZX" else None


def _read(pid: int, name: str) -> bytes:
    with suppress(OSError):
        return Path(f"/proc/{pid}/{name}").read_bytes()
    return b""


def _describe(leak: Any) -> str:
    if leak is _COLLECTION:
        stacks = ("".join(traceback.format_stack(frame, 5)) for frame in sys._current_frames().values())
        return "\n".join([f"{leak} in one of these threads:", *stacks])
    if isinstance(leak, Process):
        command = _read(leak.pid, "cmdline").replace(b"\0", b" ").decode(errors="replace")
        return f"process {leak.pid} ({command:.200})"
    return f"thread {leak.name}" if isinstance(leak, threading.Thread) else f"coordinator {_loop_of(leak).name!r}"


def _stop(leak: Any) -> None:
    if isinstance(leak, Process):
        with suppress(ProcessLookupError):
            os.kill(leak.pid, signal.SIGKILL)
    elif not isinstance(leak, threading.Thread | str):
        leak.stop(GRACE_SECONDS)
