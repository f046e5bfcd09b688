"""Scenarios in which members are added, removed or replaced. See `scenarios`."""

from __future__ import annotations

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
    """A place for somebody new, who is told where `known` are; nothing runs there yet."""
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
    """It ends, and is not started again."""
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
    """Two leaders after each other are asked for different changes while neither has committed anything: were they to
    begin them, each could decide without the other (pitfall 22)."""
    sim = GroupSimulation(seed, quiet(sync_time=0.01))
    first = leader_of(sim)
    add_voter(sim, first, "d")
    out(sim, first.name)

    def elected() -> list[SimProcess]:
        return [process for process in sim.alive() if process.replica.core.role == LEADER]

    until(sim, elected, "another leads")
    second = elected()[0]
    sim.network.cut(between([second.name], others(sim, second.name)))
    core = second.replica.core
    if core.is_established_leader:
        return
    target = next(name for name in others(sim, first.name, second.name))
    before = core.history.latest_index
    order = ask(sim, second, REMOVE, target, force=True)
    until(sim, lambda: order.answered or core.role != LEADER, "it gives up")
    assert core.history.latest_index == before, "it changes the members before it has committed anything"


def a_membership_is_taken_back(seed: int) -> None:
    """A leader that is cut off begins a change that nobody else hears of, and is started anew with that in its log. It
    goes by it until another leader's log takes it back (pitfall 24)."""
    sim = GroupSimulation(seed, quiet(sync_time=0.001))
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    core = leader.replica.core
    sim.network.cut(between([leader.name], others(sim, leader.name)))
    ask(sim, leader, REMOVE, others(sim, leader.name)[0], force=True)
    until(sim, lambda: core.membership.outgoing, "it is in its log")
    let_pass(sim, 0.2)
    sim.kill(leader.name, power=False)
    again = back(sim, leader.name)
    assert again.replica.core.membership.outgoing, "started without the newest membership of its log"
    other = leader_of(sim, newer_than=core.term)
    sim.write(other, 3)
    let_pass(sim, 0.5)
    sim.network.heal()
    until(sim, lambda: has_all(sim, again), "it has the others' log")
    assert not again.replica.core.membership.outgoing and len(again.replica.core.voters) == 3
    carried_out(sim, ask(sim, other, REMOVE, leader.name))


def a_new_member_from_an_old_snapshot(seed: int) -> None:
    """The newest snapshot was taken before anybody knew of the member that needs it (pitfall 26)."""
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
    until(sim, lambda: has_all(sim, fresh), "it has everything")


def one_far_behind_does_not_vote_yet(seed: int) -> None:
    """A member that is added hears of nothing for a while. Commits do not wait for it (pitfall 27)."""
    sim, done = GroupSimulation(seed, quiet()), list[Any]()
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    furnish(sim, "d", "d")
    sim.revive("d")
    carried_out(sim, ask(sim, leader, ADD, "d", "d"))
    until(sim, lambda: leader.replica.core.membership.members["d"].incarnation, "it is known")
    if votes(sim, "d", leader):
        return
    sim.network.cut(between(["d"], others(sim, "d")))
    out(sim, others(sim, leader.name, "d")[0])
    sim.write(leader, 30)
    let_pass(sim, 10.0)
    assert not votes(sim, "d", leader) and not leader.replica.core.membership.outgoing, "nobody heard it, and it votes"
    leader.propose(commands.put, ("k", b"x"), done.append)
    let_pass(sim, 1.0)
    assert done, "a write waits for one that does not vote yet"
    sim.network.heal()
    until(sim, lambda: votes(sim, "d", leader), "it votes at last")


