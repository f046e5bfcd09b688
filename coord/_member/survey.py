"""Asks every other member for its own state, which Raft's messages do not show.

Raft uses only the links to and from the leader. The survey also finds cut links between followers, hosts that keep
restarting, and wrong clocks. Each answer returns on the connection of its request, as a client's does. A member without
a leader therefore learns whether its workers can use another member. A missing answer also reveals a connection to the
wrong process, which drops requests that are addressed to another member.

As in `coord._member.assessments`, the request is a `Keepalive`, and only its sender receives the new message.
No leader has the request's term, so the request is never mistaken for a renewal.
"""

import math
from collections.abc import Callable, Iterable
from itertools import starmap
from typing import NamedTuple

from coord._consensus.wire.frame import Identity
from coord._consensus.wire.peer_codec import encode
from coord._consensus.wire.peer_messages import (
    HEALTHY,
    NEVER_ANSWERED,
    SURVEY_ONLY,
    SURVEY_TERM,
    SURVEY_WITH_PROBES,
    Keepalive,
    PeerRow,
    SurveyReport,
)
from coord._member.assessments import Assessments
from coord._member.optional import optional
from coord._member.peer_monitor import PeerMonitor
from coord._member.state import ReplicaState
from coord._reporting.group_facts import RESTART_SECONDS, Backlog, SurveyFacts
from coord.transports.base import DOWN, UP, PeerEvent

#: Seconds between two rounds in a healthy group, for each other member. This keeps the survey's share of the messages
#: independent of the group's size.
_SECONDS_PER_PEER = 5.0
#: Seconds between two rounds while something is wrong, and the least interval between rounds on demand.
_TROUBLE_SECONDS = 1.5
_PROBE_SECONDS = 0.25
#: An answer describes the present for this many seconds.
_RECENT_SECONDS = 5.0
#: A link is cut after this many seconds without a connection to a healthy member. A new DNS lookup can take 5 s.
_CUT_SECONDS = 8.0
#: A silent peer's host name is resolved again after this many minimum election timeouts, and then at that interval.
_SILENT_TIMEOUTS = 3
#: A report must fit into the 4 KiB that a member accepts on an outgoing connection.
_ROWS_MAX = 64
_RESTARTS_MAX = 99


class _Answer(NamedTuple):
    report: SurveyReport
    asked_at: float
    #: Seconds by which the sender's wall clock is ahead, or None if the answer was too slow for a comparison.
    clock_offset: float | None


