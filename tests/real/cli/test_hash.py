"""Tests for `coord hash`: equal, diverged and incomparable replicas."""

from pathlib import Path
from typing import Any

import pytest

from coord._backends.control.errors import FAILED, OK, USAGE
from coord._entry_points.node import Node
from coord.cli.diagnostics import hash as command
from coord.cli.diagnostics.hash import DIVERGED, NOT_COMPARABLE, diverged_members, not_compared
from support.command_line import NAMES, STEADY, StartNode, Trio, error_line, output, parsed, run
from support.waiting import until

ABC = ("a", "b", "c")


@pytest.mark.parametrize(
    ("hashes", "odd"),
    [
        ({}, {}),
        ({5: {"a": "1"}}, {}),
        ({5: {"a": "1", "b": "1", "c": "1"}}, {}),
        ({5: {"a": "1", "b": "2"}, 6: {"a": "3"}}, {"a": 5, "b": 5}),
        ({5: {"a": "1", "b": "1", "c": "2"}}, {"c": 5}),
        ({5: {"a": "1", "b": "1", "c": "1"}, 9: {"a": "4", "b": "3", "c": "3"}}, {"a": 9}),
        ({5: {"a": "1", "b": "2", "c": "3"}}, {"a": 5, "b": 5, "c": 5}),
        # A learner does not count towards a majority.
        ({5: {"a": "1", "x": "2"}}, {"a": 5, "x": 5}),
        ({5: {"a": "1", "b": "1", "x": "2"}}, {"x": 5}),
        # States at different indexes may differ.
        ({5: {"a": "1"}, 6: {"b": "2"}, 7: {"c": "3"}}, {}),
    ],
)
def test_diverged_members(hashes: dict[int, dict[str, str]], odd: dict[str, int]) -> None:
    assert diverged_members(hashes, ABC) == odd


@pytest.mark.parametrize(
    ("hashes", "members", "missing"),
    [
        ({5: {"a": "1"}}, ("a",), []),
        ({5: {"a": "1"}}, ABC, ["a", "b", "c"]),
        ({5: {"a": "1"}, 6: {"b": "1"}, 7: {"c": "1"}}, ABC, ["a", "b", "c"]),
        ({5: {"a": "1", "b": "1"}}, ABC, ["c"]),
        ({5: {"a": "1", "b": "1"}, 9: {"b": "2", "c": "2"}}, ABC, []),
        ({5: dict.fromkeys("ab", "1"), 9: dict.fromkeys("cde", "2")}, tuple("abcde"), ["a", "b"]),
        ({5: dict.fromkeys("ab", "1"), 6: dict.fromkeys("cd", "1"), 9: dict.fromkeys("bc", "2")}, tuple("abcd"), []),
    ],
)
def test_members_that_were_not_compared(
    hashes: dict[int, dict[str, str]], members: tuple[str, ...], missing: list[str]
) -> None:
    assert not_compared(hashes, members) == missing


# With real members.


def test_a_single_member_group_is_reported_as_equal(workdir: Path) -> None:
    with Node(data_dir=workdir / "data", registry=None):
        assert output("hash", "-d", str(workdir / "data")).splitlines()[-1] == "group coord: equal"
    assert "no member is listening" in error_line(FAILED, "hash", "-d", str(workdir / "none"))


def test_three_members(workdir: Path, start_node: StartNode) -> None:
    trio = Trio(workdir, start_node, f"{STEADY} snapshot_entries=100")
    trio.start(*NAMES)
    leader = trio.leader()
    output("put", "k", "v", *trio.at("a"))
    said = output("hash", *trio.at(*NAMES)).splitlines()
    assert said[0].split() == ["NAME", "INDEX", "HASH", "STATE"]
    rows = [line.split() for line in said[1:4]]
    assert [row[0] for row in rows] == list(NAMES)
    assert {row[3] for row in rows} == {"equal"}
    # Two members may have been compared at one index, and the third with one of them at another index.
    assert len({(row[1], row[2]) for row in rows}) == len({row[1] for row in rows}) <= 2
    assert said[4] == "group trio: equal"

    # Only one member is queried, and the others have not reported a hash through the log yet.
    done = run("hash", *trio.at("a"))
    assert done.returncode == NOT_COMPARABLE
    assert done.stdout.splitlines()[-1].startswith("group trio: not comparable: a, b, c. Select these members too")

    # While one member is down, the other two are still compared.
    gone = trio.without(leader)[0]
    trio.nodes[gone].end(9)
    done = run("hash", "--timeout", "1", *trio.at(*NAMES))
    assert done.returncode == NOT_COMPARABLE
    assert done.stdout.splitlines()[-1].startswith(f"group trio: not comparable: {gone}. ")
    assert "no member is listening at" in done.stderr
    with Node(data_dir=workdir / "other", registry=None):
        said_ = error_line(USAGE, "hash", *trio.at(leader), "-d", str(workdir / "other"))
    assert said_ == "coord: These members belong to different groups: coord, trio"

    # Each member reports its hash through the log when it takes a snapshot. Then one member can compare all three.
    trio.start(gone)
    for number in range(120):
        output("put", f"k{number}", "v", *trio.at(leader))
    for name in "bc":
        until(lambda name=name: run("hash", *trio.at(name)).returncode == OK, f"{name} has the hashes of all members")
    assert output("hash", *trio.at("b")).splitlines()[-1] == "group trio: equal"
    found = parsed("hash", *trio.at("c"))
    assert found["verdict"] == "equal"
    assert found["odd"] == found["not_compared"] == []
    indexes = {row["index"] for row in found["members"].values()}
    assert len(indexes) == 1
    assert min(indexes) >= 100


def test_a_diverged_member_is_named(workdir: Path) -> None:
    directory = str(workdir / "data")
    with Node("a", data_dir=directory, registry=None) as node:
        machine = node._caller.running_loop().engine.machine
        told = {"a": 1, "b": 1, "c": 2}
        node._caller.running_loop().call(lambda: machine.hash_reports.update({50: told}), 10.0)
        done = run("hash", "-d", directory, "-o", "json")
        assert done.returncode == DIVERGED
        assert '"verdict": "diverged"' in done.stdout
        # `a` is the only voter of this group.
        assert '"odd": ["c"]' in done.stdout
        said = run("hash", "-d", directory)
        assert said.returncode == DIVERGED
        assert said.stdout.splitlines()[-1] == (
            "group coord: diverged; replace c, because reads from a diverged member may return wrong data"
        )


def test_members_are_polled_until_they_share_an_index(monkeypatch: pytest.MonkeyPatch) -> None:
    """During writes, the members are rarely at the same index, so the command keeps the hashes of earlier polls."""
    seen = iter([(10, 11), (11, 13), (13, 14)])
    asked: list[int] = []

    def ask(addresses: Any, timeout: float, complained: set[str]) -> list[dict[str, Any]]:
        first, second = next(seen)
        asked.append(first)
        blank: dict[str, Any] = {"group": "g", "cluster_id": "x", "members": ["a", "b"], "voters": ["a", "b"]}
        return [
            {**blank, "name": "a", "applied_index": first, "state_hash": f"{first:016x}", "reports": []},
            {**blank, "name": "b", "applied_index": second, "state_hash": f"{second:016x}", "reports": []},
        ]

    monkeypatch.setattr(command, "_query", ask)
    found = parsed("hash", "--control", "ipc:///a", "--control", "ipc:///b")
    assert found["verdict"] == "equal"
    assert found["members"]["a"] == {"index": 11, "state_hash": f"{11:016x}"}
    assert asked == [10, 11], "b's hash at index 11 must be remembered until a reaches that index"