def the_leader_is_removed_under_load(seed: int) -> None:
    """It hands over to another before it goes, so nobody waits for a whole election; and it goes (pitfall 28)."""
    knobs = quiet(sync_time=0.001, notice=0.0)
    knobs.clients, knobs.think, knobs.chaos = 4, 0.02, 5.0
    sim = GroupSimulation(seed, knobs)
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    order = ask(sim, leader, REMOVE, leader.name)
    until(sim, lambda: leader.replica.core.role != LEADER or leader.dead, "it leads no more", seconds=5.0)
    began = sim.timeline.now
    other = leader_of(sim, newer_than=leader.replica.core.term)
    gap = sim.timeline.now - began
    assert gap < 0.5 * sim.options["a"].election_timeout[0], f"{gap:.2f} seconds without a leader"
    until(sim, lambda: leader.dead, "it stops itself")
    assert order.answered and not order.refused
    assert leader.name not in other.replica.core.membership.members
    sim.stay_dead.add(leader.name)
    sim.run()


def who_asks_twice_gets_it_once(seed: int) -> None:
    """Two members ask for the same at once: that a lost disk is replaced. It is, once (pitfall 29)."""
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    lost, asks = others(sim, leader.name)
    sim.kill(lost)
    sim.replace_disk(lost)
    back(sim, lost)
    orders = [ask(sim, process, REPLACE, lost, lost) for process in (leader, sim.process(asks))]
    until(sim, lambda: all(order.answered for order in orders), "both are answered")
    until(sim, lambda: votes(sim, lost, leader), "it votes again")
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
    until(sim, lambda: repr(lost) in process.replica.refusals.reason, "it is told")
    carried_out(sim, ask(sim, leader, REPLACE, lost, lost))
    core = leader.replica.core
    assert len(core.voters) == 3, f"the voters are {core.voters}"
    until(sim, lambda: votes(sim, lost, leader), "it votes again")
    assert core.voters == tuple(sorted(sim.names)), f"the voters are {core.voters}"
    out(sim, other)
    sim.write(leader, 1)
    until(sim, lambda: has_all(sim, process) and sim.truth.committed == core.commit, "it counts again")


def a_removed_name_comes_back(seed: int) -> None:
    """A name is removed and added again, with an empty disk. On its way through the log it comes to when that name had
    a vote, and hears nobody any more: it must not stand (pitfall 47)."""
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
    until(sim, lambda: core.commit > 5 or votes(sim, again, leader), "it has begun to read")
    sim.network.cut(between([again], others(sim, again)))
    let_pass(sim, 20.0)
    assert core.role == FOLLOWER or votes(sim, again, leader), "it stands because its name had a vote"
    sim.network.heal()
    until(sim, lambda: votes(sim, again, leader), "it votes again")
    until(sim, lambda: has_all(sim, process), "it has everything")


def removed_unheard(sim: GroupSimulation, *, snapshots: bool) -> str:
    """A follower is removed while it is cut off. It runs on, and nobody who hears it again was there: the others have
    been started anew since, and if there are `snapshots`, their logs do not go back that far."""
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
    """A member has not heard of its removal, and its name is added again, elsewhere. It speaks up first, to leaders who
    were not there: it must not be taken for the new one, or that would be refused forever."""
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
    until(sim, lambda: votes(sim, name, leader), "the new one votes")
    until(sim, lambda: has_all(sim, sim.process(place)), "it has everything")


def an_old_directory_where_a_new_one_is_awaited(seed: int) -> None:
    """The same, but what runs on is at the very address where the new member is to be. It is told, and stops itself;
    with an empty directory it is taken in, and nobody need replace it."""
    knobs = quiet(sync_time=0.001)
    if seed % 2:
        knobs.options |= {"snapshot_entries": 5, "max_batch_bytes": 300}
    sim = GroupSimulation(seed, knobs)
    name = removed_unheard(sim, snapshots=bool(seed % 2))
    leader = leader_of(sim)
    carried_out(sim, ask(sim, leader, ADD, name, name))
    old = sim.process(name)
    sim.network.heal()
    until(sim, lambda: old.dead, "the old one stops itself")
    let_pass(sim, 3.0)
    assert not leader.replica.core.membership.members[name].incarnation, "an old directory is taken for the new one"
    out(sim, name)
    sim.replace_disk(name)
    sim.starts[name] = StartArguments(dict(sim.addresses), join=True)
    process = back(sim, name)
    until(sim, lambda: votes(sim, name, leader), "the new one votes")
    until(sim, lambda: has_all(sim, process), "it has everything")


