"""Scenarios in which members are added, removed or replaced. See `scenarios`."""

import math
import random
from typing import Any

from coord._consensus.machine import commands
from coord._consensus.raft.core import Core, InitialState
from coord._consensus.raft.membership import ADD, PROMOTE, REMOVE, REPLACE, membership_of
from coord._consensus.raft.messages import Append, AppendResponse, Send, VoteRequest, VoteResponse
from coord._consensus.raft.roles import FOLLOWER, LEADER
from coord._consensus.raft.sender_check import join
from coord._consensus.raft.settings import RaftSettings
from coord._consensus.wire.frame import group_hash
from coord._consensus.wire.peer_codec import encode
from coord._consensus.wire.peer_messages import Introduction
from coord.testing.hardware import StartArguments, address_of
from coord.testing.network import between
from coord.testing.process import SimProcess
from simulated.simulation.orders import Order
from simulated.simulation.scenarios import NAMES, batch, leader_of, let_pass, quiet, until
from simulated.simulation.simulator import GroupSimulation


def furnish(sim: GroupSimulation, place: str, name: str, *, known: tuple[str, ...] = ("a", "b", "c")) -> None:
    """Set up a place for a new member that knows the addresses of `known`. Do not start the member."""
    peers = {each: address_of(each) for each in known if each != name}
    sim.add_place(place, name, sim.options["a"], StartArguments({**peers, name: address_of(place)}, join=True))
    sim.current_places[name] = place


def ask(sim: GroupSimulation, process: SimProcess, kind: str, name: str, place: str = "", **more: Any) -> Order:
    address = address_of(place) if place else ""
    return sim.operator.ask(Order(kind, name, process, address, place=place, only=True, **more))


def carried_out(sim: GroupSimulation, order: Order) -> None:
    until(sim, lambda: order.answered, f"{order} is answered")
    assert not order.refused, f"{order}: {order.refused}"


def votes(sim: GroupSimulation, name: str, process: SimProcess) -> bool:
    record = process.replica.core.membership.members.get(name)
    return record is not None and record.voter and not process.replica.core.membership.outgoing


def add_voter(sim: GroupSimulation, process: SimProcess, name: str) -> SimProcess:
    furnish(sim, name, name)
    sim.revive(name)
    carried_out(sim, ask(sim, process, ADD, name, name))
    until(sim, lambda: votes(sim, name, process), f"{name} votes")
    return sim.process(name)


def out(sim: GroupSimulation, name: str, *, power: bool = False) -> None:
    """Kill the member, and keep it down."""
    sim.stay_dead.add(name)
    sim.kill(name, power=power)


def back(sim: GroupSimulation, name: str) -> SimProcess:
    sim.stay_dead.discard(name)
    sim.revive(name)
    return sim.process(name)


def has_all(sim: GroupSimulation, process: SimProcess) -> bool:
    return process.replica.machine.applied_index == sim.truth.committed


def others(sim: GroupSimulation, *names: str) -> list[str]:
    return [name for name in sim.names if name not in names]


def a_change_waits_for_the_leaders_first_commit(seed: int) -> None:
    """A new leader must not start a membership change before it has committed an entry.

    Otherwise two successive leaders could start different changes whose quorums do not overlap (pitfall 22).
    """
    sim = GroupSimulation(seed, quiet(sync_time=0.01))
    first = leader_of(sim)
    add_voter(sim, first, "d")
    # The followers must learn that this change is committed, or the next leader would refuse because of it.
    let_pass(sim, 1.0)
    out(sim, first.name)

    def elected() -> list[SimProcess]:
        return [process for process in sim.alive() if process.replica.core.role == LEADER]

    until(sim, elected, "another member leads")
    second = elected()[0]
    sim.network.cut(between([second.name], others(sim, second.name)))
    core = second.replica.core
    assert not core.is_established_leader, "the leader committed an entry before it was partitioned"
    target = next(name for name in others(sim, first.name, second.name))
    before = core.history.latest_index
    order = ask(sim, second, REMOVE, target, force=True)
    until(sim, lambda: order.answered or core.role != LEADER, "the change is refused or the leader steps down")
    assert core.history.latest_index == before, "the leader changed the membership before its first commit"


