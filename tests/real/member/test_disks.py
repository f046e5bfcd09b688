"""A member whose disk is full, read-only or wiped raises a clear error, and the rest of the group continues.

The last tests cover restarts without a disk, duplicate names and differing lists of peers.
"""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

import coord
from support.member_processes import Group, MemberProcess
from support.node_fixtures import Nodes
from support.ports import free_addresses
from support.safety import check_states
from support.slow import slow
from support.waiting import MAX_WAIT, until

#: Mounts a tmpfs on the first argument, and runs the other arguments as a command. %s is for the mount options.
_MOUNT = 'mount -t tmpfs -o %s tmpfs "$0" && exec "$@"'


def mounted(member: MemberProcess, options: str) -> MemberProcess:
    """Give `member` a small private file system for its data. Skip the test if mounting is not allowed."""
    member.data_dir.mkdir()
    member.prefix = ["unshare", "--mount", "sh", "-c", _MOUNT % options, str(member.data_dir)]
    if os.geteuid() != 0 or shutil.which("unshare") is None:
        pytest.skip("platform: mounting takes root and unshare")
    if subprocess.run([*member.prefix, "true"], capture_output=True, check=False).returncode != 0:
        pytest.skip("platform: mounting is not allowed here")
    return member


@pytest.mark.parametrize(
    ("options", "error", "text"),
    [
        ("ro", coord.ConfigurationError, "Read-only file system"),
        ("size=64k", coord.StorageError, "No space left on device"),
        ("size=4k,nr_inodes=2", coord.ConfigurationError, "No space left on device"),
    ],
    ids=["read-only", "too small for a log", "too small for anything"],
)
def test_a_disk_that_cannot_be_used(tmp_path: Path, options: str, error: type[Exception], text: str) -> None:
    member = mounted(Group(tmp_path)["a"], options)
    try:
        with pytest.raises(error, match=text):
            member.start()
    finally:
        member.close()


def test_a_directory_without_permission(tmp_path: Path) -> None:
    if os.geteuid() == 0:
        pytest.skip("platform: root may do anything")
    (tmp_path / "a").mkdir(mode=0o500)
    with pytest.raises(coord.ConfigurationError, match="Permission denied"):
        coord.Node("a", data_dir=tmp_path / "a", registry=None).start()


@pytest.mark.parametrize("which", ["leader", *slow("follower")])
def test_a_disk_that_fills_up(tmp_path: Path, which: str) -> None:
    """The member stops with an error, and its process and the group continue. After a restart, it catches up."""
    with Group(tmp_path, forked=True, wal_segment_bytes=1 << 20) as group:
        group["a"].call("put", key="before", value=1)
        leader, follower = group.leader(), group.followers()[0]
        full, other = (leader, follower) if which == "leader" else (follower, leader)
        full.call("fill_disk")
        # Both a leader and a follower must append this entry, which fails.
        revision = other.call("put", key="meanwhile", value=2, timeout=MAX_WAIT)
        with pytest.raises(coord.StorageError, match="this member stopped because the disk failed"):
            until(lambda: full.call("status") is None, "the member has stopped")
        with pytest.raises(coord.StorageError, match="File too large"):
            full.call("put", key="k", value=3)
        assert other.call("entry", key="meanwhile", linearizable=True) == [2, revision]
        full.close()
        full.start()
        full.call("arrive", revision=revision, timeout=MAX_WAIT)
        assert full.call("everything").keys() == {"before", "meanwhile"}
        check_states(group.settled())


def refused(node: coord.Node) -> str:
    """Wait until the group refuses `node`, and return the error message."""

    def ask() -> str:
        try:
            node.config.put("refused", 1, timeout=0.5)
        except coord.IdentityError as error:
            return str(error)
        except coord.Unavailable:
            return ""
        raise AssertionError("the group accepted a write from a member that it should refuse")

    text: str = until(ask, "refused by the group")
    return text


def assert_has_no_data(node: coord.Node) -> None:
    """A refused member has received nothing, and does not present its empty copy as the group's data."""
    assert len(node._caller.running_loop().engine.machine.store) == 0
    with pytest.raises(coord.Unavailable, match="has no data yet: refused by its group"):
        node.config.get("k", timeout=0.1)