def a_late_answer_of_one_that_was_removed(seed: int) -> None:
    """A member is added, removed, and added again elsewhere. Only then its leader gets what the first one answered when
    it had nothing yet: that is not the word of the second."""
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    first = add_voter(sim, leader, "d")
    carried_out(sim, ask(sim, leader, REMOVE, "d"))
    until(sim, lambda: first.dead, "it stops itself")
    furnish(sim, "d2", "d")
    carried_out(sim, ask(sim, leader, ADD, "d", "d2"))
    late = AppendResponse(leader.replica.core.term, False, 1, 1)
    sim.network.send("d", leader.name, encode(first.replica.identity, leader.member, late))
    let_pass(sim, 1.0)
    sim.revive("d2")
    until(sim, lambda: votes(sim, "d", leader), "the second votes")


def another_groups_leader_introduces_itself(seed: int) -> None:
    """A group of the same name, with members of the same names: its leader comes to an address of this one. A member
    that is of a group does not go over (pitfall 48)."""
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
            f"{process.name} went over"
        )
        assert "ipc://elsewhere" not in process.peers.values(), f"{process.name} looks for them elsewhere"
    sim.write(leader, 1)
    until(sim, lambda: all(has_all(sim, process) for process in sim.alive()), "all go on")


def two_of_one_name_ask_for_one_vote(seed: int) -> None:
    """A member knows one data directory by a name, and has voted for it. Another by that name, of which it may not have
    heard yet, stands in the same term: that is another candidate (pitfall 46)."""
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
    assert granted.count(True) == 1, f"both of that name have its vote in one term: {granted}"


def _append(term: int, index: int) -> Any:
    return Append(term, index - 1, 0, 0, 1, [batch(index, term)])


def not_all_are_there_to_found_a_group(seed: int) -> None:
    """Told to wait for all, two of three found nothing: the third may be of another mind, or disk (pitfall 50)."""
    sim = GroupSimulation(seed, quiet(expect=3))
    out(sim, "c")
    let_pass(sim, 20.0)
    assert not any(process.replica.core.term for process in sim.alive()), "a group was founded without the third"
    sim.replace_disk("c")
    back(sim, "c")
    leader_of(sim)


def who_waits_to_be_taken_in_founds_nothing(seed: int) -> None:
    """A member that was told to wait for a group is asked for its vote by one that would found another (pitfall 50)."""
    core = Core(
        "c", 3, RaftSettings(), random.Random(seed), InitialState(membership_of({"a": "ipc://a", "b": "ipc://b"})), 0.0
    )
    core.step(9.0, "a", 1, VoteRequest(1, 0, 0, pre=True))
    core.step(9.1, "a", 1, VoteRequest(1, 0, 0))
    told = [command.message for command in core.take() if isinstance(command, Send)]
    assert not [message for message in told if isinstance(message, VoteResponse) and message.granted], "it votes"
    # A founder that was taken into a group meanwhile is needed by one that has a log.
    initial_member = Core("c", 3, RaftSettings(), random.Random(seed), InitialState(membership_of(NAMES)), 0.0)
    join(initial_member, 1.0, membership_of({"a": "ipc://a", "b": "ipc://b"}))
    initial_member.step(9.0, "a", 1, VoteRequest(2, 1, 1, pre=True))
    told = [command.message for command in initial_member.take() if isinstance(command, Send)]
    assert [message.granted for message in told if isinstance(message, VoteResponse)] == [True]


def all_are_replaced_one_after_the_other(seed: int) -> None:
    """Three become five, and three again, none of them of the first: while everybody writes."""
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
    """Four members; the leader is dead. One survivor has a tail that only it has, so only it can win; another lags so
    far that it has not heard of that one at all. It must vote for it all the same, or the three stand still."""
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
        until(sim, lambda process=process: has_all(sim, process), f"{process.name} has all")


