"""Tests against three `coord node` processes: leadership, restarts, and exit codes without a quorum."""

import signal
from pathlib import Path

import pytest

import coord
from coord.cli.diagnostics.measure import probe_members
from support.command_line import NAMES, QUICK, Process, StartNode, Trio, error_line, output, parsed, run
from support.waiting import MAX_WAIT, until


@pytest.fixture(scope="module")
def shared(shared_workdir: Path, start_shared_node: StartNode) -> Trio:
    return Trio(shared_workdir, start_shared_node)


@pytest.fixture
def trio(shared: Trio) -> Trio:
    """The shared group, after restarting any node that an earlier test has stopped."""
    shared.start(*(name for name in NAMES if not shared.runs(name)))
    return shared


def test_one_group_through_all_its_members(trio: Trio) -> None:
    leader = trio.leader()
    follower, other = trio.without(leader)
    trio.nodes[leader].wait_for(f"{leader}: leader in term ")
    watch = Process("watch", "k/", *trio.at(other))
    output("put", "k/1", "written through a follower", *trio.at(follower))
    watch.wait_for("put  k/1 = written through a follower")
    assert watch.end(signal.SIGINT) == 0
    for name in NAMES:
        assert output("get", "k/1", "--linearizable", *trio.at(name)) == "written through a follower\n"

    # The members may still be opening their sessions, so poll until all have the same index and hash.
    rows: dict[str, list[str]] = {}

    def settled() -> bool:
        lines = output("status", *trio.at(*NAMES)).splitlines()
        if not lines[0].startswith(f"group trio  leader {leader}  quorum yes  commit "):
            return False  # a member that is still connecting is listed as a problem
        rows.update({row[0]: row for row in (line.split() for line in lines[2:])})
        return len({(row[2], row[6], row[7]) for row in rows.values()}) == 1

    until(settled, "one index and one hash")
    assert [rows[name][1] for name in NAMES] == ["leader" if name == leader else "follower" for name in NAMES]
    assert {row[3] for row in rows.values()} == {"yes"}
    assert rows["b"][8].endswith("/b.sock")
    # A follower knows only the leader's assessment of the others.
    until(lambda: not parsed("status", *trio.at(follower))["problems"], "the leader's assessment")
    seen = {row[0]: row for row in (line.split() for line in output("status", *trio.at(follower)).splitlines()[2:])}
    assert seen[other][1:8] == ["follower", "-", "yes", "-", "-", "-", "-"]
    assert seen[leader][1:4] == ["leader", "-", "yes"]
    known = {member["name"]: (member["alive"], member["lag"]) for member in parsed("members", *trio.at(follower))}
    assert known == {leader: (True, None), follower: (True, None), other: (None, None)}


def test_an_unacknowledged_write_has_an_unknown_outcome(trio: Trio) -> None:
    leader = trio.leader()
    followers = trio.without(leader)
    for name in followers:
        # Paused, not killed, so the leader sees them as slow.
        trio.nodes[name].process.pause()
    try:
        done = run("put", "k", '"v"', "--json", "--timeout", "0.2", *trio.at(leader))
    finally:
        for name in followers:
            trio.nodes[name].process.send_signal(signal.SIGCONT)
    assert done.returncode == 5
    assert "check whether the request took effect" in done.stderr


def test_a_probe_that_another_member_answers_names_both_causes(trio, shared_workdir):
    trio.leader()
    problem = probe_members({"x": f"ipc://{shared_workdir}/a.sock"}, "trio", None, MAX_WAIT)["x"].problem
    assert "unhealthy or refused" in problem
    assert "address is wrong" in problem


def test_the_probe_of_an_absent_member_does_not_blame_the_group(tmp_path):
    address = f"ipc://{tmp_path.parent}/absent"
    problem = probe_members({"x": address}, "trio", None, 0.5)["x"].problem
    assert address in problem
    assert "no member" not in problem and "retry" not in problem


def history(trio: Trio, name: str) -> list[tuple[int, str, str]]:
    return [(change["term"], change["leader"], change["reason"]) for change in parsed("history", *trio.at(name))]


