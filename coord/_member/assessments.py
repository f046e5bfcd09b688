"""Determines with which members the leader can commit, and shares that result with the followers.

Followers exchange no entries, so only the leader can know this. A follower requests the leader's assessment every few
seconds, and the leader also sends it after each change. Both use the wake-ups of the heartbeats.

The request is a `Keepalive` for `NO_SESSION`. Only a member that has sent the request receives a `HealthReport`.
"""

import math
from collections.abc import Container, Iterable, Sequence, Set
from typing import NamedTuple

from coord._consensus.raft.progress import SNAPSHOT, Progress
from coord._consensus.raft.quorum import majority
from coord._consensus.wire.frame import Identity
from coord._consensus.wire.peer_messages import (
    BEHIND,
    DISK,
    HEALTHY,
    NO_SESSION,
    SILENT,
    WRONG_DATA,
    WRONG_KEY,
    HealthReport,
    Keepalive,
    MemberCondition,
)
from coord._member.optional import optional
from coord._member.peer_monitor import PeerMonitor
from coord._member.state import ReplicaState
from coord.transports.base import DOWN, UP, PeerEvent

#: Seconds between a follower's requests, which replace lost reports.
_REQUEST_SECONDS = 5.0
#: Seconds for which a request and its reports are valid, unless the election timeout is longer.
_VALID_SECONDS = 15.0
#: A member is behind if it lacks an entry that is one to two times this many seconds old.
_LAG_SECONDS = 6.0
#: The longest silence that a report can express, in milliseconds.
_SILENCE_MAX = (1 << 32) - 1


class Assessment(NamedTuple):
    """The leader's view of the members."""

    term: int
    #: How many more voters may fail. It is negative if the group cannot commit.
    tolerance: int
    members: tuple[MemberCondition, ...]
    #: The assessment was made at this time or later, by this member's clock.
    made_after: float


class _Subscription(NamedTuple):
    number: int
    until: float
    #: The conditions in the last report, or None if the request has not been answered.
    reported: object = None


def failure_tolerance(quorums: Iterable[Sequence[str]], able: Container[str]) -> int:
    """Return how many of the `able` voters may fail. The result is negative if they are not a quorum."""
    return min(sum(name in able for name in voters) - majority(len(voters)) for voters in quorums)


def tolerance_in_election(quorums: Sequence[Sequence[str]], able: Set[str], cuts: Sequence[Sequence[str]]) -> int:
    """Return the `failure_tolerance` of the best subset of `able` in which no pair from `cuts` remains.

    A single member that reaches all others is not enough, because its log may be too short for an election.
    """
    tolerance = failure_tolerance(quorums, able)
    cut = next((pair for pair in cuts if set(pair) <= able), None)
    if cut is None or tolerance < 0:
        return tolerance
    return max(tolerance_in_election(quorums, able - {name}, cuts) for name in cut)


