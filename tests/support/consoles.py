"""Runs a Python program as if in a terminal of its own, in which a test can press Ctrl-C. Works on every system."""

import os
import re
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

from coord._platform.signals import WITHOUT_TERMINAL
from support.checkout import ROOT, search_path
from support.waiting import LONG_WAIT, MAX_WAIT, until

#: Windows sends Ctrl-C only to the sender's own console, so a third process joins the program's console.
_PRESS_CTRL_C = """
import ctypes, sys
api = ctypes.WinDLL("kernel32")
api.FreeConsole()
assert api.AttachConsole(int(sys.argv[1])) and api.SetConsoleCtrlHandler(None, True)
assert api.GenerateConsoleCtrlEvent(0, 0)
"""


class Console:
    """A running program, with its stdout and stderr in `output`. The end of the `with` block ends the program."""

    def __init__(self, directory: Path, *arguments: str, **variables: str) -> None:
        self.output = ""
        defaults = {"PYTHONPATH": search_path(ROOT), "PYTHONIOENCODING": "cp1252", "COORD_SINGLE_MACHINE": "1"}
        self.process = subprocess.Popen(
            [sys.executable, *arguments],
            cwd=directory,
            env={**os.environ, **defaults, "PYTHONUNBUFFERED": "1", **variables},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            encoding="cp1252",  # as on a pipe on Windows
            errors="replace",
            **WITHOUT_TERMINAL,
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        with self.process.stdout as lines:
            for line in lines:
                self.output += line

    def expect(self, pattern: str) -> re.Match[str]:
        """Wait until the output matches."""
        until(lambda: re.search(pattern, self.output) or not self._reader.is_alive(), pattern, LONG_WAIT, 0.05)
        found = re.search(pattern, self.output)
        assert found, self.output
        return found

    def wait(self) -> int:
        """Wait for the program and its children to exit, and return the exit code."""
        self._reader.join(LONG_WAIT)
        assert not self._reader.is_alive(), self.output
        return self.process.wait(MAX_WAIT)

    def press_ctrl_c(self) -> None:
        if sys.platform == "win32":
            command = [sys.executable, "-c", _PRESS_CTRL_C, str(self.process.pid)]
            subprocess.run(command, input=b"", capture_output=True, timeout=MAX_WAIT, check=True)
        else:
            os.killpg(self.process.pid, signal.SIGINT)

    def __enter__(self) -> Console:
        return self

    def __exit__(self, *error: object) -> None:
        if self.process.poll() is None:
            with suppress(OSError, subprocess.SubprocessError):
                self.press_ctrl_c()  # unlike `kill`, this reaches a reloader's child
                self.process.wait(MAX_WAIT)
            self.process.kill()
            self.process.wait()
        self.process.stdin.close()
        self._reader.join(MAX_WAIT)
        print(ascii(self.process.args), self.output)  # pytest shows it if the test fails


def run(directory: Path, *arguments: str, code: int | None = 0, **variables: str) -> str:
    """Run a program to its end, and return its output. `code` is the expected exit code, or None for any."""
    with Console(directory, *arguments, **variables) as console:
        assert code in (console.wait(), None), console.output
    return console.output