def test_leadership_is_handed_over(trio: Trio) -> None:
    leader = trio.leader()
    follower, _ = trio.without(leader)
    before = history(trio, leader)
    text = error_line(4, "transfer", *trio.at(follower))
    assert text == (
        f"coord: {follower!r} is not the Raft leader, so it cannot transfer leadership. Run this command on {leader!r}."
    )
    assert output("transfer", follower, *trio.at(leader)) == f"{follower} is the Raft leader\n"
    assert trio.leader() == follower
    # After its own write, the old leader has also applied the new leader's first entry.
    output("put", "k", "v", *trio.at(leader))
    *earlier, (term, new, why) = history(trio, leader)
    assert earlier == before
    assert (before[0][2], before[-1][1]) == ("", leader)
    assert (new, why) == (follower, f"{leader} handed leadership over")
    assert before[-1][0] < term
    moments = [change["at"] for change in parsed("history", *trio.at(leader))]
    assert moments == sorted(set(moments))
    header, *rows = output("history", *trio.at(leader)).splitlines()
    assert header.split() == ["SINCE", "TERM", "LEADER", "WHY"]
    assert rows[0].split()[2:] == [str(before[0][0]), before[0][1], "-"]
    assert rows[-1].endswith(f"  {follower}       {leader} handed leadership over")
    # A leader that is stopped also transfers its leadership, so the others do not wait for an election timeout.
    assert trio.nodes[follower].end() == 0
    assert trio.nodes[follower].lines[-1] == f"{follower} has stopped"
    assert trio.leader(*trio.without(follower)) != follower


def test_without_a_quorum_and_back(workdir: Path, start_node: StartNode) -> None:
    # A restarted member waits for a whole election timeout.
    trio = Trio(workdir, start_node, QUICK)
    trio.start(*NAMES)
    leader = trio.leader()
    output("put", "k", "kept", *trio.at(leader))
    survivor, other = trio.without(leader)
    output("get", "k", "--linearizable", *trio.at(survivor))
    for name in (leader, other):
        assert trio.nodes[name].end(signal.SIGKILL) == -signal.SIGKILL
    until(lambda: trio.status(survivor)["leader"] is None, "the survivor reports no leader")

    assert "has no known Raft leader" in error_line(
        3, "get", "k", "--linearizable", "--timeout", "0.2", *trio.at(survivor)
    )
    assert "the request had no effect" in error_line(3, "put", "k", "lost", "--timeout", "0.2", *trio.at(survivor))
    assert "does not know of a Raft leader" in error_line(3, "leader", *trio.at(survivor))
    assert "It does not know of a Raft leader" in error_line(4, "transfer", *trio.at(survivor))
    status = output("status", *trio.at(survivor))
    assert status.startswith("quorum: ") and "quorum NO" in status
    # The local copy can still be read, but only on request.
    remote = "--endpoints", f"ipc://{workdir}/{survivor}.sock", "--group", "trio"
    for command, text in (("get", "k"), "kept\n"), (("ls",), "k\n"), (("export",), '{\n  "k": "kept"\n}\n'):
        assert "pass --local" in error_line(3, *command, "--timeout", "0.2", *trio.at(survivor))
        assert output(*command, "--local", *trio.at(survivor)) == text
    assert "--changes-only" in error_line(3, "watch", "--timeout", "0.2", *trio.at(survivor))
    output("watch", "--changes-only", "--timeout", "0.2", *trio.at(survivor))
    local = "get", "k", "--local"
    until(lambda: "may be outdated" in run(*local, *trio.at(survivor)).stderr, "a warning", interval=0.5)
    # A restarted member does not know the age of its data.
    trio.nodes[survivor].end(signal.SIGKILL)
    trio.start(survivor)
    assert "may be outdated" in run("job", "ls", *trio.at(survivor)).stderr
    until(lambda: "may be outdated" in run(*local, *remote).stderr, "a warning from a client")
    until(lambda: "pass --local" in run("ls", "--timeout", "0.2", *remote).stderr, "a refusal for a client")

    trio.start(other)
    trio.leader(survivor, other)
    assert output("get", "k", "--linearizable", *trio.at(survivor)) == "kept\n"
    until(lambda: not run(*local, *trio.at(survivor)).stderr, "the end of the warning")
    trio.start(leader)
    assert output("get", "k", "--linearizable", *trio.at(leader)) == "kept\n"


def test_a_member_that_never_had_data_is_not_read_as_empty(workdir: Path, start_node: StartNode) -> None:
    trio = Trio(workdir, start_node, QUICK)
    trio.start("a")
    for command in ("get", "k"), ("ls",), ("export",):
        assert "never had the group's data" in error_line(3, *command, "--local", "--timeout", "0.1", *trio.at("a"))


def test_nodes_of_two_groups_are_not_compared(workdir: Path) -> None:
    with (
        coord.Node(data_dir=workdir / "one", group="one", registry=None),
        coord.Node(data_dir=workdir / "two", group="two", registry=None),
    ):
        both = ("-d", str(workdir / "one"), "-d", str(workdir / "two"))
        assert error_line(2, "status", *both) == "coord: The members are in different groups: one, two"
