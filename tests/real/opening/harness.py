"""Machines with several real processes, each of which calls `coord.open`."""

import os
from pathlib import Path
from typing import Any

from support.member_processes import MemberProcess
from support.waiting import until

#: Small log segments, because a takeover reads the whole newest segment. Long timeouts, so that a busy machine ends no
#: session or call.
SMALL: dict[str, Any] = {"wal_segment_bytes": 64 << 10, "session_ttl": 300.0, "default_timeout": 50.0}


class HostProcess(MemberProcess):
    """One worker process. Without `peers` in its settings, it belongs to a single-member group."""

    def __init__(self, label: str, directory: Path, options: dict[str, Any], **settings: Any) -> None:
        super().__init__(label, {label: ""}, directory, options)
        self.settings = {"data_dir": str(directory / "data"), "options": options, **settings}
        self.script = Path(__file__).with_name("worker.py")
        self.forked = True


class ManyProcesses:
    """The processes of one machine, which share a directory. A context manager that kills them on exit."""

    process_class = HostProcess

    def __init__(self, directory: Path, options: dict[str, Any] | None = None, **settings: Any) -> None:
        """`settings` are keyword arguments for `coord.open`."""
        self.directory = directory
        self._options = options or {}
        self._settings = settings
        self._made = 0
        self.processes: list[HostProcess] = []
        directory.mkdir(exist_ok=True)

    def __enter__(self) -> ManyProcesses:
        return self

    def __exit__(self, *error: object) -> None:
        for process in self.processes:
            process.close()

    def launch(self, count: int = 1, **settings: Any) -> list[HostProcess]:
        """Start `count` more processes concurrently, without waiting for them."""
        made = []
        for _ in range(count):
            self._made += 1
            process = self.process_class(
                f"process-{self._made}", self.directory, self._options, **{**self._settings, **settings}
            )
            made.append(process)
            self.processes.append(process)
            process.launch()
        return made

    def start(self, count: int = 1, **settings: Any) -> list[HostProcess]:
        """Start `count` more processes, and wait until they have all started."""
        made = self.launch(count, **settings)
        for process in made:
            process.wait_started()
        return made

    @property
    def alive(self) -> list[HostProcess]:
        return [process for process in self.processes if process.alive]

    def running(self) -> list[HostProcess]:
        """Return the processes that run the member."""
        return [process for process in self.alive if process.call("runs")]

    def member(self) -> HostProcess:
        """Wait until exactly one process runs the member, and return it."""

        def only() -> HostProcess | None:
            running = self.running()
            # The processes were queried one after the other, so the member may have moved meanwhile.
            return running[0] if len(running) == 1 else None

        process: HostProcess = until(only, f"one process that runs the member\n{self.tails()}")
        return process

    def others(self) -> list[HostProcess]:
        member = self.member()
        return [process for process in self.alive if process is not member]

    def tails(self) -> str:
        return "\n".join(f"{process.name}:\n{process.tail()}" for process in self.processes)

    @property
    def data(self) -> Path:
        return self.directory / "data"

    def left_over(self) -> list[str]:
        """Return the attach sockets and their lock files that remain in the data directory."""
        return sorted(name for name in os.listdir(self.data) if "attach" in name)
