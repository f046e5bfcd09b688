"""Starts, controls and measures the child processes of a benchmark run, and allocates their ports.

Each child runs under a supervisor (`benchmarks.keeper`), so that no child outlives the benchmark driver.
"""

import contextlib
import json
import os
import random
import re
import select
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
_KEEPER = [sys.executable, "-S", "-E", str(Path(__file__).with_name("keeper.py"))]
#: Seconds to wait for a killed process to exit.
_GONE_SECONDS = 20.0
#: Seconds to wait for a response, unless the request sets its own timeout.
ANSWER_SECONDS = 120.0


class Failed(Exception):
    """A request to a system failed, or one of the system's processes exited."""


def _keep(arguments: Sequence[str], **streams: Any) -> tuple[subprocess.Popen[str], socket.socket]:
    ours, theirs = socket.socketpair()
    with theirs:
        keeper = subprocess.Popen(
            [*_KEEPER, str(theirs.fileno()), *arguments],
            pass_fds=(theirs.fileno(),),
            # Only the driver should receive Ctrl-C. It then stops its children in order.
            start_new_session=True,
            cwd=ROOT,
            text=True,
            **streams,
        )
    return keeper, ours


@contextlib.contextmanager
def temporary_directory() -> Iterator[Path]:
    """Create a directory under TMPDIR that is removed when the block ends, even if the driver is killed."""
    # Otherwise, a driver that is a container's main command could not create a group there.
    os.environ["COORD_SINGLE_MACHINE"] = "1"
    keeper, link = _keep(["--directory"], stdin=subprocess.DEVNULL)
    try:
        yield Path(link.recv(4096).decode())
    finally:
        link.close()
        keeper.wait()


def use_default_environment() -> None:
    """Let child processes cache their bytecode, and keep them out of a deployment that the environment describes."""
    for variable in list(os.environ):
        if variable == "PYTHONDONTWRITEBYTECODE" or variable.startswith("COORD_"):
            del os.environ[variable]


class Process:
    """A child process. Its output goes to `log`, except that with `answers`, stdin and stdout are pipes."""

    def __init__(self, command: Sequence[str], log: Path, *, answers: bool = False) -> None:
        self.log = log
        with log.open("a") as said:
            streams = (subprocess.PIPE, subprocess.PIPE) if answers else (subprocess.DEVNULL, said)
            self._keeper, self._link = _keep(command, stdin=streams[0], stdout=streams[1], stderr=said)
        found = self._link.recv(4)
        if not found:
            raise self.died("could not be started")
        self.pid = int.from_bytes(found, "little")

    def died(self, how: str = "has exited") -> Failed:
        """Return an error that includes the end of the log, because the log is deleted after the run."""
        said = self.log.read_text(errors="replace").splitlines()[-12:]
        return Failed("\n".join([f"Process {self.log.stem!r} {how}. Its last output was:", *said]))

    def check(self) -> None:
        """Raise Failed if the process has exited."""
        if self._keeper.poll() is not None:
            raise self.died()

    def signal(self, number: int) -> None:
        self._link.sendall(bytes([number]))

    def wait(self) -> None:
        """Wait for the process to exit by itself."""
        self._keeper.wait(ANSWER_SECONDS)

    def stop(self) -> None:
        """Kill the process with SIGKILL, and wait for it to exit."""
        self._link.close()
        self._keeper.wait(_GONE_SECONDS)

    def processor(self) -> float | None:
        """Return the CPU time used so far in seconds, or None on systems other than Linux."""
        return processor_of(self.pid)

    def memory(self) -> int | None:
        """Return the resident memory in bytes, or None if the system has no /proc."""
        try:
            return int(Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
        except OSError:
            return None


def processor_of(pid: int) -> float | None:
    """Return a process's CPU time in seconds, or None if it is unavailable.

    Uses the clock from clock_getcpuclockid(3), because the 10 ms resolution of /proc is too coarse for idle processes.
    """
    try:
        return time.clock_gettime(~pid << 3 | 2) if sys.platform == "linux" else None
    except OSError:
        return None


def usage_of(pid: int) -> tuple[float, int]:
    """Return a process's CPU time in seconds, and how often its threads have gone to sleep. Linux only."""
    status = "".join(path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/status"))
    return processor_of(pid) or 0.0, sum(map(int, re.findall(r"\nvoluntary_ctxt_switches:\s*(\d+)", status)))


class JsonProcess(Process):
    """A process that answers requests in lines of JSON."""

    def __init__(self, command: Sequence[str], log: Path) -> None:
        super().__init__(command, log, answers=True)

    def ask(self, do: str, within: float = ANSWER_SECONDS, **order: Any) -> Any:
        """Send a request, wait up to `within` seconds, and return the result.

        Raises NotImplementedError if the system does not support the request, and Failed if the request fails.
        """
        self.check()
        assert self._keeper.stdin is not None and self._keeper.stdout is not None
        try:
            self._keeper.stdin.write(json.dumps({"do": do, **order}) + "\n")
            self._keeper.stdin.flush()
        except BrokenPipeError:
            raise self.died() from None
        # The previous response was read completely, so any readable data belongs to this response.
        if not select.select([self._keeper.stdout], [], [], within)[0]:
            # Stop the process, because a late response would be mistaken for the response to the next request.
            self.stop()
            raise self.died(f"did not respond within {within:g} s")
        line = self._keeper.stdout.readline()
        if not line:
            raise self.died()
        answer = json.loads(line)
        if answer["outcome"] == "unable":
            raise NotImplementedError(do)
        if answer["outcome"] == "failed":
            raise Failed(answer["result"])
        return answer["result"]

    def stop(self) -> None:
        super().stop()
        for pipe in (self._keeper.stdin, self._keeper.stdout):
            assert pipe is not None
            with contextlib.suppress(BrokenPipeError):
                pipe.close()


class LoadProcess(JsonProcess):
    """A process that runs `benchmarks.load` to generate load on a system."""

    def __init__(self, system: str, settings: dict[str, Any], log: Path) -> None:
        super().__init__([sys.executable, "-m", "benchmarks.load", system, json.dumps(settings)], log)


class Ports:
    """Allocates unused loopback ports below the ephemeral range. An instance never returns the same port twice."""

    def __init__(self) -> None:
        self._given: set[int] = set()

    def take(self) -> int:
        while True:
            port = random.randrange(15_000, 30_000)
            with socket.socket() as probe:
                if port not in self._given and probe.connect_ex(("127.0.0.1", port)):
                    self._given.add(port)
                    return port