def a_membership_is_taken_back(seed: int) -> None:
    """A partitioned leader appends a change that reaches no other member, and restarts.

    It uses that membership until another leader's log rolls it back (pitfall 24).
    """
    sim = GroupSimulation(seed, quiet(sync_time=0.001))
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    core = leader.replica.core
    sim.network.cut(between([leader.name], others(sim, leader.name)))
    ask(sim, leader, REMOVE, others(sim, leader.name)[0], force=True)
    until(sim, lambda: core.membership.outgoing, "the change is in the leader's log")
    let_pass(sim, 0.2)
    sim.kill(leader.name, power=False)
    again = back(sim, leader.name)
    assert again.replica.core.membership.outgoing, "started without the newest membership of its log"
    other = leader_of(sim, newer_than=core.term)
    sim.write(other, 3)
    let_pass(sim, 0.5)
    sim.network.heal()
    until(sim, lambda: has_all(sim, again), "the old leader has the new leader's log")
    assert not again.replica.core.membership.outgoing and len(again.replica.core.voters) == 3
    carried_out(sim, ask(sim, other, REMOVE, leader.name))


def a_new_member_from_an_old_snapshot(seed: int) -> None:
    """The newest snapshot is older than the addition of the member that needs it (pitfall 26)."""
    knobs = quiet()
    knobs.options |= {"snapshot_entries": 5, "max_batch_bytes": 300}
    sim = GroupSimulation(seed, knobs)
    leader = leader_of(sim)
    for _ in range(10):
        sim.write(leader, 3)
        let_pass(sim, 0.1)
    let_pass(sim, 1.0)
    assert leader.replica.core.log.base > 0
    fresh = add_voter(sim, leader, "d")
    assert fresh.replica.counters.snapshots_installed
    until(sim, lambda: has_all(sim, fresh), "the new member has caught up")


def one_far_behind_does_not_vote_yet(seed: int) -> None:
    """A new member is partitioned for a while.

    It does not become a voter, so commits do not wait for it (pitfall 27).
    """
    sim, done = GroupSimulation(seed, quiet()), list[Any]()
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    furnish(sim, "d", "d")
    sim.revive("d")
    carried_out(sim, ask(sim, leader, ADD, "d", "d"))
    until(sim, lambda: leader.replica.core.membership.members["d"].incarnation, "the leader knows d's incarnation")
    assert not votes(sim, "d", leader), "d became a voter before it was partitioned"
    sim.network.cut(between(["d"], others(sim, "d")))
    out(sim, others(sim, leader.name, "d")[0])
    sim.write(leader, 30)
    let_pass(sim, 10.0)
    assert not votes(sim, "d", leader) and not leader.replica.core.membership.outgoing, "d votes while partitioned"
    leader.propose(commands.put, ("k", b"x"), done.append)
    let_pass(sim, 1.0)
    assert done, "a write waits for a member that is not a voter yet"
    sim.network.heal()
    until(sim, lambda: votes(sim, "d", leader), "d votes")


def the_leader_is_removed_under_load(seed: int) -> None:
    """The leader transfers leadership, so that the group need not wait for an election, and then stops (pitfall 28)."""
    knobs = quiet(sync_time=0.001, notice=0.0)
    knobs.clients, knobs.think, knobs.chaos = 4, 0.02, 5.0
    sim = GroupSimulation(seed, knobs)
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    order = ask(sim, leader, REMOVE, leader.name)
    until(sim, lambda: leader.replica.core.role != LEADER or leader.dead, "the leader steps down", seconds=5.0)
    began = sim.timeline.now
    other = leader_of(sim, newer_than=leader.replica.core.term)
    gap = sim.timeline.now - began
    assert gap < 0.5 * sim.options["a"].election_timeout[0], f"{gap:.2f} seconds without a leader"
    until(sim, lambda: leader.dead, "the removed leader stops")
    assert order.answered and not order.refused
    assert leader.name not in other.replica.core.membership.members
    sim.stay_dead.add(leader.name)
    sim.run()


