"""The group's membership follows the Patronis that start and stop."""

import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from coord.cli.main import main
from support.waiting import until


@pytest.fixture(scope="module", params=["thread", pytest.param("process", marks=pytest.mark.slow)])
def mode(request):
    return request.param


def voters(store):
    return {member.name: member.incarnation for member in store.handle.cluster.members() if member.voter}


def names(store):
    return {member.name for member in store.handle.cluster.members()}


def test_a_fourth_member_joins_leaves_and_rejoins_as_a_voter(group):
    a, _, _ = group.bootstrap()
    for _ in range(2):
        d = group.member("d")
        until(lambda: "d" in voters(a))
        d.close()
        until(lambda: "d" not in voters(a))


def test_a_duplicate_costs_no_vote_and_a_lost_disk_is_replaced(group, tmp_path):
    a, _, c = group.bootstrap()
    until(lambda: voters(a).get("c"))
    before = voters(a)["c"]
    c.touch_member({"state": "running"})
    duplicate = group.member("c", "spare")
    assert duplicate.get_cluster().has_member("c"), "by which Patroni finds out"
    duplicate.close()
    assert voters(a)["c"] == before

    c.close()
    shutil.rmtree(tmp_path / "c")
    assert group.member("c").get_cluster().has_member("c")
    until(lambda: voters(a).get("c") not in (None, 0, before))


def test_a_dead_member_is_dismissed_once_three_others_vote_and_can_rejoin(group, tmp_path):
    group.settings["dismiss_after"] = 5
    a, _, c = group.bootstrap()
    c.close()
    group.member("d")
    until(lambda: names(a) == {*"abd"})
    group.member("c")
    until(lambda: "c" in voters(a))


def test_two_patronis_and_a_witness_are_led_by_the_replica(group, tmp_path):
    seeds = [f"tcp://{seed}" for seed in group.seeds]
    node = f"-m coord node --name witness --group patroni --bind {seeds[2]} --seeds {','.join(seeds)} --expect 3"
    with subprocess.Popen([sys.executable, *node.split(), "--data-dir", tmp_path / "witness"]) as witness:
        try:
            a, b = group.bootstrap("ab")
            assert a.touch_member({}) and b.touch_member({})
            a.take_leader()
            until(lambda: a.handle.cluster.leader() == "b")
            b.take_leader()
            until(lambda: a.handle.cluster.leader() == "a")
            a.close()
            assert b.update_leader(b.get_cluster(), 1)
        finally:
            witness.kill()


def test_each_member_has_its_own_key_which_patronictl_also_uses(group, mode, capsys, tmp_path):
    def section(name):
        own = {"bind": group.addresses[name], "data_dir": str(tmp_path / name), "mode": mode}
        return {**own, "key": str(tmp_path / f"{name}.key"), "allowed": str(tmp_path / "allowed")}

    (tmp_path / "allowed").touch(0o600)
    with open(tmp_path / "allowed", "w") as allowed:
        for name in "abc":
            assert main(["keygen", section(name)["key"]]) == 0
            print("member", name, re.search("[0-9a-f]{64}", capsys.readouterr().out)[0], file=allowed)
    with ThreadPoolExecutor() as pool:
        a, _, _ = pool.map(lambda name: group.client(name, section(name)), "abc")
    assert a.take_leader()
    assert group.client("b", section("b"), patronictl=True).get_cluster().leader.name == "a"
