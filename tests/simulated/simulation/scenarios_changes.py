"""Stories of changing members: added, removed, replaced; by whom nobody knows, or while nobody listens.

As in `stories`: nothing else goes wrong in them; each raises when the oracles do, or when the group does not recover.
"""

from __future__ import annotations

import math
import random
from typing import Any

from coord.machine import commands
from coord.raft.core import Core, InitialState
from coord.raft.membership import ADD, PROMOTE, REMOVE, REPLACE, membership_of
from coord.raft.messages import Append, AppendResponse, Send, VoteRequest, VoteResponse
from coord.raft.roles import FOLLOWER, LEADER
from coord.raft.sender_check import join
from coord.raft.settings import RaftSettings
from coord.testing.hardware import StartArguments
from coord.testing.hardware import address_of
from coord.testing.network import between
from coord.testing.process import SimProcess
from coord.wire.frame import group_hash
from coord.wire.peer_codec import encode
from coord.wire.peer_messages import Introduction
from simulation.orders import Order
from simulation.scenarios import NAMES, batch, leader_of, let_pass, quiet, until
from simulation.simulator import World


def furnish(world: World, place: str, name: str, *, known: tuple[str, ...] = ("a", "b", "c")) -> None:
    """A place for somebody new, who is told where `known` are; nothing runs there yet."""
    peers = {each: address_of(each) for each in known if each != name}
    world.add_place(place, name, world.options["a"], StartArguments({**peers, name: address_of(place)}, join=True))
    world.homes[name] = place


def ask(world: World, process: SimProcess, kind: str, name: str, place: str = "", **more: Any) -> Order:
    address = address_of(place) if place else ""
    return world.steward.ask(Order(kind, name, process, address, place=place, only=True, **more))


def carried_out(world: World, order: Order) -> None:
    until(world, lambda: order.answered, f"{order} is answered")
    assert not order.refused, f"{order}: {order.refused}"


def votes(world: World, name: str, process: SimProcess) -> bool:
    record = process.replica.core.membership.members.get(name)
    return record is not None and record.voter and not process.replica.core.membership.outgoing


def add_voter(world: World, process: SimProcess, name: str) -> SimProcess:
    furnish(world, name, name)
    world.revive(name)
    carried_out(world, ask(world, process, ADD, name, name))
    until(world, lambda: votes(world, name, process), f"{name} votes")
    return world.process(name)


def out(world: World, name: str, *, power: bool = False) -> None:
    """It ends, and is not started again."""
    world.stay_dead.add(name)
    world.kill(name, power=power)


def back(world: World, name: str) -> SimProcess:
    world.stay_dead.discard(name)
    world.revive(name)
    return world.process(name)


def has_all(world: World, process: SimProcess) -> bool:
    return process.replica.machine.applied_index == world.truth.committed


def others(world: World, *names: str) -> list[str]:
    return [name for name in world.names if name not in names]


def a_change_waits_for_the_leaders_first_commit(seed: int) -> None:
    """Two leaders after each other are asked for different changes while neither has committed anything: were they to
    begin them, each could decide without the other (trap 22)."""
    world = World(seed, quiet(sync_time=0.01))
    first = leader_of(world)
    add_voter(world, first, "d")
    out(world, first.name)

    def elected() -> list[SimProcess]:
        return [process for process in world.alive() if process.replica.core.role == LEADER]

    until(world, elected, "another leads")
    second = elected()[0]
    world.network.cut(between([second.name], others(world, second.name)))
    core = second.replica.core
    if core.is_established_leader:
        return
    target = next(name for name in others(world, first.name, second.name))
    before = core.history.latest_index
    order = ask(world, second, REMOVE, target, force=True)
    until(world, lambda: order.answered or core.role != LEADER, "it gives up")
    assert core.history.latest_index == before, "it changes the members before it has committed anything"


def a_membership_is_taken_back(seed: int) -> None:
    """A leader that is cut off begins a change that nobody else hears of, and is started anew with that in its log. It
    goes by it until another leader's log takes it back (trap 24)."""
    world = World(seed, quiet(sync_time=0.001))
    leader = leader_of(world)
    let_pass(world, 1.0)
    core = leader.replica.core
    world.network.cut(between([leader.name], others(world, leader.name)))
    ask(world, leader, REMOVE, others(world, leader.name)[0], force=True)
    until(world, lambda: core.membership.outgoing, "it is in its log")
    let_pass(world, 0.2)
    world.kill(leader.name, power=False)
    again = back(world, leader.name)
    assert again.replica.core.membership.outgoing, "started without the newest membership of its log"
    other = leader_of(world, newer_than=core.term)
    world.write(other, 3)
    let_pass(world, 0.5)
    world.network.heal()
    until(world, lambda: has_all(world, again), "it has the others' log")
    assert not again.replica.core.membership.outgoing and len(again.replica.core.voters) == 3
    carried_out(world, ask(world, other, REMOVE, leader.name))