def who_asks_twice_gets_it_once(seed: int) -> None:
    """Two members request the replacement of the same lost disk at once. It is replaced only once (pitfall 29)."""
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    lost, asks = others(sim, leader.name)
    sim.kill(lost)
    sim.replace_disk(lost)
    back(sim, lost)
    orders = [ask(sim, process, REPLACE, lost, lost) for process in (leader, sim.process(asks))]
    until(sim, lambda: all(order.answered for order in orders), "both are answered")
    until(sim, lambda: votes(sim, lost, leader), "the replacement votes")
    let_pass(sim, 2.0)
    made = [order for order in orders if order.made_at]
    assert len(made) == 1, f"carried out at {[order.made_at for order in orders]}"


def a_lost_disk_is_refused_and_then_replaced(seed: int) -> None:
    """A member that returns without its disk is rejected, and does not count until it is replaced (pitfall 46).
    The quorum size stays the same in the meantime."""
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    lost, other = others(sim, leader.name)
    sim.kill(lost)
    sim.replace_disk(lost)
    process = back(sim, lost)
    until(sim, lambda: repr(lost) in process.replica.refusals.reason, "the member learns that it is rejected")
    carried_out(sim, ask(sim, leader, REPLACE, lost, lost))
    core = leader.replica.core
    assert len(core.voters) == 3, f"the voters are {core.voters}"
    until(sim, lambda: votes(sim, lost, leader), "the replacement votes")
    assert core.voters == tuple(sorted(sim.names)), f"the voters are {core.voters}"
    out(sim, other)
    sim.write(leader, 1)
    until(sim, lambda: has_all(sim, process) and sim.truth.committed == core.commit, "the replacement counts")


def a_removed_name_comes_back(seed: int) -> None:
    """A member is removed, and added again with an empty disk.

    While it catches up, it reaches a membership in which its name was a voter, and is then partitioned. It must not
    campaign (pitfall 47).
    """
    knobs = quiet()
    knobs.options |= {"max_append_bytes": 1, "max_inflight_messages": 1, "max_batch_bytes": 300}
    sim = GroupSimulation(seed, knobs)
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    again = others(sim, leader.name)[0]
    sim.write(leader, 60)
    let_pass(sim, 1.0)
    carried_out(sim, ask(sim, leader, REMOVE, again))
    out(sim, again)
    sim.replace_disk(again)
    sim.starts[again] = StartArguments(dict(sim.addresses), join=True)
    carried_out(sim, ask(sim, leader, ADD, again, again))
    process = back(sim, again)
    core = process.replica.core
    until(sim, lambda: core.commit > 5 or votes(sim, again, leader), "the member has started to catch up")
    sim.network.cut(between([again], others(sim, again)))
    let_pass(sim, 20.0)
    assert core.role == FOLLOWER or votes(sim, again, leader), "it campaigns because its name once had a vote"
    sim.network.heal()
    until(sim, lambda: votes(sim, again, leader), "the member votes again")
    until(sim, lambda: has_all(sim, process), "the member has caught up")


def removed_unheard(sim: GroupSimulation, *, snapshots: bool) -> str:
    """Remove a partitioned follower, which keeps running, and return its name.

    The other members then restart, so that none remembers the removal. With `snapshots`, the removal is also compacted
    out of their logs.
    """
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    gone = others(sim, leader.name)[0]
    sim.network.cut(between([gone], others(sim, gone)))
    carried_out(sim, ask(sim, leader, REMOVE, gone, force=True))
    for _ in range(10 * snapshots):
        sim.write(leader, 6)
        let_pass(sim, 0.5)
    for name in others(sim, gone):
        sim.kill(name, power=False)
    for name in others(sim, gone):
        back(sim, name)
    return gone


def an_old_directory_runs_on(seed: int) -> None:
    """A member does not know of its removal, and its name is added again at another address.

    The old member contacts the restarted leader first. It must not be taken for the new member, which would then be
    rejected forever.
    """
    knobs = quiet(sync_time=0.001)
    if seed % 2:
        knobs.options |= {"snapshot_entries": 5, "max_batch_bytes": 300}
    sim = GroupSimulation(seed, knobs)
    name = removed_unheard(sim, snapshots=bool(seed % 2))
    place = f"{name}2"
    furnish(sim, place, name)
    leader = leader_of(sim)
    carried_out(sim, ask(sim, leader, ADD, name, place))
    sim.network.heal()
    let_pass(sim, 10.0)
    assert not leader.replica.core.membership.members[name].incarnation, "an old directory is taken for the new one"
    sim.revive(place)
    until(sim, lambda: votes(sim, name, leader), "the new member votes")
    until(sim, lambda: has_all(sim, sim.process(place)), "the new member has caught up")