class Survey:
    def __init__(
        self,
        replica: ReplicaState,
        peer_monitor: PeerMonitor,
        assessments: Assessments,
        wall_clock: Callable[[], float],
    ) -> None:
        self._replica = replica
        self._peer_monitor = peer_monitor
        self._assessments = assessments
        self._wall_clock = wall_clock
        #: The driver sets these two: whether this member serves a host's workers, and whether they outlived its
        #: previous process.
        self.has_workers = False
        self.is_takeover = False
        self._process = replica.numbering.session
        self._started_at = replica.now
        self._round_at = -math.inf
        self._probed_at = -math.inf
        #: By member: the last answer on the current connection, and since when a first answer has been awaited.
        self._answers: dict[str, _Answer] = {}
        self._first_asked_at: dict[str, float] = {}
        #: By peer: since when an answer has been awaited, or when its address was last checked.
        self._silent_since: dict[str, float] = {}
        #: By member: its last known process, and the times at which its host has restarted.
        self._processes: dict[str, int] = {}
        self._restarts: dict[str, list[float]] = {}
        self._disconnected_since: dict[str, float] = {}
        self._cut: set[str] = set()

    def run(self) -> None:
        """Start a round if one is due. The driver calls this about once a second, and simulations may leave it out."""
        core = self._replica.core
        for name in {*self._processes, *self._first_asked_at} - core.membership.members.keys():
            self._forget_connection(name)
            self._processes.pop(name, None)
            self._restarts.pop(name, None)
        if (cut := self._find_cuts()) != self._cut:
            self._cut = cut
            self._ask(self._peers(), SURVEY_WITH_PROBES)  # the others then ask for the change
        self._start_round(_TROUBLE_SECONDS if self._has_trouble() else _SECONDS_PER_PEER * len(core.others))
        self._ask(filter(self._awaits_first_answer, self._peers()), SURVEY_ONLY)

    def check_addresses(self, check_address: Callable[[str], None]) -> None:
        """Call `Transport.check_address` for each connected peer that stays silent. Call this about once a second.

        Only an answer proves that a connection leads to its peer, because the peer's other messages use a connection of
        their own. Peers that the survey leaves out, such as seeds and members that have yet to join, count as silent.
        """
        now = self._replica.now
        silent = self._peer_monitor.connected - (self._answers.keys() - self._silent_since.keys())
        self._silent_since = {peer: self._silent_since.get(peer, now) for peer in silent}
        for peer in silent:
            if now - self._silent_since[peer] >= _SILENT_TIMEOUTS * self._replica.options.election_timeout[0]:
                self._silent_since[peer] = now
                check_address(peer)

    def probe_links(self) -> None:
        """Make every member check its links now. Call this repeatedly, because each call fetches the last results."""
        if self._replica.now >= self._probed_at + _PROBE_SECONDS:
            self._probed_at = self._replica.now
            self._ask(self._peers(), SURVEY_WITH_PROBES)

    @optional
    def on_peer_events(self, events: Iterable[PeerEvent]) -> None:
        for event in events:
            if event.kind in (UP, DOWN):
                self._forget_connection(event.peer)

    @optional
    def on_request(self, sender: Identity, request: Keepalive) -> None:
        replica = self._replica
        report = self._own_report(request.number)
        replica.counters.frames_sent += 1
        frame = encode(replica.identity, sender.name, report, recipient_incarnation=sender.incarnation)
        replica.reply(replica.route, frame)
        if request.session == SURVEY_WITH_PROBES:
            self._start_round(_PROBE_SECONDS)

    @optional
    def on_report(self, sender: Identity, report: SurveyReport) -> None:
        now = self._replica.now
        name = sender.name
        if name not in self._peers():
            return
        asked_at = self._started_at + report.number / 1000
        offset = report.wall_time - self._wall_clock() if now - asked_at < _RECENT_SECONDS else None
        self._answers[name] = _Answer(report, asked_at, offset)
        self._silent_since.pop(name, None)
        if self._processes.get(name, report.process) != report.process and not report.is_takeover:
            self._restarts[name] = [*self._restarts.get(name, ()), now][-_RESTARTS_MAX:]
        self._processes[name] = report.process

    def recent_reports(self) -> dict[str, SurveyReport]:
        """Return the reports of the last few seconds, by member. Any thread may call this."""
        oldest = self._replica.now - _RECENT_SECONDS
        return {name: one.report for name, one in self._answers.copy().items() if one.asked_at >= oldest}

    def clocks(self) -> dict[str, int]:
        """Return the value of `SurveyFacts.clocks`. Any thread may call this."""
        answers = self._answers.copy()
        return {name: round(one.clock_offset) for name, one in answers.items() if one.clock_offset is not None}

    def facts(self) -> SurveyFacts:
        """Return what this member and its peers know about each other. Any thread may call this."""
        now = self._replica.now
        core = self._replica.core
        answers = self._answers.copy()
        recent = self.recent_reports()
        own = self._own_report(0)
        # A member that hangs or is refused does not answer either, whatever its release.
        ignoring = self._healthy() - answers.keys()
        facts = SurveyFacts(
            backlogs=_backlogs({core.name: own, **recent}),
            fallbacks=sorted(name for name in recent if recent[name].serves_writes and self.has_workers),
            disk_faults=sorted(name for name in recent if recent[name].has_disk_fault),
            unanswered={name: now - at for name, at in self._first_asked_at.copy().items() if name in ignoring},
            clocks=self.clocks(),
            reached={},
            cuts=[],
            restarts={},
            is_duplicate=False,
        )
        self._add_rows(facts, core.name, own, now)
        for name, answer in answers.items():
            self._add_rows(facts, name, answer.report, answer.asked_at)
        return facts

    def _add_rows(self, facts: SurveyFacts, observer: str, report: SurveyReport, made_after: float) -> None:
        core = self._replica.core
        names = {incarnation: name for name, incarnation in core.membership.pinned.items()}
        for row in starmap(PeerRow, report.peers):
            if (name := names.get(row.incarnation)) is None:
                continue
            if row.is_cut:
                facts["cuts"].append([observer, name])
            if row.restarts > facts["restarts"].get(name, 0):
                facts["restarts"][name] = row.restarts
            if row.silence != NEVER_ANSWERED:
                answered_after = made_after - row.silence / 1000
                facts["reached"].setdefault(observer, {})[name] = self._replica.now - answered_after
                if row.incarnation == core.incarnation and row.process != self._process:
                    facts["is_duplicate"] |= answered_after > self._started_at

    def _own_report(self, number: int) -> SurveyReport:
        replica = self._replica
        pull = replica.core.pull
        return SurveyReport(
            term=SURVEY_TERM,
            number=number,
            process=self._process,
            wall_time=round(self._wall_clock()),
            is_takeover=self.is_takeover,
            serves_writes=self._serves_writes(),
            has_disk_fault=replica.has_disk_fault,
            last_index=replica.core.log.last_index,
            snapshot_held=pull.held if pull else 0,
            snapshot_size=pull.meta.size if pull else 0,
            peers=self._own_rows()[:_ROWS_MAX],
        )

    def _own_rows(self) -> list[PeerRow]:
        now = self._replica.now
        core = self._replica.core
        rows = []
        for name, incarnation in core.membership.pinned.items():
            if name != core.name:
                answer = self._answers.get(name)
                silence = NEVER_ANSWERED if answer is None else max(0, math.ceil(1000 * (now - answer.asked_at)))
                restarts = sum(now - at < RESTART_SECONDS for at in self._restarts.get(name, ()))
                rows.append(PeerRow(incarnation, silence, self._processes.get(name, 0), restarts, name in self._cut))
        return rows

    def _serves_writes(self) -> bool:
        replica = self._replica
        assessment = self._assessments.current()
        if assessment is None:
            return False
        return assessment.tolerance >= 0 and replica.core.name in self._healthy() and not replica.has_disk_fault

    def _healthy(self) -> set[str]:
        assessment = self._assessments.current()
        return {one.name for one in assessment.members if one.condition == HEALTHY} if assessment else set()

    def _find_cuts(self) -> set[str]:
        now = self._replica.now
        disconnected = self._healthy() - self._peer_monitor.connected - {self._replica.core.name}
        self._disconnected_since = {name: self._disconnected_since.get(name, now) for name in disconnected}
        return {name for name, since in self._disconnected_since.items() if now - since >= _CUT_SECONDS}

    def _has_trouble(self) -> bool:
        """Return whether a member's state needs an explanation. A member that is not connected cannot give one."""
        return self._replica.has_disk_fault or not self._healthy() >= {self._replica.core.name, *self._peers()}

    def _peers(self) -> list[str]:
        """Return the members to ask. One that has yet to join would warn about a frame from an unknown group."""
        core = self._replica.core
        connected = [name for name in core.others if name in self._peer_monitor.connected]
        return [name for name in connected if name in core.membership.pinned or not core.belonged]

    def _awaits_first_answer(self, name: str) -> bool:
        """Return whether to ask a newly connected member now. Its first request may have been lost."""
        now = self._replica.now
        return name not in self._answers and now - self._first_asked_at.get(name, now) < _RECENT_SECONDS

    def _start_round(self, interval: float) -> None:
        if self._replica.now >= self._round_at + interval:
            self._round_at = self._replica.now
            self._ask(self._peers(), SURVEY_ONLY)

    def _ask(self, names: Iterable[str], scope: int) -> None:
        replica = self._replica
        # The answer repeats this number, and so shows when it was requested.
        number = int(1000 * (replica.now - self._started_at))
        for name in names:
            self._first_asked_at.setdefault(name, replica.now)
            self._silent_since.setdefault(name, replica.now)
            replica.send(name, Keepalive(SURVEY_TERM, scope, number))

    def _forget_connection(self, name: str) -> None:
        self._answers.pop(name, None)
        self._first_asked_at.pop(name, None)


def _backlogs(reports: dict[str, SurveyReport]) -> dict[str, Backlog]:
    newest = max(report.last_index for report in reports.values())
    return {
        name: Backlog(
            entries=newest - one.last_index,
            last_index=one.last_index,
            snapshot_held=one.snapshot_held,
            snapshot_size=one.snapshot_size,
        )
        for name, one in reports.items()
        if one.last_index < newest
    }
