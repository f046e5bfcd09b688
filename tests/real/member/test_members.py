"""Adding, removing and replacing members in groups of real nodes, and the errors for invalid changes."""

import contextlib
import os
import re
import shutil
import threading
from collections.abc import Callable

import pytest

import coord
from support.node_group import STEADY, Group, PartitionableNode, converged
from support.waiting import MAX_WAIT, until


def voters(node: coord.Node) -> list[str]:
    return [member.name for member in node.cluster.members() if member.voter]


def address(directory: str, name: str) -> str:
    return f"ipc://{directory}/{name}"


def newcomer(
    group: Group, directory: str, name: str, *, data: str | None = None, **arguments: object
) -> PartitionableNode:
    """A fresh node that knows the present members and itself."""
    node = PartitionableNode(
        name,
        bind=address(directory, name),
        peers={**group.peers, name: address(directory, name)},
        data_dir=os.path.join(directory, data or f"{name}.new"),
        options=group.options,
        registry=None,
        **arguments,
    )
    node.start()
    group.nodes[name] = node
    return node


@pytest.fixture
def durable(make_group: Callable[..., Group]) -> Group:
    # The tests choose members by role, so a pause must not change the leader. Some wait for an election timeout.
    group = make_group(durable=True, options=STEADY, election_timeout=(2.0, 2.5))
    group.start()
    group.leader().config["k"] = 1
    return group


@pytest.mark.parametrize("ask_leader", [True, False], ids=["the leader is asked", "a follower is asked"])
def test_a_new_member_is_added_and_started(durable: Group, directory: str, ask_leader: bool) -> None:
    asked = durable.leader() if ask_leader else durable.followers()[0]
    asked.cluster.add("d", address(directory, "d"))
    assert [member.name for member in asked.cluster.members()] == ["a", "b", "c", "d"]
    node = newcomer(durable, directory, "d")
    until(lambda: "d" in voters(asked), "the new member votes")
    until(lambda: node.status().role == "follower", "the new member to learn that it votes")
    assert node.config.get("k", linearizable=True) == 1
    node.config["from d"] = 2
    assert asked.config.get("from d", linearizable=True) == 2
    assert {member.status().cluster_id for member in durable.nodes.values()} == {asked.status().cluster_id}
    durable.stop("d")
    again = newcomer(durable, directory, "d")
    assert again.config.get("from d", linearizable=True) == 2
    converged(*durable.nodes.values())


def test_a_node_that_starts_before_it_is_added_waits(durable: Group, directory: str) -> None:
    node = newcomer(durable, directory, "d")
    until(
        lambda: len(node._caller.running_loop().engine.refusals.from_other_groups) == 3,
        "all three members to refuse the node",
    )
    command = re.escape(f"`coord member add d {address(directory, 'd')}`")
    with pytest.raises(coord.Unavailable, match=f"member 'd' is not listed by its group.*{command}"):
        node.config.put("k", 2, timeout=0.5)
    durable.leader(among="abc").cluster.add("d", address(directory, "d"))
    node.config.put("k", 3)
    assert durable.leader().config.get("k", linearizable=True) == 3


def test_a_learner_reads_and_does_not_vote(durable: Group, directory: str) -> None:
    leader = durable.leader()
    leader.cluster.add("d", address(directory, "d"), learner=True)
    node = newcomer(durable, directory, "d")
    assert node.config.get("k", linearizable=True) == 1
    seen = node.config.watch("w/")
    leader.config["w/1"] = "x"
    assert next(seen).value == "x"
    assert node.status().role == "learner"
    assert voters(leader) == ["a", "b", "c"]
    with node.lock("l").acquire(timeout=MAX_WAIT) as hold:
        assert hold.held()
    node.cluster.promote("d")
    until(lambda: "d" in voters(leader), "the learner votes")


def test_an_in_memory_learner_needs_no_disk(durable: Group, directory: str) -> None:
    durable.leader().cluster.add("d", address(directory, "d"), learner=True)
    node = PartitionableNode(
        "d",
        bind=address(directory, "d"),
        peers={**durable.peers, "d": address(directory, "d")},
        data_dir=None,
        options=durable.options,
        registry=None,
        join=True,
    )
    with node:
        assert node.config.get("k", linearizable=True) == 1


