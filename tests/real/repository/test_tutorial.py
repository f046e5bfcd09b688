"""Follow the tutorial as written: save its files, type its commands into one shell, and kill its workers.

Two things differ from a reader's setup: coord is already installed, and the ports are free ones.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from support.pages import blocks, read, shell_variables
from support.ports import free_addresses
from support.waiting import until

PAGE = read("tutorial")
WRITTEN = ("tcp://127.0.0.1:7400", "tcp://127.0.0.1:7401", "tcp://127.0.0.1:7402")
DONE = "the block is done"


class Reader:
    """A shell into which the test types the tutorial's commands."""

    def __init__(self, home: Path) -> None:
        self.workdir = home / "coord-tutorial"
        (home / ".venv" / "bin").mkdir(parents=True)
        (home / ".venv" / "bin" / "activate").touch()
        self._shell = subprocess.Popen(
            ["bash"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            cwd=home,
            # Unbuffered, print() writes word by word, and the test could read half a line.
            env={**shell_variables(home), "HOME": str(home), "PYTHONUNBUFFERED": ""},
            start_new_session=True,
        )

    def types(self, block: str) -> str:
        """What the shell says to it."""
        assert self._shell.stdin is not None and self._shell.stdout is not None
        self._shell.stdin.write(f"{block}\necho {DONE}\n")
        self._shell.stdin.flush()
        said: list[str] = []
        for line in self._shell.stdout:
            if line.strip() == DONE:
                return "".join(said)
            print(line, end="")  # pytest shows this after a failure
            said.append(line)
        raise AssertionError(f"the shell has ended: {said}")

    def sees(self, name: str, lines: int) -> list[list[str]]:
        """The words of each line of a file, once there are as many lines."""

        def look() -> list[list[str]]:
            path = self.workdir / name
            return [line.split() for line in path.read_text().splitlines()] if path.exists() else []

        until(lambda: len(look()) >= lines, f"{lines} lines in {name}")
        return look()

    def leaves(self) -> None:
        os.killpg(self._shell.pid, signal.SIGKILL)
        self._shell.communicate()


@pytest.fixture
def reader() -> Iterator[Reader]:
    # Not tmp_path: a data directory with a long path has its sockets elsewhere.
    with tempfile.TemporaryDirectory(prefix="coord-") as home:
        somebody = Reader(Path(home))
        try:
            yield somebody
        finally:
            somebody.leaves()


def check_each_sent_once(reports: list[list[str]]) -> None:
    """Every number is a new one. The one that was killed may leave a number out, and its report to be sent again."""
    numbers, keys = [int(line[4]) for line in reports], [line[-1] for line in reports]
    assert numbers == sorted(set(numbers)) and numbers[0] == 1, reports
    assert len(keys) - len(set(keys)) <= 1, reports


def test_the_tutorial_works_as_written(reader: Reader) -> None:
    page = PAGE
    for written, free in zip(WRITTEN, free_addresses(), strict=False):
        page = page.replace(written, free)
    install, workdir, *commands = blocks(page, "sh")
    assert install.endswith(".venv/bin/pip install .\n")
    reader.types(workdir)
    for code in blocks(page):
        (reader.workdir / code.split()[1]).write_text(code)
    start, look, list_runs, kill, look_again, end, start_machines, power_off, power_on, end_machines = commands

    reader.types(start)
    reader.sees("reports.txt", 3)
    shown = reader.types(look)
    pattern = re.sub(r"[\d:]+", r"[\\d:]+", blocks(page, "text")[0])
    assert re.search(f"^{pattern}", shown, re.MULTILINE), shown
    until(lambda: re.search(r"^reports .* succeeded ", reader.types(list_runs), re.MULTILINE), "a run is listed")
    reader.types(kill)
    done = len(reader.sees("reports.txt", 1))
    reader.sees("reports.txt", done + 2)
    assert reader.types(look_again).count("sends report") == 4
    reader.types(end)  # waits for the workers
    check_each_sent_once(reader.sees("reports.txt", 1))

    reader.types(start_machines)
    reader.sees("machines.txt", 2)
    reader.types(power_off)
    done = len(reader.sees("machines.txt", 1))
    reader.sees("machines.txt", done + 1)
    # The process ID goes to a file, because the workers' warnings share the shell's output.
    reader.types(power_on + "echo $! > restarted.txt")
    restarted = int((reader.workdir / "restarted.txt").read_text())
    # One worker is preferred for all runs, and it need not be the restarted one.
    until(lambda: re.search(rf"\b[abc]-{restarted}\b", reader.types("coord job show reports -d a")), "it serves again")
    reader.types(end_machines)
    check_each_sent_once(reader.sees("machines.txt", 1))
