"""The addresses of the other members, and how a new member joins a group.

A member that never belonged to a group either founds one with its peers, or is taken into one that has it in its
membership: the leader of that group introduces itself, and says which group it is. The new member need not ask.

A member knows its own address best: it introduces itself to the others for as long as it hears no leader. Otherwise the
`peers` given at the start say its address, since a user who edits them wants them used, or else the log.

What must not live here: who is a member (`coord.raft.membership`), who counts as one (`coord.raft.sender_check`).
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import replace
from typing import Protocol, TypeVar

from coord.errors import StorageError
from coord.member.context import MemberContext
from coord.member.membership_requests import MembershipRequests, Wish
from coord.member.refusals import Refusals
from coord.raft import sender_check
from coord.raft.membership import REPLACE, MemberRecord, is_long, membership_of
from coord.raft.messages import Message, Unknown
from coord.raft.roles import LEADER
from coord.raft.start import Start
from coord.storage.base import Recovered
from coord.system.logs import Log
from coord.wire.frame import Identity, group_hash, same_cluster
from coord.wire.peer_messages import Introduction
from coord.wire.version import features

_log = Log("coord.raft")

T = TypeVar("T")
#: Addresses kept of former members, and of members that introduced themselves.
_BOOK_MAX = 128


def others(addresses: Mapping[str, str], name: str) -> dict[str, str]:
    """All `addresses` but that of `name`."""
    return {each: address for each, address in addresses.items() if each != name}


def start_of(recovered: Recovered, identity: Identity, addresses: Mapping[str, str], expect: int, join: bool) -> Start:
    """What the core begins with. Only a member that never belonged to a group, and need not wait to join one, may found
    a group with the members in `addresses`. Any other begins without a place of its own, and learns more from the log.
    StorageError: an entry has a newer term than any that this member remembers, so votes are missing."""
    snapshot = recovered.snapshot
    newest = recovered.batches[-1].term if recovered.batches else 0
    if newest > recovered.hard_state.term:
        raise StorageError(
            f"the log of {identity.name!r} has entries of term {newest}, and says that the newest it was in is "
            f"{recovered.hard_state.term}: what it promised since is lost; nothing was changed; replace the member: "
            "move its data directory away and let it join anew"
        )
    founding = not identity.group_number and not join
    membership = membership_of(addresses if founding else others(addresses, identity.name))
    if founding and any(map(is_long, addresses)):
        membership = replace(membership, protocol=features["long names"])
    return Start(
        snapshot.membership if snapshot else membership,
        snapshot.membership_index if snapshot else 0,
        recovered.hard_state,
        snapshot,
        recovered.batches,
        recovered.commit,
        recovered.damage,
        expect,
    )


class Joinable(MemberContext, Protocol):
    @property
    def membership_requests(self) -> MembershipRequests: ...

    @property
    def refusals(self) -> Refusals: ...

    def connect(self) -> None:
        """Connect to the members that are to be connected now."""
        ...

    def keep_group(self, number: int, fingerprint: int) -> None:
        """From now on, also after a restart, this member belongs to that group."""
        ...


class Joining:
    def __init__(self, replica: Joinable, group: str, addresses: Mapping[str, str], volatile: bool) -> None:
        self._replica = replica
        self._volatile = volatile
        self._group = group_hash(group)
        self._given = addresses
        #: Addresses from the log: as this process found them at its start, and the last ones of former members, which
        #: are still to be told that they were removed.
        members = replica.core.membership.members
        self._first: dict[str, str] = {name: record.address for name, record in members.items()}
        self._former: dict[str, str] = {}
        #: By name: (incarnation, address) of the members that introduced themselves.
        self._introduced: dict[str, tuple[int, str]] = {}
        self._introduce_at = float("-inf")
        #: By name: since when `peers` has included it although it is not a member; and the earliest of these times.
        self._left_at: dict[str, float] = {}
        self.former_since = math.inf

    def listed(self) -> dict[str, str]:
        """Return the names in the `peers` of this start, by address."""
        return {address: name for name, address in self._given.items()}

    def peers(self) -> dict[str, str]:
        """Names and addresses of all members to be reached, former ones included."""
        members = self._replica.core.membership.members
        for name, record in members.items():
            _note(self._former, name, record.address)
        strangers = {name: address for name, (_, address) in self._introduced.items() if name not in members}
        found = {**self._former, **strangers, **{name: self.address_of(name, members[name]) for name in members}}
        self._left_at = {name: self._left_at.get(name, self._replica.now) for name in found if name not in members}
        self.former_since = min(self._left_at.values(), default=math.inf)
        return {name: address for name, address in found.items() if address and name != self._replica.identity.name}

    def forget_oldest_former(self) -> None:
        """Stop dialing the addresses that have not been a member's since `former_since`."""
        core = self._replica.core
        for name in [name for name, since in self._left_at.items() if since == self.former_since]:
            del self._left_at[name]
            # A leader or a candidate may be a member by entries that this member lacks.
            if name != core.leader and (core.leader is not None or name not in core.heard_as):
                self._former.pop(name, None)
                self._introduced.pop(name, None)
        self._replica.connect()

    def address_of(self, name: str, record: MemberRecord) -> str:
        """Where a member of the group is reached, whose record in the log is `record`. Any thread may ask."""
        incarnation, address = self._introduced.get(name, (0, ""))
        if address and self._listens_to(name, incarnation):
            return address
        if name != self._replica.identity.name and self._first.get(name) != record.address:
            # The log has changed this address since the start.
            return record.address
        return self._given.get(name) or record.address

    def introduction(self) -> Introduction:
        """Who this member is."""
        core = self._replica.core
        record = core.membership.members.get(core.name)
        address = self.address_of(core.name, record) if record is not None else self._given.get(core.name, "")
        return Introduction(0, self._group, self._volatile, address)

    def introduced(self, sender: Identity, message: Introduction) -> None:
        """Another member says which group it belongs to, and at which address it can be answered."""
        replica = self._replica
        if message.group != self._group:
            return
        if not replica.identity.group_number and sender.group_number:
            self._join(sender)
        if same_cluster(sender, replica.identity) and message.address:
            if sender.name in replica.core.membership.members and not self._listens_to(sender.name, sender.incarnation):
                if message.volatile:
                    self._succeed(sender, message)
                elif not replica.core.membership.has(sender.name, sender.incarnation):
                    replica.refusals.refuse(sender)
                return
            # Also when the address is not new: this member may have begun to listen to the sender only now.
            _note(self._introduced, sender.name, (sender.incarnation, message.address))
            replica.connect()

    def step(self, sender: Identity, message: Message) -> None:
        """Give the message to the core. If that makes it listen to the sender, answer at the address which the sender
        gave, and not at its predecessor's in the log."""
        replica, name = self._replica, sender.name
        heard = replica.core.heard_as.get(name)
        replica.core.step(replica.now, name, sender.incarnation, message)
        if type(message) is Unknown and sender.group_number:
            self.found_nothing()
        if replica.core.heard_as.get(name) != heard:
            replica.connect()

    def when_due(self) -> None:
        """While no leader is heard, introduce this member to the others: a leader may not know its address."""
        replica = self._replica
        if self._lost and replica.now >= self._introduce_at:
            self._introduce_at = replica.now + replica.options.election_timeout[0]
            for name in self.peers():
                replica.send(name, self.introduction())

    def deadline(self) -> float:
        """When `when_due` has something to do again."""
        return self._introduce_at if self._lost else float("inf")

    @property
    def _lost(self) -> bool:
        """Without a leader, and not about to found a group: the other founders hear from this member anyway."""
        core = self._replica.core
        if core.leader is not None:
            return False
        waits = core.name not in core.membership.members or (self._volatile and not core.lone)
        return waits or self._replica.identity.group_number != 0

    def _succeed(self, sender: Identity, message: Introduction) -> None:
        """Leader: a member that keeps nothing on disk has restarted. Its memory is certainly lost, so it gets its own
        place again, as after a lost disk, and no user need ask for that. Not while its predecessor may live."""
        replica = self._replica
        core, name = replica.core, sender.name
        patience = replica.options.election_timeout[0]
        progress = core.progress_of(name)
        silent = progress is not None and replica.now - progress.contact > patience
        if silent and not len(replica.membership_requests):
            _log.info("%s: %s keeps nothing on disk and has started anew; it is to be replaced", core.name, name)
            replica.membership_requests.begin(Wish(REPLACE, name, message.address, False, False, lambda error: None))

    def _listens_to(self, name: str, incarnation: int) -> bool:
        core = self._replica.core
        record = core.membership.members.get(name)
        known = record is not None and (record.incarnation or core.seen.get(name)) == incarnation
        return known or sender_check.stand_in(core, name) == incarnation

    def found_nothing(self) -> None:
        """A group of this name exists already, and does not know this member. So this member must not found a second
        one with others like it (trap 50)."""
        core = self._replica.core
        if core.log.last_index == 0 and core.name in core.membership.members:
            _log.info("%s: there is a group already; it waits to be taken in", core.name)
            sender_check.join(core, self._replica.now, membership_of(others(self._given, core.name)))

    def _join(self, sender: Identity) -> None:
        """This member never belonged to a group, and the sender's group has it in its membership."""
        replica = self._replica
        core = replica.core
        if core.log.last_index > 0 or core.role == LEADER:
            return
        _log.info("%s: taken into the group by %s", replica.identity.name, sender.name)
        sender_check.join(core, replica.now, membership_of(others(self._given, core.name)))
        replica.keep_group(sender.group_number, sender.fingerprint)


def _note(book: dict[str, T], name: str, entry: T) -> None:
    """Remember `entry` as the newest, and forget the oldest if there are too many."""
    book.pop(name, None)
    book[name] = entry
    while len(book) > _BOOK_MAX:
        del book[next(iter(book))]