def an_old_directory_where_a_new_one_is_awaited(seed: int) -> None:
    """Like `an_old_directory_runs_on`, but the old member runs at the new member's address.

    It learns of its removal and stops. With an empty directory it then joins, without a replacement.
    """
    knobs = quiet(sync_time=0.001)
    if seed % 2:
        knobs.options |= {"snapshot_entries": 5, "max_batch_bytes": 300}
    sim = GroupSimulation(seed, knobs)
    name = removed_unheard(sim, snapshots=bool(seed % 2))
    leader = leader_of(sim)
    carried_out(sim, ask(sim, leader, ADD, name, name))
    old = sim.process(name)
    sim.network.heal()
    until(sim, lambda: old.dead, "the old member stops")
    let_pass(sim, 3.0)
    assert not leader.replica.core.membership.members[name].incarnation, "an old directory is taken for the new one"
    out(sim, name)
    sim.replace_disk(name)
    sim.starts[name] = StartArguments(dict(sim.addresses), join=True)
    process = back(sim, name)
    until(sim, lambda: votes(sim, name, leader), "the new member votes")
    until(sim, lambda: has_all(sim, process), "the new member has caught up")


def a_late_answer_of_one_that_was_removed(seed: int) -> None:
    """A member is added, removed, and added again elsewhere.

    The leader then receives a late response that the first member sent while its log was empty. It must not attribute
    that response to the second member.
    """
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    first = add_voter(sim, leader, "d")
    carried_out(sim, ask(sim, leader, REMOVE, "d"))
    until(sim, lambda: first.dead, "the removed member stops")
    furnish(sim, "d2", "d")
    carried_out(sim, ask(sim, leader, ADD, "d", "d2"))
    late = AppendResponse(leader.replica.core.term, False, 1, 1)
    sim.network.send("d", leader.name, encode(first.replica.identity, leader.member, late))
    let_pass(sim, 1.0)
    sim.revive("d2")
    until(sim, lambda: votes(sim, "d", leader), "the second d votes")


def another_groups_leader_introduces_itself(seed: int) -> None:
    """The leader of another group, with the same group name and member names, contacts this group's members.

    A member that belongs to a group must not switch to another (pitfall 48).
    """
    sim, elsewhere = GroupSimulation(seed, quiet()), GroupSimulation(seed + 1000, quiet())
    leader, foreign = leader_of(sim), leader_of(elsewhere)
    let_pass(sim, 1.0)
    let_pass(elsewhere, 1.0)
    identity = foreign.replica.identity
    assert identity.group_number not in (0, leader.replica.identity.group_number)
    message = Introduction(0, group_hash(sim.group), False, "ipc://elsewhere")
    for process in sim.alive():
        if process.member != foreign.member:
            sim.network.send(foreign.name, process.name, encode(identity, process.member, message))
    let_pass(sim, 1.0)
    for process in sim.alive():
        assert process.replica.identity.group_number == leader.replica.identity.group_number, (
            f"{process.name} switched groups"
        )
        assert "ipc://elsewhere" not in process.peers.values(), f"{process.name} uses the other group's address"
    sim.write(leader, 1)
    until(sim, lambda: all(has_all(sim, process) for process in sim.alive()), "all members apply a write")


def two_of_one_name_ask_for_one_vote(seed: int) -> None:
    """A member has voted for a candidate, and another data directory with the same name campaigns in the same term.

    That is a different candidate, even if the voter does not know it yet (pitfall 46).
    """
    core = Core("c", 3, RaftSettings(), random.Random(seed), InitialState(membership_of(NAMES)), 0.0)
    core.step(1.0, "a", 1, _append(1, 1))
    core.step(9.0, "a", 1, VoteRequest(5, 9, 4))
    core.step(9.1, "a", 77, VoteRequest(5, 9, 4))
    told = core.take()
    for persist in [command for command in told if hasattr(command, "seq")]:
        core.persisted(9.2, persist.seq)
    told += core.take()
    granted = [
        command.message.granted
        for command in told
        if isinstance(command, Send) and isinstance(command.message, VoteResponse)
    ]
    assert granted.count(True) == 1, f"two candidates with one name got a vote in the same term: {granted}"


