"""`coordinator.cluster`: the members of the group, its leader, and how to change both.

What must not live here: the rules for changes (`coord.raft.membership_changes`), carrying one out
(`coord.member.membership_requests`).
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from coord.api.caller import Caller, HandleMaker, caller_of
from coord.api.config_map import ConfigMap
from coord.api.status import LeaderChange
from coord.errors import ConfigurationError
from coord.machine.sessions import ending_key
from coord.raft.membership import ADD, DEMOTE, PROMOTE, REMOVE, REPLACE, is_name
from coord.transports.address import parse_peer

if TYPE_CHECKING:
    from coord.api.status import Member
    from coord.engine.view import View


#: For so long the group knows that a session is to end: each new leader counts the ttl anew, and that has up to 300 s.
_ENDING_SECONDS = 1200.0


class Cluster:
    """The group, seen from one coordinator."""

    def __init__(self, coordinator: HandleMaker | Caller) -> None:
        self._caller = caller_of(coordinator)

    def members(self) -> list[Member]:
        """All members, by name."""
        self._caller.require("cluster")
        return list(self._caller.status().members)

    def leader(self) -> str | None:
        """The leader's name; None while none is known. It may be out of date the moment it is returned."""
        return self._view().leader()

    # -- changing the members

    def add(self, name: str, address: str, *, learner: bool = False, timeout: float | None = None) -> None:
        """Add a new member, which the others dial at `address`. Blocks until the change is committed.

        Start the new member before or after that: a `coord.Node` of that name with an empty data directory, `peers`
        that name the present members and itself, and `join=True`, so that two members that wait to be added do not
        found a group of their own. It gets the group's data, and votes as soon as it has caught up; with `learner` it
        stays without a vote until `promote`. Until it votes, the group needs no more members than before.

        Raises MembershipError if there is a member of that name, or another change is under way for the whole
        `timeout`; Unavailable if nothing was done; OutcomeUnknown if it may have been: look at `members()` before
        repeating it.
        """
        _check(name)
        parse_peer(address, "address")
        self._view_to_change(timeout).change(ADD, name, address, learner, False, timeout)

    def promote(self, name: str, *, timeout: float | None = None) -> None:
        """Give a learner a vote as soon as it has caught up. Blocks until that is committed. Errors as for `add`."""
        _check(name)
        self._view_to_change(timeout).change(PROMOTE, name, "", False, False, timeout)

    def demote(self, name: str, *, timeout: float | None = None) -> None:
        """Make a voter a learner, until `promote`. Blocks until its vote counts no more. A leader then hands over.

        MembershipError if fewer than three voters would be left, or too few of them answer. Errors as for `add`.
        """
        _check(name)
        self._view_to_change(timeout).change(DEMOTE, name, "", True, False, timeout)

    def remove(self, name: str, *, force: bool = False, timeout: float | None = None) -> None:
        """Remove a member; it stops by itself when it hears of that. Blocks until it is no member any more. A leader
        hands over before it stops. The data directory of a removed member cannot be used again.

        MembershipError if too few of the remaining voters answer; `force` removes the member all the same. Even then a
        majority has to agree: if a majority is lost for good, use `coord recover`. Errors as for `add`.
        """
        _check(name)
        self._view_to_change(timeout).change(REMOVE, name, "", False, force, timeout)

    def replace(self, name: str, address: str, *, force: bool = False, timeout: float | None = None) -> None:
        """Replace a member whose disk is lost with a new one of the same name, which has an empty data directory.
        Blocks until the old one counts no more. The new one votes as soon as it has caught up; until then the group
        needs as many of the other members as before, so it is never less safe than it was. Errors as for `remove`."""
        _check(name)
        parse_peer(address, "address")
        self._view_to_change(timeout).change(REPLACE, name, address, False, force, timeout)

    # -- ending sessions

    def end_session(self, session: int, *, timeout: float | None = None) -> None:
        """Let a session run out whose owner lives, as that of a program that hangs while it holds a lock. The group
        renews it no more. So its owner learns that nothing counts as held before anybody else is granted it: after
        the ttl of the session and the lock-delay, as if the owner had been cut off. Then it opens a new session.

        `session`: as in `lock.describe().holders`. Blocks until the group knows of it. A client needs the right
        `admin`. Errors as for `config.put`, but a full config map does not refuse it.
        """
        self._caller.require("cluster")
        if not isinstance(session, int) or isinstance(session, bool) or not 0 <= session < 1 << 64:
            raise ValueError(
                f"session={session!r}: expected the id of a session, an int. Convert the hexadecimal form that the "
                "coord command prints with int(text, 16)."
            )
        ConfigMap(self._caller).put(ending_key(session), True, ttl=_ENDING_SECONDS, timeout=timeout)

    # -- who leads

    def history(self, timeout: float | None = None) -> list[LeaderChange]:
        """Who has led the group, oldest first, as far back as this member's log and memory go. A member answers at
        once; a client asks its home."""
        now = time.time()
        return [
            LeaderChange(None if ago is None else now - ago, term, leader, reason)
            for ago, term, leader, reason in self._view().history(timeout)
        ]

    def transfer_leadership(self, to: str | None = None, timeout: float | None = None) -> None:
        """Hand leadership to member `to`, or to the best follower. A member can do this only while it leads; a client
        asks the leader. Blocks until it is done.

        Raises Unavailable if this member does not lead, the target cannot take over, or it takes too long; the leader
        then leads on, unless the group has elected another meanwhile.
        """
        self._view_to_change(timeout).transfer(to, timeout)

    # -- within

    def _view(self) -> View:
        """The view to ask through. ClosedError or ForkedError if this coordinator does not run."""
        self._caller.require("cluster")
        self._caller.running_loop().check()
        return self._caller.view

    def _view_to_change(self, timeout: float | None) -> View:
        self._caller.require_time(timeout)
        return self._view()


def _check(name: str) -> None:
    if not isinstance(name, str) or not is_name(name) or "~" in name:
        raise ConfigurationError(
            f"name={name!r}: expected 1 to 253 visible ASCII characters without space or '~', as 'd'"
        )
