"""Groups of real member processes, which are controlled over pipes and killed by pid."""

import contextlib
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import coord
from support.fork_server import ForkedProcess
from support.pausing import pause
from support.ports import free_addresses
from support.waiting import MAX_WAIT

Process = subprocess.Popen[bytes] | ForkedProcess


class MemberGone(Exception):
    """The process died before it replied, so the outcome of the request is unknown."""


class MemberProcess:
    """One member across restarts: it may be killed and started again on the same directory."""

    def __init__(self, name: str, peers: dict[str, str], directory: Path, options: dict[str, Any]) -> None:
        self.name = name
        self.data_dir = directory / name
        self.log = directory / f"{name}.log"
        self.settings: dict[str, Any] = {
            "name": name,
            "bind": peers[name],
            "peers": peers,
            "data_dir": str(self.data_dir),
            "options": options,
        }
        #: Called with (member, process number, key, revision, value) for each change that the member has seen.
        self.on_seen: Callable[[str, int, str, int, Any], None] = lambda *seen: None
        #: The program that the process runs.
        self.script = Path(__file__).with_name("member_program.py")
        #: A command that wraps the interpreter, such as `unshare`.
        self.prefix: list[str] = []
        #: Whether to start from the fork server, which saves importing coord. Ignored if there is a `prefix`.
        self.forked = False
        self.starts = 0
        #: The number of the last process whose output has ended.
        self._ended = 0
        self._numbers = itertools.count()
        self._lock = threading.Lock()
        self._calls: dict[int, Future[Any]] = {}
        self._process: Process | None = None
        self._started: Future[int] = Future()
        self._listener: threading.Thread | None = None

    @property
    def alive(self) -> bool:
        return self._process is not None

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def launch(self) -> None:
        """Start the process, without waiting until the member is ready."""
        assert self._process is None
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
        arguments = str(self.script), json.dumps(self.settings)
        with self.log.open("ab") as log:
            if self.forked and not self.prefix:
                self._process = ForkedProcess(*arguments, stderr=log, env=environment)
            else:
                self._process = subprocess.Popen(
                    [*self.prefix, sys.executable, *arguments],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=log,
                    env=environment,
                )
        self.starts += 1
        self._started = Future()
        self._listener = threading.Thread(target=self._listen, args=(self._process, self.starts), daemon=True)
        self._listener.start()

    def wait_started(self) -> None:
        """Wait until the member serves. Raises the error that prevented its start."""
        self._started.result(MAX_WAIT)

    def start(self) -> None:
        self.launch()
        self.wait_started()

    def ask(self, do: str, **arguments: Any) -> Future[Any]:
        future: Future[Any] = Future()
        with self._lock:
            process = self._process
            # A dying process may still accept a request after all its output has been read.
            if process is None or self._ended == self.starts:
                raise MemberGone(self.name)
            assert process.stdin is not None
            number = next(self._numbers)
            self._calls[number] = future
            try:
                process.stdin.write(json.dumps({"call": number, "do": do, "arguments": arguments}).encode() + b"\n")
                process.stdin.flush()
            except (OSError, ValueError) as error:
                self._calls.pop(number, None)
                raise MemberGone(self.name) from error
        return future

    def call(self, do: str, **arguments: Any) -> Any:
        """Send a request and return its result. Raises the member's exception, or MemberGone."""
        try:
            return self.ask(do, **arguments).result(MAX_WAIT)
        except TimeoutError as error:
            # coord's own timeouts are caught here too.
            if isinstance(error, coord.CoordError):
                raise
            raise AssertionError(
                f"member {self.name} did not answer {do} within {MAX_WAIT} s:\n{self.tail()}"
            ) from error

    def tail(self) -> str:
        return self.log.read_text(errors="replace")[-4000:]

    def kill(self, signal_number: int = signal.SIGKILL) -> None:
        """Send a signal, wait for the process to exit, and read its remaining output."""
        # Clear `_process` first, so that other threads stop sending requests to the dying process.
        process, self._process = self._process, None
        assert process is not None
        process.send_signal(signal_number)
        self._collect(process)

    def orphan(self) -> int:
        """Close the process's stdin, as the exit of this process would, and return its exit code."""
        process, self._process = self._process, None
        assert process is not None
        self._collect(process)
        return process.wait()

    def pause(self) -> None:
        if isinstance(self._process, ForkedProcess):
            self._process.pause()
        else:
            pause(self.pid)

    def resume(self) -> None:
        os.kill(self.pid, signal.SIGCONT)

    def copy_data(self, to: Path) -> None:
        """Copy the data directory, without the sockets that a killed process left behind."""
        shutil.copytree(self.data_dir, to, symlinks=True, ignore=shutil.ignore_patterns("*.sock"))

    def close(self) -> None:
        """Kill the process if it is running, even if it is paused."""
        if self._process is not None:
            self.kill()

    def _collect(self, process: Process) -> None:
        assert process.stdin is not None
        # Flushing fails if the process has exited.
        with self._lock, contextlib.suppress(OSError):
            process.stdin.close()
        process.wait(MAX_WAIT)
        assert self._listener is not None
        self._listener.join(MAX_WAIT)

    def _listen(self, process: Process, number: int) -> None:
        assert process.stdout is not None
        with process.stdout as lines:
            for line in lines:
                # The last line of a killed process may be cut short.
                if line.endswith(b"\n"):
                    self._dispatch(json.loads(line), number)
        if not self._started.done():
            self._started.set_exception(MemberGone(f"{self.name} died at start:\n{self.tail()}"))
        with self._lock:
            self._ended = number
            calls, self._calls = self._calls, {}
        for future in calls.values():
            future.set_exception(MemberGone(self.name))

    def _dispatch(self, response: dict[str, Any], number: int) -> None:
        if "seen" in response:
            self.on_seen(self.name, number, *response["seen"])
        elif "started" in response:
            self._started.set_result(response["started"])
        elif "call" not in response:
            self._started.set_exception(_error(response))
        else:
            future = self._calls.pop(response["call"])
            if "error" in response:
                future.set_exception(_error(response))
            else:
                future.set_result(response["result"])