def _append(term: int, index: int) -> Any:
    return Append(term, index - 1, 0, 0, 1, [batch(index, term)])


def not_all_are_there_to_found_a_group(seed: int) -> None:
    """With `expect=3`, two members do not bootstrap. The third may disagree, or have another disk (pitfall 50)."""
    sim = GroupSimulation(seed, quiet(expect=3))
    out(sim, "c")
    let_pass(sim, 20.0)
    assert not any(process.replica.core.term for process in sim.alive()), "a group bootstrapped without c"
    sim.replace_disk("c")
    back(sim, "c")
    leader_of(sim)


def who_waits_to_be_taken_in_founds_nothing(seed: int) -> None:
    """A member that waits to join a group refuses its vote to a member that would bootstrap another (pitfall 50)."""
    core = Core(
        "c", 3, RaftSettings(), random.Random(seed), InitialState(membership_of({"a": "ipc://a", "b": "ipc://b"})), 0.0
    )
    core.step(9.0, "a", 1, VoteRequest(1, 0, 0, pre=True))
    core.step(9.1, "a", 1, VoteRequest(1, 0, 0))
    told = [command.message for command in core.take() if isinstance(command, Send)]
    assert not [message for message in told if isinstance(message, VoteResponse) and message.granted], "it votes"
    # An initial member that has since joined a group does vote for a candidate with a log, which may need it.
    initial_member = Core("c", 3, RaftSettings(), random.Random(seed), InitialState(membership_of(NAMES)), 0.0)
    join(initial_member, 1.0, membership_of({"a": "ipc://a", "b": "ipc://b"}))
    initial_member.step(9.0, "a", 1, VoteRequest(2, 1, 1, pre=True))
    told = [command.message for command in initial_member.take() if isinstance(command, Send)]
    assert [message.granted for message in told if isinstance(message, VoteResponse)] == [True]


def all_are_replaced_one_after_the_other(seed: int) -> None:
    """Add a new member and remove an initial member three times, while clients write."""
    knobs = quiet(sync_time=0.001)
    knobs.clients, knobs.think, knobs.chaos = 3, 0.05, 1.0
    sim = GroupSimulation(seed, knobs)
    for new, old in (("d", "a"), ("e", "b"), ("f", "c")):
        add_voter(sim, leader_of(sim), new)
        leader = leader_of(sim)
        asked = sim.process(new) if seed % 2 else leader
        carried_out(sim, ask(sim, asked, REMOVE, old))
        until(sim, lambda old=old: sim.live_process(old) is None, f"{old} stops itself")
    assert sorted(leader_of(sim).replica.core.voters) == ["d", "e", "f"]
    sim.run()


def three_of_four_and_each_lacks_something(seed: int) -> None:
    """The leader of four members dies.

    Only one survivor has the log's tail, so only it can win. Another survivor lags so far that it does not know that
    member. It must still vote for it, or the group has no leader.
    """
    sim = GroupSimulation(seed, quiet(sync_time=0.001))
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    lags, other = others(sim, leader.name)
    sim.network.cut(between([lags], others(sim, lags)))
    furnish(sim, "d", "d")
    sim.network.cut(between([lags], ["d"]))
    sim.revive("d")
    carried_out(sim, ask(sim, leader, ADD, "d", "d"))
    until(sim, lambda: votes(sim, "d", leader), "d votes")
    let_pass(sim, 1.0)
    sim.network.cut(between([other], others(sim, other)))
    sim.write(leader, 3)
    core = sim.process("d").replica.core
    until(sim, lambda: core.log.last_index == leader.replica.core.log.last_index > core.commit, "d has the tail")
    term = leader.replica.core.term
    out(sim, leader.name)
    assert "d" not in sim.process(lags).replica.core.membership.members
    sim.network.heal()
    assert leader_of(sim, newer_than=term).name == "d"
    for process in sim.alive():
        until(sim, lambda process=process: has_all(sim, process), f"{process.name} has caught up")


