"""Responds to join requests. On the leader, it also decides whether to add a new member or replace an existing one.

An unused name is added. A name in use is reassigned to a process without data only if the existing member is
unresponsive and messages to its address reach the new process. Unresponsiveness alone is not enough, because the member
may be partitioned or restarting.

An elastic group (`voters=`) adds learners, up to a limit. Its data directories are disposable, so an unresponsive
member's name can also be reassigned to a process at another address, if DNS lists that address.

This module is stateless. The process repeats its request until it is in contact with a leader, and each request is
evaluated against the current state.
"""

from coord._consensus.raft.membership import ADD, REPLACE, MemberChange, placeholder_name
from coord._consensus.raft.membership_changes import record_address
from coord._consensus.wire.frame import Identity
from coord._consensus.wire.peer_codec import TEXT_BYTES_MAX
from coord._consensus.wire.peer_messages import Introduction, SeedStatus, Seek
from coord._logs.logs import Log
from coord._member.elastic.spares import Spares
from coord._member.joining import Joining
from coord._member.membership_requests import MembershipRequests
from coord._member.state import ReplicaState
from coord.errors import ConfigurationError
from coord.transports.address import parse_peer

_log = Log("coord.raft")

#: How long a member must be unresponsive before it is replaced, in multiples of the maximum election timeout. A member
#: whose address has changed reports its new address within one timeout.
_SILENT_TIMEOUTS = 2
_WAIT = SeedStatus.MEMBER, ""


def is_address(text: str) -> bool:
    try:
        parse_peer(text)
    except ConfigurationError:
        return False
    return True


class Admission:
    def __init__(
        self, replica: ReplicaState, joining: Joining, membership_requests: MembershipRequests, spares: Spares | None
    ) -> None:
        """`spares` is None unless the group is elastic."""
        self._joining, self._membership_requests = joining, membership_requests
        self._replica, self._spares = replica, spares

    def answer(self, sender: Identity, seek: Seek) -> tuple[SeedStatus, str]:
        """Handle a join request. Return the status and the text of the response."""
        core, name = self._replica.core, sender.name
        if not is_address(seek.address):
            return SeedStatus.REFUSES, f"{seek.address!r} is not an address that other members can connect to"
        index, committed = core.history.at(core.commit)
        record = committed.members.get(name)
        if 0 < seek.belonged < index and (record is None or record.incarnation != sender.incarnation):
            return SeedStatus.REMOVED, (
                f"member {name!r} was removed from the group or replaced. To rejoin, restart it with "
                "an empty data directory"
            )
        if sender.group_number and core.membership.has(name, sender.incarnation):
            self._joining.introduced(sender, Introduction(0, seek.group, False, seek.address))
            record_address(core, self._replica.now, name, sender.incarnation, seek.address)
        if core.is_established_leader and not seek.belonged:
            # The sender may still have entries, from a leader whose membership change was rolled back.
            return self._admit(sender, seek)
        return SeedStatus.MEMBER, self._joining.peers().get(core.leader or "", "")

    def _admit(self, sender: Identity, seek: Seek) -> tuple[SeedStatus, str]:
        core, name = self._replica.core, sender.name
        record = core.membership.members.get(name)
        if record is not None and record.incarnation == sender.incarnation:
            return _WAIT
        if core.history.names(name, sender.incarnation):
            status = SeedStatus.REFUSES if self._spares is None else SeedStatus.REMOVED
            return status, (
                f"this data directory belonged to member {name!r}, which was removed or replaced. "
                "Use an empty directory"
            )
        if record is None:
            if self._spares is not None and not self._spares.has_room_for(name):
                return SeedStatus.SPARE, self._addresses()
            return self._change(ADD, name, seek.address)
        address = self._joining.address_of(name, record)
        timeout = _SILENT_TIMEOUTS * self._replica.options.election_timeout[1]
        progress = core.progress_of(name)
        silent = progress is not None and self._replica.now - progress.contact > timeout
        if not record.incarnation and not record.has_vote and silent and address != seek.address:
            return self._change(REPLACE, name, seek.address)  # no process has ever joined under this name
        if address != seek.address:
            dns = self._replica.seeds.dns
            if self._spares is not None and silent and (dns is None or seek.address in dns(True).addresses):
                # Otherwise an unresponsive voter would block the only process that can replace it.
                return self._change(REPLACE, name, seek.address)
            return SeedStatus.REFUSES, (
                f"the name {name!r} is taken by the member at {address}. Choose another name. If that member is "
                "permanently lost, replace or remove it"
            )
        if silent and record.incarnation and seek.succeeds == record.incarnation:
            return self._change(REPLACE, name, address)
        return _WAIT

    def _addresses(self) -> str:
        """Return the members' addresses, separated by spaces.

        Voters are listed first. Addresses that do not fit in a response are omitted.
        """
        members, text = self._replica.core.membership.members, ""
        for name in sorted(members, key=lambda name: not members[name].voter):
            longer = f"{text} {self._joining.address_of(name, members[name])}".strip()
            if len(longer.encode()) <= TEXT_BYTES_MAX:
                text = longer
        return text

    def _change(self, kind: str, name: str, address: str) -> tuple[SeedStatus, str]:
        core = self._replica.core
        # In an elastic group, the role policy decides on promotions. Only a voter's successor is promoted directly.
        learner = self._spares is not None and name not in (
            *core.voters,
            *map(placeholder_name, core.membership.placeholders),
        )
        verdict = self._membership_requests.attempt(
            MemberChange(kind, name, core.history.latest_index, address, learner)
        )
        if verdict.index:
            _log.info(
                "%s: starting membership change '%s %s' after a join request from %s", core.name, kind, name, address
            )
        return _WAIT if verdict.index or verdict.again else (SeedStatus.REFUSES, verdict.reason)
