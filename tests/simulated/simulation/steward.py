"""Whoever changes the members: adds, promotes, removes and replaces them at random, through whichever member answers.

Never more at a time than the group can stand, so in the end everything asked for must have come to something. Disks
are really lost, or live on under the old name; the removed come back; mistakes are made, and put right in the end.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING

from coord.errors import CoordError, MembershipError
from coord.member.membership_requests import MembershipRequest
from coord.raft.membership import ADD, DEMOTE, PROMOTE, REMOVE, REPLACE, MemberChange, MemberRecord, Membership
from coord.testing.hardware import StartArguments, address_of
from coord.testing.process import SimProcess
from coord.testing.random_streams import stream
from simulation.knobs import NEVER
from simulation.member_rules import asked_for
from simulation.orders import Order
from simulation.register_clients import has_lost_acceptors

if TYPE_CHECKING:
    from simulation.simulator import World

#: Orders at a time.
_OPEN_MAX = 2
#: In the end, how often something may be asked for before it is a bug that it is not done.
_ASKED_MAX = 40
#: Seconds.
_SOON = (0.0, 3.0)
_STAYS = (0.1, 6.0)
_AWAY = (0.5, 5.0)
_PATIENCE = (1.0, 15.0)
#: How likely a removed process comes back, again and again.
_COMES_BACK = 0.4


class Steward:
    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = stream(world.seed, "steward")
        self.orders: list[Order] = []
        #: Members whose disk is lost and who are left like that, to be refused for ever.
        self.left: set[str] = set()
        self._asked_in_peace = 0
        self._asks_at = 0.0
        self._spares = list("abcdefgh"[len(world.initial_members) :][: world.knobs.spares])
        if world.knobs.change_every < NEVER:
            self._later(0)

    # -----------------------------------------------------------------------------------------------------------------
    # Orders, for those who judge.

    def order_of(self, process: SimProcess, number: int) -> Order | None:
        """By the number under which its member asks."""
        for order in self.orders:
            if order.process is process and order.wish is not None and order.wish.number == number:
                order.expected = max(order.expected, process.replica.core.history.latest_index)
                return order
        return None

    def given_at(self, process: SimProcess, makes: Callable[[MemberChange], bool]) -> list[Order]:
        """Those of that member, which leads, that it may carry out by itself."""
        return [
            order for order in self.orders if order.process is process and not order.made_at and makes(order.change())
        ]

    def following(
        self, membership: Membership, used: frozenset[Order]
    ) -> Iterator[tuple[Membership, frozenset[Order]]]:
        """What may be made of it: by leaders themselves, and by orders that may still be carried out, but for those
        that were `used` already."""
        if membership.outgoing:
            staying = {name: record for name, record in membership.members.items() if not record.leaving}
            yield _with(membership, staying, membership.placeholders), used
        for name, record in membership.members.items():
            if record.promote and not self._world.atlas.is_gone_long(record):
                placeholders = tuple(each for each in membership.placeholders if not each.startswith(f"{name} "))
                voter = _as_voter(record)
                yield _with(membership, {**membership.members, name: voter}, placeholders), used
        for order in self.orders:
            made = asked_for(membership, order.change()) if order not in used and self._may_happen(order) else None
            if made is not None:
                yield made, used | {order}

    def _may_happen(self, order: Order) -> bool:
        newest = self._world.truth.configs.newest
        if order.made_at:
            return False
        if not (order.answered or order.process.dead):
            return True
        world = self._world
        if world.calm and world.timeline.now > world.knobs.chaos + 2 * world.network.slowest:
            return False  # nothing that was sent for it is still on its way
        return newest is not None and order.expected >= newest[0]

    def open(self) -> list[Order]:
        return [order for order in self.orders if not order.answered and not order.process.dead and not order.made_at]

    # -----------------------------------------------------------------------------------------------------------------
    # During the chaos.

    def _later(self, number: int) -> None:
        world = self._world
        world.timeline.after(self._rng.expovariate(1 / world.knobs.change_every), self._strike, number)

    def _strike(self, number: int) -> None:
        world = self._world
        if world.calm:
            return
        if world.faults.allowed("change", number):
            self._change_something(stream(world.seed, "blow", "change", number))
        self._later(number + 1)

    def _change_something(self, rng: random.Random) -> None:
        world, newest = self._world, self._world.truth.configs.newest
        kinds = [ADD, ADD, PROMOTE, REMOVE, REMOVE, REPLACE, REPLACE]
        rng.shuffle(kinds)
        asked = rng.choice(world.alive() or [None])
        if newest is None or asked is None or len(self.open()) >= _OPEN_MAX:
            return
        for kind in dict.fromkeys(kinds):
            names = self._names_for(kind, newest[1])
            if not names:
                continue
            order = self._prepare(rng, kind, rng.choice(names), asked, newest[1])
            if self._give(order):
                if rng.random() < 0.2:
                    self._twice(rng, order)
                return

    def _names_for(self, kind: str, membership: Membership) -> list[str]:
        members = membership.members
        if kind == ADD:
            few = len(members) < self._world.knobs.members_max
            return (
                [name for name in [*self._world.initial_members, *self._spares] if name not in members] if few else []
            )
        if kind == PROMOTE:
            return [name for name, record in members.items() if not record.voter and not record.promote]
        if kind == REMOVE:
            return [name for name in members if len(members) > 1]
        return list(members)

    def _prepare(self, rng: random.Random, kind: str, name: str, asked: SimProcess, membership: Membership) -> Order:
        order = Order(kind, name, asked, force=rng.random() < 0.2)
        if kind == ADD:
            order.learner = rng.random() < 0.3
            self._choose_place(rng, order)
        elif kind == REPLACE:
            self._prepare_replace(rng, order, membership)
        return order

    def _prepare_replace(self, rng: random.Random, order: Order, membership: Membership) -> None:
        """Its disk is lost already, or before anybody asks, or when it is replaced; or it lives on elsewhere."""
        world, name = self._world, order.name
        record = membership.members[name]
        place = world.place_of(record.incarnation) if record.incarnation else world.homes.get(name)
        order.learner = rng.random() < 0.15
        how = rng.random()
        home = world.homes.get(name)
        if place is None and home is not None and home not in world.stay_dead and not world.atlas.harm(home):
            order.place = home
        elif place is None or how < 0.4 or world.atlas.harm(place):
            order.place = self._new_place(name)
        else:
            order.place = place
            lost = record.incarnation and world.atlas.may_harm(place) and world.all_know(place)
            if lost and how < 0.7:
                world.trace_event(place, "loses its disk, and is to be replaced")
                world.kill(place)
                world.replace_disk(place)
                if rng.random() < 0.5:
                    world.stay_dead.add(place)
        order.address = address_of(order.place)

    def _twice(self, rng: random.Random, order: Order) -> None:
        """Somebody else asks for the very same."""
        others = [process for process in self._world.alive() if process is not order.process]
        if others:
            again = replace(order, process=rng.choice(others), wish=None, fresh=False)
            self._give(again)

    def _give(self, order: Order) -> bool:
        """Ask for it, if the group can stand it."""
        world, process = self._world, order.process
        if process.dead or process.failure is not None:
            return False
        order.expected = 1 << 62  # for as long as it is only considered
        self.orders.append(order)
        could = (order.place or order.kind in (PROMOTE, REMOVE)) and world.atlas.could_decide(world.atlas.possible())
        order.expected = -1
        if not could:
            self.orders.remove(order)
            return False
        if order.kind == ADD and order.place in world.members and order.fresh:
            world.replace_disk(order.place)
            world.atlas.swapped.discard(order.place)
            world.first_starts.pop(order.place, None)
            world.starts[order.place] = self._how_to_start(order.name, order.place)
        elif order.kind in (ADD, REPLACE) and order.place not in world.members:
            rate = 1 + self._rng.uniform(-1, 1) * max(abs(rate - 1) for rate in world.knobs.rates)
            options = world.knobs.options_of(len(world.knobs.priorities))
            start = self._how_to_start(order.name, order.place)
            world.add_place(order.place, order.name, options, start, rate)
        if order.kind in (ADD, REPLACE) and world.live_process(order.place) is None and self._rng.random() < 0.5:
            # Started before it is added, or after.
            self._start(order.place, self._rng.uniform(*_SOON))
        self.ask(order)
        world.timeline.after(self._rng.uniform(*_PATIENCE), self._give_up, order)
        return True

    def ask(self, order: Order) -> Order:
        """Ask for it, whatever comes of it."""
        world, process = self._world, order.process
        if order not in self.orders:
            self.orders.append(order)
        wish = MembershipRequest(
            order.kind,
            order.name,
            order.address,
            order.learner,
            order.force,
            lambda error: self._answered(order, error),
        )
        core = process.replica.core
        order.wish, order.since = wish, core.history.at(core.commit)[0]
        world.trace_event(
            process.name, f"is asked to {order.kind} {order.name} at {order.place or 'home'}, {order.address}"
        )
        world.truth.note(f"order: {order.kind}")
        process.calls.append(lambda: process.replica.membership_requests.begin(wish))
        process.wake()
        return order

    def _give_up(self, order: Order) -> None:
        """As a caller whose time is up; what was sent of it may yet be done."""
        if order.answered or order.process.dead or order.wish is None or self._world.calm:
            return
        self._world.truth.note("order given up")
        self._abandon(order)

    def _abandon(self, order: Order) -> None:
        order.answered = True
        wish, process = order.wish, order.process
        if wish is None:
            return
        process.calls.append(lambda: process.replica.membership_requests.abandon(wish))
        process.wake()

    def _answered(self, order: Order, error: CoordError | None) -> None:
        world = self._world
        order.answered = True
        world.trace_event(order.process.name, f"{order.kind} {order.name}: {error or 'done'}")
        if error is None and not order.process.replica.core.removed:
            self._is_true(order)
        elif isinstance(error, MembershipError):
            order.refused = str(error)
            world.truth.note("order refused")
            if order.made_at:
                self._was_another(order)
        else:
            world.truth.note("order in doubt")

    def _was_another(self, order: Order) -> None:
        """C8: who is told that nothing was changed is told the truth."""
        free = [other for other in order.others if not other.made_at and not other.refused]
        if not free:
            self._world.truth.fail(f"C8: {order} was carried out at {order.made_at}; {order.fate()}")
        free[0].made_at, order.made_at = order.made_at, 0

    def _is_true(self, order: Order) -> None:
        """C9: who is told that it is done can see it in what is committed, now or at some time since."""
        world = self._world
        committed = world.truth.configs.committed
        if not any(self._is_so(order, membership) for index, membership in committed if index >= order.since):
            world.truth.fail(f"C9: {order} is said to be done; the members are {committed[-1:]}")
        world.truth.note("order done")

    def _is_so(self, order: Order, membership: Membership) -> bool:
        record = membership.members.get(order.name)
        if order.kind == REMOVE:
            return record is None
        if record is None:
            return False
        if order.kind == ADD:
            return record.address == order.address
        if order.kind == PROMOTE:
            return record.voter or record.promote
        if order.kind == DEMOTE:
            return order.name not in membership.electorate()
        return True

    # -----------------------------------------------------------------------------------------------------------------
    # What follows.

    def made(self, order: Order) -> None:
        """It has committed."""
        if order.only:
            return
        world, rng, name = self._world, self._rng, order.name
        before = world.homes.get(name, "")
        if order.kind in (ADD, REPLACE):
            moved = order.kind == REPLACE and before != order.place
            world.homes[name] = order.place
            if order.kind == REPLACE and not moved and self._is_old_disk(order):
                world.trace_event(order.place, "loses its disk, being replaced")
                world.kill(order.place)
                world.replace_disk(order.place)
            world.atlas.swapped.discard(order.place)
            self._start(order.place, rng.uniform(*_SOON))
            if moved and before:
                self._retire(before)
        elif order.kind == REMOVE and before:
            self._retire(before)

    def _is_old_disk(self, order: Order) -> bool:
        """Is what is at its place the disk that was replaced?"""
        world = self._world
        former = world.truth.configs.at(order.made_at - 1)
        assert former is not None
        unknown = not former[1].members[order.name].incarnation and order.place not in world.atlas.swapped
        return unknown or self._was_member(order.place)

    def _was_member(self, place: str) -> bool:
        """Has the disk there been one of the group's, at some time?"""
        world, member = self._world, self._world.members[place]
        incarnation = world.incarnations.get(place)
        records = [membership.members.get(member) for _, membership in world.truth.configs.committed]
        return any(record is not None and record.incarnation == incarnation for record in records)

    def _retire(self, place: str) -> None:
        """Nobody needs what runs there any more. It goes on for a while, or for ever; it may come back."""
        world, rng = self._world, self._rng
        how, stays = rng.random(), rng.uniform(*_STAYS)
        if how < 0.5:
            world.timeline.after(stays, self._end, place)

    def _end(self, place: str) -> None:
        world = self._world
        if self._is_home(place):
            return
        world.stay_dead.add(place)
        world.kill(place)
        if self._rng.random() < _COMES_BACK:
            world.timeline.after(self._rng.uniform(*_AWAY), self._come_back, place)

    def _come_back(self, place: str) -> None:
        world = self._world
        if not world.calm and world.live_process(place) is None:
            world.truth.note("a former member comes back")
            world.stay_dead.discard(place)
            world.revive(place)
            self._retire(place)

    def removed(self, process: SimProcess) -> None:
        """It has stopped itself, for the group has removed it."""
        world, incarnation = self._world, process.replica.identity.incarnation
        records = [membership.members.get(process.member) for _, membership in world.truth.configs.committed]
        named = [record is not None and record.incarnation == incarnation for record in records]
        gone = True in named and False in named[named.index(True) :]
        world.truth.require(gone, f"C10: says that it was removed: {process.replica.core.removed}", process)
        world.truth.note("stopped, being removed")
        world.stay_dead.add(process.name)
        restless = world.knobs.change_every < NEVER and not world.calm
        if self._rng.random() < _COMES_BACK and restless:
            world.timeline.after(self._rng.uniform(*_AWAY), self._come_back, process.name)

    # -----------------------------------------------------------------------------------------------------------------
    # Places.

    def _is_home(self, place: str) -> bool:
        """Is a member at home there, or has whoever was there before spoken up first and been taken for it?"""
        world, newest, member = self._world, self._world.truth.configs.newest, self._world.members[place]
        record = newest[1].members.get(member) if newest is not None else None
        if record is None:
            return newest is None
        return world.homes.get(member) == place or world.place_of(record.incarnation) == place

    def home_of(self, name: str) -> str | None:
        """Where that member is, or is to be, at home."""
        planned = (order.place for order in self.orders if order.name == name and self._may_happen(order))
        return next(filter(None, planned), self._world.homes.get(name))

    def moves(self, name: str, address: str) -> bool:
        """May that member soon be elsewhere?"""
        return any(
            order.name == name and order.address not in ("", address)
            for order in self.orders
            if self._may_happen(order)
        )

    def is_renewed(self, name: str) -> bool:
        """Whoever comes to be at home there is known to be new."""
        return any(order.name == name and order.kind in (ADD, REPLACE) for order in self.open())

    def _choose_place(self, rng: random.Random, order: Order) -> None:
        """For a member that is added: a new place, or where it once was, with a new disk; by mistake with the old."""
        world, name = self._world, order.name
        place = world.homes.get(name)
        if place is None or rng.random() < 0.4 or world.live_process(place) is not None or world.atlas.harm(place):
            order.place = self._new_place(name)
        else:
            order.place = place
            order.fresh = rng.random() >= world.knobs.mistakes
            if not order.fresh:
                world.truth.note("added with its old disk")
        order.address = address_of(order.place)

    def _new_place(self, name: str) -> str:
        taken = sum(member == name for member in self._world.members.values())
        return f"{name}{taken + 1}" if taken else name

    def _how_to_start(self, name: str, place: str) -> StartArguments:
        """What somebody new is told of the members: all, or one, or none."""
        newest, rng = self._world.truth.configs.newest, self._rng
        assert newest is not None
        known = {each: record.address for each, record in newest[1].members.items() if each != name}
        own, how, one = {name: address_of(place)}, rng.random(), rng.choice([*known] or [name])
        if how < 0.4:
            return StartArguments({**known, **own}, join=True)
        if how < 0.6:
            # Two that are new must not be enough to found a group of their own.
            return StartArguments({**known, **own}, join=len(known) < 3)
        if how < 0.8:
            return StartArguments({one: known.get(one, ""), **own}, join=True)
        return StartArguments(own, join=True)

    def _start(self, place: str, delay: float) -> None:
        self._world.stay_dead.discard(place)
        self._world.timeline.after(delay, self._world.revive, place)

    # -----------------------------------------------------------------------------------------------------------------
    # In peace.

    def make_peace(self) -> None:
        """What was begun is finished, mistakes are put right; some who lost their disk are left alone."""
        world, rng = self._world, self._rng
        newest = world.truth.configs.newest
        if newest is None:
            if world.atlas.swapped:
                # Whom they have seen, and who is no more, only a new start makes them forget.
                for name in world.initial_members:
                    world.kill(name, power=False)
            return
        for name, record in newest[1].members.items():
            if self._is_lost(name, newest[1]) and record.voter and rng.random() < 0.3:
                self.left.add(name)
            home = world.homes.get(name)
            if home is not None and home not in world.buried_for_good and not world.atlas.harm(home):
                self._start(home, 0.0)

    def _is_lost(self, name: str, membership: Membership) -> bool:
        record = membership.members[name]
        return record.incarnation != 0 and self._world.place_of(record.incarnation) is None

    def _may_go(self, place: str) -> bool:
        """Whoever is there may be about to vote, and then nothing is decided without it."""
        atlas = self._world.atlas
        return atlas.could_decide(atlas.possible(), without=place)

    def _need(self) -> tuple[str, str] | None:
        """What has to be asked for, for the group to be whole."""
        world, newest = self._world, self._world.truth.configs.newest
        if newest is None:
            return None
        _, membership = newest
        for name, record in membership.members.items():
            if name in self.left:
                continue
            place = world.place_of(record.incarnation) if record.incarnation else world.homes.get(name)
            process = world.processes.get(place) if place is not None else None
            halted = process is not None and process.dead and process.replica.core.removed
            elsewhere = place != world.homes.get(name, place)
            if elsewhere and place is not None and (record.voter or not (halted or self._may_go(place))):
                world.homes[name] = place  # so be it
                continue
            if self._is_lost(name, membership) or halted or elsewhere:
                # Lost, or stopped for good; or it was added again, and what it was before spoke up first.
                return REPLACE, name
            placeholders = any(each.startswith(f"{name} ") for each in membership.placeholders)
            if placeholders and not record.voter and not record.promote:
                return PROMOTE, name
        return None

    def look(self) -> None:
        """Once in a while: ask for what is still needed."""
        world, rng = self._world, self._rng
        for order in self.open():
            if not world.is_healthy(order.process):
                # Nobody there can tell.
                order.answered = True
            elif order.is_told_to_force() and has_lost_acceptors(world):
                # It would wait for ever. If the group needs it, it is asked for again below, by force.
                self._abandon(order)
        self._renew_former()
        need = self._need()
        for order in self.open():
            if need is not None:
                # What stands in its way may be the very thing that is needed; that itself may go on.
                order.answered = True
                if (order.kind, order.name) != need:
                    self._abandon(order)
        newest = world.truth.configs.newest
        if need is None or newest is None or self.open() or world.timeline.now < self._asks_at:
            return
        healthy = world.healthy()
        if not healthy or self._asked_in_peace > _ASKED_MAX:
            return
        kind, name = need
        order = Order(kind, name, rng.choice(healthy), force=has_lost_acceptors(world))
        if kind == REPLACE:
            home = world.homes.get(name)
            former = world.place_of(newest[1].members[name].incarnation)
            if former is not None and former != home:
                world.stay_dead.add(former)
                world.kill(former)
            bad = home is None or world.atlas.harm(home) or home in world.stay_dead
            order.place = self._new_place(name) if home is None or bad else home
            order.address = address_of(order.place)
        self._asks_at = world.timeline.now + world.options[world.names[0]].election_timeout[1]
        if self._give(order):
            self._asked_in_peace += 1
            world.allow_time()

    def _renew_former(self) -> None:
        """Who was added again and never stopped is told that it needs an empty disk; it is given one."""
        world, newest = self._world, self._world.truth.configs.newest
        for name, record in newest[1].members.items() if newest is not None else ():
            home = world.homes.get(name)
            if not record.incarnation and home is not None and self._was_member(home):
                world.trace_event(home, "loses its disk, having been a member before")
                world.kill(home)
                world.replace_disk(home)
                self._start(home, 0.0)
                world.allow_time()

    def unfinished(self) -> list[str]:
        world, newest = self._world, self._world.truth.configs.newest
        missing = [f"{order} is neither done nor refused" for order in self.open()]
        if newest is None:
            return [*missing, "there is no group"]
        membership = newest[1]
        need = self._need()
        if need is not None:
            missing.append(f"somebody must {need[0]} {need[1]}")
        if membership.outgoing:
            missing.append(f"the members change from {membership.outgoing}")
        for name, record in membership.members.items():
            place = world.place_of(record.incarnation) if record.incarnation else world.homes.get(name)
            if place is None or place in world.stay_dead or world.atlas.harm(place):
                continue
            if world.live_process(place) is None:
                missing.append(f"{name} does not run")
            if not record.incarnation:
                missing.append(f"{name} was never heard")
            if record.promote:
                missing.append(f"{name} is to vote")
        return missing


def _with(membership: Membership, members: dict[str, MemberRecord], placeholders: tuple[str, ...]) -> Membership:
    return Membership(members, membership.group_number, (), placeholders, membership.protocol)


def _as_voter(record: MemberRecord) -> MemberRecord:
    return MemberRecord(record.address, record.incarnation, True, False, False, record.protocol)