def one_slept_while_its_leader_got_another_disk(seed: int) -> None:
    """While one member is partitioned, another gets a new disk at a new address and becomes the leader.

    The partitioned member's record of that leader is entirely wrong. It must still follow, or it could never catch up.
    """
    sim = GroupSimulation(seed, quiet(sync_time=0.001, members=5))
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    moves, sleeps, another, _ = others(sim, leader.name)
    sim.network.cut(between([sleeps], others(sim, sleeps)))
    place = f"{moves}2"
    furnish(sim, place, moves, known=("a", "b", "c", "d", "e"))
    sim.network.cut(between([sleeps], [place]))
    carried_out(sim, ask(sim, leader, REPLACE, moves, place))
    out(sim, moves)
    sim.revive(place)
    until(sim, lambda: votes(sim, moves, leader), "the replacement votes")
    let_pass(sim, 1.0)
    assert sim.transfer(leader, moves)
    other = leader_of(sim, newer_than=leader.replica.core.term)
    assert other.name == place
    # Three of five members remain, including the lagging one, so nothing commits without it.
    out(sim, leader.name)
    out(sim, another)
    sim.network.heal()
    sim.write(other, 1)
    until(sim, lambda: has_all(sim, sim.process(sleeps)) and other.replica.core.is_established_leader, "it follows")
    assert leader_of(sim).name == place


def removed_without_notice(seed: int) -> None:
    """A member is removed during a long partition, and requests votes when it returns.

    The leader is not disrupted, and the member stops because all the others reject it.
    """
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    gone = others(sim, leader.name)[0]
    sim.network.cut(between([gone], others(sim, gone)))
    carried_out(sim, ask(sim, leader, REMOVE, gone, force=True))
    let_pass(sim, 20.0)
    core, process = leader.replica.core, sim.process(gone)
    term = core.term
    sim.network.heal()
    until(sim, lambda: process.dead, "the removed member stops")
    let_pass(sim, 5.0)
    assert core.role == LEADER and core.term == term, "a removed member deposed the leader"


def replaced_while_it_runs(seed: int) -> None:
    """A member is replaced while its old directory keeps running at the replacement's address.

    It receives the leader's messages there, and must learn from them that it was replaced.
    """
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    old = others(sim, leader.name)[0]
    process = sim.process(old)
    carried_out(sim, ask(sim, leader, REPLACE, old, old))
    until(sim, lambda: process.dead, "the replaced member stops")
    sim.replace_disk(old)
    sim.starts[old] = StartArguments(dict(sim.addresses), join=True)
    back(sim, old)
    until(sim, lambda: votes(sim, old, leader), "the replacement votes")


def a_leader_that_followed_the_one_it_replaces(seed: int) -> None:
    """A leader is partitioned just as it replaces a member with a new disk at a new address.

    The old disk leads briefly, and the first leader follows it. When the first leader is elected again, it must use the
    new address.
    """
    sim = GroupSimulation(seed, quiet(sync_time=0.001))
    first = leader_of(sim)
    let_pass(sim, 1.0)
    old, third = others(sim, first.name)
    core, place = first.replica.core, f"{old}2"
    furnish(sim, place, old)
    ask(sim, first, REPLACE, old, place)
    until(sim, lambda: not votes(sim, old, first), "the change is in the leader's log")
    sim.network.cut(between([first.name], [old, third]))
    sim.process(third).replica.core.election.due = math.inf
    until(sim, lambda: sim.process(old).replica.core.role == LEADER, "the old disk leads")
    # The old disk's heartbeats arrive, but its entries do not.
    sim.network.cut(between([old], [third]))
    let_pass(sim, 0.01)
    sim.network.restore([(old, first.name)])
    until(sim, lambda: core.leader == old and first.peers[old] == address_of(old), "the first leader follows it")
    out(sim, old)
    sim.network.heal()
    until(sim, lambda: core.role == LEADER, "the first leads again")
    assert first.peers[old] == address_of(place), "the leader uses the old address for the new disk"
    sim.revive(place)
    until(sim, lambda: votes(sim, old, first), "the new disk votes")


