"""Starts, kills and stops the worker processes of `coord demo`, sends them commands, and reads their journals."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from coord._backends.control.errors import CommandError
from coord._platform.clock import clock
from coord._platform.signals import WITHOUT_TERMINAL
from coord._settings import variables
from coord.cli.demo.journal import Entry, Reader

NAMES = ("a", "b", "c")
#: Seconds to wait for the workers to exit before killing them.
_END_SECONDS = 5.0


class Workers:
    """The demo's processes, whose files are all in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self._journals: list[Reader] = []

    def start(self, name: str) -> None:
        # A restarted worker gets a new journal, because a kill may have left half a line in the old one.
        journal = self._directory / f"{name}-{len(self._journals) + 1}.journal"
        journal.touch()
        self._journals.append(Reader(journal))
        with self._log(name).open("wb") as log:
            self._running[name] = subprocess.Popen(
                [sys.executable, "-m", "coord.cli.demo.worker", name, str(journal), *NAMES],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=log,
                # `-m` imports from the current directory, which may be a clone that differs from the installed package.
                cwd=self._directory,
                env=worker_environment(self._directory),
                # Only the parent should receive Ctrl-C. It then stops the workers.
                **WITHOUT_TERMINAL,
            )

    def kill(self, name: str) -> None:
        """Send SIGKILL, so that the worker can neither release its lock nor resign."""
        with self._running.pop(name) as process:
            process.kill()

    def send(self, command: str, *names: str) -> None:
        for name in names:
            stdin = self._running[name].stdin
            assert stdin is not None
            with suppress(OSError):  # the process has exited, which `new_entries` reports
                stdin.write(f"{command}\n".encode())

    def new_entries(self) -> list[Entry]:
        """Return the journal entries since the last call. Raises CommandError if a worker has failed or exited."""
        entries = [entry for journal in self._journals for entry in journal.read()]
        for entry in entries:
            if entry.kind == "failed":
                raise CommandError(f"Worker {entry.worker} failed: {entry.text}")
        for name, process in self._running.items():
            if process.poll() is not None:
                lines = self._log(name).read_text(encoding="utf-8", errors="replace").splitlines()
                raise CommandError(f"Worker {name} exited unexpectedly: {lines[-1] if lines else 'no error output'}")
        return entries

    def all_entries(self) -> list[Entry]:
        """Read every journal from its start, including that of a killed process."""
        return [entry for journal in self._journals for entry in Reader(journal.path).read()]

    def end(self) -> None:
        """Stop every worker and wait for it to exit."""
        for process in self._running.values():
            assert process.stdin is not None
            process.stdin.close()
        deadline = clock() + _END_SECONDS
        for name, process in list(self._running.items()):
            with suppress(subprocess.TimeoutExpired):
                process.wait(max(0.0, deadline - clock()))
            self.kill(name)

    def _log(self, name: str) -> Path:
        return self._directory / f"{name}.stderr"


def worker_environment(directory: Path) -> dict[str, str]:
    """Return an environment in which a worker imports this `coord` package, and cannot reach a real deployment."""
    # prometheus_client also accepts its variable in lower case.
    ignored = (variables.PREFIX, "PROMETHEUS_MULTIPROC_DIR")
    environment = {name: value for name, value in os.environ.items() if not name.upper().startswith(ignored)}
    root = str(Path(os.path.abspath(__file__)).parents[3])
    # A worker runs in another directory, so relative entries would no longer lead to coord's dependencies.
    entries = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    environment["PYTHONPATH"] = os.pathsep.join([root, *map(os.path.abspath, entries)])
    # On macOS and Windows, a killed worker would otherwise leave a lock file outside the demo's directory.
    environment["TMPDIR"] = str(directory)
    return environment
