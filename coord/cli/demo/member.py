"""One member process of `coord demo`: a node, and a worker that writes at a steady rate.

It reports to its parent in JSON lines on stdout, and reads commands from stdin. End of file on stdin means that the
parent has exited, so the member exits too.
"""

from __future__ import annotations

import json
import os
import shutil
import sys
import threading
from typing import Any

from coord._backends.control.errors import FAILED, OK
from coord._platform.clock import clock
from coord._platform.mutexes import new_lock
from coord.cli.output import complain
from coord.errors import CoordError, OutcomeUnknown
from coord.node import Node

#: Seconds between a worker's writes, and between status reports.
PACE_SECONDS, REPORT_SECONDS = 0.02, 0.1
#: Number of keys per worker. The worker then overwrites them, so that the demo can run forever.
SLOTS = 1000
WRITE_TIMEOUT_SECONDS = 10.0


def key_of(name: str, number: int) -> str:
    """Return the config key for the given worker and write sequence number."""
    return f"demo/{name}/{number % SLOTS:04d}"


def log_path(directory: str) -> str:
    """Return the path of the stderr log for the member with this data directory."""
    return f"{directory}.stderr"


class DemoMember:
    def __init__(self, name: str, directory: str, peers: dict[str, str], first_number: int) -> None:
        self._node = Node(name, bind=peers[name], peers=peers, data_dir=directory, group="demo", registry=None)
        self._directory = directory
        self._number = first_number
        self._stdout_lock = new_lock()
        #: `_working` is set while the worker should write, and `_ending` on shutdown.
        self._working = threading.Event()
        self._ending = threading.Event()
        #: Held during each write.
        self._write_lock = new_lock()

    def run(self) -> int:
        with self._node:
            threads = [threading.Thread(target=self._work), threading.Thread(target=self._report)]
            for thread in threads:
                thread.start()
            try:
                stop_requested = self._run_commands()
            finally:
                self._ending.set()
                self._working.set()
        for thread in threads:
            thread.join()
        if not stop_requested:
            self._clean_up()
        return OK

    def _run_commands(self) -> bool:
        """Run the parent's commands until "stop". Returns False if the parent exited without sending "stop"."""
        for line in sys.stdin:
            command = line.strip()
            if command == "work":
                self._working.set()
            elif command == "pause":
                self._working.clear()
                with self._write_lock:
                    self._send(kind="paused")
            elif command == "report":
                status = self._node.status()
                values = dict(self._node.config.items("demo/"))
                self._send(kind="state", applied=status.applied_index, hash=status.state_hash, values=values)
            elif command == "stop":
                return True
        return False

    def _work(self) -> None:
        while self._working.wait() and not self._ending.is_set():
            started_at = clock()
            with self._write_lock:
                # Check again under the lock, because a pause command waits only for the write that holds the lock.
                if self._working.is_set():
                    self._write()
            self._ending.wait(max(0.0, started_at + PACE_SECONDS - clock()))

    def _write(self) -> None:
        number = self._number
        self._number += 1
        try:
            self._node.config.put(key_of(self._node.name, number), number, timeout=WRITE_TIMEOUT_SECONDS)
            self._send(kind="written", number=number, at=clock())
        except CoordError as error:
            if not self._ending.is_set():
                self._send(kind="unknown" if isinstance(error, OutcomeUnknown) else "failed", text=str(error))

    def _report(self) -> None:
        while not self._ending.wait(REPORT_SECONDS):
            try:
                status = self._node.status()
            except CoordError as error:
                if not self._ending.is_set():
                    self._send(kind="failed", text=str(error))
                continue
            self._send(
                kind="status",
                role=status.role,
                term=status.term,
                leader=status.leader,
                commit=status.commit_index,
                applied=status.applied_index,
                hash=status.state_hash,
                keys=len(self._node.config),
            )

    def _send(self, **message: Any) -> None:
        """Send one JSON line to the parent. Lines from different threads are never interleaved."""
        try:
            with self._stdout_lock:
                sys.stdout.write(json.dumps(message) + "\n")
                sys.stdout.flush()
        except OSError:
            # The parent has exited. The main thread will read end of file on stdin and exit.
            self._ending.set()

    def _clean_up(self) -> None:
        """Remove this member's files, because the parent was killed and cannot remove them."""
        shutil.rmtree(self._directory, ignore_errors=True)
        try:
            os.unlink(log_path(self._directory))
            os.rmdir(os.path.dirname(self._directory))
        except OSError:
            return  # another member's directory still exists; the last member removes the parent directory


def main(arguments: list[str]) -> int:
    name, directory, peers, first_number = arguments
    try:
        return DemoMember(name, directory, json.loads(peers), int(first_number)).run()
    except CoordError as error:
        complain(error)
        return FAILED


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