def test_a_restarted_in_memory_voter_replaces_itself(make_group: Callable[..., Group]) -> None:
    """Its data is lost by design, so it needs no `replace`. A placeholder keeps its vote until it has caught up."""
    group = make_group()
    group.start()
    leader = group.leader()
    leader.config["k"] = 1
    for name in [node.name for node in group.followers()]:
        group.stop(name)
        group.start(name)
        back = group.nodes[name]
        assert back.config.get("k", linearizable=True) == 1
        until(
            lambda: (
                voters(leader) == ["a", "b", "c"]
                and not leader._caller.running_loop().engine.core.membership.placeholders
            )
        )
    leader.config["k"] = 2
    group.stop(leader.name)
    successor = group.leader()
    successor.config["k"] = 3


def test_a_follower_is_removed_and_stops_itself(durable: Group) -> None:
    follower = durable.followers()[0]
    durable.leader().cluster.remove(follower.name)
    until(lambda: follower._caller.running_loop().engine.failure is not None, "the removed member stops")
    with pytest.raises(coord.IdentityError, match="the group removed"):
        follower.status()
    durable.nodes.pop(follower.name).stop()
    leader = durable.leader()
    leader.config["k"] = 2
    assert len(voters(leader)) == 2
    back = durable.make(follower.name)
    with pytest.raises(coord.IdentityError, match=r"the group removed|knows no member"):
        _start_and_write(back)
    back.stop()


def _start_and_write(node: coord.Node) -> None:
    """The node learns of its removal from the log or from its peers. The first write may reach a leader that is still
    replicating the removal."""
    node.start()
    with contextlib.suppress(coord.OutcomeUnknown):
        node.config.put("k", 3)
    node.config.put("k", 3)


@pytest.mark.parametrize("asked", ["itself", "another"])
def test_the_leader_is_removed_and_hands_over(durable: Group, asked: str) -> None:
    leader = durable.leader()
    (leader if asked == "itself" else durable.followers()[0]).cluster.remove(leader.name)
    durable.nodes.pop(leader.name).stop()
    successor = durable.leader()
    assert leader.name not in [member.name for member in successor.cluster.members()]
    successor.config["k"] = 2


def test_a_lost_disk_is_refused_by_name_and_then_replaced(durable: Group, directory: str) -> None:
    lost = durable.followers()[0].name
    durable.stop(lost)
    shutil.rmtree(os.path.join(directory, f"{lost}.data"))
    durable.start(lost)
    wiped = durable.nodes[lost]
    until(lambda: wiped._caller.running_loop().engine.refusals.reason, "the node to be refused")
    with pytest.raises(coord.IdentityError, match="replace the member"):
        wiped.config.put("k", 2, timeout=2.0)
    others = [name for name in durable.nodes if name != lost]
    leader = durable.leader(among=others)
    leader.config["k"] = 2
    leader.cluster.replace(lost, durable.peers[lost])
    until(lambda: lost in voters(leader), "the successor votes")
    assert wiped.config.get("k", linearizable=True) == 2
    durable.stop(next(name for name in others if name != leader.name))
    leader.config["k"] = 3
    assert wiped.config.get("k", linearizable=True) == 3


def test_a_successor_at_another_address_is_found(durable: Group, directory: str) -> None:
    """The other members were configured with the address of its predecessor."""
    lost = durable.followers()[0].name
    durable.stop(lost)
    leader = durable.leader()
    leader.cluster.replace(lost, address(directory, "elsewhere"))
    successor = PartitionableNode(
        lost,
        bind=address(directory, "elsewhere"),
        peers={**durable.peers, lost: address(directory, "elsewhere")},
        data_dir=os.path.join(directory, "another disk"),
        options=durable.options,
        registry=None,
        join=True,
    )
    successor.start()
    durable.nodes[lost] = successor
    until(lambda: lost in voters(leader), "the successor votes")
    for node in (leader, successor):
        assert {each.name: each.address for each in node.status().members}[lost] == address(directory, "elsewhere")
    leader.cluster.transfer_leadership(lost)
    successor.config["k"] = 2
    converged(*durable.nodes.values())


