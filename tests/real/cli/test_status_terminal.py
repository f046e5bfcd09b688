"""On a terminal, `coord status` shows the application instead of Raft if the group has one member."""

import json
import shlex
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from coord._backends.control import operations
from coord.cli.cluster import application_status
from real.cli.examples import PAGE
from real.cli.terminal import COORD, CTRL_C, StartTerminal, Terminal
from support.command_line import normalized, output
from support.pages import blocks
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until

FOOTER = "group coord has one member; pass --raft for its Raft details"


@pytest.fixture
def address() -> str:
    return next(free_addresses())


@pytest.fixture
def here(workdir: Path, address: str) -> Iterator[coord.Coordinator]:
    settings = {"bind": address, "peers": {"a": address}, "data_dir": workdir, "registry": None, "mode": "thread"}
    with coord.open("a", process="web", **settings) as worker, worker.election("mail").lead():
        worker.schedule("nightly", "0 2 29 2 *")(lambda: None)
        until(lambda: worker.config.keys("coord/schedule/") and worker.config.keys("coord/serving/"))
        yield worker


def record(here: coord.Coordinator, names: list[str], state: str) -> None:
    for start in range(0, len(names), 100):
        with here.config.transaction() as writes:
            for name in names[start : start + 100]:
                writes.put(f"coord/once/{name}/key", {"state": state, "began": 1e9, "explicit": True})


def screen_of(command: Terminal) -> list[str]:
    assert command.wait() == 0, command.shown
    return [line.rstrip() for line in command.screen()]


def first_words(lines: list[str]) -> list[str]:
    return [line.split()[0] for line in lines if line]


@pytest.mark.parametrize("member", ["local", "endpoints"])
def test_the_application_comes_first(here, workdir, address, terminal: StartTerminal, member) -> None:
    record(here, ["report"], "failed")
    at = ("--endpoints", address) if member == "endpoints" else ("-d", str(workdir))
    lines = screen_of(terminal("status", *at))
    assert first_words(lines) == ["failing:", "ELECTION", "mail", "JOB", "report", "nightly", "WORKER", "web", "group"]
    rows = {line.split()[0]: " ".join(line.split()) for line in lines if line}
    assert rows["report"].startswith("report failing 2001-09-")
    assert rows["nightly"].startswith("nightly scheduled - ") and rows["nightly"].endswith("0 2 29 2 * (UTC)")
    assert rows["web"] == "web 0 0 schedules, leads election 'mail'"
    assert rows["group"] == FOOTER


def test_the_reference_shows_the_real_output(here, workdir, terminal: StartTerminal) -> None:
    documented = next(block for block in blocks(PAGE, "text") if FOOTER in block)
    lines = screen_of(terminal("status", "-d", str(workdir), TZ="UTC"))
    assert normalized("\n".join(lines)) == normalized(documented)


def test_raft_a_pipe_and_json_show_the_member(here, workdir, terminal: StartTerminal) -> None:
    at = "-d", str(workdir)
    piped = output("status", *at)
    assert first_words(piped.splitlines()) == ["group", "NAME", "a", "ELECTION", "mail"]
    assert normalized("\n".join(screen_of(terminal("status", "--raft", *at)))) == normalized(piped)
    # stdin and stderr are still the terminal.
    pipeline = terminal("-c", f"{shlex.join([*COORD, 'status', *at])} | cat", program=["sh"])
    assert normalized("\n".join(screen_of(pipeline))) == normalized(piped)
    shown = json.loads(screen_of(terminal("status", "-o", "json", *at))[0])
    assert shown.keys() == json.loads(output("status", "-o", "json", *at)).keys()


def test_a_group_that_expects_more_voters_shows_raft(workdir, address, start_node, terminal: StartTerminal) -> None:
    at = "-d", str(workdir / "a")
    start_node("--name", "a", "--bind", address, "--seeds", address, "--voters", "3", "--expect", "1", *at)
    until(lambda: "quorum yes" in output("status", *at))
    assert "NAME" in first_words(screen_of(terminal("status", *at)))


def test_thousands_of_jobs_fill_ten_rows(here, workdir, terminal: StartTerminal) -> None:
    record(here, [f"job{number}" for number in range(2000)], "done")
    record(here, ["zebra"], "failed")
    lines = screen_of(terminal("status", "-d", str(workdir)))
    start = next(number for number, line in enumerate(lines) if line.startswith("JOB "))
    assert first_words(lines[start + 1 : start + 3]) == ["zebra", "nightly"]
    assert lines[start + 11] == "and 1992 more; `coord job ls` lists every job"


def test_watch_follows_the_jobs_and_reports_a_stop_on_a_small_screen(workdir, terminal: StartTerminal) -> None:
    with coord.Node(data_dir=workdir, registry=None) as node:
        watch = terminal("status", "-w", "--interval", "0.1", "-d", str(workdir), LINES="14")
        watch.wait_for(lambda lines: lines[:5] == ["no problems", "", "no workers", "", FOOTER])
        record(node, [f"job{number}" for number in range(20)], "done")
        watch.wait_for(lambda lines: "more lines" in str(lines) and first_words(lines).count("JOB") == 1)
    watch.wait_for(lambda lines: "(retrying)" in str(lines) and "job0" in first_words(lines))
    watch.press(CTRL_C)
    assert watch.wait() == 0


def test_a_member_that_stops_answering_does_not_change_the_exit_code(here, workdir, terminal, monkeypatch) -> None:
    ended = threading.Event()
    monkeypatch.setattr(operations, "list_sessions", lambda *_: ended.wait(MAX_WAIT) and [])
    program = f"""
import sys, {application_status.__name__} as view
from coord.cli.main import main
view._READ_SECONDS = 0.5
sys.exit(main())
"""
    try:
        lines = screen_of(terminal("status", "-d", str(workdir), program=[COORD[0], "-c", program]))
    finally:
        ended.set()
    assert first_words(lines) == ["no", "ELECTION", "mail", "Cannot", "group"]
    assert any(line.startswith("Cannot list the jobs and workers: ") and "not responding" in line for line in lines)