def _error(response: dict[str, Any]) -> Exception:
    if not response["error"]:
        return AssertionError(f"raised in the member: {response['text']}")
    error = getattr(coord, response["error"])(response["text"])
    assert isinstance(error, Exception)
    return error


class Group:
    """Members a, b and c (or others), each in its own process with its own directory."""

    def __init__(
        self,
        directory: Path,
        names: str = "abc",
        *,
        addresses: Iterator[str] | None = None,
        forked: bool = False,
        **options: Any,
    ) -> None:
        """addresses: a shared source of addresses, for creating several groups before the first has started.
        forked: see `MemberProcess.forked`. options: fields of `coord.Options`."""
        self.peers = dict(zip(names, addresses or free_addresses(), strict=False))
        self.members = {name: MemberProcess(name, self.peers, directory, options) for name in names}
        for member in self.members.values():
            member.forked = forked

    def __enter__(self) -> Group:
        self.start(*self.members)
        return self

    def __exit__(self, *error: object) -> None:
        for member in self.members.values():
            member.close()

    def __getitem__(self, name: str) -> MemberProcess:
        return self.members[name]

    def start(self, *names: str) -> None:
        """Start these members concurrently, and wait until all are ready."""
        for name in names:
            self.members[name].launch()
        for name in names:
            self.members[name].wait_started()

    @property
    def alive(self) -> list[MemberProcess]:
        return [member for member in self.members.values() if member.alive]

    def leader(self, *, of: MemberProcess | None = None) -> MemberProcess:
        """Wait for a leader that is known to itself and to a live member (to `of`, if given), and return it."""
        deadline = time.monotonic() + MAX_WAIT
        while time.monotonic() < deadline:
            for asked in [of] if of is not None else self.alive:
                name = asked.call("status")["leader"]
                if name is not None and self.members[name].alive:
                    leader = self.members[name]
                    if leader.call("status")["role"] == "leader":
                        return leader
            time.sleep(0.02)
        raise AssertionError("no leader:\n" + "\n".join(member.tail() for member in self.members.values()))

    def followers(self) -> list[MemberProcess]:
        leader = self.leader()
        return [member for member in self.alive if member is not leader]

    def settled(self) -> list[dict[str, Any]]:
        """Wait until all live members have the same applied index, and return their statuses."""
        deadline = time.monotonic() + MAX_WAIT
        while True:
            found = [member.call("status") for member in self.alive]
            if len({status["applied_index"] for status in found}) == 1:
                return found
            assert time.monotonic() < deadline, f"the members did not reach the same index: {found}"
            time.sleep(0.05)
