"""What a Patroni with a member does for the group: dismiss who is gone, and keep the lead off primaries."""

from __future__ import annotations

import logging
import time

import coord
from patroni_coord.settings import Settings

_log = logging.getLogger(__name__)
#: With fewer voters no machine may fail.
_FEWEST_VOTERS = 3
#: Seconds between two bids for the lead, so that a member which cannot keep it does not unsettle the group.
_BETWEEN_BIDS = 30.0


class Steward:
    """Looks after the group, each time that `look` is called."""

    def __init__(self, handle: coord.Client, settings: Settings) -> None:
        self._handle = handle
        self._settings = settings
        self._term = 0
        self._silent_since: dict[tuple[str, int], float] = {}
        self._listed = True
        self._next_bid = 0.0

    def look(self) -> None:
        """Make at most one change. Blocks, and raises, as the calls of `coord.Cluster` do."""
        status = self._handle.status()
        listed = any(member.name == self._settings.name for member in status.members)
        if self._listed and not listed:
            _log.warning(
                "this Patroni's member was dismissed; it goes on as a client, and joins anew at its next start"
            )
        self._listed = listed
        if self._handle.home != self._settings.name:
            return
        if status.role == "follower" and self._should_lead(status):
            self._next_bid = time.monotonic() + _BETWEEN_BIDS
            self._handle.cluster.transfer_leadership(self._settings.name)
        elif status.role == "leader" and (gone := self._gone(status)) is not None:
            self._handle.cluster.remove(gone)
            _log.warning("dismissed member %r, which was silent for %g s", gone, self._settings.dismiss_after)

    def _gone(self, status: coord.Status) -> str | None:
        """Who is to be dismissed. Only the leader hears from all members."""
        # Counted here: `last_contact` is infinite for a member that was added a moment ago.
        now = time.monotonic()
        before = self._silent_since if status.term == self._term else {}
        silent = {(member.name, member.incarnation): member for member in status.members if not member.alive}
        self._term, self._silent_since = status.term, {who: before.get(who, now) for who in silent}
        if sum(member.voter and member.alive for member in status.members) < _FEWEST_VOTERS:
            return None
        for who, member in silent.items():
            if min(now - self._silent_since[who], member.last_contact) >= self._settings.dismiss_after:
                return member.name
        return None

    def _should_lead(self, status: coord.Status) -> bool:
        """A replica leads the group. A witness has no steward; and the group's clock stands still without a leader,
        so the leader key of a primary that led would outlast its ttl."""
        if status.leader is None or time.monotonic() < self._next_bid:
            return False
        keys = self._handle.config.items("/")
        primaries = [value for key, value in keys if key.endswith("/leader")]
        patronis = {key.rpartition("/members/")[2] for key, _ in keys if "/members/" in key}
        voters = [member.name for member in status.members if member.voter]
        replicas = sorted(name for name in voters if name in patronis and name not in primaries)
        return bool(primaries) and status.leader not in replicas and replicas[:1] == [self._settings.name]
