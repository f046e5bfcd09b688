"""The fault atlas: decides which disks may be damaged, so that every committed entry keeps an intact copy.

A majority must survive in every membership that is in effect on any member, or that a pending change could produce. Any
data loss or loss of liveness is therefore a bug.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from coord._consensus.raft.membership import MemberRecord, Membership, membership_of
from simulated.simulation.configs import every_half, halves

if TYPE_CHECKING:
    from simulated.simulation.orders import Order
    from simulated.simulation.simulator import GroupSimulation

#: The search for possible future memberships stops after this many.
_FOLLOWING_MAX = 200


class Atlas:
    def __init__(self, sim: GroupSimulation, reserve: int) -> None:
        """`reserve` is the number of members that will stay dead during recovery."""
        self._sim = sim
        #: How many working voters there must be in addition to a majority.
        self.reserve = reserve
        self._harm: dict[str, str] = {}
        #: Places whose disk was lost, although the group may still identify the member by that disk.
        self.swapped: set[str] = set()

    # -- Past damage

    def harmed(self, place: str, what: str) -> None:
        self._harm[place] = what

    def harm(self, place: str) -> str:
        """Return the damage that the disk at `place` has suffered, or ""."""
        return self._harm.get(place, "")

    def new_disk(self, place: str) -> None:
        self._harm.pop(place, None)
        self.swapped.add(place)

    # -- Permitted damage

    def may_harm(self, place: str) -> bool:
        """Return whether every possible membership keeps a quorum without the disk at `place`."""
        if self._harm.get(place):
            return True
        return self._could_bootstrap(without=place) and self.could_decide(self.possible(), without=place)

    def _could_bootstrap(self, without: str) -> bool:
        """Return whether the group has bootstrapped, or could still gather `expect` members without that place."""
        sim = self._sim
        if sim.truth.configs.newest is not None or not sim.knobs.expect:
            return True
        able = [name for name in sim.initial_members if not self._harm.get(name) and name not in sim.stay_dead]
        return len(able) - self.reserve - (without in able) >= sim.knobs.expect

    def could_decide(self, memberships: Iterable[Membership], without: str = "") -> bool:
        return all(self._could_decide(membership, without) for membership in memberships)

    def _could_decide(self, membership: Membership, without: str) -> bool:
        def able(name: str, record: MemberRecord) -> bool:
            place = self.place_of(name, record, about_to_harm=without)
            return place != without and self.is_able(place)

        if not self.reserve:
            return every_half(membership, able)
        members = membership.members
        for voters in halves(membership):
            count = sum(name in members and able(name, members[name]) for name in voters)
            if 2 * (count - self.reserve) <= len(voters):
                return False
        return True

    def is_able(self, place: str | None) -> bool:
        """Return whether the member at `place` will keep its disk, run during recovery, and be allowed to lead."""
        sim = self._sim
        if place is not None and place not in sim.members:
            return True  # the place has yet to be set up
        # Nothing crashes during recovery, so a running process continues even if its disk would fail the next start.
        harmed = place is not None and self._harm.get(place) and not (sim.calm and sim.live_process(place) is not None)
        return place is not None and not harmed and place not in sim.stay_dead and sim.options[place].priority >= 0

    def place_of(self, name: str, record: MemberRecord, about_to_harm: str) -> str | None:
        """Return the place of the disk that `record` refers to, or None if that disk is lost."""
        sim = self._sim
        if record.incarnation:
            return sim.place_of(record.incarnation)
        # The first process to answer under a new member's name is taken for that member. It may be a removed member of
        # that name that does not know of its removal. During recovery, a process that is down stays down.
        for each, member in sim.members.items():
            harmed = self._harm.get(each) or (each == about_to_harm and not sim.calm)
            if member == name and harmed and not (sim.calm and sim.live_process(each) is None):
                return each
        place = sim.operator.planned_place(name)
        # Another member may have seen the previous disk.
        anew = sim.operator.is_renewed(name)
        return None if place in self.swapped and record.voter and not anew else place

    def is_gone_long(self, record: MemberRecord) -> bool:
        """Return whether that disk has been out of use for so long that no leader would promote its member."""
        sim = self._sim
        timeout = 3 * sim.options[sim.names[0]].election_timeout[1] / min(sim.knobs.rates)
        return sim.silence(record.incarnation) > timeout + sim.network.slowest

    # -- Memberships that may take effect

    def possible(self) -> list[Membership]:
        """Return the memberships that are in effect or in some log, and all that pending requests can lead to."""
        sim = self._sim
        newest = sim.truth.configs.newest
        committed = newest[0] if newest else 0
        if sim.calm:
            # An entry can never commit at an index where the group has committed a different entry.
            committed = max(committed, sim.truth.committed)
        begun = [newest[1]] if newest else [membership_of(dict.fromkeys(sim.initial_members, ""))]
        for place in sim.names:
            begun += [membership for index, membership in sim.truth.configs.on_disk(place) if index > committed]
        for process in sim.alive():
            begun += [membership for index, membership in sim.truth.configs.in_log(process) if index > committed]
        found: dict[bytes, Membership] = {}
        # Each order is carried out once.
        queue: list[tuple[Membership, frozenset[Order]]] = [(each, frozenset()) for each in begun]
        seen: set[tuple[bytes, frozenset[Order]]] = set()
        while queue and len(seen) < _FOLLOWING_MAX:
            membership, used = queue.pop()
            key = membership.encode()
            if (key, used) not in seen:
                seen.add((key, used))
                found[key] = membership
                queue += sim.operator.following(membership, used)
        return list(found.values())
