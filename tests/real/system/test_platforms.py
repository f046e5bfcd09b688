"""On Windows, importing coord works and the first use raises Unsupported. Windows is simulated by hiding modules."""

from __future__ import annotations

import subprocess
import sys

import pytest

from support.checkout import ROOT

WINDOWS = "import sys; sys.modules.update(fcntl=None, resource=None, termios=None, pwd=None, grp=None); import coord"


def on_windows(code: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", f"{WINDOWS}\n{code}"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.parametrize("use", ["coord.Node()", "coord.open(data_dir='a')", "coord.Keys", "import coord.aio"])
def test_the_first_use_names_wsl(use: str) -> None:
    last_line = on_windows(use).stderr.splitlines()[-1]
    assert last_line.startswith("coord.Unsupported: ")
    assert "WSL" in last_line


def test_a_command_prints_one_line() -> None:
    done = on_windows("from coord.cli.main import main; sys.exit(main(['snapshot', 'inspect', 'a']))")
    assert done.returncode == 1
    (line,) = done.stderr.splitlines()
    assert "WSL" in line