def test_a_group_of_one_grows(directory: str) -> None:
    with PartitionableNode(
        "a",
        bind=address(directory, "a"),
        peers={"a": address(directory, "a")},
        data_dir=os.path.join(directory, "a.data"),
        options=STEADY,
        registry=None,
    ) as first:
        first.config["k"] = 1
        group = Group(directory)
        group.peers, group.nodes = {"a": address(directory, "a")}, {}
        try:
            for name in "bc":
                first.cluster.add(name, address(directory, name))
            # The two empty members are a majority of their peers, but must not bootstrap a second group.
            group.peers = {each: address(directory, each) for each in "abc"}
            for name in "bc":
                newcomer(group, directory, name)
            until(lambda: voters(first) == ["a", "b", "c"], "three voters")
            assert group.nodes["b"].config.get("k", linearizable=True) == 1
            ids = {node.status().cluster_id for node in (first, *group.nodes.values())}
            assert len(ids) == 1
        finally:
            group.close()


def test_a_group_of_one_without_a_port_cannot_grow() -> None:
    with coord.Node(options=STEADY, registry=None) as alone:
        with pytest.raises(coord.MembershipError, match="has no listen address"):
            alone.cluster.add("b", "tcp://127.0.0.1:1")
        alone.config["k"] = 1


def test_invalid_changes_raise_specific_errors(durable: Group, directory: str) -> None:
    leader, follower = durable.leader(), durable.followers()[0]
    for node in (leader, follower):
        cluster = node.cluster
        with pytest.raises(coord.MembershipError, match="is already a member"):
            cluster.add("b", address(directory, "b"))
        with pytest.raises(coord.MembershipError, match=r"is not a member\. The members are a, b, c"):
            cluster.remove("x")
        with pytest.raises(coord.MembershipError, match="is not a member"):
            cluster.promote("x")
        with pytest.raises(coord.MembershipError, match="is already a voter"):
            cluster.promote("b")
        with pytest.raises(coord.MembershipError, match="is not a member"):
            cluster.replace("x", address(directory, "x"))
        with pytest.raises(coord.ConfigurationError, match="name='d e'"):
            cluster.add("d e", address(directory, "d"))
        with pytest.raises(coord.ConfigurationError, match="address"):
            cluster.add("d", "nonsense")
    leader.config["k"] = 2


def test_a_change_that_would_lose_the_quorum_is_refused(durable: Group) -> None:
    gone, kept = (node.name for node in durable.followers())
    durable.nodes.pop(gone).stop()
    leader = durable.leader()
    until(
        lambda: not {m.name: m for m in leader.cluster.members()}[gone].alive, "the leader to report the member as down"
    )
    with pytest.raises(coord.MembershipError, match=f"no answer from {gone}"):
        leader.cluster.remove(kept)
    leader.cluster.remove(gone)
    leader.config["k"] = 2
    assert sorted(voters(leader)) == sorted([leader.name, kept])


def test_a_host_that_waits_to_be_added_reports_only_that(durable, directory, caplog):
    peers = {**durable.peers, "d": address(directory, "d")}
    settings = {"data_dir": f"{directory}/d.new", "bind": peers["d"], "peers": peers, "registry": None}
    with coord.open(name="d", join=True, timeout=MAX_WAIT, **settings) as here:
        until(lambda: here._caller.running_loop().engine.connection.foreign_addresses, "a search for another member")

        def reason():
            with pytest.raises(coord.CoordError) as caught:
                here.config.put("k", 2, timeout=1)
            return str(caught.value)

        until(lambda: "coord member add" in (text := reason()) and "no response" not in text, "only the refusal")
    assert not [line for line in caplog.messages if "only the first occurrence" in line]


