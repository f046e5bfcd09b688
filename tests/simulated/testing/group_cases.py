"""The tests of `coord.testing.Group` that run both in virtual time and with threads."""

import math
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import coord
from coord.testing import QUICK, Group


@pytest.fixture
def make(virtual: bool) -> Iterator[Callable[..., Group]]:
    """A factory for started groups, which are closed after the test."""
    made: list[Group] = []

    def start(*arguments: Any, **settings: Any) -> Group:
        made.append(Group(*arguments, virtual=virtual, **{"options": QUICK, **settings}).start())
        return made[-1]

    yield start
    for group in made:
        group.close()


@pytest.fixture
def group(make: Callable[..., Group]) -> Group:
    return make()


def local_keys(node: coord.Node) -> list[str]:
    return node.config.keys(max_age=math.inf)


class GroupCases:
    """The module of each subclass defines the fixture `virtual`."""

    def test_the_leader_sees_every_write_that_has_returned_on_a_follower(self, make: Callable[..., Group]) -> None:
        group = make(options=coord.Options(election_timeout=(5.0, 6.0), session_ttl=60.0, fsync="inline"))
        leader, follower = group.leader(), group.followers()[0]
        for number in range(200):
            follower.config["k"] = number
            assert leader.config.get("k", max_age=math.inf) == number

    def test_members_are_nodes_and_share_a_map(self, group: Group) -> None:
        assert group.names == ("a", "b", "c")
        assert all(isinstance(group[name], coord.Node) and group[name].name == name for name in group.names)
        revision = group["a"].config.put("k", {"n": [1]})
        assert group["b"].config.get("k", min_revision=revision) == {"n": [1]}
        assert group["c"].config.get("k", linearizable=True) == {"n": [1]}
        assert len(group.wait_converged()) == 16
        assert {node.status().state_hash for node in group.running} == {group.wait_converged()}

    def test_the_leader_and_its_followers(self, group: Group) -> None:
        leader, followers = group.leader(), group.followers()
        assert leader.status().role == "leader"
        assert sorted([leader.name, *(node.name for node in followers)]) == ["a", "b", "c"]
        assert {node.cluster.leader() for node in group.running} == {leader.name}

    @pytest.mark.parametrize(
        ("arguments", "names"), [({"members": 1}, "a"), ({"members": 5}, "abcde"), ({"names": "xyz"}, "")]
    )
    def test_the_members_can_be_given_by_number_or_by_name(
        self, make: Callable[..., Group], arguments: dict[str, Any], names: str
    ) -> None:
        given = {key: tuple(value) if key == "names" else value for key, value in arguments.items()}
        group = make(**given)
        assert group.names == tuple(names or "xyz")
        assert group.leader().config.put("k", 1) > 0

    def test_options_for_all_and_for_one(self, make: Callable[..., Group]) -> None:
        group = make(options={"b": coord.Options(priority=-1)})
        assert [group[name].options.priority for name in "abc"] == [0, -1, 0]
        assert make(options=coord.Options(heartbeat=0.02))["a"].options.heartbeat == 0.02

    def test_a_killed_leader_is_replaced_immediately_and_keeps_its_disk(self, group: Group, virtual: bool) -> None:
        old = group.leader()
        old.config["k"] = 1
        began = group.now
        group.kill(old)
        new = group.leader()
        assert new.name != old.name
        if virtual:
            # In real time a busy machine may take any time.
            assert group.now - began < QUICK.election_timeout[0], "the others waited for the election timeout"
        with pytest.raises(coord.ClosedError, match="was killed by the test"):
            old.config["k"]
        new.config["k"] = 2
        back = group.restart(old)
        assert back is group[old.name] is not old
        group.wait_converged()
        assert back.config["k"] == 2

    def test_data_survives_a_restart_of_all_members(self, group: Group) -> None:
        group["b"].config["k"] = "kept"
        # The incarnation is 0 until the group has recorded it.
        incarnation = group.wait_until(lambda: group["a"].cluster.members()[0].incarnation)
        for name in group.names:
            group.kill(name)
        assert group.running == []
        for name in group.names:
            group.restart(name)
        assert group["c"].config.get("k", linearizable=True) == "kept"
        assert group.leader().cluster.members()[0].incarnation == incarnation

    def test_a_session_outlives_a_kill_and_ends_after_its_ttl(self, group: Group) -> None:
        worker, *others = group.followers()
        worker.config.put("workers/1", True, ephemeral=True)
        group.kill(worker)
        assert group.leader().config.get("workers/1", linearizable=True), (
            "a killed process cannot have closed its session"
        )
        group.wait_until(lambda: "workers/1" in others[0].config)
        began = group.now
        group.wait_until(lambda: "workers/1" not in others[0].config)
        assert group.now - began > QUICK.session_ttl / 2

    def test_a_stopped_member_closes_its_session(self, group: Group, virtual: bool) -> None:
        worker, other = group.followers()
        worker.config.put("workers/1", True, ephemeral=True)
        assert other.config.get("workers/1", linearizable=True)
        began = group.now
        worker.stop()
        group.wait_until(lambda: "workers/1" not in other.config)
        if virtual:
            assert group.now - began < QUICK.session_ttl / 2
        assert group.restart(worker).config.put("k", 1) > 0

    def test_a_partitioned_leader_cannot_write_and_is_replaced(self, group: Group) -> None:
        old = group.leader()
        group.partition([old])
        with pytest.raises((coord.OutcomeUnknown, coord.Unavailable)):
            old.config.put("k", "lost?", timeout=0.2)
        new = group.leader()
        assert new.name != old.name
        new.config["k"] = "written"
        assert old.config.get("k", max_age=math.inf) is None, "the partitioned member must not see the write"
        with pytest.raises(coord.Unavailable):
            old.config.get("k", linearizable=True, timeout=0.2)
        group.heal()
        group.wait_converged()
        assert old.config["k"] == "written"

    def test_partition_accepts_names_and_nodes_and_groups_the_remaining_members(
        self, make: Callable[..., Group]
    ) -> None:
        group = make(members=5)
        group.leader()
        group.partition("a", [group["b"]])
        assert group.leader().name in "cde", "a and b are isolated, so the other three must elect the leader"
        group.partition(["a", "b", "c"])
        assert group.leader().name in "abc", "d and e form the other side, which is a minority"

    def test_a_cut_in_one_direction(self, group: Group) -> None:
        """A leader whose messages are dropped is replaced, although it still receives the others' messages."""
        old = group.leader()
        for other in group.followers():
            group.cut(old, other)
        group.wait_until(lambda: any(node.status().role == "leader" for node in group.running if node is not old))
        group.heal()
        group.wait_converged()

    def test_a_paused_leader_is_replaced_and_follows_after_resuming(self, group: Group) -> None:
        old = group.leader()
        old.config["k"] = 1
        group.pause(old)
        new = group.leader()
        assert new.name != old.name
        new.config["k"] = 2
        assert old.config.get("k", max_age=math.inf) == 1, "a paused member must serve its stale replica on request"
        with pytest.raises(coord.CoordError):
            old.config.put("k", 3, timeout=0.05)
        group.resume(old)
        group.wait_converged()
        assert old.config["k"] == 2
        assert old.cluster.leader() == group.leader().name

    def test_a_paused_member_can_be_killed(self, group: Group) -> None:
        worker = group.followers()[0]
        worker.config["k"] = 1
        group.pause(worker)
        group.kill(worker)
        with pytest.raises(coord.ClosedError):
            worker.config["k"]
        group.restart(worker)
        group.wait_converged()

    @pytest.mark.parametrize("leads", [True, False])
    def test_a_lost_session_loses_its_ephemeral_keys(self, group: Group, leads: bool) -> None:
        worker = group.leader() if leads else group.followers()[0]
        worker.config.put("workers/1", True, ephemeral=True)
        worker.config["stays"] = 1
        group.lose_lock_now(worker)
        assert [local_keys(node) for node in group.running] == [["stays"]] * 3
        worker.config.put("workers/1", True, ephemeral=True)
        group.lose_lock_now(worker)
        assert "workers/1" not in local_keys(worker), "the next session can be ended as well"

    def test_a_session_lost_during_a_partition_ends_everywhere_except_at_its_owner(self, group: Group) -> None:
        worker = group.followers()[0]
        worker.config.put("workers/1", True, ephemeral=True)
        group.partition([worker])
        group.lose_lock_now(worker)
        assert ["workers/1" in local_keys(node) for node in group.running if node is not worker] == [False, False]
        assert "workers/1" in local_keys(worker)
        group.heal()
        group.wait_until(lambda: "workers/1" not in local_keys(worker))

    def test_a_session_of_a_killed_member_can_be_lost_once(self, group: Group) -> None:
        worker = group.followers()[0]
        worker.config.put("workers/1", True, ephemeral=True)
        group.kill(worker)
        group.lose_lock_now(worker)
        assert "workers/1" not in local_keys(group.leader())
        with pytest.raises(RuntimeError, match="has no session"):
            group.lose_lock_now(worker)

    def test_a_slow_and_lossy_network(self, make: Callable[..., Group]) -> None:
        group = make(loss=0.1, delay=0.004, seed=5)
        for number in range(10):
            group[group.names[number % 3]].config["k"] = number
        assert (group.loss, group.delay) == (0.1, 0.004)
        group.loss = group.delay = 0.0
        group.wait_converged()
        assert group["a"].config["k"] == 9
        group.loss = 1.0
        with pytest.raises(coord.CoordError):
            group["a"].config.put("k", 10, timeout=0.1)

    def test_many_writes_and_snapshots(self, make: Callable[..., Group]) -> None:
        """The member's thread and the snapshot thread share the disk. A member that was down receives a snapshot."""
        group = make(options=coord.Options(heartbeat=0.05, election_timeout=(0.3, 0.6), snapshot_entries=20))
        late = group.followers()[0]
        group.kill(late)
        leader = group.leader()
        for number in range(200):
            leader.config[f"k{number % 7}"] = number
        assert leader.status().first_index > 20
        back = group.restart(late)
        group.wait_converged()
        assert back.config["k3"] == 199
        for name in group.names:
            group.kill(name)
        for name in group.names:
            group.restart(name)
        assert group["a"].config.get("k3", linearizable=True) == 199

    def test_a_timeout_describes_the_state_of_the_group(self, group: Group) -> None:
        group.leader()
        group.kill("a")
        group.pause("b")
        group.cut("c", "b")
        with pytest.raises(TimeoutError) as caught:
            group.leader(timeout=0.2)
        text = str(caught.value)
        assert "Timed out after 0.2 s waiting for a Raft leader" in text
        assert "a: it was killed" in text
        assert "b: paused" in text
        assert "cut: c -> b" in text
        with pytest.raises(TimeoutError, match="all running members to converge"):
            group.wait_converged(timeout=0.1)
        with pytest.raises(TimeoutError, match="pigs that fly"):
            group.wait_until(lambda: False, 0.05, "pigs that fly")

    def test_wait_until_returns_what_was_found(self, group: Group) -> None:
        group["a"].config["k"] = 5
        assert group.wait_until(lambda: group["b"].config.get("k")) == 5

    def test_closing_ends_everything_whatever_happened_before(self, virtual: bool) -> None:
        with Group(virtual=virtual, options=QUICK) as group:
            nodes = [group[name] for name in group.names]
            group.leader()
            group.pause("a")
            group.kill("b")
            group.partition(["a"], ["b"], ["c"])
        for node in nodes:
            with pytest.raises(coord.ClosedError):
                node.config.get("k")
        group.close()
        assert "closed" in group.describe()
        with pytest.raises(coord.ClosedError, match="the group of member 'c' was closed"):
            nodes[2].config.get("k")
