"""Starts and stops the three member processes of `coord demo`, sends them commands, and collects their reports."""

from __future__ import annotations

import json
import os
import queue
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

from coord._backends.control.errors import CommandError
from coord._platform.clock import clock
from coord._platform.signals import WITHOUT_TERMINAL
from coord.cli.demo.member import key_of, log_path

#: Seconds to wait for a member to exit before killing it.
_END_SECONDS = 5.0
#: Write times kept for each worker: enough to measure the pause after the kill.
_TIMES_KEPT = 1000


class DemoProcess:
    """A member's process and its latest status. `serial` is a serial number that is unique to each process started."""

    def __init__(self, name: str, directory: str, peers: dict[str, str], first_number: int, serial: int) -> None:
        self.name = name
        self.serial = serial
        self.status: dict[str, Any] | None = None
        self._log_path = log_path(directory)
        with open(self._log_path, "ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "coord.cli.demo.member", name, directory, json.dumps(peers), str(first_number)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                env=_environment(),
                # Only the parent should receive Ctrl-C. It then stops the members.
                **WITHOUT_TERMINAL,
            )

    def listen(self, reports: queue.SimpleQueue[tuple[DemoProcess, dict[str, Any]]]) -> None:
        """Put each report from the process into the queue `reports`, until the process exits."""
        assert self.process.stdout is not None
        for line in self.process.stdout:
            try:
                reports.put((self, json.loads(line)))
            except ValueError:
                # The last line of a killed process may be cut short.
                break
        reports.put((self, {"kind": "ended"}))

    def send(self, text: str) -> None:
        """Send a command to the process. Does nothing if the process has exited."""
        assert self.process.stdin is not None
        try:
            self.process.stdin.write(text + "\n")
            self.process.stdin.flush()
        except OSError:
            return  # the process has exited, which `listen` reports

    def kill(self) -> None:
        """Send SIGKILL, so that the process cannot send or write anything more."""
        self.process.kill()
        self.process.wait()

    def last_error_line(self) -> str:
        """Return the last line of the process's stderr."""
        try:
            with open(self._log_path, encoding="utf-8", errors="replace") as log:
                lines = log.read().splitlines()
        except OSError:
            return ""
        return lines[-1] if lines else ""


class DemoGroup:
    """Manages the demo's member processes, and tracks which of their writes were acknowledged."""

    def __init__(self, directory: str, names: tuple[str, ...]) -> None:
        self._directory = directory
        self.peers = {name: f"ipc://{directory}/{name}.sock" for name in names}
        self.members: dict[str, DemoProcess] = {}
        #: For each worker and key, the sequence number of the last write that is known to be acknowledged.
        self.written: dict[str, dict[str, int]] = {name: {} for name in names}
        #: For each worker, the times at which its latest writes were acknowledged, oldest first.
        self.times: dict[str, list[float]] = {name: [] for name in names}
        self.counts = dict.fromkeys(names, 0)
        self.unknown = 0
        #: The state that each member reported: its "values", with the corresponding "applied" index and "hash".
        self.states: dict[str, dict[str, Any]] = {}
        #: Members whose worker has stopped writing.
        self.paused: set[str] = set()
        self._reports: queue.SimpleQueue[tuple[DemoProcess, dict[str, Any]]] = queue.SimpleQueue()
        self._started = 0
        self._expected_ends: set[int] = set()

    def start(self, name: str) -> None:
        """Start the process for member `name`. Its write sequence numbers start above those of all earlier
        processes."""
        self._started += 1
        first_number = 1_000_000 * self._started
        member = DemoProcess(name, os.path.join(self._directory, name), self.peers, first_number, self._started)
        self.members[name] = member
        threading.Thread(target=member.listen, args=(self._reports,), name=f"demo-{name}", daemon=True).start()

    def kill(self, name: str) -> None:
        member = self.members.pop(name)
        self._expected_ends.add(member.serial)
        member.kill()

    def send(self, text: str) -> None:
        """Send a command to all members."""
        for member in self.members.values():
            member.send(text)

    def process_reports(self, seconds: float) -> None:
        """Process the members' reports for this many seconds."""
        deadline = clock() + seconds
        while (left := deadline - clock()) > 0:
            try:
                self._on_report(*self._reports.get(timeout=left))
            except queue.Empty:
                return

    def status(self, name: str) -> dict[str, Any] | None:
        """Return the latest status of `name`, or None if it is down or has not reported yet."""
        member = self.members.get(name)
        return None if member is None else member.status

    def leader(self) -> str | None:
        """Return the leader that a majority reports for the highest term, or None if there is no such leader."""
        statuses = [status for name in self.members if (status := self.status(name)) is not None]
        newest = max((status["term"] for status in statuses), default=0)
        followed = [status["leader"] for status in statuses if status["term"] == newest]
        for name in self.members:
            if 2 * followed.count(name) > len(self.peers):
                return name
        return None

    def end(self) -> None:
        """Stop every member process and wait for it to exit. Idempotent."""
        for member in self.members.values():
            self._expected_ends.add(member.serial)
            member.send("stop")
        deadline = clock() + _END_SECONDS
        for member in self.members.values():
            try:
                member.process.wait(max(0.0, deadline - clock()))
            except subprocess.TimeoutExpired:
                member.kill()
        self.members = {}

    def _on_report(self, member: DemoProcess, message: dict[str, Any]) -> None:
        kind = message["kind"]
        if kind == "written":
            self._on_write(member.name, message)
        elif kind == "status":
            member.status = message
        elif kind == "state":
            self.states[member.name] = message
        elif kind == "paused":
            self.paused.add(member.name)
        elif kind == "unknown":
            self.unknown += 1
        elif kind == "ended" and member.serial not in self._expected_ends:
            raise CommandError(
                f"Member {member.name} exited unexpectedly: {member.last_error_line() or 'no error output'}"
            )

    def _on_write(self, name: str, message: dict[str, Any]) -> None:
        self.written[name][key_of(name, message["number"])] = message["number"]
        self.counts[name] += 1
        times = self.times[name]
        times.append(message["at"])
        del times[:-_TIMES_KEPT]


def _environment() -> dict[str, str]:
    """Return an environment in which the members import the same `coord` package as this process."""
    root = str(Path(os.path.abspath(__file__)).parents[3])
    path = os.environ.get("PYTHONPATH")
    return {**os.environ, "PYTHONPATH": f"{root}{os.pathsep}{path}" if path else root, "PYTHONUNBUFFERED": "1"}