def refused_by_one_that_lags(seed: int) -> None:
    """A lagging member rejects a replacement that it does not know, and the replacement can reach no other member.

    A single rejection must not stop the replacement.
    """
    sim = GroupSimulation(seed, quiet(sync_time=0.001, members=5))
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    moves, sleeps, *_ = others(sim, leader.name)
    place = f"{moves}2"
    sim.network.cut(between([sleeps], others(sim, sleeps)))
    furnish(sim, place, moves, known=("a", "b", "c", "d", "e"))
    sim.network.cut(between([sleeps], [place]))
    carried_out(sim, ask(sim, leader, REPLACE, moves, place))
    out(sim, moves)
    sim.revive(place)
    until(sim, lambda: votes(sim, moves, leader), "the replacement votes")
    let_pass(sim, 1.0)
    sim.network.heal()
    sim.network.cut(between([sleeps, place], others(sim, sleeps, place)))
    process = sim.process(place)
    until(sim, lambda: process.dead or process.replica.core.refusing, "the replacement is rejected")
    let_pass(sim, 10.0)
    assert not process.dead
    sim.network.heal()
    until(sim, lambda: has_all(sim, process), "the replacement has caught up")


def refused_before_its_removal_has_committed(seed: int) -> None:
    """A majority rejects a member because of a removal that has not committed. That member must keep running."""
    sim = GroupSimulation(seed, quiet(sync_time=0.001))
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    leaves, stays = others(sim, leader.name)
    process, core = sim.process(leaves), sim.process(stays).replica.core
    sim.network.cut(between([leaves], [leader.name, stays]))
    ask(sim, leader, REMOVE, leaves)
    until(sim, lambda: leaves not in core.membership.members, "both other members have the removal")
    sim.network.cut(between([leader.name], [stays]))
    until(sim, lambda: leader.replica.core.role != LEADER, "the leader steps down")
    assert leader.replica.core.commit < core.history.latest_index
    sim.network.restore(between([leaves], [leader.name, stays]))
    let_pass(sim, 10.0)
    assert not process.dead


def two_changes_asked_for_at_once(seed: int) -> None:
    """A leader waits for the voters to respond before it starts a change.

    If two changes are requested at once, each must eventually be started or refused.
    """
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    lost = others(sim, leader.name)[0]
    sim.kill(lost)
    sim.replace_disk(lost)
    sim.stay_dead.add(lost)
    furnish(sim, f"{lost}2", lost)
    orders = [
        ask(sim, leader, REPLACE, lost, f"{lost}2"),
        ask(sim, leader, REPLACE, lost, lost),
    ]
    until(sim, lambda: all(order.answered for order in orders), "both are answered")


def a_learner_is_promoted_when_asked(seed: int) -> None:
    """A learner catches up, but does not vote until it is promoted. The request goes through the learner itself."""
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    furnish(sim, "d", "d")
    sim.revive("d")
    carried_out(sim, ask(sim, leader, ADD, "d", "d", learner=True))
    learner = sim.process("d")
    until(sim, lambda: has_all(sim, learner), "the learner has caught up")
    let_pass(sim, 5.0)
    assert not votes(sim, "d", leader)
    carried_out(sim, ask(sim, learner, PROMOTE, "d"))
    until(sim, lambda: votes(sim, "d", leader), "d votes")


CHANGE_SCENARIOS = [
    a_change_waits_for_the_leaders_first_commit,
    a_membership_is_taken_back,
    a_new_member_from_an_old_snapshot,
    one_far_behind_does_not_vote_yet,
    the_leader_is_removed_under_load,
    who_asks_twice_gets_it_once,
    a_lost_disk_is_refused_and_then_replaced,
    a_removed_name_comes_back,
    an_old_directory_runs_on,
    an_old_directory_where_a_new_one_is_awaited,
    a_late_answer_of_one_that_was_removed,
    another_groups_leader_introduces_itself,
    two_of_one_name_ask_for_one_vote,
    not_all_are_there_to_found_a_group,
    who_waits_to_be_taken_in_founds_nothing,
    all_are_replaced_one_after_the_other,
    three_of_four_and_each_lacks_something,
    one_slept_while_its_leader_got_another_disk,
    removed_without_notice,
    replaced_while_it_runs,
    a_leader_that_followed_the_one_it_replaces,
    refused_by_one_that_lags,
    refused_before_its_removal_has_committed,
    two_changes_asked_for_at_once,
    a_learner_is_promoted_when_asked,
]