def one_slept_while_its_leader_got_another_disk(seed: int) -> None:
    """A member is paused while another is given a new disk at a new address, and then leads. What the sleeper knows
    of it is wrong in every respect; it follows it all the same, or would never hear better."""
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
    until(sim, lambda: votes(sim, moves, leader), "it votes again")
    let_pass(sim, 1.0)
    assert sim.transfer(leader, moves)
    other = leader_of(sim, newer_than=leader.replica.core.term)
    assert other.name == place
    # Of five, three are left, the sleeper among them: nothing commits without it.
    out(sim, leader.name)
    out(sim, another)
    sim.network.heal()
    sim.write(other, 1)
    until(sim, lambda: has_all(sim, sim.process(sleeps)) and other.replica.core.is_established_leader, "it follows")
    assert leader_of(sim).name == place


def removed_without_notice(seed: int) -> None:
    """A member is cut off while it is removed, for long. When it is back it asks for votes; nobody is disturbed, and as
    all the others refuse it, it stops itself."""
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
    until(sim, lambda: process.dead, "it stops itself")
    let_pass(sim, 5.0)
    assert core.role == LEADER and core.term == term, "one that was removed ends a leader"


def replaced_while_it_runs(seed: int) -> None:
    """A member is replaced, and its old directory runs on at the address where the new one is awaited. It hears the
    leader there, and must learn from it that it lost its place."""
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    old = others(sim, leader.name)[0]
    process = sim.process(old)
    carried_out(sim, ask(sim, leader, REPLACE, old, old))
    until(sim, lambda: process.dead, "it stops itself")
    sim.replace_disk(old)
    sim.starts[old] = StartArguments(dict(sim.addresses), join=True)
    back(sim, old)
    until(sim, lambda: votes(sim, old, leader), "the new one votes")


def a_leader_that_followed_the_one_it_replaces(seed: int) -> None:
    """A leader is cut off just as it gives a member's place to a new disk at a new address. The old disk leads for a
    moment, and is listened to. When the first leads again, it has to look for that member at the new address."""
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
    # Its heartbeats arrive, and none of its entries.
    sim.network.cut(between([old], [third]))
    let_pass(sim, 0.01)
    sim.network.restore([(old, first.name)])
    until(sim, lambda: core.leader == old and first.peers[old] == address_of(old), "it is listened to")
    out(sim, old)
    sim.network.heal()
    until(sim, lambda: core.role == LEADER, "the first leads again")
    assert first.peers[old] == address_of(place), "it looks for the new disk at the old address"
    sim.revive(place)
    until(sim, lambda: votes(sim, old, first), "the new disk votes")


def refused_by_one_that_lags(seed: int) -> None:
    """A member has slept while another was given a new disk at a new address, and refuses that one, which hears nobody
    else. One that lags stops nobody."""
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
    until(sim, lambda: votes(sim, moves, leader), "it votes again")
    let_pass(sim, 1.0)
    sim.network.heal()
    sim.network.cut(between([sleeps, place], others(sim, sleeps, place)))
    process = sim.process(place)
    until(sim, lambda: process.dead or process.replica.core.refusing, "it is refused")
    let_pass(sim, 10.0)
    assert not process.dead
    sim.network.heal()
    until(sim, lambda: has_all(sim, process), "it has everything")


def two_changes_asked_for_at_once(seed: int) -> None:
    """A leader has whoever is to decide answer before it begins a change. Two are wanted at a time: each is begun or
    refused in the end."""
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
    """A learner has everything and no vote, until somebody asks for that; what it does not know is read there too."""
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    furnish(sim, "d", "d")
    sim.revive("d")
    carried_out(sim, ask(sim, leader, ADD, "d", "d", learner=True))
    learner = sim.process("d")
    until(sim, lambda: has_all(sim, learner), "it has everything")
    let_pass(sim, 5.0)
    assert not votes(sim, "d", leader)
    carried_out(sim, ask(sim, learner, PROMOTE, "d"))
    until(sim, lambda: votes(sim, "d", leader), "it votes")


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
    two_changes_asked_for_at_once,
    a_learner_is_promoted_when_asked,
]
