"""Bootstraps a group from a DNS answer. All listed processes must have no data, and must agree on the initial members.

The DNS answer changes over time, so majorities of two answers do not necessarily intersect. The quorum is therefore the
whole answer. Two such quorums intersect if they share a single process, which is all that Paxos needs to choose only
one membership.

The chosen initial members may be deleted before they start, and their successors would then adopt that membership
forever. A membership is therefore abandoned once a majority of its members has been unresponsive and missing from DNS
for a long time.
"""

import math
from collections import Counter
from collections.abc import Collection, Mapping

from coord._consensus.raft.bootstrap import BootstrapRecord
from coord._consensus.raft.membership import Membership
from coord._consensus.raft.quorum import majority
from coord._consensus.wire.frame import Identity
from coord._member.bootstrap import Bootstrap, EmptySeed
from coord._member.joining import Joining
from coord._member.peer_monitor import PeerMonitor
from coord._member.seed_list import DnsSeedList
from coord._member.state import ReplicaState

#: How long the DNS answer must be unchanged, in multiples of the maximum election timeout (5 s by default).
_SETTLE = 5 / 3
#: The delay before a membership is abandoned, in multiples of the maximum election timeout. The default of 60 s is
#: twice the usual DNS cache time.
_ABANDON = 20
#: Maximum number of addresses listed in a status message.
_NAMED_MAX = 5


class DnsBootstrap(Bootstrap):
    """Runs this process's side of the bootstrap protocol when the seeds come from DNS."""

    _seed_list: DnsSeedList

    def __init__(
        self,
        replica: ReplicaState,
        joining: Joining,
        peer_monitor: PeerMonitor,
        group: str,
        seed_list: DnsSeedList,
        address: str,
    ) -> None:
        super().__init__(replica, joining, peer_monitor, group, seed_list)
        self._address = address
        #: The accepted membership whose majority is missing, and since when.
        self._missing: tuple[Membership | None, float] = None, math.inf

    def unlisted_members(self) -> list[str]:
        initial_members = self.record.initial_members
        if initial_members is None or not self.is_possible:
            return []
        return [record.address for record in initial_members.members.values()]

    def why(self) -> str:
        obstacle = self._obstacle()
        if not self._seeds.expect:
            reason = self._seed_list.problem(self._replica.now) or self._not_empty() or "DNS does not list any members"
            return f"this member is waiting for an existing group because COORD_JOIN=1 or join=True is set: {reason}"
        initial_members, _ = self._missing
        if not obstacle and initial_members is not None:
            obstacle = (
                f"most of the proposed initial members ({', '.join(initial_members.members)}) are gone. "
                f"New members will be proposed after {_ABANDON * self._replica.options.election_timeout[1]:g} s"
            )
        return (
            "this member is waiting to join or bootstrap a group: "
            f"{obstacle or 'the processes listed in DNS are still choosing the initial members'}"
        )

    def on_record(self, sender: Identity, record: BootstrapRecord) -> None:
        # A step reads all records, so a step for each response would be quadratic in the size of the answer.
        changed = any(seed.identity == sender and seed.record != record for seed in self._empty.values())
        self._store_record(sender, record)
        if changed:
            self.advance()

    def _obstacle(self) -> str:
        """Return the reason why the bootstrap cannot proceed yet, or "" if it can."""
        replica, seed_list, expect = self._replica, self._seed_list, self._seeds.expect
        if problem := seed_list.problem(replica.now) or self._not_empty():
            return problem
        empty = self.empty_seeds()
        processes = {seed.identity for seed in empty.values()}
        if len(processes) == 1 and (forwarded := next(iter(empty.values())).address) not in empty:
            # Each process behind a load balancer could find only itself, and would bootstrap its own group.
            return (
                f"DNS lists {', '.join(empty)}, which forwards connections to {forwarded}. Virtual IPs are not "
                "supported. Use a name that lists every process (Kubernetes: clusterIP: None; Swarm: tasks.SERVICE), "
                "or pass advertise= if the listed address belongs to this machine alone"
            )
        if replica.identity not in processes:
            return f"DNS does not list this member's address {self._address} yet"
        name, count = Counter(identity.name for identity in processes).most_common(1)[0]
        if count > 1:
            return f"{count} processes listed in DNS have the name {name!r}. Give each process a unique name"
        if len(processes) < expect:
            return (
                f"DNS lists {len(processes)} of the {expect} expected machines. Start more machines. To start an empty "
                "group with fewer machines, lower COORD_EXPECT (expect=). Restore it once the group has started, "
                "unless every start has so few machines"
            )
        settle = _SETTLE * replica.options.election_timeout[1]
        if seed_list.unchanged_for() < settle:
            return f"the DNS answer has changed within the last {settle:g} s"
        return ""

    def _not_empty(self) -> str:
        """Describe the listed addresses that have not responded with "no data". Return "" if there are none."""
        empty = self.empty_seeds()
        others = [address for address in self._seed_list.addresses if address not in empty]
        if not others:
            return ""
        named = [f"{address}: {self._objection(address)}" for address in others[:_NAMED_MAX]]
        more = f", and {len(others) - _NAMED_MAX} more" if len(others) > _NAMED_MAX else ""
        return f"some machines listed in DNS have not confirmed that they have no data ({', '.join(named)}{more})"

    def _quorum(self, seeds: Mapping[str, EmptySeed]) -> int:
        if self._obstacle():
            self._missing = None, math.inf
            return 0
        initial_members = self.record.initial_members
        if initial_members is None or _has_majority(initial_members, seeds):
            self._missing = None, math.inf
        elif self._missing[0] != initial_members:
            self._missing = initial_members, self._replica.now
        return len(seeds)

    def _propose(
        self, own: BootstrapRecord, others: Collection[BootstrapRecord], quorum: int, seeds: Mapping[str, EmptySeed]
    ) -> BootstrapRecord:
        proposed = super()._propose(own, others, quorum, seeds)
        replica, (missing, since) = self._replica, self._missing
        is_overdue = replica.now >= since + _ABANDON * replica.options.election_timeout[1]
        # A ballot has only one value, so the membership can be replaced only when the ballot first gets one.
        if is_overdue and proposed.initial_members == missing and proposed.accepted != own.accepted:
            return proposed._replace(initial_members=self._membership_of(seeds))
        return proposed

    def _can_start(self, record: BootstrapRecord, seeds: Mapping[str, EmptySeed]) -> bool:
        # Without a majority, this process would join a group that never elects a leader and block all later bootstraps.
        return record.initial_members is not None and _has_majority(record.initial_members, seeds)


def _has_majority(initial_members: Membership, seeds: Mapping[str, EmptySeed]) -> bool:
    present = sum(initial_members.has(name, seed.identity.incarnation) for name, seed in seeds.items())
    return present >= majority(len(initial_members.members))
