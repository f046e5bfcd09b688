"""Notifies unrecognized peers of why they were rejected. Also records why other members have rejected this member.

A reason is sent back over the sender's own connection, because the real member may be at the address registered for
that name. The receiver shows the reason to callers that timed out waiting for a leader, and does not bootstrap a second
group of that name. It never responds, and discards the reason once it is in contact with a leader.

The reason is prose for the user. The receiver determines the cause, and with it the remedy, from the frame's header.
"""

from typing import NamedTuple

from coord._consensus.advice import HOW_TO_CHOOSE_GROUP, how_to_add, how_to_change_group
from coord._consensus.raft import sender_check
from coord._consensus.raft.messages import Unknown
from coord._consensus.raft.quorum import majority
from coord._consensus.wire.frame import Identity, fingerprint, group_hash
from coord._consensus.wire.peer_codec import encode
from coord._consensus.wire.peer_messages import UNLISTED_TERM
from coord._logs.logs import Log
from coord._member.joining import Joining
from coord._member.state import UNKNOWN_PEERS_MAX, ReplicaState
from coord._reporting.group_facts import OTHER_GROUP, SUPERSEDED, TWO_GROUPS, UNLISTED, WRONG_DIRECTORY

_log = Log("coord.raft")


class Cause(NamedTuple):
    #: One of the causes in `coord._reporting.group_facts`.
    kind: str
    #: The members whose rejections show it.
    members: tuple[str, ...]


