"""Helpers that run `coord` commands, in this process or in subprocesses."""

import contextlib
import io
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import weakref
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from pathlib import Path
from typing import Any
from unittest import mock

import coord
from coord.cli.commands import build_parser
from coord.cli.connection.selection import OUTDATED
from coord.cli.main import main
from support.fork_server import WITH_COMMANDS
from support.pages import without_load_warnings
from support.programs import Program
from support.waiting import MAX_WAIT, until

#: Short election timeouts, for tests that wait for one. On a busy machine, leadership may then move at any time.
QUICK = "heartbeat=0.05 election_timeout=[0.5,1.0]"
#: Leadership moves only if the leader is stopped or asked to transfer it. Neither waits for a timeout.
STEADY = "heartbeat=0.3 election_timeout=[5.0,8.0] session_ttl=20.0 disk_stall_timeout=300.0"
_SETTINGS = [name for name in os.environ if name.startswith("COORD_") and name != "COORD_SINGLE_MACHINE"]


def environment(**more: str) -> dict[str, str]:
    """Return the environment without the user's `COORD_` settings, in which Python imports the package under test."""
    plain = {name: value for name, value in os.environ.items() if name not in _SETTINGS}
    return {**plain, "PYTHONPATH": str(Path(coord.__file__).parent.parent), **more}


#: Commands that take over their process, so they cannot run in this one.
NEED_A_PROCESS = ("node", "demo")
#: Building the parser takes longer than most commands.
_cached_parser = cache(build_parser)


