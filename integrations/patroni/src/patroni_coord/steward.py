"""Maintenance of the group by each Patroni with a member: remove lost members, and keep leadership off primaries.

With the setting `voters`, coord manages the members, and only the second task is left.
"""

import logging
import math
import time

import coord
from patroni_coord.settings import Settings

_log = logging.getLogger(__name__)
#: A group with fewer voters tolerates no failure.
_FEWEST_VOTERS = 3
#: Seconds between two leadership transfers to this member, so that a member that cannot stay leader does not disrupt
#: the group.
_BETWEEN_BIDS = 30.0
#: Key with the names of the members as of the last time that all voters answered. Any other voter is a newcomer.
#: It is replicated so that a new leader knows the newcomers too. All of Patroni's own keys start with a slash.
ESTABLISHED = "patroni-coord/established"


class Steward:
    """Maintains the group, each time that `check` is called."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._term = 0
        self._silent_since: dict[tuple[str, int], float] = {}
        self._voters: set[str] = set()
        self._voters_since = 0.0
        self._next_bid = 0.0

    def check(self, handle: coord.Client) -> None:
        """Make at most one change to the group. Blocks, and raises, as the calls of `coord.Cluster` do."""
        status = handle.status()
        if handle.home != self._settings.name:
            return
        leads = status.leader == self._settings.name
        if not leads and self._should_lead(handle, status):
            self._next_bid = time.monotonic() + _BETWEEN_BIDS
            handle.cluster.transfer_leadership(self._settings.name)
        if self._settings.voters is not None:
            return
        if leads:
            self._check_members(handle, status)
        # Every member checks repeatedly, so the reads that rarely lead to a change use its own copy.
        if handle.config.entry(ESTABLISHED, max_age=math.inf) is None:
            names = [member.name for member in status.members]
            handle.config.compare_and_set(ESTABLISHED, names, revision=coord.ABSENT)

    def _check_members(self, handle: coord.Client, status: coord.Status) -> None:
        """Remove a lost member, or record the newcomers as established. Only the leader knows who is reachable."""
        names = {member.name for member in status.members}
        settled = self._all_voters_answered(status)
        stored = handle.config.get(ESTABLISHED)
        established = set(map(str, stored)) if isinstance(stored, list | tuple) else names
        if (found := self._removable(status, established)) is not None:
            name, reason = found
            self._silent_since = {}  # even if the call times out: the next removal must see the outcome of this one
            handle.cluster.remove(name)
            _log.warning("Dismissed member %r: %s.", name, reason)
        elif settled and (current := self._voters | (established & names)) != established:
            handle.config.put(ESTABLISHED, sorted(current))

    def _all_voters_answered(self, status: coord.Status) -> bool:
        """Return whether each voter has answered since the voters changed. `alive` outlasts a crash by seconds."""
        now, voters = time.monotonic(), [member for member in status.members if member.voter]
        if (names := {voter.name for voter in voters}) != self._voters:
            self._voters, self._voters_since = names, now
        return all(voter.last_contact < now - self._voters_since for voter in voters)

    def _removable(self, status: coord.Status, established: set[str]) -> tuple[str, str] | None:
        """Return the name of a member to remove and the reason, or None."""
        silences = self._silences(status)
        answering = [member for member in status.members if member.voter and member.alive]
        if len(answering) < _FEWEST_VOTERS or self._settings.dismiss_after == math.inf:
            return None
        for member, seconds in silences.items():
            if seconds >= self._settings.dismiss_after:
                return member.name, f"it was silent for {self._settings.dismiss_after:g} s"
        # A member gets its vote only when it has caught up. Each newcomer makes up for one removal, by anyone.
        newcomers = [voter for voter in answering if voter.name not in established]
        removed = established - {member.name for member in status.members}
        others = [member for member in status.members if member.voter and member not in newcomers]
        if len(newcomers) <= len(removed) or not others:
            return None
        # A voter whose address a newcomer uses is certainly not just restarting.
        addresses = {voter.address for voter in newcomers}
        candidates = [voter for voter in others if voter.address in addresses] or others
        lost = max(candidates, key=lambda voter: voter.last_contact)
        if silences.get(lost, 0.0) < self._settings.options.election_timeout[1]:
            return None
        return lost.name, "it is silent, and a new voter has taken its place"

    def _silences(self, status: coord.Status) -> dict[coord.Member, float]:
        """Return the silent members, each with the seconds for which this leader has seen it silent."""
        # Counted here: `last_contact` is infinite for a member that was added a moment ago.
        now = time.monotonic()
        before = self._silent_since if status.term == self._term else {}
        silent = {(member.name, member.incarnation): member for member in status.members if not member.alive}
        self._term, self._silent_since = status.term, {who: before.get(who, now) for who in silent}
        return {member: min(now - self._silent_since[who], member.last_contact) for who, member in silent.items()}

    def _should_lead(self, handle: coord.Client, status: coord.Status) -> bool:
        """Return whether this member should take over, so that a PostgreSQL replica leads the group.

        A witness does no maintenance. And cluster time stops while the group has no leader, so if a primary led the
        group and failed, its leader key would outlast its TTL.
        """
        if status.leader is None or time.monotonic() < self._next_bid:
            return False
        keys = handle.config.items("/", max_age=math.inf)
        primaries = [value for key, value in keys if key.endswith("/leader")]
        patronis = {key.rpartition("/members/")[2] for key, _ in keys if "/members/" in key}
        voters = [member.name for member in status.members if member.voter]
        replicas = sorted(name for name in voters if name in patronis and name not in primaries)
        return bool(primaries) and status.leader not in replicas and replicas[:1] == [self._settings.name]
