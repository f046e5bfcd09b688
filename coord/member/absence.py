"""A member gives up its vote before a clean stop, and asks for it again when it is back.

The membership says that it is `away`. So a demotion that commits late, even after the next start, is undone too, and a
member that a user has made a learner stays one.

What must not live here: which demotions are refused (`coord.raft.membership_changes`).
"""

from __future__ import annotations

from coord.errors import CoordError, OutcomeUnknown
from coord.member.joining import Joinable
from coord.member.membership_requests import Wish
from coord.raft.membership import DEMOTE, PROMOTE, Change, Membership
from coord.raft.membership_changes import objection
from coord.system.logs import Log

_log = Log("coord.raft")


class Absence:
    def __init__(self, replica: Joinable) -> None:
        self._replica = replica
        self._leaving = False
        #: A change was asked for, and its outcome is not known yet.
        self.busy = False

    def leave(self) -> None:
        """Begin to give up the vote. That is done, or refused, once this is not `busy`."""
        self._leaving = True
        self.look()

    def look(self) -> None:
        """Ask for the change that the committed membership calls for, if any."""
        core = self._replica.core
        kind, needed = (DEMOTE, self._may_leave) if self._leaving else (PROMOTE, self._is_away)
        if self.busy or core.halted or not needed(core.history.at(core.commit)[1]):
            return

        def done(error: CoordError | None) -> None:
            self.busy = False
            if error is not None:
                _log.info("%s: %s", core.name, error)
            if isinstance(error, OutcomeUnknown) or (kind == PROMOTE and (self._leaving or error is None)):
                self.look()

        self.busy = True
        self._replica.membership_requests.begin(Wish(kind, core.name, "", False, False, done, needed=needed))

    def _is_away(self, membership: Membership) -> bool:
        core = self._replica.core
        record = membership.members.get(core.name)
        return record is not None and record.away and record.incarnation == core.incarnation

    def _may_leave(self, membership: Membership) -> bool:
        """By the newest membership too: it may have committed unknown to this member, with one voter more."""
        core = self._replica.core
        change = Change(DEMOTE, core.name, 0)
        return any(each.outgoing or not objection(each, change) for each in (membership, core.membership))