def run(*arguments: str, stdin: str = "", **more: str) -> subprocess.CompletedProcess[str]:
    """Run a command in this process if possible, which is much cheaper than a subprocess."""
    if arguments[:1] and arguments[0] in NEED_A_PROCESS and "--help" not in arguments:
        return run_forked(*arguments, **more)
    out, err = (io.TextIOWrapper(io.BytesIO(), encoding="utf-8", newline="") for _ in range(2))
    with (
        mock.patch.dict(os.environ, environment(**more), clear=True),
        mock.patch("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin.encode()), encoding="utf-8")),
        mock.patch("coord.cli.commands.build_parser", _cached_parser),
        contextlib.redirect_stdout(out),
        contextlib.redirect_stderr(err),
    ):
        try:
            code = main(arguments)
        except SystemExit as end:
            code = end.code if isinstance(end.code, int) else 1
    texts = []
    for stream in (out, err):
        stream.flush()
        stream.seek(0)
        texts.append(stream.read())
    return subprocess.CompletedProcess(arguments, code, *texts)


def run_process(*arguments: str, stdin: str = "", **more: str) -> subprocess.CompletedProcess[str]:
    """Run a command in a new interpreter."""
    return subprocess.run(
        [sys.executable, "-m", "coord.cli", *arguments],
        input=stdin,
        capture_output=True,
        text=True,
        env=environment(**more),
        cwd="/",
        timeout=MAX_WAIT,
        check=False,
    )


def run_forked(*arguments: str, **more: str) -> subprocess.CompletedProcess[str]:
    """Run a command as a `Process`, which is usually much cheaper than `run_process`."""
    process = Process(*arguments, **more)
    try:
        code = process.wait()
    finally:
        process.end(signal.SIGKILL)
    return subprocess.CompletedProcess(arguments, code, "".join(f"{line}\n" for line in process.lines), process.errors)


def output(*arguments: str, stdin: str = "", **more: str) -> str:
    """Run a command that must succeed, and return its stdout."""
    done = run(*arguments, stdin=stdin, **more)
    assert done.returncode == 0, done.stderr
    assert _errors_of(done) == ""
    return done.stdout


def _errors_of(done):
    """Return stderr without the warning about old data, which depends on how long a test's outage has lasted."""
    return done.stderr.removeprefix(f"coord: {OUTDATED}\n")


def parsed(*arguments: str) -> Any:
    """Run a command that must succeed, and return its JSON output."""
    return json.loads(output(*arguments, "-o", "json"))


def error_line(code: int, *arguments: str, stdin: str = "", **more: str) -> str:
    """Run a command that must exit with `code`, and return its single line of stderr."""
    done = run(*arguments, stdin=stdin, **more)
    assert done.returncode == code, (done.returncode, done.stdout, done.stderr)
    errors = _errors_of(done)
    assert len(errors.splitlines()) == 1, errors
    assert errors.startswith("coord: ")
    return errors.rstrip("\n")


def normalized(text: str) -> str:
    """Replace numbers, hashes and column widths, which differ between runs."""
    return re.sub(" +", " ", re.sub(r"\b[0-9a-f]{16,}\b|\d+(\.\d+)?", "#", text))


def in_parallel(*calls: Callable[[], object]) -> None:
    """Run the calls in threads, and wait for all of them."""
    with ThreadPoolExecutor(len(calls)) as pool:
        for done in [pool.submit(call) for call in calls]:
            done.result()


class Process:
    """A `coord` command that runs as a `Program` without input.

    It is forked from a preloaded server, unless it needs variables that may affect the startup of the interpreter.
    """

    def __init__(self, *arguments: str, cwd: str = "/", **more: str) -> None:
        # Tests read the output after the command has exited, so the files last as long as this object.
        directory = Path(tempfile.mkdtemp(prefix="coord-output-"))
        weakref.finalize(self, shutil.rmtree, directory, ignore_errors=True)
        forked = all(name.startswith("COORD_") for name in more) and WITH_COMMANDS
        # In a new session, the kernel would discard SIGTSTP, with which a test tries to suspend a forked command.
        options = {"forked": forked, "new_session": not forked, "cwd": cwd}
        self._program = Program(directory, ["-m", "coord.cli", *arguments], environment(**more), **options)
        self._program.close_input()
        self.process = self._program.process

    @property
    def lines(self) -> list[str]:
        """The lines of its stdout. A last line without a newline counts only after the process has exited."""
        is_running = self._program.is_running
        *lines, rest = self._program.output.split("\n")
        return [*lines, rest] if rest and not is_running else lines

    @property
    def errors(self) -> str:
        """Its stderr, without warnings about an overloaded machine. Complete once the process has exited."""
        return without_load_warnings(self._program.errors)

    def wait_for(self, text: str) -> str:
        """Wait for the first line that contains `text`, and return it."""
        self.wait_until(lambda lines: any(text in line for line in lines), f"no line with {text!r}")
        return next(line for line in self.lines if text in line)

    def wait_until(self, holds: Callable[[list[str]], bool], otherwise: str = "not what was waited for") -> None:
        """Wait until `holds(lines)` is true."""
        with contextlib.suppress(AssertionError):  # the message below includes the output
            until(lambda: not self._program.is_running or holds(self.lines))
        assert holds(self.lines), f"{otherwise}: {self._program}"

    def end(self, number: int = signal.SIGTERM) -> int:
        """Send a signal, to this process alone, and return the exit code. Idempotent."""
        self.process.send_signal(number)
        return self.wait()

    def wait(self) -> int:
        return self.process.wait(MAX_WAIT)


#: The fixtures `start_node` and `start_shared_node`.
StartNode = Callable[..., Process]
NAMES = ("a", "b", "c")


class Trio:
    """Three nodes of one group, each with its own directory. A test can stop and restart them by name."""

    def __init__(self, workdir: Path, start_node: StartNode, options: str = STEADY, *, data: str = "data") -> None:
        self.workdir = workdir
        self.nodes: dict[str, Process] = {}
        self.peers = ",".join(f"{name}=ipc://{workdir}/{name}.sock" for name in NAMES)
        self._start_node, self._options, self._data = start_node, options, data

    def start(self, *names: str, directory: str = "") -> None:
        """Start nodes. `directory` overrides the data directory."""

        def start(name: str) -> None:
            self.nodes[name] = self._start_node(
                *("--name", name, "--bind", f"ipc://{self.workdir}/{name}.sock", "--group", "trio"),
                COORD_PEERS=self.peers,
                COORD_DATA_DIR=directory or self.path(name),
                COORD_OPTIONS=self._options,
            )

        if names:
            in_parallel(*(partial(start, name) for name in names))

    def runs(self, name: str) -> bool:
        return name in self.nodes and self.nodes[name].process.poll() is None

    def path(self, name: str) -> str:
        return str(self.workdir / f"{name}-{self._data}")

    def at(self, *names: str) -> tuple[str, ...]:
        """Return the arguments that select these nodes."""
        return tuple(argument for name in names for argument in ("-d", self.path(name)))

    def status(self, name: str) -> dict[str, Any]:
        status: dict[str, Any] = parsed("status", *self.at(name))
        return status

    def leader(self, *asked: str) -> str:
        """Wait until the nodes agree on a leader, and return its name."""
        names = asked or NAMES
        found: set[str] = set()

        def agreed() -> bool:
            found.clear()
            found.update(self.status(name)["leader"] for name in names)
            return len(found) == 1 and found <= set(names)

        until(agreed, "a leader")
        return found.pop()

    def without(self, name: str) -> list[str]:
        return [other for other in NAMES if other != name]