def a_new_member_from_an_old_snapshot(seed: int) -> None:
    """The newest snapshot was taken before anybody knew of the member that needs it (trap 26)."""
    knobs = quiet()
    knobs.options |= {"snapshot_entries": 5, "max_batch_bytes": 300}
    world = World(seed, knobs)
    leader = leader_of(world)
    for _ in range(10):
        world.write(leader, 3)
        let_pass(world, 0.1)
    let_pass(world, 1.0)
    assert leader.replica.core.log.base > 0
    fresh = add_voter(world, leader, "d")
    assert fresh.replica.counters.snapshots_installed
    until(world, lambda: has_all(world, fresh), "it has everything")


def one_far_behind_does_not_vote_yet(seed: int) -> None:
    """A member that is added hears of nothing for a while. Commits do not wait for it (trap 27)."""
    world, done = World(seed, quiet()), list[Any]()
    leader = leader_of(world)
    let_pass(world, 1.0)
    furnish(world, "d", "d")
    world.revive("d")
    carried_out(world, ask(world, leader, ADD, "d", "d"))
    until(world, lambda: leader.replica.core.membership.members["d"].incarnation, "it is known")
    if votes(world, "d", leader):
        return
    world.network.cut(between(["d"], others(world, "d")))
    out(world, others(world, leader.name, "d")[0])
    world.write(leader, 30)
    let_pass(world, 10.0)
    assert not votes(world, "d", leader) and not leader.replica.core.membership.outgoing, (
        "nobody heard it, and it votes"
    )
    leader.propose(commands.put, ("k", b"x"), done.append)
    let_pass(world, 1.0)
    assert done, "a write waits for one that does not vote yet"
    world.network.heal()
    until(world, lambda: votes(world, "d", leader), "it votes at last")


def the_leader_is_removed_under_load(seed: int) -> None:
    """It hands over to another before it goes, so nobody waits for a whole election; and it goes (trap 28)."""
    knobs = quiet(sync_time=0.001, notice=0.0)
    knobs.clients, knobs.think, knobs.chaos = 4, 0.02, 5.0
    world = World(seed, knobs)
    leader = leader_of(world)
    let_pass(world, 1.0)
    order = ask(world, leader, REMOVE, leader.name)
    until(world, lambda: leader.replica.core.role != LEADER or leader.dead, "it leads no more", seconds=5.0)
    began = world.timeline.now
    other = leader_of(world, newer_than=leader.replica.core.term)
    gap = world.timeline.now - began
    assert gap < 0.5 * world.options["a"].election_timeout[0], f"{gap:.2f} seconds without a leader"
    until(world, lambda: leader.dead, "it stops itself")
    assert order.answered and not order.refused
    assert leader.name not in other.replica.core.membership.members
    world.stay_dead.add(leader.name)
    world.run()


def who_asks_twice_gets_it_once(seed: int) -> None:
    """Two members ask for the same at once: that a lost disk is replaced. It is, once (trap 29)."""
    world = World(seed, quiet())
    leader = leader_of(world)
    let_pass(world, 1.0)
    lost, asks = others(world, leader.name)
    world.kill(lost)
    world.replace_disk(lost)
    back(world, lost)
    orders = [ask(world, process, REPLACE, lost, lost) for process in (leader, world.process(asks))]
    until(world, lambda: all(order.answered for order in orders), "both are answered")
    until(world, lambda: votes(world, lost, leader), "it votes again")
    let_pass(world, 2.0)
    made = [order for order in orders if order.made_at]
    assert len(made) == 1, f"carried out at {[order.made_at for order in orders]}"