class Refusals:
    def __init__(self, replica: ReplicaState, joining: Joining, group: str) -> None:
        self._joining = joining
        self._replica = replica
        self._group = group
        #: Why this member is rejected and cannot participate, or "" if it is not rejected.
        self.reason = ""
        #: Set along with `reason`, and also while this member only waits to be added.
        self.cause: Cause | None = None
        #: Reasons from members of other groups that this member mistook for its own peers, by name.
        self.from_other_groups: dict[str, str] = {}
        #: The identities with which those members have answered, by name.
        self._foreign_senders: dict[str, Identity] = {}
        #: By member of this group: when it last sent a frame as a member of another group of this name.
        self._foreign_at: dict[str, float] = {}
        #: The last reason from each member, so that a repeated reason is logged only once.
        self._logged: dict[str, str] = {}
        #: Incarnations of the peers from other groups that were sent a response since `_answered_since`.
        self._answered: set[int] = set()
        self._answered_since = float("-inf")
        #: Incarnations of the peers that `answer_unlisted` has answered.
        self._unlisted: set[int] = set()
        self._had_leader = False
        self._yields = False

    # ----------------------------------------------------------------------------------------------------------------
    # Rejections that this member sends.

    def answer(self, unknown_peer: Identity | None) -> None:
        """Send a rejection to an unknown peer. The peer wrongly assumes that this member belongs to its group.

        Each peer gets at most one rejection per heartbeat. Nothing is sent until this member belongs to a group.

        If the peer's name is available here, the response uses the hash of the group name as its fingerprint. A peer
        that is configured for this group name then knows that it only has to be added, or to wait for the leader. The
        term is UNLISTED_TERM if `coord member add` would add it now.
        """
        if unknown_peer is None:
            return
        replica, name, incarnation = self._replica, unknown_peer.name, unknown_peer.incarnation
        identity, core = replica.identity, replica.core
        if name in core.membership.members and unknown_peer.group_number and self._has_same_name(unknown_peer):
            self._foreign_at[name] = replica.now
        if replica.now >= self._answered_since + replica.options.heartbeat:
            self._answered_since = replica.now
            self._answered.clear()
        if not identity.group_number or incarnation in self._answered or len(self._answered) >= UNKNOWN_PEERS_MAX:
            return
        self._answered.add(incarnation)
        awaited = core.membership.has(name, incarnation)
        if awaited or name not in core.membership.members:
            identity = identity._replace(fingerprint=group_hash(self._group))
        why = (
            f"{core.name} is waiting for {name!r} to join"
            if awaited
            else sender_check.rejection_reason(core, name, incarnation)
        )
        term = core.term
        if name not in core.membership.members and not unknown_peer.group_number:
            is_elastic = bool(replica.seeds.voters)
            address = self._joining.known_addresses().get(name, "")
            why += f"; to join this group, {how_to_add(name, address, core.name, is_elastic=is_elastic)}"
            if core.leader is not None and not is_elastic:
                term = UNLISTED_TERM
        why = f"group {self._group!r}: {why}. If this is the wrong group, correct the peers setting"
        replica.reply(replica.route, encode(identity, name, Unknown(term, why), recipient_incarnation=incarnation))

    def answer_unlisted(self, sender: Identity) -> None:
        """Answer the introduction of a peer that has no data, if this member's group has a leader and does not list it.

        Such a peer has this group's fingerprint if its `peers` are the initial members, as after `coord recover`. Its
        frames then pass the check that leads to `answer`.
        """
        core = self._replica.core
        if sender.group_number or self._replica.seeds.voters:
            return
        if core.leader is not None and sender.name not in core.membership.members:
            if len(self._unlisted) >= UNKNOWN_PEERS_MAX:
                self._unlisted.clear()
            self._unlisted.add(sender.incarnation)
            self.answer(sender)
        elif sender.incarnation in self._unlisted and core.membership.has(sender.name, sender.incarnation):
            self.answer(sender)  # otherwise, a peer that was added at a wrong address would still ask to be added

    def foreign_members(self) -> list[str]:
        """Return the members that keep sending as members of another group of this name. Any thread may call this."""
        replica = self._replica
        # A member without a leader introduces itself again after each election timeout.
        since = replica.now - 3 * replica.options.election_timeout[1]
        return [name for name, at in self._foreign_at.copy().items() if at > since]

    def _has_same_name(self, peer: Identity) -> bool:
        """Return whether the peer's group is known to have this group's name. A fingerprint is a hash of that name and
        of the initial members, so it can only be compared with likely values."""
        of_peers = fingerprint(self._group, self._joining.listed().values())
        return peer.fingerprint in (
            self._replica.identity.fingerprint,
            group_hash(self._group),
            of_peers,
        )

    # ----------------------------------------------------------------------------------------------------------------
    # Rejections that this member receives.

    def on_refusal(self, by: str, reason: str) -> None:
        """Record that a member of this group has rejected this member."""
        # If this member has a leader, the rejection is meant for another process with the same name.
        if self._replica.core.leader is None:
            self.reason = f"refused by its group: {reason}"
            self.cause = Cause(WRONG_DIRECTORY, (by,))
            self._log(by, reason)

    def on_foreign_refusal(self, sender: Identity, message: Unknown) -> None:
        """Record that a member of another group has rejected this member. One such rejection may be caused by a
        mistyped or reassigned address. Rejections become conclusive once too few peers remain to elect a leader."""
        replica, reason = self._replica, message.reason
        if replica.core.leader is not None or len(self.from_other_groups) >= UNKNOWN_PEERS_MAX:
            return
        may_be_added = sender.fingerprint == group_hash(self._group) and not replica.identity.group_number
        is_unlisted = may_be_added and message.term == UNLISTED_TERM
        if is_unlisted:
            # Only this member is certain to know its address.
            name = replica.identity.name
            remedy = how_to_add(name, replica.address, sender.name, is_elastic=False)
            reason = f"group {self._group!r} does not list {name!r}. To add it, {remedy}"
            self.cause = Cause(UNLISTED, (sender.name,))
            self.reason = self.reason and f"refused by its group: {reason}"
        elif self.cause == Cause(UNLISTED, (sender.name,)):
            self.reason, self.cause = "", None  # the name has been added, or the group has lost its leader
        if is_unlisted or sender.name not in self.from_other_groups:
            self._log(sender.name, reason)
        self.from_other_groups[sender.name] = reason
        self._foreign_senders[sender.name] = sender
        if may_be_added:
            self._joining.cancel_bootstrap()
        too_few = any(len(v) - len(self.from_other_groups) < majority(len(v)) for v in replica.core.quorums)
        if not self.yields_to_successor(sender) and too_few and not may_be_added:
            self._conclude(reason)

    def _conclude(self, reason: str) -> None:
        """Record why so many peers belong to other groups that the rest cannot elect a leader."""
        own, senders = self._replica.identity, self._foreign_senders
        rivals = tuple(sorted(name for name in senders if self._has_same_name(senders[name])))
        if successor := next(filter(self._is_successor, senders.values()), None):
            self._record_successor(successor.name)
        elif rivals and own.group_number:
            names = ", ".join(rivals)
            self.reason = f"refused by {names} from another group named {self._group!r}, so there are two groups"
            if self.cause is None or self.cause.kind != TWO_GROUPS:
                _log.warning("%s: %s. %s", own.name, self.reason, HOW_TO_CHOOSE_GROUP)
            self.cause = Cause(TWO_GROUPS, rivals)
        else:
            self.reason = f"refused by {reason}"
            self.cause = Cause(OTHER_GROUP, tuple(sorted(senders)))

    def yields_to_successor(self, sender: Identity) -> bool:
        """Stop campaigning if the sender has moved to a recovered group. Return whether campaigning has stopped.

        This applies if the sender belonged to this member's group until `coord recover` moved it. Without this check,
        old members could revive the old group by restarting together.

        A group that has had a leader since this member started is not lost, and does not yield."""
        if not self._had_leader and self._is_successor(sender):
            self._yields = True
            self._replica.core.schedule_election(float("inf"))
            self._record_successor(sender.name)
        return self._yields

    def _is_successor(self, sender: Identity) -> bool:
        """Return whether the sender, which is in another group, has the data directory of a member of this group."""
        record = self._replica.core.membership.members.get(sender.name)
        return record is not None and record.incarnation == sender.incarnation

    def _record_successor(self, successor: str) -> None:
        name, seeds = self._replica.identity.name, self._replica.seeds
        if seeds.recover:
            self.reason = f"waiting to join the group that {successor} has recovered without it"
        else:
            self.reason = (
                f"refused by {successor}, which `coord recover` has moved to a new group {self._group!r}. Stop this "
                f"member, {how_to_change_group(name, self._replica.address, is_elastic=bool(seeds.voters))}"
            )
            if self.cause is None or self.cause.kind != SUPERSEDED:
                _log.warning("%s: %s", name, self.reason)
        self.cause = Cause(SUPERSEDED, (successor,))

    def clear(self) -> None:
        """Clear all rejections, because this member is in contact with a leader."""
        self._had_leader, self._yields = True, False
        self.reason, self.cause = "", None
        self.from_other_groups.clear()
        self._foreign_senders.clear()

    def _log(self, by: str, reason: str) -> None:
        if self._logged.get(by) != reason:
            self._logged[by] = reason
            _log.warning("%s: refused by %s: %s", self._replica.identity.name, by, reason)
