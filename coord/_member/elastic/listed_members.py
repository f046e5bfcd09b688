"""Tracks which members DNS has ever listed, for automatic recovery.

A member that has disappeared from DNS was deleted. A member that has never appeared in DNS may be running, and may even
vote, so its absence proves nothing.
"""

from coord._consensus.raft.membership import ANY, Membership
from coord._member.seed_list import SeedList
from coord._member.seeds import Seeds
from coord._member.state import ReplicaState


class ListedMembers:
    """The members that this member has seen in a DNS answer. The record survives a restart."""

    def __init__(self, replica: ReplicaState, seeds: Seeds, seed_list: SeedList) -> None:
        self._replica, self._keep, self._seed_list = replica, seeds.keep_listed, seed_list
        self._incarnations = seeds.listed
        #: The inputs of the last update.
        self._membership: Membership | None = None
        self._addresses = seed_list.addresses

    def update(self) -> None:
        """Record the members in the latest DNS answer. Writes to disk only if a member is listed for the first time."""
        membership, addresses = self._replica.core.membership, self._seed_list.addresses
        if membership is self._membership and addresses is self._addresses:
            return
        self._membership, self._addresses = membership, addresses
        known = {record.incarnation: record.address for record in membership.members.values()}
        found = {incarnation for incarnation, address in known.items() if address in addresses} - {ANY}
        if not found <= self._incarnations:
            self._incarnations = self._incarnations.intersection(known) | found
            self._keep(self._incarnations)

    def never_listed(self) -> set[str]:
        """Return the names of the members that have joined, and have not appeared in any DNS answer."""
        members = self._replica.core.membership.members
        return {name for name, record in members.items() if record.incarnation not in (ANY, *self._incarnations)}
