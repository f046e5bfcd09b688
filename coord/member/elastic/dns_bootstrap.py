"""Bootstraps a group from a DNS answer: every listed address must have no data, and all of them form the quorum.

The answer changes, so majorities of two answers need not intersect. Whole answers intersect if they share a single
process, and Paxos needs no more than that to choose only one membership.

The chosen initial members may be deleted before they start. Their successors would then adopt that membership forever.
So a membership is abandoned once a majority of its members has been unlisted, and silent, for a long time.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Mapping

from coord.member.bootstrap import Bootstrap, EmptySeed
from coord.member.listing import DnsListing
from coord.member.rivals import Probing
from coord.member.seeds import Seeds
from coord.raft.founding import Pledge
from coord.raft.membership import Membership
from coord.raft.quorum import majority
from coord.wire.frame import Identity

#: Longest election timeouts for which the answer must not have changed: 5 s by default.
_SETTLE = 5 / 3
#: Longest election timeouts before a membership is abandoned: 60 s by default, twice the usual DNS cache time.
_ABANDON = 20
#: How many addresses a message names.
_NAMED_MAX = 5


class DnsBootstrap(Bootstrap):
    """One process's part in the agreement, with seeds from DNS."""

    _listing: DnsListing

    def __init__(self, replica: Probing, group: str, seeds: Seeds, listing: DnsListing, address: str) -> None:
        super().__init__(replica, group, seeds, listing)
        self._address = address
        #: The accepted membership whose majority is missing, and since when.
        self._missing: tuple[Membership | None, float] = None, math.inf

    def unlisted_members(self) -> list[str]:
        founders = self.pledge.founders
        if founders is None or not self.is_possible:
            return []
        return [record.address for record in founders.members.values()]

    def why(self) -> str:
        obstacle = self._obstacle()
        if not self._seeds.expect:
            reason = self._listing.problem(self._replica.now) or self._not_empty() or "no listed address is a member"
            return f"it waits for a group, and join=True forbids a bootstrap: {reason}"
        founders, _ = self._missing
        if not obstacle and founders is not None:
            obstacle = (
                f"most of the proposed initial members ({', '.join(founders.members)}) are gone, and others are "
                f"proposed after {_ABANDON * self._replica.options.election_timeout[1]:g} s"
            )
        return f"it waits to join or bootstrap a group: {obstacle or 'the listed processes are agreeing on members'}"

    def on_pledge(self, sender: Identity, pledge: Pledge) -> None:
        # A step reads all records, so a step for each response would be quadratic in the size of the answer.
        changed = any(seed.who == sender and seed.pledge != pledge for seed in self._empty.values())
        self._note_pledge(sender, pledge)
        if changed:
            self.advance()

    def _obstacle(self) -> str:
        """Return the first condition for a bootstrap that does not hold, or ""."""
        replica, listing, expect = self._replica, self._listing, self._seeds.expect
        if problem := listing.problem(replica.now) or self._not_empty():
            return problem
        processes = {seed.who for seed in self.empty_seeds().values()}
        if replica.identity not in processes:
            return f"DNS does not list its address {self._address} yet"
        name, count = Counter(who.name for who in processes).most_common(1)[0]
        if count > 1:
            return f"{count} listed processes have the name {name!r}. Give each its own name"
        if len(processes) < expect:
            return f"DNS lists {len(processes)} of the {expect} hosts that it expects. Start more, or lower expect"
        settle = _SETTLE * replica.options.election_timeout[1]
        if listing.unchanged_for() < settle:
            return f"the DNS answer has changed within the last {settle:g} s"
        return ""

    def _not_empty(self) -> str:
        """Describe the listed addresses that have not answered "no data"; "" if there are none."""
        empty = self.empty_seeds()
        others = [address for address in self._listing.addresses if address not in empty]
        if not others:
            return ""
        named = [f"{address}: {self._objection(address)}" for address in others[:_NAMED_MAX]]
        more = f", and {len(others) - _NAMED_MAX} more" if len(others) > _NAMED_MAX else ""
        return f"not every address in DNS has answered that it has no data ({', '.join(named)}{more})"

    def _quorum(self, seeds: Mapping[str, EmptySeed]) -> int:
        if self._obstacle():
            self._missing = None, math.inf
            return 0
        founders = self.pledge.founders
        if founders is None or _has_majority(founders, seeds):
            self._missing = None, math.inf
        elif self._missing[0] != founders:
            self._missing = founders, self._replica.now
        return len(seeds)

    def _propose(self, own: Pledge, others: Collection[Pledge], quorum: int, seeds: Mapping[str, EmptySeed]) -> Pledge:
        proposed = super()._propose(own, others, quorum, seeds)
        replica, (missing, since) = self._replica, self._missing
        is_overdue = replica.now >= since + _ABANDON * replica.options.election_timeout[1]
        # A ballot has only one value, so the membership can be replaced only when the ballot first gets one.
        if is_overdue and proposed.founders == missing and proposed.accepted != own.accepted:
            return proposed._replace(founders=self._membership_of(seeds))
        return proposed

    def _can_start(self, pledge: Pledge, seeds: Mapping[str, EmptySeed]) -> bool:
        # Without a majority it would be a member of a group that never has a leader, and block every later bootstrap.
        return pledge.founders is not None and _has_majority(pledge.founders, seeds)


def _has_majority(founders: Membership, seeds: Mapping[str, EmptySeed]) -> bool:
    present = sum(founders.has(name, seed.who.incarnation) for name, seed in seeds.items())
    return present >= majority(len(founders.members))
