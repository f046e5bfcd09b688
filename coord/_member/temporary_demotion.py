"""Demotes a member to a learner before a clean shutdown, and promotes it again after it restarts.

The membership marks such a member as `away`. As a result, even a demotion that commits after the restart is undone, and
a member that a user demoted remains a learner.
"""

from coord._consensus.raft.membership import DEMOTE, PROMOTE, MemberChange, Membership
from coord._consensus.raft.membership_changes import objection
from coord._logs.logs import Log
from coord._member.membership_requests import MembershipRequest, MembershipRequests
from coord._member.state import ReplicaState
from coord.errors import CoordError, OutcomeUnknown

_log = Log("coord.raft")


class TemporaryDemotion:
    def __init__(self, replica: ReplicaState, membership_requests: MembershipRequests) -> None:
        self._membership_requests = membership_requests
        self._replica = replica
        self._leaving = False
        #: Whether a requested change is still in flight.
        self.busy = False

    def leave(self) -> None:
        """Start demoting this member. Once `busy` is False, the demotion has either completed or been rejected."""
        self._leaving = True
        self.update()

    def update(self) -> None:
        """Request this member's demotion or promotion if needed. The decision is based on the committed membership."""
        core = self._replica.core
        kind, needed = (DEMOTE, self._may_leave) if self._leaving else (PROMOTE, self._is_away)
        if self.busy or core.halted or not needed(core.history.at(core.commit)[1]):
            return

        def done(error: CoordError | None) -> None:
            self.busy = False
            if error is not None:
                _log.info("%s: %s", core.name, error)
            if isinstance(error, OutcomeUnknown) or (kind == PROMOTE and (self._leaving or error is None)):
                self.update()

        self.busy = True
        self._membership_requests.begin(MembershipRequest(kind, core.name, "", False, False, done, needed=needed))

    def _is_away(self, membership: Membership) -> bool:
        core = self._replica.core
        record = membership.members.get(core.name)
        return record is not None and record.away and record.incarnation == core.incarnation

    def _may_leave(self, membership: Membership) -> bool:
        """Return whether this member may be demoted.

        This checks the latest membership as well as the committed one. The latest may have an additional voter, and may
        already be committed even though this member has not been notified.
        """
        core = self._replica.core
        change = MemberChange(DEMOTE, core.name, 0)
        return any(each.outgoing or not objection(each, change) for each in (membership, core.membership))