def a_lost_disk_is_refused_and_then_replaced(seed: int) -> None:
    """Whoever comes back without its disk is told so, by name, and counts for nothing until it is replaced (trap 46).
    Meanwhile as many others are needed as before."""
    world = World(seed, quiet())
    leader = leader_of(world)
    let_pass(world, 1.0)
    lost, other = others(world, leader.name)
    world.kill(lost)
    world.replace_disk(lost)
    process = back(world, lost)
    until(world, lambda: repr(lost) in process.replica.refusals.reason, "it is told")
    carried_out(world, ask(world, leader, REPLACE, lost, lost))
    core = leader.replica.core
    assert len(core.voters) == 3, f"the voters are {core.voters}"
    until(world, lambda: votes(world, lost, leader), "it votes again")
    assert core.voters == tuple(sorted(world.names)), f"the voters are {core.voters}"
    out(world, other)
    world.write(leader, 1)
    until(world, lambda: has_all(world, process) and world.truth.committed == core.commit, "it counts again")


def a_removed_name_comes_back(seed: int) -> None:
    """A name is removed and added again, with an empty disk. On its way through the log it comes to when that name had
    a vote, and hears nobody any more: it must not stand (trap 47)."""
    knobs = quiet()
    knobs.options |= {"max_append_bytes": 1, "max_inflight_messages": 1, "max_batch_bytes": 300}
    world = World(seed, knobs)
    leader = leader_of(world)
    let_pass(world, 1.0)
    again = others(world, leader.name)[0]
    world.write(leader, 60)
    let_pass(world, 1.0)
    carried_out(world, ask(world, leader, REMOVE, again))
    out(world, again)
    world.replace_disk(again)
    world.starts[again] = StartArguments(dict(world.addresses), join=True)
    carried_out(world, ask(world, leader, ADD, again, again))
    process = back(world, again)
    core = process.replica.core
    until(world, lambda: core.commit > 5 or votes(world, again, leader), "it has begun to read")
    world.network.cut(between([again], others(world, again)))
    let_pass(world, 20.0)
    assert core.role == FOLLOWER or votes(world, again, leader), "it stands because its name had a vote"
    world.network.heal()
    until(world, lambda: votes(world, again, leader), "it votes again")
    until(world, lambda: has_all(world, process), "it has everything")


def removed_unheard(world: World, *, snapshots: bool) -> str:
    """A follower is removed while it is cut off. It runs on, and nobody who hears it again was there: the others have
    been started anew since, and if there are `snapshots`, their logs do not go back that far."""
    leader = leader_of(world)
    let_pass(world, 1.0)
    gone = others(world, leader.name)[0]
    world.network.cut(between([gone], others(world, gone)))
    carried_out(world, ask(world, leader, REMOVE, gone, force=True))
    for _ in range(10 * snapshots):
        world.write(leader, 6)
        let_pass(world, 0.5)
    for name in others(world, gone):
        world.kill(name, power=False)
    for name in others(world, gone):
        back(world, name)
    return gone


def an_old_directory_runs_on(seed: int) -> None:
    """A member has not heard of its removal, and its name is added again, elsewhere. It speaks up first, to leaders who
    were not there: it must not be taken for the new one, or that would be refused for ever."""
    knobs = quiet(sync_time=0.001)
    if seed % 2:
        knobs.options |= {"snapshot_entries": 5, "max_batch_bytes": 300}
    world = World(seed, knobs)
    name = removed_unheard(world, snapshots=bool(seed % 2))
    place = f"{name}2"
    furnish(world, place, name)
    leader = leader_of(world)
    carried_out(world, ask(world, leader, ADD, name, place))
    world.network.heal()
    let_pass(world, 10.0)
    assert not leader.replica.core.membership.members[name].incarnation, "an old directory is taken for the new one"
    world.revive(place)
    until(world, lambda: votes(world, name, leader), "the new one votes")
    until(world, lambda: has_all(world, world.process(place)), "it has everything")


def an_old_directory_where_a_new_one_is_awaited(seed: int) -> None:
    """The same, but what runs on is at the very address where the new member is to be. It is told, and stops itself;
    with an empty directory it is taken in, and nobody need replace it."""
    knobs = quiet(sync_time=0.001)
    if seed % 2:
        knobs.options |= {"snapshot_entries": 5, "max_batch_bytes": 300}
    world = World(seed, knobs)
    name = removed_unheard(world, snapshots=bool(seed % 2))
    leader = leader_of(world)
    carried_out(world, ask(world, leader, ADD, name, name))
    old = world.process(name)
    world.network.heal()
    until(world, lambda: old.dead, "the old one stops itself")
    let_pass(world, 3.0)
    assert not leader.replica.core.membership.members[name].incarnation, "an old directory is taken for the new one"
    out(world, name)
    world.replace_disk(name)
    world.starts[name] = StartArguments(dict(world.addresses), join=True)
    process = back(world, name)
    until(world, lambda: votes(world, name, leader), "the new one votes")
    until(world, lambda: has_all(world, process), "it has everything")


