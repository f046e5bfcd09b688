"""Decodes the frames that a member receives, and dispatches each message to the component that handles it.

Nearly all frames between members are a few kinds of Raft messages, with headers that stay the same for a whole term.
Once such a header has passed every check, frames that start with the same bytes skip those checks. Their checksum and
fields are still checked, and the core applies the same rules to them.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any

from coord._consensus.raft.core import CORE_MESSAGES
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    LeaderPersisted,
    Propose,
    ReadRequest,
    ReadResponse,
    Unknown,
)
from coord._consensus.wire import version as protocol
from coord._consensus.wire.frame import HEADERS_KEPT, BadFrame, Identity, names_incarnation, same_cluster
from coord._consensus.wire.frame_templates import header_key
from coord._consensus.wire.peer_codec import CachedDecoder, decode
from coord._consensus.wire.peer_messages import (
    NO_SESSION,
    SURVEY_TERM,
    AnyMessage,
    ChangeRequest,
    ChangeResponse,
    HealthReport,
    Introduction,
    Keepalive,
    KeepaliveResponse,
    Leave,
    PaxosMessages,
    RecoveryMessage,
    Referral,
    SeedMessage,
    SurveyReport,
)
from coord._logs.logs import Log
from coord._member.assessments import Assessments
from coord._member.clients.service import Service
from coord._member.discovery import Discovery
from coord._member.elastic.manager import ElasticManager
from coord._member.freshness import Freshness
from coord._member.joining import Joining
from coord._member.membership_requests import MembershipRequests
from coord._member.referrals import Referrals
from coord._member.refusals import Refusals
from coord._member.registers import Registers
from coord._member.state import ReplicaState
from coord._member.survey import Survey
from coord.transports.base import Arrival

_log = Log("coord.net")

#: The message types whose headers are cached.
_FREQUENT = {Append, AppendResponse, Heartbeat, HeartbeatResponse, LeaderPersisted, Propose, ReadRequest, ReadResponse}


class Inbox:
    """Dispatches the frames that arrive from other members and from clients."""

    def __init__(
        self,
        replica: ReplicaState,
        service: Service,
        joining: Joining,
        refusals: Refusals,
        referrals: Referrals,
        discovery: Discovery,
        freshness: Freshness,
        membership_requests: MembershipRequests,
        registers: Registers,
        elastic: ElasticManager | None,
        assessments: Assessments,
        survey: Survey,
    ) -> None:
        self._survey = survey
        self._assessments = assessments
        self._service, self._joining, self._refusals = service, joining, refusals
        self._referrals, self._discovery, self._freshness = referrals, discovery, freshness
        self._membership_requests, self._registers, self._elastic = membership_requests, registers, elastic
        self._replica = replica
        self._known = replica.known_headers

    def receive(self, frames: Sequence[Arrival]) -> bool:
        """Handle the received frames, and return whether they were all routine.

        A frame is routine if it comes from a client, or if its header is already validated and cached.
        """
        routine = True
        for route, frame in frames:
            reader = self._known.get(header_key(frame))
            if reader is not None and (message := reader.read(frame)) is not None:
                self._step_known(reader.sender, message)
            elif not self._service.receive(route, frame):
                self._receive(route, frame)
                routine = False
        return routine

    def _receive(self, route: bytes, frame: bytes) -> None:
        replica = self._replica
        replica.counters.frames_received += 1
        replica.route = route
        try:
            sender, message = decode(frame, replica.identity)
        except BadFrame as error:
            # A leader sends to a new member before it introduces the group. In an elastic group that is routine.
            is_joining = error.reason == "cluster" and self._elastic and not replica.identity.group_number
            if not is_joining and replica.counters.dropped(error.reason):
                _log.warning("%s: dropped a frame: %s (logged only once per reason)", replica.identity.name, error)
            self._refusals.answer(error.unknown_peer)
            self._discovery.on_rejected_frame(frame)
            return
        if type(message) is Unknown and names_incarnation(frame) and same_cluster(sender, replica.identity):
            replica.core.refused_by(replica.now, sender.name, sender.incarnation, message.reason)
        self._step(sender, message)
        if type(message) in _FREQUENT and self._is_settled(sender):
            if len(self._known) >= HEADERS_KEPT:
                self._known.clear()
            self._known[header_key(frame)] = CachedDecoder(frame, replica.identity)

    def _is_settled(self, sender: Identity) -> bool:
        """Return whether the sender's Raft messages need no further checks, so that its header can be cached."""
        core = self._replica.core
        return (
            core.membership.pinned.get(sender.name) == sender.incarnation
            and core.max_versions.get(sender.name) == sender.max_version >= core.membership.protocol
            and not core.provisional_senders
        )

    def _step_known(self, sender: Identity, message: Any) -> None:
        replica = self._replica
        replica.counters.frames_received += 1
        replica.last_contact[sender.name] = replica.now
        replica.core.step(replica.now, sender.name, sender.incarnation, message)

    def _step(self, sender: Identity, message: AnyMessage) -> None:
        replica = self._replica
        membership = replica.core.membership
        if type(message) is Unknown and not same_cluster(sender, replica.identity):
            self._refusals.on_foreign_refusal(sender, message)
        elif sender.max_version < membership.protocol:
            reason = protocol.objection(membership.protocol, sender.max_version)
            replica.record_unknown_peer(sender)
            replica.send(sender.name, Unknown(replica.core.term, reason))
        elif type(message) in CORE_MESSAGES:
            if membership.has(sender.name, sender.incarnation):
                replica.last_contact[sender.name] = replica.now
                if replica.core.max_versions.get(sender.name) != sender.max_version:
                    replica.core.record_version(sender.name, sender.max_version)
                    self._known.clear()
            else:
                replica.record_unknown_peer(sender)
            self._joining.step(sender, message)  # type: ignore[arg-type]
        elif isinstance(message, Keepalive):
            if message.term == SURVEY_TERM:
                self._survey.on_request(sender, message)
            elif message.session == NO_SESSION:
                self._assessments.on_request(sender, message)
            elif message.term == replica.core.term and replica.leader_tasks is not None:
                replica.leader_tasks.record_follower([message.session], sender.name)
                replica.leader_tasks.renew(
                    message.session, partial(self._freshness.answer_renewal, sender.name, message)
                )
        elif isinstance(message, KeepaliveResponse):
            self._freshness.renewal_answered(message)
            if replica.own.is_pending(message.session, message.number):
                replica.core.record_cluster_time(sender.name, message.term, message.time)
            replica.own.answered(message.session, message.number, message.alive)
        elif isinstance(message, HealthReport):
            self._assessments.on_report(sender, message)
        elif isinstance(message, SurveyReport):
            self._survey.on_report(sender, message)
        elif isinstance(message, Introduction):
            self._joining.introduced(sender, message)
            self._referrals.answer(sender, message)
            self._refusals.answer_unlisted(sender)
        elif isinstance(message, Referral):
            self._referrals.on_referral(sender, message)
        elif isinstance(message, SeedMessage):
            self._discovery.step(sender, message)
        elif isinstance(message, ChangeRequest):
            self._membership_requests.answer(sender, message)
        elif isinstance(message, ChangeResponse):
            self._membership_requests.on_response(message)
        elif isinstance(message, Leave | RecoveryMessage):
            if self._elastic is not None:
                self._elastic.step(sender, message)
        elif isinstance(message, PaxosMessages):
            self._registers.step(sender, message)
        else:
            self._service.step(sender, message)
