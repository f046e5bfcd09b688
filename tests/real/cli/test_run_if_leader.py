"""Tests for `coord run-if-leader`: one command at a time in the group, across restarts and failures."""

import itertools
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import coord
from real.cli.holding import CRASH, Journal, LeaseProxy, is_gone, lease_proxies
from support.command_line import NAMES, Process, StartNode, Trio, error_line, parsed, run
from support.waiting import until

#: Short leases, which still leave a busy machine time between SIGTERM, SIGKILL and the end of the lease.
SHORT = "heartbeat=0.05 election_timeout=[0.3,0.6] session_ttl=3.0"

Supervise = Callable[..., Process]


@pytest.fixture
def journal(workdir: Path) -> Journal:
    return Journal(workdir / "journal")


@pytest.fixture
def supervise() -> Iterator[Supervise]:
    """Start `coord run-if-leader`. Commands that are still running after the test are killed."""
    started: list[Process] = []

    def start(*arguments: str) -> Process:
        started.append(Process("run-if-leader", *arguments))
        return started[-1]

    yield start
    for process in started:
        process.end(signal.SIGKILL)


def seen(election: str, *at: str) -> dict[str, Any]:
    found: list[dict[str, Any]] = parsed("lock", "ls", f"election:{election}", *at)
    return found[0] if found else {"holders": [], "waiting": 0, "delayed_s": 0.0}


def wait_for_candidates(election: str, waiting: int, *at: str) -> None:
    until(lambda: seen(election, *at)["waiting"] == waiting, f"{waiting} candidates wait")


def check_never_two_at_a_time(journal: Journal) -> None:
    """Check that each command started after the last record of the previous one, with a higher token."""
    records = journal.records()
    order = list(dict.fromkeys(record.pid for record in records))
    for before, after in itertools.pairwise(order):
        last = [record for record in records if record.pid == before][-1]
        first = next(record for record in records if record.pid == after)
        assert last.at < first.at, "two commands ran at the same time"
        assert last.token < first.token


# With one node.


@pytest.fixture(scope="module")
def at(shared_workdir: Path) -> Iterator[tuple[str, str]]:
    directory = str(shared_workdir / "data")
    node = Process("node", "--data-dir", directory)
    node.wait_for(" runs: ")
    yield "--data-dir", directory
    assert node.end() == 0
    assert node.errors == ""


def test_the_second_candidate_takes_over_after_the_first(
    at: tuple[str, str], journal: Journal, supervise: Supervise
) -> None:
    first = supervise(*at, "--value", "me", "--", *journal.command(0))
    begun = journal.wait_for("start")
    second = supervise(*at, "--", *journal.command(0))
    wait_for_candidates("leader", 1, *at)
    assert first.end() == 0
    ended = journal.last(begun.pid)
    assert ended.what == "term"
    then = journal.wait_for("start", 2)
    # The leadership was released, not lost, so there is no lock-delay.
    assert seen("leader", *at)["delayed_s"] == 0.0
    assert seen("leader", *at)["holders"][0]["token"] == then.token
    assert second.end() == 0
    check_never_two_at_a_time(journal)
    assert f"coord: elected in 'leader' with token {begun.token}: running " in first.errors
    assert "coord: waiting for election 'leader', currently led by 'node'" in second.errors
    assert seen("leader", *at)["holders"] == []


def test_a_crashing_command_is_restarted_with_backoff(
    at: tuple[str, str], journal: Journal, supervise: Supervise
) -> None:
    process = supervise(*at, "--election", "crash", "--", *journal.command(CRASH))
    journal.wait_for("start", 3)
    assert process.end() == 0
    first, second, third = (record for record in journal.records() if record.what == "start")
    assert second.at - first.at >= 1.0
    assert third.at - second.at >= 2.0
    assert first.token < second.token < third.token
    assert f"with exit code {128 + signal.SIGKILL}" in process.errors
    assert seen("crash", *at)["holders"] == []