def a_late_answer_of_one_that_was_removed(seed: int) -> None:
    """A member is added, removed, and added again elsewhere. Only then its leader gets what the first one answered when
    it had nothing yet: that is not the word of the second."""
    world = World(seed, quiet())
    leader = leader_of(world)
    first = add_voter(world, leader, "d")
    carried_out(world, ask(world, leader, REMOVE, "d"))
    until(world, lambda: first.dead, "it stops itself")
    furnish(world, "d2", "d")
    carried_out(world, ask(world, leader, ADD, "d", "d2"))
    late = AppendResponse(leader.replica.core.term, False, 1, 1)
    world.network.send("d", leader.name, encode(first.replica.identity, leader.member, late))
    let_pass(world, 1.0)
    world.revive("d2")
    until(world, lambda: votes(world, "d", leader), "the second votes")


def another_groups_leader_introduces_itself(seed: int) -> None:
    """A group of the same name, with members of the same names: its leader comes to an address of this one. A member
    that is of a group does not go over (trap 48)."""
    world, elsewhere = World(seed, quiet()), World(seed + 1000, quiet())
    leader, stranger = leader_of(world), leader_of(elsewhere)
    let_pass(world, 1.0)
    let_pass(elsewhere, 1.0)
    identity = stranger.replica.identity
    assert identity.group_number not in (0, leader.replica.identity.group_number)
    message = Introduction(0, group_hash(world.group), False, "ipc://elsewhere")
    for process in world.alive():
        if process.member != stranger.member:
            world.network.send(stranger.name, process.name, encode(identity, process.member, message))
    let_pass(world, 1.0)
    for process in world.alive():
        assert process.replica.identity.group_number == leader.replica.identity.group_number, (
            f"{process.name} went over"
        )
        assert "ipc://elsewhere" not in process.peers.values(), f"{process.name} looks for them elsewhere"
    world.write(leader, 1)
    until(world, lambda: all(has_all(world, process) for process in world.alive()), "all go on")


def two_of_one_name_ask_for_one_vote(seed: int) -> None:
    """A member knows one data directory by a name, and has voted for it. Another by that name, of which it may not have
    heard yet, stands in the same term: that is another candidate (trap 46)."""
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
    """Told to wait for all, two of three found nothing: the third may be of another mind, or disk (trap 50)."""
    world = World(seed, quiet(expect=3))
    out(world, "c")
    let_pass(world, 20.0)
    assert not any(process.replica.core.term for process in world.alive()), "a group was founded without the third"
    world.replace_disk("c")
    back(world, "c")
    leader_of(world)


def who_waits_to_be_taken_in_founds_nothing(seed: int) -> None:
    """A member that was told to wait for a group is asked for its vote by one that would found another (trap 50)."""
    core = Core(
        "c", 3, RaftSettings(), random.Random(seed), InitialState(membership_of({"a": "ipc://a", "b": "ipc://b"})), 0.0
    )
    core.step(9.0, "a", 1, VoteRequest(1, 0, 0, pre=True))
    core.step(9.1, "a", 1, VoteRequest(1, 0, 0))
    told = [command.message for command in core.take() if isinstance(command, Send)]
    assert not [message for message in told if isinstance(message, VoteResponse) and message.granted], "it votes"
    # A founder that was taken into a group meanwhile is needed by one that has a log.
    founder = Core("c", 3, RaftSettings(), random.Random(seed), InitialState(membership_of(NAMES)), 0.0)
    join(founder, 1.0, membership_of({"a": "ipc://a", "b": "ipc://b"}))
    founder.step(9.0, "a", 1, VoteRequest(2, 1, 1, pre=True))
    told = [command.message for command in founder.take() if isinstance(command, Send)]
    assert [message.granted for message in told if isinstance(message, VoteResponse)] == [True]


