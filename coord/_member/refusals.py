"""Notifies unrecognized peers of why they were rejected. Also records why other members have rejected this member.

A reason is sent back over the sender's own connection, because the real member may be at the address registered for
that name. The receiver shows the reason to callers that timed out waiting for a leader, and does not bootstrap a second
group of that name. It never responds, and discards the reason once it is in contact with a leader.
"""

from coord._consensus.advice import how_to_add, how_to_change_group
from coord._consensus.raft import sender_check
from coord._consensus.raft.messages import Unknown
from coord._consensus.raft.quorum import majority
from coord._consensus.wire.frame import Identity, group_hash
from coord._consensus.wire.peer_codec import encode
from coord._logs.logs import Log
from coord._member.joining import Joining
from coord._member.state import UNKNOWN_PEERS_MAX, ReplicaState

_log = Log("coord.raft")


class Refusals:
    def __init__(self, replica: ReplicaState, joining: Joining, group: str) -> None:
        self._joining = joining
        self._replica = replica
        self._group = group
        #: Why this member is rejected and cannot participate, or "" if it is not rejected.
        self.reason = ""
        #: Reasons from members of other groups that this member mistook for its own peers, by name.
        self.from_other_groups: dict[str, str] = {}
        #: The last reason from each member, so that a repeated reason is logged only once.
        self._logged: dict[str, str] = {}
        #: Incarnations of the peers from other groups that were sent a response since `_answered_since`.
        self._answered: set[int] = set()
        self._answered_since = float("-inf")
        self._had_leader = False
        self._yields = False

    # ----------------------------------------------------------------------------------------------------------------
    # Rejections that this member sends.

    def answer(self, unknown_peer: Identity | None) -> None:
        """Send a rejection to an unknown peer. The peer wrongly assumes that this member belongs to its group.

        Each peer gets at most one rejection per heartbeat. Nothing is sent until this member belongs to a group.

        If the peer's name is available here, the response uses the hash of the group name as its fingerprint. A peer
        that is configured for this group name then knows that it only has to be added, or to wait for the leader.
        """
        if unknown_peer is None:
            return
        replica, name, incarnation = self._replica, unknown_peer.name, unknown_peer.incarnation
        identity, core = replica.identity, replica.core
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
        if name not in core.membership.members:
            why += f"; to join this group, {how_to_add(name, core.name, is_elastic=bool(replica.seeds.voters))}"
        why = f"group {self._group!r}: {why}. If this is the wrong group, correct the peers setting"
        replica.reply(replica.route, encode(identity, name, Unknown(core.term, why), recipient_incarnation=incarnation))

    # ----------------------------------------------------------------------------------------------------------------
    # Rejections that this member receives.

    def on_refusal(self, by: str, reason: str) -> None:
        """Record that a member of this group has rejected this member."""
        # If this member has a leader, the rejection is meant for another process with the same name.
        if self._replica.core.leader is None:
            self.reason = f"refused by its group: {reason}"
            self._log(by, reason)

    def on_foreign_refusal(self, sender: Identity, reason: str) -> None:
        """Record that a member of another group has rejected this member. One such rejection may be caused by a
        mistyped or reassigned address. Rejections become conclusive once too few peers remain to elect a leader."""
        replica = self._replica
        if replica.core.leader is not None or len(self.from_other_groups) >= UNKNOWN_PEERS_MAX:
            return
        if sender.name not in self.from_other_groups:
            self._log(sender.name, reason)
        self.from_other_groups[sender.name] = reason
        may_be_added = sender.fingerprint == group_hash(self._group) and not replica.identity.group_number
        if may_be_added:
            self._joining.cancel_bootstrap()
        too_few = any(len(v) - len(self.from_other_groups) < majority(len(v)) for v in replica.core.quorums)
        if too_few and not may_be_added:
            self.reason = f"refused by {reason}"
        self.yields_to_successor(sender)

    def yields_to_successor(self, sender: Identity) -> bool:
        """Stop campaigning if the sender has moved to a recovered group. Return whether campaigning has stopped.

        This applies if the sender belonged to this member's group until `coord recover` moved it. Without this check,
        old members could revive the old group by restarting together.

        A group that has had a leader since this member started is not lost, and does not yield."""
        replica = self._replica
        core = replica.core
        record = core.membership.members.get(sender.name)
        if not self._had_leader and record is not None and record.incarnation == sender.incarnation:
            self._yields = True
            core.schedule_election(float("inf"))
            self.reason = (
                f"refused by {sender.name}, which `coord recover` has moved to a new group {self._group!r}. Stop this "
                f"member, {how_to_change_group(is_elastic=bool(replica.seeds.voters))}"
            )
            if replica.seeds.recover:
                self.reason = f"waiting to join the group that {sender.name} has recovered without it"
        return self._yields

    def clear(self) -> None:
        """Clear all rejections, because this member is in contact with a leader."""
        self._had_leader, self._yields = True, False
        self.reason = ""
        self.from_other_groups.clear()

    def _log(self, by: str, reason: str) -> None:
        if self._logged.get(by) != reason:
            self._logged[by] = reason
            _log.warning("%s: refused by %s: %s", self._replica.identity.name, by, reason)
