"""Runs the role policy (`coord._member.elastic.roles`) on the leader, and starts the changes that the policy chooses.

Each decision is made from the current state, so a step that is rejected or lost is simply chosen again.
"""

from coord._consensus.raft.membership import DEMOTE, PROMOTE, MemberChange, MemberRecord, Membership, placeholder_name
from coord._consensus.raft.progress import Progress
from coord._logs.logs import Log
from coord._member.elastic.departures import Departures
from coord._member.elastic.roles import TRANSFER, VOTE_MOVES_AFTER, MemberAssessment, RoleStep, next_step
from coord._member.membership_requests import MembershipRequests
from coord._member.seed_list import SeedList
from coord._member.state import ReplicaState

_log = Log("coord.raft")

#: A member is responsive if it has responded within this many heartbeats plus its round-trip time.
_RESPONSIVE_HEARTBEATS = 3
#: Failed leadership transfers to one voter after which no more are tried. Each can block writes for a while.
_TRANSFERS_MAX = 2


class RoleDriver:
    """Promotes, demotes and removes members according to the role policy while this member is the leader."""

    def __init__(
        self,
        replica: ReplicaState,
        membership_requests: MembershipRequests,
        seed_list: SeedList,
        departures: Departures,
    ) -> None:
        self._membership_requests, self._seed_list = membership_requests, seed_list
        self._replica, self._seeds, self._departures = replica, replica.seeds, departures
        #: The member whose change was last put off, for example until the registers have been copied.
        self._postponed = ""
        #: By name and incarnation: the log index of the first known membership with that member.
        self._joined: dict[tuple[str, int], int] = {}
        #: By name: the time of the last response, and how many voters there were then.
        self._last_contact: dict[str, tuple[float, int]] = {}
        #: The last rejection that was logged.
        self._rejection = ""
        for index, membership in replica.core.history.between(-1, replica.core.log.last_index):
            self.record_membership(index, membership)

    def record_membership(self, index: int, membership: Membership) -> None:
        """Record the order in which the members joined. Followers do this too, because they may become the leader."""
        members = [(name, record.incarnation) for name, record in membership.members.items()]
        self._joined = {member: min(index, self._joined.get(member, index)) for member in members}

    def run(self, spares: bool) -> None:
        """Start the next role change, unless a change is already in progress. `spares` is True if any hosts are
        waiting to be admitted."""
        core = self._replica.core
        if core.leading is None or not core.is_established_leader:
            return
        members = self._members()
        if core.history.latest_index > core.commit or core.membership.outgoing or core.leading.transfer_state:
            return
        step = next_step(members, core.name, self._seeds.voters, spares)
        if step is not None:
            self._start(step)

    def _members(self) -> list[MemberAssessment]:
        core, dns = self._replica.core, self._seeds.dns
        records, count = core.membership.members, len(core.voters)
        contacts = {}
        for name in records:
            progress, before = core.progress_of(name), self._last_contact.get(name)
            contact = progress.contact if progress is not None else core.now
            contacts[name] = before if before is not None and before[0] == contact else (contact, count)
        self._last_contact = contacts
        members = [self._member(name, record) for name, record in records.items()]
        if dns is None:
            return members
        answer = dns(False)
        # Lookups fail while the name server is down.
        listed = self._seed_list.addresses if answer.error else answer.addresses
        members = [member._replace(listed=records[member.name].address in listed) for member in members]
        # New hosts cannot find a group that DNS omits. It must find and probe them before they bootstrap another.
        if listed and not any(member.listed for member in members):
            dns(True)
        return members

    def _member(self, name: str, record: MemberRecord) -> MemberAssessment:
        core = self._replica.core
        # A learner that replaces a lost data directory holds its predecessor's vote as a placeholder, which never
        # responds. Removing that learner removes a voter.
        has_placeholder = name in map(placeholder_name, core.membership.placeholders)
        joined = self._joined.get((name, record.incarnation), 0)
        member = MemberAssessment(
            name,
            voter=record.voter or has_placeholder,
            joined=joined,
            leaving=self._departures.stage_of(name),
            promoting=record.promote,
            voters_then=self._last_contact[name][1],
        )
        progress = core.progress_of(name)
        if progress is None:
            return member
        # A learner must have the entry that names it. Otherwise it could stop without waiting for its removal.
        has_own_entry = bool(record.incarnation) and progress.match >= joined
        return member._replace(
            silence=(core.now - progress.contact) / self._replica.options.election_timeout[1],
            responsive=self._is_responsive(name, progress) and not has_placeholder,
            caught_up=core.check_caught_up(name) and has_own_entry and not progress.disk_slow,
            declines=progress.declined >= _TRANSFERS_MAX,
            missing=member.voter and self._is_missing(name, progress),
        )

    def _is_missing(self, name: str, progress: Progress) -> bool:
        core = self._replica.core
        assert core.leading is not None
        # Time since the last response would also count a pause of this leader, during which it sent no heartbeats.
        sent_at = core.leading.rounds.sent_at(progress.acked_round + 1)
        limit = VOTE_MOVES_AFTER * self._replica.options.election_timeout[1]
        if sent_at is None or self._is_responsive(name, progress):
            return False
        return core.now >= max(sent_at, progress.contact) + limit

    def _is_responsive(self, name: str, progress: Progress) -> bool:
        core = self._replica.core
        limit = _RESPONSIVE_HEARTBEATS * self._replica.options.heartbeat + progress.round_trip
        return progress.acked_round > 0 and core.now - progress.contact <= limit and name not in core.gone

    def _start(self, step: RoleStep) -> None:
        replica = self._replica
        core, counters = replica.core, replica.counters
        if step.kind == TRANSFER:
            if not core.transfer_leadership(replica.now, step.name):
                _log.info("%s: transferring Raft leadership to %s: %s", core.name, step.name, step.reason)
            return
        change = MemberChange(step.kind, step.name, core.history.latest_index, learner=step.kind == DEMOTE)
        if step.name != self._postponed:
            self._membership_requests.roster.abandon(self._postponed)
        verdict = self._membership_requests.attempt(change)
        self._postponed = "" if verdict.index else step.name
        if verdict.index:
            _log.info("%s: starting membership change '%s %s': %s", core.name, step.kind, step.name, step.reason)
            if step.kind == PROMOTE:
                counters.promotions += 1
            elif step.kind == DEMOTE:
                counters.demotions += 1
            else:
                counters.removals += 1
        elif not verdict.again and verdict.reason != self._rejection:
            self._rejection = verdict.reason
            _log.warning("%s: cannot %s %s yet: %s", core.name, step.kind, step.name, verdict.reason)