def all_are_replaced_one_after_the_other(seed: int) -> None:
    """Three become five, and three again, none of them of the first: while everybody writes."""
    knobs = quiet(sync_time=0.001)
    knobs.clients, knobs.think, knobs.chaos = 3, 0.05, 1.0
    world = World(seed, knobs)
    for new, old in (("d", "a"), ("e", "b"), ("f", "c")):
        add_voter(world, leader_of(world), new)
        leader = leader_of(world)
        asked = world.process(new) if seed % 2 else leader
        carried_out(world, ask(world, asked, REMOVE, old))
        until(world, lambda old=old: world.live_process(old) is None, f"{old} stops itself")
    assert sorted(leader_of(world).replica.core.voters) == ["d", "e", "f"]
    world.run()


def three_of_four_and_each_lacks_something(seed: int) -> None:
    """Four members; the leader is dead. One survivor has a tail that only it has, so only it can win; another lags so
    far that it has not heard of that one at all. It must vote for it all the same, or the three stand still."""
    world = World(seed, quiet(sync_time=0.001))
    leader = leader_of(world)
    let_pass(world, 1.0)
    lags, other = others(world, leader.name)
    world.network.cut(between([lags], others(world, lags)))
    furnish(world, "d", "d")
    world.network.cut(between([lags], ["d"]))
    world.revive("d")
    carried_out(world, ask(world, leader, ADD, "d", "d"))
    until(world, lambda: votes(world, "d", leader), "d votes")
    let_pass(world, 1.0)
    world.network.cut(between([other], others(world, other)))
    world.write(leader, 3)
    core = world.process("d").replica.core
    until(world, lambda: core.log.last_index == leader.replica.core.log.last_index > core.commit, "d has the tail")
    term = leader.replica.core.term
    out(world, leader.name)
    assert "d" not in world.process(lags).replica.core.membership.members
    world.network.heal()
    assert leader_of(world, newer_than=term).name == "d"
    for process in world.alive():
        until(world, lambda process=process: has_all(world, process), f"{process.name} has all")


def one_slept_while_its_leader_got_another_disk(seed: int) -> None:
    """A member stands still while another is given a new disk at a new address, and then leads. What the sleeper knows
    of it is wrong in every respect; it follows it all the same, or would never hear better."""
    world = World(seed, quiet(sync_time=0.001, members=5))
    leader = leader_of(world)
    let_pass(world, 1.0)
    moves, sleeps, another, _ = others(world, leader.name)
    world.network.cut(between([sleeps], others(world, sleeps)))
    place = f"{moves}2"
    furnish(world, place, moves, known=("a", "b", "c", "d", "e"))
    world.network.cut(between([sleeps], [place]))
    carried_out(world, ask(world, leader, REPLACE, moves, place))
    out(world, moves)
    world.revive(place)
    until(world, lambda: votes(world, moves, leader), "it votes again")
    let_pass(world, 1.0)
    assert world.transfer(leader, moves)
    other = leader_of(world, newer_than=leader.replica.core.term)
    assert other.name == place
    # Of five, three are left, the sleeper among them: nothing commits without it.
    out(world, leader.name)
    out(world, another)
    world.network.heal()
    world.write(other, 1)
    until(
        world, lambda: has_all(world, world.process(sleeps)) and other.replica.core.is_established_leader, "it follows"
    )
    assert leader_of(world).name == place


def removed_and_not_told(seed: int) -> None:
    """A member is cut off while it is removed, for long. When it is back it asks for votes; nobody is disturbed, and as
    all the others refuse it, it stops itself."""
    world = World(seed, quiet())
    leader = leader_of(world)
    let_pass(world, 1.0)
    gone = others(world, leader.name)[0]
    world.network.cut(between([gone], others(world, gone)))
    carried_out(world, ask(world, leader, REMOVE, gone, force=True))
    let_pass(world, 20.0)
    core, process = leader.replica.core, world.process(gone)
    term = core.term
    world.network.heal()
    until(world, lambda: process.dead, "it stops itself")
    let_pass(world, 5.0)
    assert core.role == LEADER and core.term == term, "one that was removed ends a leader"


def replaced_while_it_runs(seed: int) -> None:
    """A member is replaced, and its old directory runs on at the address where the new one is awaited. It hears the
    leader there, and must learn from it that it lost its place."""
    world = World(seed, quiet())
    leader = leader_of(world)
    let_pass(world, 1.0)
    old = others(world, leader.name)[0]
    process = world.process(old)
    carried_out(world, ask(world, leader, REPLACE, old, old))
    until(world, lambda: process.dead, "it stops itself")
    world.replace_disk(old)
    world.starts[old] = StartArguments(dict(world.addresses), join=True)
    back(world, old)
    until(world, lambda: votes(world, old, leader), "the new one votes")


