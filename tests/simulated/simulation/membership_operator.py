"""A simulated operator who adds, promotes, removes and replaces members at random, through any live member.

The operator never requests more changes than the group can tolerate, so every request must eventually complete. Disks
are lost or keep running under their old name, removed members return, and the operator makes errors that it corrects
during recovery.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING

from coord._consensus.raft.membership import (
    ADD,
    DEMOTE,
    PROMOTE,
    REMOVE,
    REPLACE,
    MemberChange,
    MemberRecord,
    Membership,
)
from coord._member.membership_requests import MembershipRequest
from coord.errors import CoordError, MembershipError
from coord.testing.hardware import StartArguments, address_of
from coord.testing.process import SimProcess
from coord.testing.random_streams import stream
from simulated.simulation.knobs import NEVER
from simulated.simulation.member_rules import asked_for
from simulated.simulation.orders import Order
from simulated.simulation.register_clients import has_lost_acceptors

if TYPE_CHECKING:
    from simulated.simulation.simulator import GroupSimulation

#: The maximum number of pending orders.
_OPEN_MAX = 2
#: If recovery needs more requests than this, that is a bug.
_ASKED_MAX = 40
#: Seconds.
_SOON = (0.0, 3.0)
_STAYS = (0.1, 6.0)
_AWAY = (0.5, 5.0)
_TIMEOUT = (1.0, 15.0)
#: The probability that a removed process is restarted, each time that it stops.
_COMES_BACK = 0.4


class Operator:
    def __init__(self, sim: GroupSimulation) -> None:
        self._sim = sim
        self._rng = stream(sim.seed, "steward")
        self.orders: list[Order] = []
        #: Members that have lost their disk and are deliberately not replaced. The group rejects them forever.
        self.left: set[str] = set()
        self._recovery_requests = 0
        self._asks_at = 0.0
        self._spares = list("abcdefgh"[len(sim.initial_members) :][: sim.knobs.spares])
        if sim.knobs.change_every < NEVER:
            self._later(0)

    # -----------------------------------------------------------------------------------------------------------------
    # Orders, for the checkers.

    def order_of(self, process: SimProcess, number: int) -> Order | None:
        """Return the order that `process` sends under the request number `number`."""
        for order in self.orders:
            if order.process is process and order.request is not None and order.request.number == number:
                order.expected = max(order.expected, process.replica.core.history.latest_index)
                return order
        return None

    def given_at(self, process: SimProcess, makes: Callable[[MemberChange], bool]) -> list[Order]:
        """Return the matching orders given at `process`.

        As the leader, it may carry them out without sending a request.
        """
        return [
            order for order in self.orders if order.process is process and not order.made_at and makes(order.change())
        ]

    def following(
        self, membership: Membership, used: frozenset[Order]
    ) -> Iterator[tuple[Membership, frozenset[Order]]]:
        """Yield the memberships that can follow `membership`, by a leader's automatic step or by a pending order.

        Orders in `used` are skipped.
        """
        if membership.outgoing:
            staying = {name: record for name, record in membership.members.items() if not record.leaving}
            yield _with(membership, staying, membership.placeholders), used
        for name, record in membership.members.items():
            if record.promote and not self._sim.atlas.is_gone_long(record):
                placeholders = tuple(each for each in membership.placeholders if not each.startswith(f"{name} "))
                voter = _as_voter(record)
                yield _with(membership, {**membership.members, name: voter}, placeholders), used
        for order in self.orders:
            made = asked_for(membership, order.change()) if order not in used and self._may_happen(order) else None
            if made is not None:
                yield made, used | {order}

    def _may_happen(self, order: Order) -> bool:
        newest = self._sim.truth.configs.newest
        if order.made_at:
            return False
        if not (order.answered or order.process.dead):
            return True
        sim = self._sim
        if sim.calm and sim.timeline.now > sim.knobs.chaos + 2 * sim.network.slowest:
            return False  # none of its messages can still be in flight
        return newest is not None and order.expected >= newest[0]

    def open(self) -> list[Order]:
        return [order for order in self.orders if not order.answered and not order.process.dead and not order.made_at]

    # -----------------------------------------------------------------------------------------------------------------
    # During the chaos.

    def _later(self, number: int) -> None:
        sim = self._sim
        sim.timeline.after(self._rng.expovariate(1 / sim.knobs.change_every), self._strike, number)

    def _strike(self, number: int) -> None:
        sim = self._sim
        if sim.calm:
            return
        if sim.faults.allowed("change", number):
            self._change_something(stream(sim.seed, "blow", "change", number))
        self._later(number + 1)

    def _change_something(self, rng: random.Random) -> None:
        sim, newest = self._sim, self._sim.truth.configs.newest
        kinds = [ADD, ADD, PROMOTE, REMOVE, REMOVE, REPLACE, REPLACE]
        rng.shuffle(kinds)
        asked = rng.choice(sim.alive() or [None])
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
            few = len(members) < self._sim.knobs.members_max
            return [name for name in [*self._sim.initial_members, *self._spares] if name not in members] if few else []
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
        """Choose how a member is replaced.

        Its disk is already lost, is lost before the request, or is lost at the replacement. Or it keeps running at the
        old place.
        """
        sim, name = self._sim, order.name
        record = membership.members[name]
        place = sim.place_of(record.incarnation) if record.incarnation else sim.current_places.get(name)
        order.learner = rng.random() < 0.15
        how = rng.random()
        current_place = sim.current_places.get(name)
        if (
            place is None
            and current_place is not None
            and current_place not in sim.stay_dead
            and not sim.atlas.harm(current_place)
        ):
            order.place = current_place
        elif place is None or how < 0.4 or sim.atlas.harm(place):
            order.place = self._new_place(name)
        else:
            order.place = place
            lost = record.incarnation and sim.atlas.may_harm(place) and sim.all_know(place)
            if lost and how < 0.7:
                sim.trace_event(place, "loses its disk, and is to be replaced")
                sim.kill(place)
                sim.replace_disk(place)
                if rng.random() < 0.5:
                    sim.stay_dead.add(place)
        order.address = address_of(order.place)

    def _twice(self, rng: random.Random, order: Order) -> None:
        """Request the same change through another member."""
        others = [process for process in self._sim.alive() if process is not order.process]
        if others:
            again = replace(order, process=rng.choice(others), request=None, fresh=False)
            self._give(again)

    def _give(self, order: Order) -> bool:
        """Request the change if the group can tolerate it. Return whether it was requested."""
        sim, process = self._sim, order.process
        if process.dead or process.failure is not None:
            return False
        order.expected = 1 << 62  # makes the atlas treat the order as pending during the next check
        self.orders.append(order)
        could = (order.place or order.kind in (PROMOTE, REMOVE)) and sim.atlas.could_decide(sim.atlas.possible())
        order.expected = -1
        if not could:
            self.orders.remove(order)
            return False
        if order.kind == ADD and order.place in sim.members and order.fresh:
            sim.replace_disk(order.place)
            sim.atlas.swapped.discard(order.place)
            sim.first_starts.pop(order.place, None)
            sim.starts[order.place] = self._how_to_start(order.name, order.place)
        elif order.kind in (ADD, REPLACE) and order.place not in sim.members:
            rate = 1 + self._rng.uniform(-1, 1) * max(abs(rate - 1) for rate in sim.knobs.rates)
            options = sim.knobs.options_of(len(sim.knobs.priorities))
            start = self._how_to_start(order.name, order.place)
            sim.add_place(order.place, order.name, options, start, rate)
        if order.kind in (ADD, REPLACE) and sim.live_process(order.place) is None and self._rng.random() < 0.5:
            # The new member may start before or after it is added.
            self._start(order.place, self._rng.uniform(*_SOON))
        self.ask(order)
        sim.timeline.after(self._rng.uniform(*_TIMEOUT), self._give_up, order)
        return True

    def ask(self, order: Order) -> Order:
        """Request the change without checking that the group can tolerate it."""
        sim, process = self._sim, order.process
        if order not in self.orders:
            self.orders.append(order)
        request = MembershipRequest(
            order.kind,
            order.name,
            order.address,
            order.learner,
            order.force,
            lambda error: self._answered(order, error),
        )
        core = process.replica.core
        order.request, order.since = request, core.history.at(core.commit)[0]
        sim.trace_event(
            process.name, f"is asked to {order.kind} {order.name} at {order.place or 'home'}, {order.address}"
        )
        sim.truth.note(f"order: {order.kind}")
        process.calls.append(lambda: process.replica.membership_requests.begin(request))
        process.wake()
        return order

    def _give_up(self, order: Order) -> None:
        """Abandon the order like a caller that times out. If it was sent, it may still be carried out."""
        if order.answered or order.process.dead or order.request is None or self._sim.calm:
            return
        self._sim.truth.note("order given up")
        self._abandon(order)

    def _abandon(self, order: Order) -> None:
        order.answered = True
        request, process = order.request, order.process
        if request is None:
            return
        process.calls.append(lambda: process.replica.membership_requests.abandon(request))
        process.wake()

    def _answered(self, order: Order, error: CoordError | None) -> None:
        sim = self._sim
        order.answered = True
        sim.trace_event(order.process.name, f"{order.kind} {order.name}: {error or 'done'}")
        if error is None and not order.process.replica.core.removed:
            self._is_true(order)
        elif isinstance(error, MembershipError):
            order.refused = str(error)
            sim.truth.note("order refused")
            if order.made_at:
                self._was_another(order)
        else:
            sim.truth.note("order in doubt")

    def _was_another(self, order: Order) -> None:
        """C8: a refused order had no effect, so another order must have caused the change that was attributed to it."""
        free = [other for other in order.others if not other.made_at and not other.refused]
        if not free:
            self._sim.truth.fail(f"C8: {order} was carried out at {order.made_at}; {order.fate()}")
        free[0].made_at, order.made_at = order.made_at, 0

    def _is_true(self, order: Order) -> None:
        """C9: an order that is reported as done is visible in a membership committed since the request."""
        sim = self._sim
        committed = sim.truth.configs.committed
        if not any(self._is_so(order, membership) for index, membership in committed if index >= order.since):
            sim.truth.fail(f"C9: {order} is reported as done, but the members are {committed[-1:]}")
        sim.truth.note("order done")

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
    # After a change has committed.

    def made(self, order: Order) -> None:
        """Start, wipe or retire the affected processes once the change has committed."""
        if order.only:
            return
        sim, rng, name = self._sim, self._rng, order.name
        before = sim.current_places.get(name, "")
        if order.kind in (ADD, REPLACE):
            moved = order.kind == REPLACE and before != order.place
            sim.current_places[name] = order.place
            if order.kind == REPLACE and not moved and self._is_old_disk(order):
                sim.trace_event(order.place, "loses its disk, being replaced")
                sim.kill(order.place)
                sim.replace_disk(order.place)
            sim.atlas.swapped.discard(order.place)
            self._start(order.place, rng.uniform(*_SOON))
            if moved and before:
                self._retire(before)
        elif order.kind == REMOVE and before:
            self._retire(before)

    def _is_old_disk(self, order: Order) -> bool:
        """Return whether the disk at the order's place is the one that was replaced."""
        sim = self._sim
        former = sim.truth.configs.at(order.made_at - 1)
        assert former is not None
        unknown = not former[1].members[order.name].incarnation and order.place not in sim.atlas.swapped
        return unknown or self._was_member(order.place)

    def _was_member(self, place: str) -> bool:
        """Return whether the disk at `place` was ever part of a committed membership."""
        sim, member = self._sim, self._sim.members[place]
        incarnation = sim.incarnations.get(place)
        records = [membership.members.get(member) for _, membership in sim.truth.configs.committed]
        return any(record is not None and record.incarnation == incarnation for record in records)

    def _retire(self, place: str) -> None:
        """Let a process that is no longer needed run for a while, or forever. If it is stopped, it may come back."""
        sim, rng = self._sim, self._rng
        how, stays = rng.random(), rng.uniform(*_STAYS)
        if how < 0.5:
            sim.timeline.after(stays, self._end, place)

    def _end(self, place: str) -> None:
        sim = self._sim
        if self._hosts_member(place):
            return
        sim.stay_dead.add(place)
        sim.kill(place)
        if self._rng.random() < _COMES_BACK:
            sim.timeline.after(self._rng.uniform(*_AWAY), self._come_back, place)

    def _come_back(self, place: str) -> None:
        sim = self._sim
        if not sim.calm and sim.live_process(place) is None:
            sim.truth.note("a former member comes back")
            sim.stay_dead.discard(place)
            sim.revive(place)
            self._retire(place)

    def removed(self, process: SimProcess) -> None:
        """Check that a process that stopped because of its removal was really removed, and perhaps restart it."""
        sim, incarnation = self._sim, process.replica.identity.incarnation
        records = [membership.members.get(process.member) for _, membership in sim.truth.configs.committed]
        named = [record is not None and record.incarnation == incarnation for record in records]
        gone = True in named and False in named[named.index(True) :]
        sim.truth.require(gone, f"C10: wrongly reports that it was removed: {process.replica.core.removed}", process)
        sim.truth.note("stopped, being removed")
        sim.stay_dead.add(process.name)
        restless = sim.knobs.change_every < NEVER and not sim.calm
        if self._rng.random() < _COMES_BACK and restless:
            sim.timeline.after(self._rng.uniform(*_AWAY), self._come_back, process.name)

    # -----------------------------------------------------------------------------------------------------------------
    # Places.

    def _hosts_member(self, place: str) -> bool:
        """Return whether a current member belongs at `place`, or the old disk there was taken for that member."""
        sim, newest, member = self._sim, self._sim.truth.configs.newest, self._sim.members[place]
        record = newest[1].members.get(member) if newest is not None else None
        if record is None:
            return newest is None
        return sim.current_places.get(member) == place or sim.place_of(record.incarnation) == place

    def planned_place(self, name: str) -> str | None:
        """Return the place where a pending order will put the member, or else its current place."""
        planned = (order.place for order in self.orders if order.name == name and self._may_happen(order))
        return next(filter(None, planned), self._sim.current_places.get(name))

    def moves(self, name: str, address: str) -> bool:
        """Return whether a pending order would move the member away from `address`."""
        return any(
            order.name == name and order.address not in ("", address)
            for order in self.orders
            if self._may_happen(order)
        )

    def is_renewed(self, name: str) -> bool:
        """Return whether a pending order adds or replaces the member, so that the group expects a new disk."""
        return any(order.name == name and order.kind in (ADD, REPLACE) for order in self.open())

    def _choose_place(self, rng: random.Random, order: Order) -> None:
        """Choose a new place for an added member, or its former place.

        There it gets a new disk, or the old one by mistake.
        """
        sim, name = self._sim, order.name
        place = sim.current_places.get(name)
        if place is None or rng.random() < 0.4 or sim.live_process(place) is not None or sim.atlas.harm(place):
            order.place = self._new_place(name)
        else:
            order.place = place
            order.fresh = rng.random() >= sim.knobs.mistakes
            if not order.fresh:
                sim.truth.note("added with its old disk")
        order.address = address_of(order.place)

    def _new_place(self, name: str) -> str:
        taken = sum(member == name for member in self._sim.members.values())
        return f"{name}{taken + 1}" if taken else name

    def _how_to_start(self, name: str, place: str) -> StartArguments:
        """Return the start arguments of a new member, whose `peers` name all existing members, one, or none."""
        newest, rng = self._sim.truth.configs.newest, self._rng
        assert newest is not None
        known = {each: record.address for each, record in newest[1].members.items() if each != name}
        own, how, one = {name: address_of(place)}, rng.random(), rng.choice([*known] or [name])
        if how < 0.4:
            return StartArguments({**known, **own}, join=True)
        if how < 0.6:
            # Two new members must not be enough to bootstrap a group of their own.
            return StartArguments({**known, **own}, join=len(known) < 3)
        if how < 0.8:
            return StartArguments({one: known.get(one, ""), **own}, join=True)
        return StartArguments(own, join=True)

    def _start(self, place: str, delay: float) -> None:
        self._sim.stay_dead.discard(place)
        self._sim.timeline.after(delay, self._sim.revive, place)

    # -----------------------------------------------------------------------------------------------------------------
    # During recovery.

    def begin_recovery(self) -> None:
        """Restart the members that should run. Some voters that lost their disk are chosen to stay unreplaced."""
        sim, rng = self._sim, self._rng
        newest = sim.truth.configs.newest
        if newest is None:
            if sim.atlas.swapped:
                # Only a restart makes the initial members forget a lost disk that they have seen.
                for name in sim.initial_members:
                    sim.kill(name, power=False)
            return
        for name, record in newest[1].members.items():
            if self._is_lost(name, newest[1]) and record.voter and rng.random() < 0.3:
                self.left.add(name)
            current_place = sim.current_places.get(name)
            if (
                current_place is not None
                and current_place not in sim.permanently_dead
                and not sim.atlas.harm(current_place)
            ):
                self._start(current_place, 0.0)

    def _is_lost(self, name: str, membership: Membership) -> bool:
        record = membership.members[name]
        return record.incarnation != 0 and self._sim.place_of(record.incarnation) is None

    def _may_go(self, place: str) -> bool:
        """Return whether the group can do without `place`. Its member may be about to become an indispensable voter."""
        atlas = self._sim.atlas
        return atlas.could_decide(atlas.possible(), without=place)

    def _need(self) -> tuple[str, str] | None:
        """Return the kind of change and the member that the group needs next to be complete, or None."""
        sim, newest = self._sim, self._sim.truth.configs.newest
        if newest is None:
            return None
        _, membership = newest
        for name, record in membership.members.items():
            if name in self.left:
                continue
            place = sim.place_of(record.incarnation) if record.incarnation else sim.current_places.get(name)
            process = sim.processes.get(place) if place is not None else None
            halted = process is not None and process.dead and process.replica.core.removed
            elsewhere = place != sim.current_places.get(name, place)
            if elsewhere and place is not None and (record.voter or not (halted or self._may_go(place))):
                sim.current_places[name] = place  # accept the disk that the group has recorded
                continue
            if self._is_lost(name, membership) or halted or elsewhere:
                # Its disk is lost, it has stopped permanently, or it was added again and its old disk answered first.
                return REPLACE, name
            placeholders = any(each.startswith(f"{name} ") for each in membership.placeholders)
            if placeholders and not record.voter and not record.promote:
                return PROMOTE, name
        return None

    def look(self) -> None:
        """Request the changes that the group still needs. Called periodically during recovery."""
        sim, rng = self._sim, self._rng
        for order in self.open():
            if not sim.is_healthy(order.process):
                # A process that is not a member cannot report the outcome.
                order.answered = True
            elif order.is_told_to_force() and has_lost_acceptors(sim):
                # It would wait forever. If the group needs it, it is asked for again below, by force.
                self._abandon(order)
        self._renew_former()
        need = self._need()
        for order in self.open():
            if need is not None:
                # A pending order may block the needed change, so abandon it, unless it is that change itself.
                order.answered = True
                if (order.kind, order.name) != need:
                    self._abandon(order)
        newest = sim.truth.configs.newest
        if need is None or newest is None or self.open() or sim.timeline.now < self._asks_at:
            return
        healthy = sim.healthy()
        if not healthy or self._recovery_requests > _ASKED_MAX:
            return
        kind, name = need
        order = Order(kind, name, rng.choice(healthy), force=has_lost_acceptors(sim))
        if kind == REPLACE:
            current_place = sim.current_places.get(name)
            former = sim.place_of(newest[1].members[name].incarnation)
            if former is not None and former != current_place:
                sim.stay_dead.add(former)
                sim.kill(former)
            bad = current_place is None or sim.atlas.harm(current_place) or current_place in sim.stay_dead
            order.place = self._new_place(name) if current_place is None or bad else current_place
            order.address = address_of(order.place)
        self._asks_at = sim.timeline.now + sim.options[sim.names[0]].election_timeout[1]
        if self._give(order):
            self._recovery_requests += 1
            sim.allow_time()

    def _renew_former(self) -> None:
        """Give an empty disk to each member that was added again but still has its old disk."""
        sim, newest = self._sim, self._sim.truth.configs.newest
        for name, record in newest[1].members.items() if newest is not None else ():
            current_place = sim.current_places.get(name)
            if not record.incarnation and current_place is not None and self._was_member(current_place):
                sim.trace_event(current_place, "loses its disk, having been a member before")
                sim.kill(current_place)
                sim.replace_disk(current_place)
                self._start(current_place, 0.0)
                sim.allow_time()

    def unfinished(self) -> list[str]:
        sim, newest = self._sim, self._sim.truth.configs.newest
        missing = [f"{order} is neither done nor refused" for order in self.open()]
        if newest is None:
            return [*missing, "there is no group"]
        membership = newest[1]
        need = self._need()
        if need is not None:
            missing.append(f"the operator must still {need[0]} {need[1]}")
        if membership.outgoing:
            missing.append(f"the membership is still changing from {membership.outgoing}")
        for name, record in membership.members.items():
            place = sim.place_of(record.incarnation) if record.incarnation else sim.current_places.get(name)
            if place is None or place in sim.stay_dead or sim.atlas.harm(place):
                continue
            if sim.live_process(place) is None:
                missing.append(f"{name} is not running")
            if not record.incarnation:
                missing.append(f"the incarnation of {name} is still unknown")
            if record.promote:
                missing.append(f"{name} still awaits its promotion")
        return missing


def _with(membership: Membership, members: dict[str, MemberRecord], placeholders: tuple[str, ...]) -> Membership:
    return Membership(members, membership.group_number, (), placeholders, membership.protocol)


def _as_voter(record: MemberRecord) -> MemberRecord:
    return MemberRecord(record.address, record.incarnation, True, False, False, record.protocol)
