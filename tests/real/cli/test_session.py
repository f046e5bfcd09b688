"""Tests for `coord session` and `coord lock release`, which take locks away from a program that hangs."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from cli.harness import error_line, output, parsed
from support.waiting import MAX_WAIT

OPTIONS = coord.Options(session_ttl=2.0, heartbeat=0.05, election_timeout=(0.3, 0.6))


@pytest.fixture
def node(workdir: Path) -> Iterator[coord.Node]:
    address = f"ipc://{workdir}/a"
    with coord.Node(
        "a", bind=address, peers={"a": address}, data_dir=workdir / "d", options=OPTIONS, registry=None
    ) as node:
        yield node


def test_a_lock_is_taken_from_a_program_that_hangs(node: coord.Node, workdir: Path) -> None:
    at = ("-d", str(workdir / "d"))
    with coord.connect(f"ipc://{workdir}/a", name="worker", options=OPTIONS) as worker:
        hold, other = worker.lock("billing").acquire(), worker.lock("mail").acquire()
        assert hold is not None and other is not None
        (row,) = [row for row in parsed("session", "ls", *at) if row["owner"] == "worker"]
        assert (row["locks"], row["waiting"], row["keys"], row["ttl"]) == (["billing", "mail"], 0, 0, 2.0)
        said = output("lock", "release", "billing", *at)
        assert said == "the session of worker will end within 2 s; it holds billing, mail\n"
        assert hold.lost.wait(MAX_WAIT) and other.lost.wait(MAX_WAIT)
        assert node.lock("billing").acquire(timeout=MAX_WAIT)


def test_sessions_are_selected_by_lock_owner_or_id(node: coord.Node, workdir: Path) -> None:
    at = ("-d", str(workdir / "d"))
    assert "Lock 'billing' is not held" in error_line(1, "lock", "release", "billing", *at)
    assert "No session matches 'worker'" in error_line(1, "session", "end", "worker", *at)
    with node.lock("billing"):
        (row,) = parsed("session", "ls", *at)
        assert output("session", "end", row["session"], *at).startswith("the session of a will end within 2 s")
