"""Tests for `coord status` and `--watch`, with and without a terminal, while members fail."""

import json
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from real.cli.terminal import COLOUR, CTRL_C, StartTerminal
from support.command_line import NAMES, QUICK, Process, StartNode, Trio, normalized, output, run
from support.waiting import until


@pytest.fixture(scope="module")
def shared(shared_workdir: Path, start_shared_node: StartNode) -> Trio:
    # A dead member is detected only after a whole election timeout.
    return Trio(shared_workdir, start_shared_node, QUICK)


@pytest.fixture
def trio(shared: Trio) -> Trio:
    """The shared group, after restarting any node that an earlier test has stopped."""
    shared.start(*(name for name in NAMES if not shared.runs(name)))
    return shared


def leader_of(lines: list[str]) -> str:
    """Return the Raft leader in the line that follows the problems, or "" while there is none."""
    found = next((line.split()[3] for line in lines if line.startswith("group ") and "  quorum " in line), "none")
    return "" if found == "none" else found


def row_of(lines: list[str], name: str) -> list[str]:
    return next((line.split() for line in lines if line.split()[:1] == [name]), [""] * 9)


def test_watch_redraws_in_place_and_survives_a_failover(trio: Trio, terminal: StartTerminal) -> None:
    watch = terminal("status", "-w", "--interval", "0.1", *trio.at(*NAMES))
    first = leader_of(watch.wait_for(leader_of))
    trio.nodes[first].end(signal.SIGKILL)

    def is_over(lines: list[str]) -> bool:
        # Errors appear below the table. Wait until the killed node is the only one with an error.
        wrong = [line for line in lines if "(retrying)" in line]
        said = len(wrong) == 1 and f"ipc://{trio.path(first)}/control.sock" in wrong[0]
        return said and leader_of(lines) not in ("", first) and row_of(lines, first)[3] == "NO"

    lines = watch.wait_for(is_over)
    # Each redraw replaces the previous table.
    assert [line.split()[:2] for line in lines].count(["NAME", "ROLE"]) == 1

    trio.start(first)

    def is_back(lines: list[str]) -> bool:
        return row_of(lines, first)[2].isdecimal() and row_of(lines, first)[3] == "yes"

    watch.wait_for(lambda lines: is_back(lines) and "(retrying)" not in str(lines))
    watch.press(CTRL_C)
    assert watch.wait() == 0
    assert "Traceback" not in watch.shown
    # The cursor is visible at the end.
    assert watch.shown.rindex("\x1b[?25h") > watch.shown.rindex("\x1b[?25l")


def test_watch_survives_a_restart_of_its_only_node(workdir: Path, terminal: StartTerminal) -> None:
    at = ("-d", str(workdir / "data"))
    with coord.Node(data_dir=workdir / "data", registry=None):
        watch = terminal("status", "--raft", "-w", "--interval", "0.1", *at)
        watch.wait_for(lambda lines: row_of(lines, "node")[2] == "1")
    # The last known status stays on the screen.
    watch.wait_for(lambda lines: "(retrying)" in str(lines) and row_of(lines, "node")[1] == "leader")
    with coord.Node(data_dir=workdir / "data", registry=None):
        watch.wait_for(lambda lines: "(retrying)" not in str(lines) and row_of(lines, "node")[2] == "2")


def test_a_paused_node_does_not_block_the_others(trio: Trio) -> None:
    # The interval is also each node's timeout. It must be long enough for a running node on a busy machine.
    watch = Process("status", "-w", "--interval", "0.5", "-o", "json", *trio.at("a", "b"))
    watch.wait_for('"name": "b"')
    trio.nodes["b"].process.pause()
    try:
        seen = len(watch.lines)
        watch.wait_until(lambda lines: len(lines) > seen + 2)
    finally:
        trio.nodes["b"].process.send_signal(signal.SIGCONT)
    assert {json.loads(line)["name"] for line in watch.lines[-2:]} == {"a"}
    seen = len(watch.lines)
    watch.wait_until(lambda lines: any('"name": "b"' in line for line in lines[seen:]))
    assert watch.end(signal.SIGINT) == 0
    assert watch.errors.count(f"process {trio.nodes['b'].process.pid} runs the member") == watch.errors.count("\n") == 1


def test_a_stopped_node_does_not_hide_the_others(trio: Trio) -> None:
    trio.nodes["c"].end()

    def status_with_quorum():
        done = run("status", *trio.at(*NAMES))
        return done if done.stdout.startswith("member down: c: ") else None

    done = until(status_with_quorum, "a quorum of the others")
    assert done.returncode == 1
    assert done.stderr.startswith(f"coord: no member is listening at ipc://{trio.path('c')}/control.sock")
    assert [line.split()[0] for line in done.stdout.splitlines()[2:]] == ["group", "NAME", *NAMES]


@pytest.fixture(scope="module")
def at(shared_workdir: Path) -> Iterator[tuple[str, str]]:
    """The arguments that select a member in this process."""
    with coord.Node(data_dir=shared_workdir / "alone", registry=None):
        yield "-d", str(shared_workdir / "alone")


def test_without_a_terminal_each_table_is_printed(at: tuple[str, str]) -> None:
    watch = Process("status", "-w", "--interval", "1", *at)
    watch.wait_until(lambda lines: sum(line.startswith("group ") for line in lines) == 3)
    assert watch.end(signal.SIGINT) == 0
    assert watch.errors == ""
    assert "\x1b" not in "".join(watch.lines)
    assert watch.lines[3] == "" and normalized("\n".join(watch.lines[:3])) == normalized("\n".join(watch.lines[4:7]))


@pytest.mark.parametrize(
    ("more", "coloured"), [({}, True), ({"NO_COLOR": "1"}, False), ({"TERM": "dumb"}, False)], ids=str
)
def test_colours_depend_on_no_color_and_term(
    at: tuple[str, str], terminal: StartTerminal, more: dict[str, str], coloured: bool
) -> None:
    shown = terminal("status", "--raft", *at, **more)
    assert shown.wait() == 0
    assert bool(COLOUR.search(shown.shown)) == coloured
    assert normalized("\n".join(line.rstrip() for line in shown.screen())) == normalized(output("status", *at))