def refused(members: Group, name: str, place: str, **arguments: object) -> str:
    """Start an empty node in `place` with `members` as its peers, and return the error that it gets."""
    node = PartitionableNode(
        name,
        bind=address(place, "twin"),
        peers={**members.peers, name: address(place, "twin")},
        data_dir=os.path.join(place, "twin.data"),
        options=members.options,
        registry=None,
        **arguments,
    )
    with node:
        until(lambda: node._caller.running_loop().engine.refusals.reason, "the node to be refused")
        with pytest.raises(coord.IdentityError) as caught:
            node.config.put("k", 5, timeout=0.3)
    return str(caught.value)


@pytest.mark.parametrize("name", ["c", "d"])
@pytest.mark.parametrize("join", [True, False], ids=["joins", "bootstraps"])
def test_two_processes_with_one_name(durable: Group, directory: str, name: str, join: bool) -> None:
    """The name belongs to an initial member, or to a member that was added later."""
    durable.leader().cluster.add("d", address(directory, "d"))
    newcomer(durable, directory, "d")
    until(lambda: "d" in voters(durable.leader()), "d votes")
    assert re.search(
        f"expects '{name}' to have incarnation .*stop this process", refused(durable, name, directory, join=join)
    )
    logged = durable.nodes[name]._caller.running_loop().engine.refusals._logged.copy().values()
    # While d was joining, the others may have refused it.
    assert not [text for text in logged if "is waiting for 'd' to join" not in text], "the real member logged a refusal"
    durable.nodes[name].config["k"] = 6
    converged(*durable.nodes.values())


@pytest.mark.parametrize("name", ["c", "d", "e"])
@pytest.mark.parametrize("join", [True, False], ids=["joins", "bootstraps"])
def test_the_addresses_of_another_group(durable: Group, directory: str, name: str, join: bool) -> None:
    """In the other group, the node's name is taken, is free, or is reserved for a new member."""
    durable.leader().cluster.add("e", address(directory, "e"), learner=True)
    said = refused(durable, name, directory, group="orders", join=join)
    reason = {"c": "expects", "d": "knows no member", "e": "is waiting for"}[name]
    assert re.search(f"refused by group 'coord': . {reason} '{name}'.*correct the peers setting", said)
    durable.leader().config["k"] = 6
    converged(*durable.nodes.values())


def test_concurrent_changes_are_serialized(durable: Group, directory: str) -> None:
    problems: list[Exception] = []

    def add(node: coord.Node, name: str) -> None:
        try:
            node.cluster.add(name, address(directory, name), learner=True)
        except Exception as error:
            problems.append(error)

    nodes = [*durable.nodes.values()]
    threads = [threading.Thread(target=add, args=(nodes[i % 3], name)) for i, name in enumerate("defgh")]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not problems
    assert [member.name for member in durable.leader().cluster.members()] == list("abcdefgh")


@pytest.mark.parametrize("change", ["removed", "replaced", "replaced elsewhere"])
@pytest.mark.parametrize("connected", [True, False], ids=["connected", "partitioned"])
def test_a_running_member_that_is_removed_or_replaced_stops(
    durable: Group, directory: str, change: str, connected: bool
) -> None:
    leader, lost = durable.leader(), durable.followers()[0]
    if not connected:
        lost.cut_off()
        until(
            lambda: not {m.name: m for m in leader.cluster.members()}[lost.name].alive,
            "the leader to report the member as down",
        )
    if change == "removed":
        leader.cluster.remove(lost.name)
    else:
        leader.cluster.replace(lost.name, durable.peers[lost.name] + "2" * (change == "replaced elsewhere"))
    if not connected:
        # Wait until the leader has stopped notifying the removed member.
        leading = leader._caller.running_loop().engine.core.leading
        until(lambda: lost.name not in leading.removed_members, "the leader to forget the removed member")
        lost.reconnect()
    until(lambda: lost._caller.running_loop().engine.failure is not None, "the removed member to stop")
    with pytest.raises(coord.IdentityError, match="give it an empty data directory"):
        lost.config.get("k")
    durable.stop(lost.name)
    with pytest.raises(coord.IdentityError):
        _run_until_it_fails(durable.make(lost.name))


def _run_until_it_fails(node: coord.Node) -> None:
    with node:
        until(lambda: node._caller.running_loop().engine.failure is not None, "the node with the old directory to fail")
        node.status()