class Assessments:
    def __init__(self, replica: ReplicaState, peer_monitor: PeerMonitor) -> None:
        self._replica = replica
        self._peer_monitor = peer_monitor
        #: Whether a follower sends requests. The driver sets this, so that a simulation can leave the messages out.
        self.is_requested = False
        self._valid_seconds = max(_VALID_SECONDS, 2 * replica.options.election_timeout[1])
        # A random start keeps a report for the previous process from matching a request of this one.
        self._number = replica.numbering.session >> 2
        self._requested_at = -math.inf
        self._received: Assessment | None = None
        self._received_serial = 0
        self._serial = 0
        self._subscriptions: dict[str, _Subscription] = {}
        #: The last entry that the members needed at `_marked_at`, and at the mark before that.
        self._marked_index = 0
        self._overdue_index = 0
        self._marked_at = -math.inf
        #: By member: the commit index when it reconnected. It is behind until it has that entry, however recent.
        self._missed: dict[str, int] = {}

    def current(self) -> Assessment | None:
        """Return the leader's assessment, or None if it is not available. Any thread may call this."""
        replica = self._replica
        core = replica.core
        if core.leading is not None:
            return None if self._awaits_first_answers() else self._assess()
        received = self._received
        if received is None or core.leader is None or replica.now > received.made_after + self._valid_seconds:
            return None
        return received if received.term == core.term else None

    def on_role_change(self) -> None:
        self._subscriptions.clear()
        self._missed.clear()
        self._marked_index = 0
        self._overdue_index = 0
        self._requested_at = -math.inf
        self.request()

    @optional
    def housekeep(self) -> None:
        replica = self._replica
        if replica.core.leading is None:
            if not self._is_answered or replica.now >= self._requested_at + _REQUEST_SECONDS:
                self.request()
            return
        if replica.now >= self._marked_at + max(_LAG_SECONDS, 2 * replica.options.election_timeout[1]):
            self._overdue_index = self._marked_index
            self._missed = {name: index for name, index in self._missed.items() if index > self._overdue_index}
            # On slow links, a group that keeps committing can have a long queue. That is not a member's fault.
            self._marked_index = min(replica.core.log.last_index, replica.core.commit + 1)
            self._marked_at = replica.now
        self._report_changes()

    # -- on a follower

    @property
    def _is_answered(self) -> bool:
        return self._received is not None and self._received.made_after == self._requested_at

    def request(self) -> None:
        """Ask the leader for a new assessment, unless a request is in flight."""
        replica = self._replica
        core = replica.core
        if not self.is_requested or core.leader is None or core.leading is not None:
            return
        if self._is_answered or replica.now >= self._requested_at + replica.options.election_timeout[1]:
            self._number += 1
            self._received_serial = 0
            self._requested_at = replica.now
            replica.send(core.leader, Keepalive(core.term, NO_SESSION, self._number))

    @optional
    def on_report(self, sender: Identity, report: HealthReport) -> None:
        core = self._replica.core
        is_expected = sender.name == core.leader and report.term == core.term and report.number == self._number
        if is_expected and report.serial > self._received_serial:
            self._received_serial = report.serial
            self._received = Assessment(report.term, report.tolerance, report.members, self._requested_at)

    # -- on the leader

    @optional
    def on_request(self, sender: Identity, request: Keepalive) -> None:
        replica = self._replica
        core = replica.core
        if core.leading is not None and request.term == core.term and sender.name in core.membership.members:
            self._subscriptions[sender.name] = _Subscription(request.number, replica.now + self._valid_seconds)
            self._report_changes()

    @optional
    def on_peer_events(self, events: Iterable[PeerEvent]) -> None:
        core = self._replica.core
        for event in events:
            if event.kind == DOWN:
                self._subscriptions.pop(event.peer, None)  # its next process subscribes again
            elif event.kind == UP and core.leading is not None:
                self._missed[event.peer] = core.commit

    def _report_changes(self) -> None:
        replica = self._replica
        if not self._subscriptions or self._awaits_first_answers():
            return
        term, tolerance, members, _ = self._assess()
        conditions = tolerance, [member[:2] for member in members]
        for name, subscription in list(self._subscriptions.items()):
            if replica.now > subscription.until:
                del self._subscriptions[name]
            elif subscription.reported != conditions:
                self._serial += 1
                self._subscriptions[name] = subscription._replace(reported=conditions)
                replica.send(name, HealthReport(term, subscription.number, self._serial, tolerance, members))

    def _awaits_first_answers(self) -> bool:
        """Return whether this leader is so new that healthy members may not have stored its first entry."""
        core = self._replica.core
        if core.now - core.led_since > core.settings.election_timeout[1]:
            return False
        connected = (core.progress_of(name) for name in core.others if name in self._peer_monitor.connected)
        return not core.is_established_leader or any(progress and not progress.match for progress in connected)

    def _assess(self) -> Assessment:
        core = self._replica.core
        members = tuple(map(self._condition_of, core.membership.members))
        healthy = {member.name for member in members if member.condition == HEALTHY}
        return Assessment(core.term, failure_tolerance(core.quorums, healthy), members, core.now)

    def _condition_of(self, name: str) -> MemberCondition:
        core = self._replica.core
        if name == core.name:
            return MemberCondition(name, DISK if self._replica.has_disk_fault else HEALTHY, 0)
        progress = core.progress_of(name)
        if progress is None or not progress.has_answered(core.now - core.settings.election_timeout[1]):
            return MemberCondition(name, self._why_silent(name), _SILENCE_MAX)
        condition = DISK if progress.disk_slow else BEHIND if self._is_behind(name, progress) else HEALTHY
        return MemberCondition(name, condition, max(0, math.ceil(1000 * (core.now - progress.contact))))

    def _is_behind(self, name: str, progress: Progress) -> bool:
        needed = max(self._overdue_index, self._missed.get(name, 0))
        return progress.state == SNAPSHOT or not progress.match or progress.match < needed

    def _why_silent(self, name: str) -> str:
        if name in self._peer_monitor.denied:
            return WRONG_KEY
        return SILENT if self._replica.rejected_incarnation(name) is None else WRONG_DATA
