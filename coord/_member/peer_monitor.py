"""Handles transport events about other members. Also schedules the checks that detect a paused leader process.

A follower that loses contact with its leader normally waits for an election timeout, because the leader's machine may
only be busy, and an election would cost more than the wait. A paused process (SIGSTOP, a frozen container, a suspended
machine) can be distinguished from a busy one, and is not worth waiting for. So after a short silence, the follower asks
the transport which case applies.

Each follower checks and decides independently. If it finds the leader paused, it requests pre-votes and grants those of
others. Followers that are in contact with the leader, or know that it is busy, deny their votes. A leader is therefore
deposed early only if a majority of the voters finds it both silent and paused. One bad network path or one wrong result
is not enough. Safety never depends on this check.

With `lease_reads` the check is skipped, because the leader's lease must be honored until it expires. The check itself
is implemented in `coord.transports.pause_check`.
"""

import math
from collections.abc import Callable, Iterable, Mapping

from coord._consensus.raft.roles import FOLLOWER
from coord._member.state import ReplicaState
from coord.transports.base import DENIED, DOWN, GONE, INTERRUPTED, LOOKUP, PAUSED, UP, PeerEvent

#: The silence that triggers a check, and the check's timeout. Both are fractions of the minimum election timeout, which
#: reflects the pauses that members are expected to have. A single late heartbeat does not trigger a check.
SILENCE, SILENT_HEARTBEATS, CHECK_TIMEOUT = 1 / 5, 2, 1 / 10
#: Minimum timeout of a check in seconds, because a thread on a busy machine has to wait for a CPU.
CHECK_TIMEOUT_MIN = 0.1


class PeerMonitor:
    def __init__(self, replica: ReplicaState, set_peers: Callable[[Mapping[str, str]], None]) -> None:
        self._replica, self._set_peers = replica, set_peers
        options = replica.options
        self._silence = max(SILENT_HEARTBEATS * options.heartbeat, SILENCE * options.election_timeout[0])
        self._check_timeout = max(CHECK_TIMEOUT_MIN, CHECK_TIMEOUT * options.election_timeout[0])
        #: `Transport.check_paused`. The member's driver sets it.
        self.check_paused: Callable[[str, float], None] = _skip_check
        #: When the current silence started, when the last check was made, and when the next check is due.
        self._silent_since = self._checked_at = self._check_at = -math.inf
        #: The peers to which the transport has a connection.
        self.connected: set[str] = set()
        #: Why there is no connection to a member, if either side does not trust the other's CURVE key.
        self.denied: dict[str, str] = {}
        self._lookup_errors: dict[str, str] = {}
        self._addresses: Mapping[str, str] = {}

    def connection_errors(self) -> dict[str, str]:
        """Return why there is no connection, for each peer where that is known. Any thread may call this."""
        return {peer: why for peer, why in self._lookup_errors.copy().items() if why} | self.denied.copy()

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        """Pass the new peer addresses to the transport, and mark removed or moved peers as disconnected.

        `Transport.set_peers` closes these connections without reporting an event.
        """
        unchanged = {peer for peer, address in addresses.items() if address == self._addresses.get(peer)}
        self.connected = self.connected & unchanged
        self._lookup_errors = {peer: why for peer, why in self._lookup_errors.items() if peer in unchanged}
        self.denied = {peer: why for peer, why in self.denied.items() if peer in addresses}
        self._addresses = addresses
        self._set_peers(addresses)

    def take(self, events: Iterable[PeerEvent]) -> None:
        """Handle the transport's events. Call this after all messages of the loop iteration have been handled."""
        core = self._replica.core
        for event in events:
            if event.kind == UP:
                self.connected.add(event.peer)
                self.denied.pop(event.peer, None)
                self._lookup_errors.pop(event.peer, None)
            elif event.kind == LOOKUP:
                self._lookup_errors[event.peer] = event.why
            elif event.kind == DOWN:
                self.connected.discard(event.peer)
            elif event.kind == GONE:
                self.denied.pop(event.peer, None)
                core.peer_gone(self._replica.now, event.peer)
            elif event.kind in (DENIED, INTERRUPTED):
                self.denied[event.peer] = event.why
            elif event.kind == PAUSED and event.peer == core.leader and core.leader_contact <= self._checked_at:
                core.peer_gone(self._replica.now, event.peer, event.why)

    def check_leader(self) -> float:
        """Check whether the leader is paused, if a check is due. Call this at the end of each loop iteration. Return
        the time by which it must be called again."""
        core, now = self._replica.core, self._replica.now
        if core.role != FOLLOWER or core.leader is None or core.settings.lease_reads:
            self._silent_since = -math.inf
            return math.inf
        if core.leader_contact > self._silent_since:
            self._silent_since = core.leader_contact
            self._check_at = self._silent_since + self._silence
        elif now > self._check_at + self._silence / 2:
            # This thread was itself delayed, so the silence says nothing about the leader. The same cause may have
            # paused the leader too, and its messages may still be in flight.
            self._silent_since = now
            self._check_at = now + self._silence
        elif now >= self._check_at:
            self._checked_at = now
            # Check again when the silence has doubled. This limits the checks on a busy leader, and still detects one
            # that is paused later.
            self._check_at = now + (now - self._silent_since)
            self.check_paused(core.leader, self._check_timeout)
        return self._check_at


def _skip_check(peer: str, timeout: float) -> None:
    """Do nothing. Without a transport that can check the leader, only the election timeout applies."""
