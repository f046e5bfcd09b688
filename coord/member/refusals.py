"""Tells senders that are not taken for members why, and keeps the reasons why others refuse this member.

A reason goes back over the connection on which the refused sender spoke: at the address of its name there may be the
real member. The receiver shows it to callers that waited for a leader in vain, and founds no second group of that name.
It never answers, and forgets the reason once it hears a leader.

What must not live here: who is a member (`coord.raft.sender_check`), or which frames are of this group
(`coord.wire.peer_codec`).
"""

from __future__ import annotations

from typing import Protocol

from coord.member.context import MemberContext
from coord.raft import sender_check
from coord.raft.membership import ANY
from coord.raft.messages import Unknown
from coord.raft.quorum import majority
from coord.system.logs import Log
from coord.wire.frame import Identity, group_hash
from coord.wire.peer_codec import encode

_log = Log("coord.raft")

#: Strangers remembered for each purpose.
_STRANGERS_MAX = 64


class Looking(Protocol):
    """The part that looks for a group to join."""

    def found_nothing(self) -> None: ...


class Refusing(MemberContext, Protocol):
    @property
    def joining(self) -> Looking: ...

    def send_frame(self, name: str, frame: bytes, /) -> bool: ...

    def reply(self, route: bytes, frame: bytes) -> bool:
        """Send a frame back over the connection it names."""
        ...


class Refusals:
    def __init__(self, replica: Refusing, group: str) -> None:
        self._replica = replica
        self._group = group
        #: The connection of the frame that is being handled.
        self.route = b""
        #: Why this member is refused, and cannot take part until that is resolved; "" while nobody refuses it.
        self.reason = ""
        #: By name: reasons given by members of other groups that this member took for its own.
        self.elsewhere: dict[str, str] = {}
        #: By member: why there is no connection to it, if one of the two does not trust the other's key.
        self.denied: dict[str, str] = {}
        #: By name: the last reason, so that it is logged once, however often it is repeated.
        self._logged: dict[str, str] = {}
        #: By name: the incarnation of the last sender that was not the member of that name, and its connection.
        self._strangers: dict[str, tuple[int, bytes]] = {}
        #: Incarnations of strangers from other groups that were answered since `_told_since`.
        self._told: set[int] = set()
        self._told_since = float("-inf")
        self._had_leader = False
        self._yields = False

    # ----------------------------------------------------------------------------------------------------------------
    # What this member says.

    def spoke(self, sender: Identity) -> None:
        """The sender of the present frame is not the member of its name, or can no longer be it."""
        if len(self._strangers) >= _STRANGERS_MAX:
            self._strangers.clear()
        self._strangers[sender.name] = sender.incarnation, self.route

    def refuse(self, sender: Identity) -> None:
        """The sender of the present frame claims the name of a member: tell it why it is refused."""
        core = self._replica.core
        self.spoke(sender)
        self._replica.send(sender.name, Unknown(core.term, sender_check.why_not(core, sender.name, sender.incarnation)))

    def meant(self, name: str) -> int:
        """The incarnation for which a refusal of that name is, the last refused sender's. ANY if a committed membership
        may still have that one as a member: who is named may stop itself, and an entry that has not committed may be
        taken back."""
        incarnation, _ = self._strangers.get(name, (ANY, b""))
        core = self._replica.core
        return ANY if core.history.at(core.commit)[1].has(name, incarnation) else incarnation

    def send(self, name: str, frame: bytes) -> bool:
        """Send to the last refused sender of that name; if its connection is gone, to the address of the name."""
        replica, stranger = self._replica, self._strangers.get(name)
        return (stranger is not None and replica.reply(stranger[1], frame)) or replica.send_frame(name, frame)

    def answer(self, stranger: Identity | None) -> None:
        """Refuse a stranger that takes this member for one of its group, once a heartbeat. Not before there is a group.

        If its name is free here, the answer has the hash of the group's name as its fingerprint: a stranger that is
        meant for such a group has only to be added, or to wait for the leader.
        """
        if stranger is None:
            return
        replica, name, incarnation = self._replica, stranger.name, stranger.incarnation
        identity, core = replica.identity, replica.core
        if replica.now >= self._told_since + replica.options.heartbeat:
            self._told_since = replica.now
            self._told.clear()
        if not identity.group_number or incarnation in self._told or len(self._told) >= _STRANGERS_MAX:
            return
        self._told.add(incarnation)
        awaited = core.membership.has(name, incarnation)
        if awaited or name not in core.membership.members:
            identity = identity._replace(fingerprint=group_hash(self._group))
        why = f"{core.name} waits for {name!r} to join" if awaited else sender_check.why_not(core, name, incarnation)
        if name not in core.membership.members:
            why += "; to join this group, run `coord member add`"
        why = f"group {self._group!r}: {why}; if another is meant, correct peers"
        replica.reply(self.route, encode(identity, name, Unknown(core.term, why), recipient_incarnation=incarnation))

    # ----------------------------------------------------------------------------------------------------------------
    # What it is told.

    def heard(self, by: str, reason: str) -> None:
        """A member of this group refuses this one."""
        # If this member follows a leader, the refusal is not meant for it, but for another process of its name.
        if self._replica.core.leader is None:
            self.reason = f"refused by its group: {reason}"
            self._log(by, reason)

    def heard_elsewhere(self, sender: Identity, reason: str) -> None:
        """A member of another group refuses this one. One such address may be a mistake, or have changed hands. It is
        certain once the remaining members are too few to elect a leader."""
        replica = self._replica
        if replica.core.leader is not None or len(self.elsewhere) >= _STRANGERS_MAX:
            return
        if sender.name not in self.elsewhere:
            self._log(sender.name, reason)
        self.elsewhere[sender.name] = reason
        may_be_added = sender.fingerprint == group_hash(self._group) and not replica.identity.group_number
        if may_be_added:
            replica.joining.found_nothing()
        too_few = any(len(v) - len(self.elsewhere) < majority(len(v)) for v in replica.core.quorums)
        if too_few and not may_be_added:
            self.reason = f"refused by {reason}"
        self.yields_to_successor(sender)

    def yields_to_successor(self, sender: Identity) -> bool:
        """Stop campaigning if `coord recover` has moved the sender from this member's group to a new one; return
        whether this member has stopped. Otherwise old members that return together would revive the old group.

        A group that has had a leader since this member started is not lost, and does not yield."""
        replica = self._replica
        core = replica.core
        record = core.membership.members.get(sender.name)
        if not self._had_leader and record is not None and record.incarnation == sender.incarnation:
            self._yields = True
            core.schedule_election(float("inf"))
            self.reason = (
                f"refused by {sender.name}, which `coord recover` has moved to a new group {self._group!r}. Move this "
                "member's data directory away, start it with join=True, and add it with `coord member add`"
            )
        return self._yields

    def over(self) -> None:
        """A leader is heard: forget all refusals."""
        self._had_leader, self._yields = True, False
        self.reason = ""
        self.elsewhere.clear()
        self.denied.clear()

    def _log(self, by: str, reason: str) -> None:
        if self._logged.get(by) != reason:
            self._logged[by] = reason
            _log.warning("%s: refused by %s: %s", self._replica.identity.name, by, reason)