def test_a_signal_cancels_the_campaign(at: tuple[str, str], journal: Journal, supervise: Supervise) -> None:
    first = supervise(*at, "--election", "wait", "--", *journal.command(0))
    journal.wait_for("start")
    second = supervise(*at, "--election", "wait", "--", *journal.command(0))
    wait_for_candidates("wait", 1, *at)
    assert second.end(signal.SIGINT) == 0
    assert seen("wait", *at)["waiting"] == 0
    assert first.end() == 0


def test_a_missing_node_is_an_error(workdir: Path) -> None:
    assert "no member is listening" in error_line(1, "run-if-leader", "-d", str(workdir / "x"), "--", "true")


@pytest.mark.parametrize("option", [("--election", "x" * 250), ("--election", ""), ("--value", "x" * 5000)])
def test_invalid_arguments_are_rejected(at: tuple[str, str], option: tuple[str, str]) -> None:
    error_line(2, "run-if-leader", *at, *option, "--", "true")


def test_the_command_reconnects_to_a_restarted_node(
    workdir: Path, start_node: StartNode, journal: Journal, supervise: Supervise
) -> None:
    at = ("--data-dir", str(workdir / "data"))
    node = start_node(*at, COORD_OPTIONS=SHORT)
    process = supervise(*at, "--", *journal.command(0))
    journal.wait_for("start")
    assert node.end() == 0
    assert journal.last().what == "term"
    start_node(*at, COORD_OPTIONS=SHORT)
    journal.wait_for("start", 2)
    assert process.end() == 0
    check_never_two_at_a_time(journal)


# With three nodes.


@pytest.fixture(scope="module")
def trio(shared_workdir: Path, start_shared_node: StartNode) -> Trio:
    made = Trio(shared_workdir, start_shared_node, SHORT)
    made.start(*NAMES)
    return made


@pytest.mark.parametrize("number", [signal.SIGSTOP, signal.SIGKILL])
def test_another_host_takes_over_after_the_command_of_the_first_has_ended(
    workdir: Path, trio: Trio, journal: Journal, supervise: Supervise, number: int
) -> None:
    election = f"signal {number}"
    with lease_proxies(workdir, trio.path("a"), trio.path("b")) as (proxy, other_proxy):
        first = supervise(*proxy.at, "--election", election, "--", *journal.command(-1))
        begun = journal.wait_for("start")
        second = supervise(*other_proxy.at, "--election", election, "--", *journal.command(0))
        wait_for_candidates(election, 1, *trio.at("b"))
        trio.nodes["a"].process.send_signal(number)
        then = journal.wait_for("start", 2)
        check_in_time(proxy, journal, begun.pid)
        assert proxy.ends_at < then.at
        assert is_gone(begun.pid)
        check_never_two_at_a_time(journal)

        def owners() -> list[str]:
            return [holder["owner"] for holder in seen(election, *trio.at("c"))["holders"]]

        until(lambda: owners() == ["b"], "c reports the new leader")
        trio.nodes["a"].process.send_signal(signal.SIGCONT)
        assert second.end() == 0
        assert first.end() == 0
        assert "was not renewed in time" in first.errors or "was lost" in first.errors or "closed" in first.errors
    check_never_two_at_a_time(journal)


def check_in_time(proxy: LeaseProxy, journal: Journal, pid: int) -> None:
    """Check that the command got SIGTERM in jeopardy, and was dead before the lease ended."""
    (term,) = (record for record in journal.records() if record.what == "term" and record.pid == pid)
    assert proxy.jeopardy_at <= term.at <= journal.last(pid).at < proxy.ends_at


def test_endpoints_that_are_unavailable_later_are_retried(workdir, monkeypatch):
    errors = [coord.Unavailable("an outage"), coord.ConfigurationError("the second campaign")]

    def fail(selection):
        raise errors.pop(0)

    monkeypatch.setattr("coord.cli.connection.selection.Selection.connect_for_program", fail)
    with coord.Node(data_dir=workdir, registry=None):
        assert "the second campaign" in run("run-if-leader", "-d", str(workdir), "--", "true").stderr