def test_a_member_with_a_wiped_disk(nodes: Nodes) -> None:
    a, b, c = nodes.start("a", "b", "c")
    a.config.put("k", 1, timeout=MAX_WAIT)
    c.config.put("k", 2, timeout=MAX_WAIT)
    c.stop()
    shutil.rmtree(nodes.directory / "c")
    (wiped,) = nodes.start("c")
    assert "refused by its group" in refused(wiped)
    assert_has_no_data(wiped)
    assert a.config.put("k", 3, timeout=MAX_WAIT) > 0
    assert b.config.get("k", linearizable=True, timeout=MAX_WAIT) == 3


def test_a_corrupt_log_is_not_blamed_on_the_disk(tmp_path):
    options = coord.Options(wal_segment_bytes=64 << 10)
    with coord.Node(data_dir=tmp_path, options=options, registry=None) as node:
        for value in ("corrupt me", "second", "third"):
            node.config.put("k", value, timeout=MAX_WAIT)
    for path in tmp_path.rglob("*"):
        if path.is_file() and b"corrupt me" in (data := path.read_bytes()):
            path.write_bytes(data.replace(b"corrupt me", b"corrupted!"))
    with (
        pytest.raises(coord.StorageError, match=r"because its data is corrupt(?!.*COORD_JOIN).*coord snapshot restore"),
        coord.Node(data_dir=tmp_path, options=options, registry=None) as node,
    ):
        node.config.put("k", 1, timeout=MAX_WAIT)


def test_a_restarted_in_memory_voter_gets_a_new_incarnation(nodes: Nodes) -> None:
    """It replaces its previous incarnation, once that has been unresponsive for long enough."""
    a, b = nodes.start("a", "b")
    c = nodes.make("c", data_dir=None).start()
    c.config.put("k", 1, timeout=MAX_WAIT)
    before = {member.name: member.incarnation for member in a.cluster.members()}["c"]
    c.stop()
    again = nodes.make("c", data_dir=None).start()
    assert a.config.put("k", 2, timeout=MAX_WAIT) > 0
    assert b.config.get("k", linearizable=True, timeout=MAX_WAIT) == 2

    def voted() -> bool:
        found = {member.name: member for member in a.cluster.members()}["c"]
        return found.voter and found.incarnation not in (0, before)

    until(voted, "the member to vote with a new incarnation")
    assert again.config.get("k", linearizable=True, timeout=MAX_WAIT) == 2


def test_a_second_member_with_the_same_name_is_refused(nodes: Nodes) -> None:
    members = nodes.start("a", "b", "c")
    for member in members:
        member.config.put("k", 1, timeout=MAX_WAIT)
    address = next(free_addresses())
    second = nodes.make("c", bind=address, data_dir=nodes.directory / "second").start()
    assert re.search(r"refused by its group: . expects 'c' to have incarnation .* stop this process", refused(second))
    # The original member is not refused.
    assert members[2]._caller.running_loop().engine.refusals.reason == ""
    for member in members:
        assert member.config.put("k", 2, timeout=MAX_WAIT) > 0
    assert members[2].config.get("k", linearizable=True) == 2
    assert_has_no_data(second)


def test_a_member_whose_peers_differ_from_the_initial_members(nodes: Nodes) -> None:
    """It cannot bootstrap with those peers, and adopts the membership of the group that contacts it."""
    odd = nodes.make("c", peers=nodes.peers | dict(zip("xy", free_addresses(), strict=False))).start()
    with pytest.raises(coord.Unavailable, match="there is no response from a, b"):
        odd.config.put("k", 2, timeout=1.0)
    a, b = nodes.start("a", "b", expect=2)
    a.config.put("k", 1, timeout=MAX_WAIT)
    assert odd.config.get("k", linearizable=True, timeout=MAX_WAIT) == 1
    assert [member.name for member in odd.cluster.members()] == ["a", "b", "c"]
    assert odd.status().cluster_id == a.status().cluster_id
    assert b.config.get("k", linearizable=True, timeout=MAX_WAIT) == 1
