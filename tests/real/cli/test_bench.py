"""Tests for `coord bench`: measurements, verdicts and cleanup."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from coord._backends.control.errors import FAILED, USAGE
from coord.cli.output import INTERRUPTED
from real.cli.terminal import CTRL_C, StartTerminal
from support.command_line import error_line, output, parsed, run
from support.ports import free_port
from support.waiting import until

#: Thresholds that even the slowest machine meets.
ANYTHING = ("--min-rate", "0.001", "--max-p99", "1000")


@pytest.fixture(scope="module")
def member(shared_workdir: Path) -> Iterator[str]:
    """The data directory of a running member that clients can reach."""
    address, directory = f"tcp://127.0.0.1:{free_port()}", str(shared_workdir / "data")
    with coord.Node("a", bind=address, peers={"a": address}, data_dir=directory, registry=None):
        yield directory


@pytest.mark.parametrize("call", ["put", "read", "lock"])
@pytest.mark.parametrize("more", [(), ("--rate", "50")], ids=["as soon as answered", "at a rate"])
def test_bench_measures_and_deletes_its_keys(member: str, call: str, more: tuple[str, ...]) -> None:
    arguments = ("bench", call, "--callers", "4", "--seconds", "0.3", "-d", member, *ANYTHING, *more)
    found = parsed(*arguments)
    assert found["calls"] > 0
    assert found["rate"] > 0
    assert 0 < found["p50"] <= found["p99"] <= found["longest"]
    assert found["failed"] == {}
    assert sum(step["calls"] for step in found["histogram"]) == found["calls"]
    assert found["verdict"] == "pass"
    assert parsed("ls", "coord/bench/", "-d", member) == []
    assert "p50" in output(*arguments)


def test_missed_thresholds_fail(member: str) -> None:
    done = run("bench", "--seconds", "0.2", "--min-rate", "1000000", "--max-p99", "0", "-d", member)
    assert done.returncode == FAILED
    assert [line[:4] for line in done.stdout.splitlines()[-3:]] == ["FAIL", "FAIL", "PASS"]
    assert done.stderr == ""


@pytest.mark.slow
def test_progress_bar_and_cleanup_after_ctrl_c(member: str, terminal: StartTerminal) -> None:
    done = terminal("bench", "--seconds", "0.5", "-d", member, *ANYTHING)
    # The bar may be erased before the test reads the screen, so check the raw output.
    done.wait_until(lambda shown: " of 0.5 s" in shown)
    assert done.wait() == 0
    assert done.screen()[0].startswith("put  calls/s")

    endless = terminal("bench", "--seconds", "10000", "-d", member)
    endless.wait_for(lambda lines: " of 10000 s" in lines[0])
    until(lambda: parsed("ls", "coord/bench/", "-d", member))
    endless.press(CTRL_C)
    assert endless.wait() == INTERRUPTED
    assert "Traceback" not in endless.shown
    assert parsed("ls", "coord/bench/", "-d", member) == []


def test_a_member_without_a_bind_address_is_rejected(workdir: Path) -> None:
    with coord.Node(data_dir=workdir / "data", registry=None):
        assert "Start it with --bind" in error_line(USAGE, "bench", "-d", str(workdir / "data"))
