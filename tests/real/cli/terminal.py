"""Runs a command on a pseudo-terminal, and emulates its screen."""

import codecs
import os
import pty
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence

from support.command_line import environment
from support.waiting import MAX_WAIT

COORD = (sys.executable, "-m", "coord.cli")
CTRL_C = "\x03"
COLOUR = re.compile(r"\x1b\[[0-9;]*m")
_PARTS = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|[\r\n]|[^\x1b\r\n]+")


class Terminal:
    """A command on a pseudo-terminal. A test can read its screen and press keys, including Ctrl-C."""

    def __init__(self, *arguments: str, program: Sequence[str] = COORD, **more: str) -> None:
        self._master, slave = pty.openpty()
        self.process = subprocess.Popen(
            [*program, *arguments],
            stdin=slave,
            stdout=slave,
            stderr=slave,
            env=environment(**{"TERM": "xterm", "COLUMNS": "200", "LINES": "40", **more}),
            cwd="/",
            preexec_fn=_take_terminal,
        )
        os.close(slave)
        self.shown = ""
        self._changed = threading.Condition()
        self._ended = False
        self._thread = threading.Thread(target=self._read)
        self._thread.start()

    def wait_for(self, holds: Callable[[list[str]], object]) -> list[str]:
        """Wait until `holds` accepts the lines on the screen, and return them."""
        lines: list[str] = []

        def look(shown: str) -> object:
            lines[:] = self.screen()
            return holds(lines)

        self.wait_until(look)
        return lines

    def wait_until(self, holds: Callable[[str], object]) -> None:
        """Wait until `holds` accepts the raw output."""
        with self._changed:
            self._changed.wait_for(lambda: self._ended or holds(self.shown), MAX_WAIT)
            assert holds(self.shown), self.shown

    def screen(self) -> list[str]:
        """Return the lines on the screen, without colours. Only the escape sequences that coord uses are supported."""
        lines, row, column = [""], 0, 0
        for part in _PARTS.findall(COLOUR.sub("", self.shown)):
            if part == "\n":
                row += 1
                lines += [""] * (row + 1 - len(lines))
            elif part == "\r":
                column = 0
            elif part == "\x1b[J":
                lines[row:] = [lines[row][:column]]
            elif part.startswith("\x1b[") and part.endswith("F"):
                row, column = row - int(part[2:-1]), 0
                assert row >= 0, "the cursor moved above the command's first line"
            elif part.startswith("\x1b["):
                assert part in ("\x1b[?25l", "\x1b[?25h"), repr(part)
            else:
                lines[row] = lines[row][:column].ljust(column) + part + lines[row][column + len(part) :]
                column += len(part)
        return lines

    def press(self, keys: str) -> None:
        os.write(self._master, keys.encode())

    def wait(self) -> int:
        """Wait for the command to exit, and return its exit code."""
        code = self.process.wait(MAX_WAIT)
        self._thread.join()
        os.close(self._master)
        return code

    def end(self) -> None:
        """Kill the command. Idempotent."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGKILL)
            self.wait()

    def _read(self) -> None:
        # The bytes of one character may arrive in two reads.
        decode = codecs.getincrementaldecoder("utf-8")().decode
        while True:
            try:
                part = os.read(self._master, 65536)
            except OSError:
                part = b""  # all processes have closed the terminal
            with self._changed:
                self.shown += decode(part)
                self._ended = not part
                self._changed.notify_all()
            if not part:
                return


def _take_terminal() -> None:
    """Start a new session in the child. Opening the terminal makes it the controlling terminal."""
    os.setsid()
    os.close(os.open(os.ttyname(0), os.O_RDWR))


#: The fixture `terminal`.
StartTerminal = Callable[..., Terminal]