def a_leader_that_followed_the_one_it_replaces(seed: int) -> None:
    """A leader is cut off just as it gives a member's place to a new disk at a new address. The old disk leads for a
    moment, and is listened to. When the first leads again, it has to look for that member at the new address."""
    world = World(seed, quiet(sync_time=0.001))
    first = leader_of(world)
    let_pass(world, 1.0)
    old, third = others(world, first.name)
    core, place = first.replica.core, f"{old}2"
    furnish(world, place, old)
    ask(world, first, REPLACE, old, place)
    until(world, lambda: not votes(world, old, first), "the change is in the leader's log")
    world.network.cut(between([first.name], [old, third]))
    world.process(third).replica.core.election.due = math.inf
    until(world, lambda: world.process(old).replica.core.role == LEADER, "the old disk leads")
    # Its heartbeats arrive, and none of its entries.
    world.network.cut(between([old], [third]))
    let_pass(world, 0.01)
    world.network.restore([(old, first.name)])
    until(world, lambda: core.leader == old and first.peers[old] == address_of(old), "it is listened to")
    out(world, old)
    world.network.heal()
    until(world, lambda: core.role == LEADER, "the first leads again")
    assert first.peers[old] == address_of(place), "it looks for the new disk at the old address"
    world.revive(place)
    until(world, lambda: votes(world, old, first), "the new disk votes")


def refused_by_one_that_lags(seed: int) -> None:
    """A member has slept while another was given a new disk at a new address, and refuses that one, which hears nobody
    else. One that lags stops nobody."""
    world = World(seed, quiet(sync_time=0.001, members=5))
    leader = leader_of(world)
    let_pass(world, 1.0)
    moves, sleeps, *_ = others(world, leader.name)
    place = f"{moves}2"
    world.network.cut(between([sleeps], others(world, sleeps)))
    furnish(world, place, moves, known=("a", "b", "c", "d", "e"))
    world.network.cut(between([sleeps], [place]))
    carried_out(world, ask(world, leader, REPLACE, moves, place))
    out(world, moves)
    world.revive(place)
    until(world, lambda: votes(world, moves, leader), "it votes again")
    let_pass(world, 1.0)
    world.network.heal()
    world.network.cut(between([sleeps, place], others(world, sleeps, place)))
    process = world.process(place)
    until(world, lambda: process.dead or process.replica.core.refusing, "it is refused")
    let_pass(world, 10.0)
    assert not process.dead
    world.network.heal()
    until(world, lambda: has_all(world, process), "it has everything")


def two_changes_asked_for_at_once(seed: int) -> None:
    """A leader has whoever is to decide answer before it begins a change. Two are wanted at a time: each is begun or
    refused in the end."""
    world = World(seed, quiet())
    leader = leader_of(world)
    let_pass(world, 1.0)
    lost = others(world, leader.name)[0]
    world.kill(lost)
    world.replace_disk(lost)
    world.stay_dead.add(lost)
    furnish(world, f"{lost}2", lost)
    orders = [
        ask(world, leader, REPLACE, lost, f"{lost}2"),
        ask(world, leader, REPLACE, lost, lost),
    ]
    until(world, lambda: all(order.answered for order in orders), "both are answered")


def a_learner_is_promoted_when_asked(seed: int) -> None:
    """A learner has everything and no vote, until somebody asks for that; what it does not know is read there too."""
    world = World(seed, quiet())
    leader = leader_of(world)
    let_pass(world, 1.0)
    furnish(world, "d", "d")
    world.revive("d")
    carried_out(world, ask(world, leader, ADD, "d", "d", learner=True))
    learner = world.process("d")
    until(world, lambda: has_all(world, learner), "it has everything")
    let_pass(world, 5.0)
    assert not votes(world, "d", leader)
    carried_out(world, ask(world, learner, PROMOTE, "d"))
    until(world, lambda: votes(world, "d", leader), "it votes")


CHANGE_STORIES = [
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
    removed_and_not_told,
    replaced_while_it_runs,
    a_leader_that_followed_the_one_it_replaces,
    refused_by_one_that_lags,
    two_changes_asked_for_at_once,
    a_learner_is_promoted_when_asked,
]
