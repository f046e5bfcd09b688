"""Rolling upgrades of real processes to a hypothetical next release (`real.upgrade.release`)."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from coord._consensus.machine.replies import BAD_COMMAND, OK
from coord._consensus.wire.version import NEWEST
from real.member.history import History
from real.member.workload import Workload
from real.upgrade.mixed_groups import WRITES, Mixed, advertises, check_end, cluster_versions, install, use, wait_for
from real.upgrade.release import NEXT, OPERATION, make_next
from support.member_processes import Group
from support.safety import check_states


@pytest.fixture(scope="module")
def next_release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_next(tmp_path_factory.mktemp("next"))


@pytest.fixture
def group(tmp_path: Path) -> Iterator[Group]:
    group = Mixed(tmp_path)
    try:
        group.start(*group.members)
        yield group
    finally:
        for member in group.members.values():
            member.close()


def test_a_rolling_upgrade_under_load(group: Group, next_release: Path) -> None:
    history = History()
    first, last = (member.name for member in group.followers())
    order = [first, group.leader().name, last]
    with Workload(group, history, 1) as load:
        load.wait(WRITES)
        for name in order:
            assert cluster_versions(group) == {NEWEST}
            install(group[name], next_release)
            # The group must accept writes at every step of the upgrade.
            load.wait(history.acknowledged + WRITES)
            wait_for(f"{name} advertises version {NEXT}", advertises(group, name, NEXT), group)
            if name != last:
                load.wait(history.acknowledged + WRITES)
                assert cluster_versions(group) == {NEWEST}, "the version rose before all members support it"
                for member in group.alive:
                    if member.call("versions")["own"] == NEXT:
                        with pytest.raises(coord.ConfigurationError, match="not before"):
                            member.call("put_reversed", key="new/early", value="x")
        wait_for("the version rises", lambda: cluster_versions(group) == {NEXT}, group)
        for member in group.alive:
            assert member.call("put_reversed", key=f"new/{member.name}", value=f"by {member.name}")[0] == 0
        load.wait(history.acknowledged + WRITES)
    load.check()
    check_end(group, history)
    for member in group.alive:
        assert [member.call("entry", key=f"new/{name}")[0] for name in "abc"] == ["by a", "by b", "by c"]


@pytest.mark.slow
def test_an_upgrade_can_be_rolled_back_until_the_last_member(group: Group, next_release: Path) -> None:
    history = History()
    with Workload(group, history, 2) as load:
        for name in "ab":
            install(group[name], next_release)
            wait_for(f"{name} advertises version {NEXT}", advertises(group, name, NEXT), group)
        install(group["a"], None)
        wait_for("a advertises the older version", advertises(group, "a", NEWEST), group)
        load.wait(history.acknowledged + WRITES)
        install(group["c"], next_release)
        wait_for("c advertises the newer version", advertises(group, "c", NEXT), group)
        load.wait(history.acknowledged + WRITES)
        assert cluster_versions(group) == {NEWEST}, "the version rose although one member was rolled back"
        install(group["b"], None)
        install(group["c"], None)
        for name in "bc":
            wait_for(f"{name} advertises the older version", advertises(group, name, NEWEST), group)
        load.wait(history.acknowledged + WRITES)
    load.check()
    assert cluster_versions(group) == {NEWEST}
    check_end(group, history)


def test_all_members_reject_a_command_before_its_version_is_active(group: Group, next_release: Path) -> None:
    """Members that already know the command must reject it too, or the replicas would diverge."""
    install(group["a"], next_release)
    install(group["b"], next_release)
    for name in "ab":
        wait_for(f"{name} advertises version {NEXT}", advertises(group, name, NEXT), group)
    status, reason = group["a"].call("put_reversed_unchecked", key="new/early", value="x")
    assert (status, reason) == (BAD_COMMAND, f"no operation has the number {OPERATION}")
    check_states(group.settled())
    assert [member.call("entry", key="new/early") for member in group.alive] == [None, None, None]
    install(group["c"], next_release)
    wait_for("the version rises", lambda: cluster_versions(group) == {NEXT}, group)
    assert group["a"].call("put_reversed_unchecked", key="new/early", value="x")[0] == OK
    group["b"].kill()
    group["b"].start()
    assert group["b"].call("put_reversed_unchecked", key="new/early", value="y")[0] == OK, "a restart lost the version"
    check_states(group.settled())


def upgrade(group: Group, next_release: Path) -> None:
    for member in group.alive:
        install(member, next_release)
    wait_for("the version rises", lambda: cluster_versions(group) == {NEXT}, group)


@pytest.mark.slow
def test_an_older_release_refuses_to_start_after_the_upgrade(group: Group, next_release: Path) -> None:
    """The member finds the newer version in its own log. The others continue, and it can rejoin after an upgrade."""
    upgrade(group, next_release)
    with pytest.raises(
        coord.IdentityError, match=rf"uses protocol version {NEXT}, .* supports only up to {NEWEST}\. .*Install"
    ):
        install(group["a"], None)
    group["a"].kill()
    group["b"].call("put", key="k", value=1)
    use(group["a"], next_release)
    group["a"].start()
    group["a"].call("put", key="k", value=2)
    assert cluster_versions(group) == {NEXT}
    check_states(group.settled())


@pytest.mark.slow
def test_an_older_member_with_a_stale_log_is_rejected_by_its_peers(
    group: Group, next_release: Path, tmp_path: Path
) -> None:
    """The member's log ends before the upgrade, so it can only learn the reason from its peers."""
    group["c"].call("put", key="k", value=0)
    group["c"].kill()
    group["c"].copy_data(tmp_path / "before")
    use(group["c"], next_release)
    group["c"].start()
    upgrade(group, next_release)
    group["c"].kill()
    shutil.rmtree(group["c"].data_dir)
    shutil.copytree(tmp_path / "before", group["c"].data_dir)
    use(group["c"], None)
    group["c"].start()
    with pytest.raises(
        coord.IdentityError, match=rf"uses protocol version {NEXT}, .* supports only up to {NEWEST}\. .*Install"
    ):
        group["c"].call("put", key="k", value=1, timeout=6.0)
    assert group["c"].call("status")["leader"] is None
    group["a"].call("put", key="k", value=2)
    assert {group[name].call("versions")["cluster"] for name in "ab"} == {NEXT}
