"""A member's view of its group: whether there is a leader and a majority, and how stale its own state is.

Every result may be out of date a moment later.
"""

import math
from typing import NamedTuple

from coord._consensus.raft.quorum import majority
from coord._consensus.raft.roles import CANDIDATE, LEADER, PRE_CANDIDATE
from coord._consensus.wire.peer_messages import HEALTHY, RESPONSIVE
from coord._member.assessments import Assessment, Assessments, failure_tolerance, tolerance_in_election
from coord._member.discovery import Discovery
from coord._member.freshness import Freshness
from coord._member.joining import Joining
from coord._member.local_copy import FIRST_COPY_SECONDS
from coord._member.peer_monitor import PeerMonitor
from coord._member.refusals import Refusals
from coord._member.state import ReplicaState
from coord._member.survey import Survey
from coord._reporting.group_facts import GroupFacts, LeaderFacts
from coord.errors import Unavailable, not_ready

#: A member whose state is older than this many seconds is lagging or partitioned.
OLD_SECONDS = 10.0


class MemberRow(NamedTuple):
    """The fields of `coord.Member`, in the same order."""

    name: str
    address: str
    voter: bool
    alive: bool
    match_index: int
    lag: int
    last_contact: float
    incarnation: int


class ReplicaStatus:
    """Answers queries about a replica without changing it."""

    def __init__(
        self,
        replica: ReplicaState,
        freshness: Freshness,
        joining: Joining,
        refusals: Refusals,
        peer_monitor: PeerMonitor,
        discovery: Discovery,
        assessments: Assessments,
        survey: Survey,
    ) -> None:
        self.survey = survey
        self._assessments = assessments
        self._first_read_at = math.inf
        self._freshness, self._joining, self._refusals = freshness, joining, refusals
        self._peer_monitor, self._discovery = peer_monitor, discovery
        self._replica = replica

    def transfer_result(self) -> str | None:
        """Return "" if the leadership transfer succeeded, the reason if it failed, and None while it is in progress."""
        core = self._replica.core
        leading = core.leading
        if leading is None:
            return "" if core.leader is not None else None
        return None if leading.transfer_state is not None else leading.transfer_failure or "it was aborted"

    def age(self, now: float) -> float:
        """Return an upper bound on the staleness of the local state, in seconds. Any thread may call this."""
        # An idle member has no peer that could commit a write while it sleeps.
        return max(0.0, now - max(self._freshness.fresh_at, self._replica.idle_until or -math.inf))

    def is_loading(self, now: float) -> bool:
        """Return whether reads must wait because this member has no data yet and its group is reachable. For one
        election timeout after startup the group is assumed to be reachable, because connecting takes time. Any thread
        may call this."""
        replica = self._replica
        if not self._freshness.is_blank:
            # Workers treat the answers of a sole member without an address as current, so it first applies its log.
            return self._freshness.fresh_at == -math.inf and self._is_unreachable_sole_member()
        if replica.seeds.voters:
            return True  # a spare never gets data, and must not report every key as absent
        is_new = now < self._freshness.started_at + max(FIRST_COPY_SECONDS, replica.options.election_timeout[1])
        return is_new or bool(self._refusals.reason or self._refusals.from_other_groups) or not self.lacks_majority()

    def _is_unreachable_sole_member(self) -> bool:
        core = self._replica.core
        return core.lone and not any(member.address for member in core.membership.members.values())

    def is_rejoining(self, now: float) -> bool:
        """Return whether this member has restarted, and reads should still wait until it learns what it missed."""
        freshness = self._freshness
        self._first_read_at = min(self._first_read_at, now)  # a long log may have delayed the start
        is_new = now < self._first_read_at + FIRST_COPY_SECONDS
        return is_new and freshness.recovered_data and freshness.fresh_at == -math.inf and not self._replica.core.lone

    def lacks_majority(self) -> bool:
        """Return whether this member has no leader and has not heard from a majority within an election timeout."""
        if self.has_leader():
            return False
        membership = self._replica.core.membership
        return len(membership.members) - len(self.silent_members()) < majority(len(membership.voters))

    def quorum_ok(self) -> bool:
        """Return whether this member has a leader, and that leader is not known to lack enough healthy voters."""
        assessment = self._assessments.current()
        return self.has_leader() and (assessment is None or assessment.tolerance >= 0)

    def has_leader(self) -> bool:
        """Return whether this member knows of a leader. On the leader, also require recent contact with a majority."""
        replica, core = self._replica, self._replica.core
        if core.role == LEADER:
            return (
                core.is_established_leader
                and replica.now - core.quorum_contact() <= replica.options.election_timeout[1]
            )
        return core.leader is not None

    def may_decide(self) -> bool:
        """Return whether the group may still be able to commit. This is False if this member has stopped, or if a
        majority is known to be down."""
        core = self._replica.core
        placeholders, gone = core.membership.placeholders, core.gone
        return self._replica.failure is None and all(
            sum(name not in gone and name not in placeholders for name in voters) >= majority(len(voters))
            for voters in core.quorums
        )

    def silent_members(self) -> list[str]:
        """Return the members that have sent nothing within an election timeout."""
        timeout = self._replica.options.election_timeout[1]
        return [name for name in self._replica.core.others if self._replica.silence(name) > timeout]

    def role(self) -> str:
        """Return this member's role, as reported in `Status.role`. Any thread may call this."""
        core = self._replica.core
        if core.name not in core.membership.electorate():
            return "learner"
        return CANDIDATE if core.role == PRE_CANDIDATE else core.role

    def members(self) -> list[MemberRow]:
        """Return a row for each member. Only the leader knows match indexes and lags. Any thread may call this."""
        replica, core = self._replica, self._replica.core
        leads, last_index = core.role == LEADER, core.log.last_index
        assessment = self._assessments.current()
        responsive = {one.name: one.condition in RESPONSIVE for one in assessment.members} if assessment else {}
        responsive[core.name] = True
        rows = []
        for name, record in core.membership.members.items():
            if name == core.name:
                match, silence = core.log.persisted if leads else 0, 0.0
            else:
                progress = core.progress_of(name)
                match, silence = progress.match if progress is not None else 0, replica.silence(name)
            rows.append(
                MemberRow(
                    name=name,
                    address=self._joining.address_of(name, record),
                    voter=record.voter,
                    alive=responsive.get(name, silence <= replica.options.election_timeout[1]),
                    match_index=match,
                    # On another thread, `match` may have been read after the log grew.
                    lag=max(0, last_index - match) if leads else 0,
                    last_contact=silence,
                    incarnation=record.incarnation,
                )
            )
        return rows

    def loading_error(self) -> Unavailable:
        """Return the error for a read that timed out while `is_loading` was true."""
        core = self._replica.core
        why = "it is still catching up with the Raft leader" if core.leader else self.why_no_leader()
        why = self.leader_connection_error() or why
        return not_ready(
            f"Member {core.name!r} has no data yet: {self._refusals.reason or why}. Nothing was read. Retry, or "
            "call wait_ready() first.",
            leader=core.leader,
        )

    def why_no_leader(self) -> str:
        """Explain why there is no known leader, listing unresponsive members, connection failures and rejections."""
        if why := self._discovery.why():
            return why
        refusals = self._refusals.from_other_groups.copy()
        failures = self._denials() or _describe(self._peer_monitor.connection_errors())
        reasons = [*failures[:1], *list(refusals.values())[:1]]
        if refused := self._refused_members():
            reasons.insert(0, f"it refuses {', '.join(refused)} because of a new or replaced data directory")
        if silent := [name for name in self._unresponsive_members() if name not in (*refusals, *refused)]:
            reasons.insert(0, f"there is no response from {', '.join(silent)}")
        reports = self.survey.recent_reports()
        if serving := [name for name in reports if reports[name].serves_writes]:
            reasons.append(f"the group works according to {', '.join(sorted(serving))}")
        core = self._replica.core
        if silent and not core.log.last_index and core.election.expect and core.name in core.voters:
            reasons.append(f"a new group needs {core.election.expect} of its members for its first start")
        return "; ".join(reasons) or "an election is in progress"

    def leader_connection_error(self) -> str:
        """Return why this member cannot connect to the leader that it follows, or "". Any thread may call this."""
        leader = self._replica.core.leader or ""
        error = self._peer_monitor.connection_errors().get(leader)
        return f"it cannot connect to its Raft leader {leader}: {error}" if error else ""

    def _refused_members(self) -> list[str]:
        """Return the members that are running, but with a data directory that this member does not accept."""
        core = self._replica.core
        senders = {name: self._replica.rejected_incarnation(name) for name in self.silent_members()}
        return [
            name
            for name, incarnation in senders.items()
            # A sender with the right directory is rejected too if its release is too old.
            if incarnation is not None
            and not core.membership.has(name, incarnation)
            and core.provisional_senders.get(name) != incarnation
        ]

    def _unresponsive_members(self) -> list[str]:
        """Return the silent members that this member has tried to reach, by connecting or by asking for a vote."""
        core = self._replica.core
        electorate = core.membership.electorate()
        asked = electorate if core.name in electorate else ()
        reports = self.survey.recent_reports()
        silent = (name for name in self.silent_members() if name not in reports)
        return [name for name in silent if name in asked or name not in self._peer_monitor.connected]

    def can_confirm_reads(self) -> bool:
        """Return whether a linearizable read is likely to succeed on this member. Any thread may call this."""
        replica = self._replica
        # A follower that keeps up confirms its state about every six heartbeats.
        is_current = self.age(replica.now) <= max(replica.options.election_timeout[0], 10 * replica.options.heartbeat)
        return is_current and self.has_leader() and not replica.has_disk_fault

    def _denials(self) -> list[str]:
        return _describe(self._peer_monitor.denied.copy())

    def facts(self) -> GroupFacts:
        """Return this member's knowledge of the members and the quorum. Any thread may call this."""
        replica = self._replica
        core = replica.core
        leader = core.leader
        assessment = self._assessments.current()
        trusted = [name for name in core.voters if name not in self._peer_monitor.denied]
        is_distrusted = leader is None and failure_tolerance([core.voters], trusted) < 0
        survey = self.survey.facts()
        errors = self._peer_monitor.connection_errors()
        is_spare = self._discovery.spare
        # A spare hears nothing of an election, so it allows for one.
        is_leader_overdue = replica.now - self._discovery.leader_seen_at > 3 * replica.options.election_timeout[1]
        facts = GroupFacts(
            member=core.name,
            leader=leader,
            assessment=assessment and self._leader_facts(assessment, survey["cuts"]),
            quorums=[list(voters) for voters in core.quorums],
            is_elastic=bool(replica.seeds.voters),
            is_spare=is_spare,
            has_joined=bool(replica.identity.group_number),
            has_disk_fault=replica.has_disk_fault,
            is_outdated=min(self.age(replica.now), replica.now - self._freshness.started_at) > OLD_SECONDS,
            why_no_leader="" if leader else self.why_no_leader(),
            lacks_majority=not leader and self.lacks_majority(),
            refusal=self._refusals.reason,
            key_failure="".join(self._denials()[:1]) if is_distrusted else "",
            survey=survey,
            has_lost_group=is_spare and is_leader_overdue,
            is_catching_up=self.age(replica.now) == math.inf and not core.lone,
            missing_files=list(replica.missing_files),
            disconnected={one: errors.get(one, "") for one in core.others if one not in self._peer_monitor.connected},
            refused_members=[] if leader else self._refused_members(),
        )
        if replica.is_short_of_space:
            facts["is_short_of_space"] = True
        if cause := self._refusals.cause:
            facts["refusal_cause"] = cause.kind
            facts["refused_by"] = list(cause.members)
        if not replica.seeds.voters and (addresses := self._joining.known_addresses()):
            facts["addresses"] = addresses
        if foreign := self._refusals.foreign_members():
            facts["foreign_members"] = foreign
        return facts

    def poll_facts(self) -> GroupFacts:
        """Return `facts`, and ask the leader for newer ones. Call this on the loop's thread."""
        self._assessments.request()
        return self.facts()

    def _leader_facts(self, assessment: Assessment, cuts: list[list[str]]) -> LeaderFacts:
        core = self._replica.core
        age = max(0.0, self._replica.now - assessment.made_after)
        answered = {one.name: age + one.silence / 1000 for one in assessment.members if one.condition == HEALTHY}
        tolerance = assessment.tolerance
        if cuts and tolerance > 0:
            # The next member to fail may be the leader, and the followers then need their own links.
            tolerance = min(tolerance, 1 + tolerance_in_election(core.quorums, answered.keys() - {core.leader}, cuts))
        conditions = {one.name: one.condition for one in assessment.members}
        return LeaderFacts(tolerance=tolerance, conditions=conditions, answered=answered)


def _describe(connection_errors: dict[str, str]) -> list[str]:
    return [f"cannot connect to {peer}: {error}" for peer, error in connection_errors.items()]
