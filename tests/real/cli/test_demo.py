"""Tests for `coord demo`: a complete run, interruptions, and the detection of lost writes."""

from __future__ import annotations

import os
import re
import signal
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from coord._backends.control.errors import CommandError
from coord.cli.demo.command import LIMIT_SECONDS, Demo, missing_writes
from coord.cli.demo.member import SLOTS, key_of
from real.cli.examples import matches_page
from real.cli.terminal import CTRL_C, StartTerminal
from support.command_line import Process
from support.waiting import until

#: Shortens the pauses that let a viewer follow the demo. Its steps stay the same.
SHORT_PAUSES = """
import sys
from coord.cli import main
from coord.cli.demo import command as demo
demo._BEFORE_KILL = demo._BEFORE_RESTART = demo._AFTER_RESTART = 0.2
sys.exit(main.main())
"""


def test_a_complete_run_without_a_terminal(workdir: Path) -> None:
    demo = Process("demo", TMPDIR=str(workdir))
    for step in ("is the leader in term", "killed the leader", "with its existing data directory", "has caught up"):
        demo.wait_for(step)
    assert demo.wait() == 0, demo.errors
    text = "\n".join(demo.lines)
    assert demo.errors == ""
    assert "\x1b" not in text
    assert matches_page("coord demo", text + "\n")
    killed = re.search(r"killed the leader, ([abc]), with SIGKILL", text)
    assert killed is not None
    leaders = re.findall(r"([abc]) is the leader in term (\d+)", text)
    assert leaders[-1][0] != killed[1]
    assert int(leaders[0][1]) < int(leaders[-1][1])
    assert f"{killed[1]} has caught up" in text
    assert "all three replicas match" in text
    found = re.search(r"ok  (\d+) writes acknowledged, none lost.* paused writes for (\d+) ms", text)
    assert found is not None
    assert int(found[1]) >= 10
    assert leftovers(workdir) == []


@pytest.mark.slow
def test_keep_runs_on_a_terminal_until_ctrl_c(workdir: Path, terminal: StartTerminal) -> None:
    """With `--keep`, the demo continues after its last step, until the user presses Ctrl-C."""
    program = (sys.executable, "-c", SHORT_PAUSES)
    demo = terminal("demo", "--keep", program=program, TMPDIR=str(workdir), COLUMNS="100", LINES="30")
    for step in ("is the leader in term", "killed the leader", "has caught up", "running until Ctrl-C"):
        demo.wait_until(lambda shown, step=step: step in shown)
    demo.press(CTRL_C)
    assert demo.wait() == 0, demo.shown[-2000:]
    assert "\x1b[?25l" in demo.shown
    # The cursor is visible at the end.
    assert demo.shown.rindex("\x1b[?25h") > demo.shown.rindex("\x1b[?25l")
    assert "checking once more" in demo.shown
    assert "none lost" in demo.shown
    assert leftovers(workdir) == []


def leftovers(workdir: Path) -> list[Path]:
    """Without /proc, all of a user's processes share a directory of lock files, which outlives them."""
    shared = [] if Path("/proc/self").exists() else list(workdir.glob("coord-alive*"))
    return [path for path in workdir.iterdir() if path not in shared]


def member_pids(workdir: Path) -> list[int]:
    """Return the ids of the processes whose command line contains `workdir`."""
    found = []
    for entry in Path("/proc").iterdir():
        try:
            if entry.name.isdigit() and os.fsencode(workdir) in (entry / "cmdline").read_bytes():
                found.append(int(entry.name))
        except OSError:
            continue  # the process has exited
    return found


def wait_until_gone(workdir: Path) -> None:
    until(
        lambda: not member_pids(workdir) and not leftovers(workdir),
        "the members have exited and their files are deleted",
    )


def test_sigterm_leaves_nothing_behind(workdir: Path) -> None:
    demo = Process("demo", TMPDIR=str(workdir))
    demo.wait_for("is the leader in term")
    assert demo.end(signal.SIGTERM) == 130
    assert "Traceback" not in demo.errors
    assert leftovers(workdir) == []
    wait_until_gone(workdir)


def test_members_exit_and_clean_up_after_sigkill(workdir: Path) -> None:
    demo = Process("demo", TMPDIR=str(workdir))
    demo.wait_for("is the leader in term")
    if Path("/proc/self").exists():
        assert len(member_pids(workdir)) == 3
    demo.end(signal.SIGKILL)
    wait_until_gone(workdir)


def test_each_step_has_its_own_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 0.0

    def process_reports(seconds: float) -> None:
        nonlocal now
        now += LIMIT_SECONDS / 4

    monkeypatch.setattr("coord.cli.demo.command.clock", lambda: now)
    group = SimpleNamespace(counts=dict.fromkeys("abc", 0), status=lambda name: None, process_reports=process_reports)
    demo = Demo(mock.Mock(), group, "")
    for step in range(1, 5):
        demo._until(lambda step=step: now >= step * LIMIT_SECONDS / 2, "too slow")
    with pytest.raises(CommandError, match="nothing happened within 60 s"):
        demo._until(lambda: False, "nothing happened")


def test_a_missing_write_would_be_noticed() -> None:
    written = {"a": {"demo/a/0001": 1, "demo/a/0002": 2}, "b": {"demo/b/0001": 1}}
    whole = {"demo/a/0001": 1, "demo/a/0002": 2, "demo/b/0001": 1, "demo/b/0002": 2}
    assert missing_writes(written, {"a": whole, "b": whole}) == []
    # A later write has overwritten the key. It does not matter whether that write was acknowledged.
    assert missing_writes(written, {"a": {**whole, "demo/a/0001": 1 + SLOTS}}) == []
    lacking = {key: value for key, value in whole.items() if key != "demo/b/0001"}
    assert missing_writes(written, {"a": whole, "b": lacking}) == [
        "b is missing 1 acknowledged writes, including demo/b/0001"
    ]
    assert missing_writes(written, {"a": {**whole, "demo/a/0002": 1}}) != []


def test_a_worker_uses_a_bounded_number_of_keys() -> None:
    assert len({key_of("a", number) for number in range(5 * SLOTS)}) == SLOTS
