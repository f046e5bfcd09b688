"""Finds an elastic group to join. If the group is full, the process waits as a spare until there is room.

DNS may list hundreds of addresses, so a process queries only a few unknown addresses at a time, and a spare queries
only the leader. A process that has seen the group records that fact, and never takes part in a bootstrap afterwards.
"""

import math

from coord._consensus.wire.frame import Identity, group_hash, same_cluster
from coord._consensus.wire.peer_messages import SeedStatus, Seek, SeekResponse
from coord._logs.logs import Log
from coord._member.admission import Admission, is_address
from coord._member.bootstrap import Bootstrap, is_fresh, unwritable
from coord._member.discovery import Discovery
from coord._member.elastic.dns_bootstrap import DnsBootstrap
from coord._member.joining import Joining
from coord._member.peer_monitor import PeerMonitor
from coord._member.refusals import Refusals
from coord._member.seed_list import DnsSeedList, address_number
from coord._member.state import ReplicaState

_log = Log("coord.raft")

#: How many listed addresses are asked at a time, in addition to known members and seeds without data.
_WINDOW = 16
#: Requests per heartbeat, on average. A round with more addresses takes longer.
_REQUESTS = 8
#: Polling slows down after this many maximum election timeouts without a leader or a new DNS answer.
_SLOW_AFTER = 5
#: How many times a spare polls the leader per maximum election timeout.
_POLLS = 3
#: How long a former member is still dialed so that it can learn of its removal, in maximum election timeouts.
_FORMER = 10


class ElasticDiscovery(Discovery):
    """Group discovery for a member that was started with `voters=`."""

    def __init__(
        self,
        replica: ReplicaState,
        joining: Joining,
        refusals: Refusals,
        peer_monitor: PeerMonitor,
        admission: Admission,
        group: str,
        address: str,
    ) -> None:
        super().__init__(replica, joining, refusals, peer_monitor, admission, group, address)
        self._window: list[str] = []
        self._rotate_at = -math.inf
        #: From the last `SPARE` response: the leader's address, the members' addresses, and when it arrived.
        self._leader, self._members, self._refused_at = "", list[str](), -math.inf
        #: Until when only that leader is asked.
        self._leader_only_until = -math.inf
        #: When a member last responded, and when the listed addresses last changed.
        self._contact_at, self._changed_at = -math.inf, replica.now

    def deadline(self) -> float:
        return min(super().deadline(), self.seed_list.deadline(), self._forget_at())

    def when_due(self) -> None:
        replica, listed = self._replica, self.seed_list.addresses
        if replica.core.leader is not None:
            self.spare, self._members = False, []
        self.seed_list.refresh(replica.now, urgent=self._is_lost() and not self._is_waiting_for_room())
        if self.seed_list.addresses is not listed:
            self._changed_at = replica.now
            self._bootstrap.forget_unlisted()
        if replica.now >= self._forget_at():
            self._joining.forget_oldest_former()
        super().when_due()

    def member_addresses(self) -> list[str]:
        return list(dict.fromkeys([*self._members, *reversed(self._leaders)]))

    def why(self) -> str:
        replica = self._replica
        if replica.identity.group_number or not self._bootstrap.group_exists:
            return super().why()
        if self.spare and is_fresh(replica, self._refused_at):
            return "this machine is a spare because the group is full"
        if is_fresh(replica, max(self._contact_at, self._started_at)):
            return "the group exists, but its Raft leader has not admitted this machine yet"
        problem = self.seed_list.problem(replica.now)
        return (
            "this machine has seen the group before, but no member is "
            f"responding{f', and {problem}' if problem else ''}. It will not bootstrap a second group. Start a member "
            "that has the data. To start an empty group instead, stop all machines and start them with empty data "
            "directories"
        )

    def _make_bootstrap(self) -> Bootstrap:
        if isinstance(self.seed_list, DnsSeedList):
            return DnsBootstrap(
                self._replica, self._joining, self._peer_monitor, self._group, self.seed_list, self._address
            )
        return super()._make_bootstrap()

    def _forget_at(self) -> float:
        replica = self._replica
        return self._joining.former_since + _FORMER * replica.options.election_timeout[1]

    def _is_waiting_for_room(self) -> bool:
        return self.spare and self._replica.now < self._refused_at + self._replica.options.election_timeout[1]

    def _polls_leader_only(self) -> bool:
        return self._replica.now < self._leader_only_until

    def _should_log(self) -> bool:
        return not self._is_waiting_for_room() and super()._should_log()

    def _choose_targets(self) -> dict[int, str]:
        if self._polls_leader_only():
            addresses = [self._leader]
        elif self._is_waiting_for_room():
            addresses = self.member_addresses()
        else:
            known = [*self.member_addresses(), *self._bootstrap.unlisted_members()]
            if self._bootstrap.is_possible:
                known += self._bootstrap.empty_seeds()
            addresses = [*known, *self._fill_window(set(known))]
        return {address_number(address): address for address in addresses}

    def _fill_window(self, known: set[str]) -> list[str]:
        """Return a rotating sample of the seed addresses, excluding those in `known`.

        Each address stays in the sample long enough for its process to be contacted and to respond.
        """
        replica = self._replica
        if replica.now >= self._rotate_at:
            self._window, self._rotate_at = [], replica.now + replica.options.election_timeout[1]
        candidates = [address for address in self.seed_list.addresses if address not in known]
        kept = [address for address in candidates if address in self._window]
        rest = [address for address in candidates if address not in self._window]
        self._window = kept + replica.core.rng.sample(rest, min(len(rest), _WINDOW - len(kept)))
        return self._window

    def _interval(self) -> float:
        replica = self._replica
        heartbeat, (shortest, longest) = replica.options.heartbeat, replica.options.election_timeout
        if self._polls_leader_only():
            return longest / _POLLS
        since = max(replica.core.leader_contact, self._refused_at, self._changed_at)
        least = shortest / 2 if self._targets and replica.now > since + _SLOW_AFTER * longest else 0.0
        interval = min(max(heartbeat, heartbeat * len(self._targets) / _REQUESTS, least), shortest)
        self._bootstrap.slowdown = interval / heartbeat
        return interval

    def _answer(self, sender: Identity, seek: Seek) -> None:
        # This finds the group even if the local DNS answer omits all of its members.
        if sender.group_number and seek.group == group_hash(self._group) and not self._replica.identity.group_number:
            self._on_group_found(sender, "" if self._is_waiting_for_room() else seek.address)
        super()._answer(sender, seek)

    def _without_group(self) -> tuple[SeedStatus, str]:
        if self._polls_leader_only():
            return SeedStatus.MEMBER, self._leader
        if self._bootstrap.group_exists:
            return (
                SeedStatus.UNAVAILABLE,
                "has seen a group and will not bootstrap a new group with this data directory",
            )
        return super()._without_group()

    def _on_response(self, sender: Identity, message: SeekResponse) -> None:
        replica, address = self._replica, self._targets.get(message.seed)
        if message.status == SeedStatus.SPARE or (message.status == SeedStatus.MEMBER and message.text):
            self.leader_seen_at = replica.now
        if message.status == SeedStatus.SPARE and address is not None:
            self._become_spare(sender, address, message.text)
        elif address == self._leader and self._polls_leader_only():
            # The group has room or another leader.
            self._leader_only_until, self._probe_at = (
                -math.inf,
                min(self._probe_at, replica.now + replica.options.heartbeat),
            )
        super()._on_response(sender, message)

    def _become_spare(self, leader: Identity, address: str, members: str) -> None:
        replica = self._replica
        if not self.spare:
            _log.debug("%s: the group has no room for another member, so this machine is a spare", replica.core.name)
        self._on_group_found(leader, address)
        self._leader, self._members = address, [address, *filter(is_address, members.split())]
        self.spare, self._refused_at = True, replica.now
        # One response may be lost or late.
        self._leader_only_until = replica.now + 2 * replica.options.election_timeout[1] / _POLLS

    def _may_be_removed(self, sender: Identity) -> bool:
        # A member may be removed before its log shows that it was added.
        identity = self._replica.identity
        return identity.group_number != 0 and same_cluster(sender, identity)

    def _on_group_found(self, sender: Identity, leader: str) -> None:
        replica = self._replica
        self._bootstrap.on_member(sender)
        if not self._bootstrap.group_exists and not replica.identity.group_number:
            try:
                self._seeds.record_seen_group()
            except OSError as error:
                replica.fail(unwritable(error))
        self._contact_at = replica.now
        self.found_group = sender.group_number or self.found_group
        self._bootstrap.group_exists = True
        # Unlike a static seed, an address from DNS is not queried in every round.
        if leader != self._address and is_address(leader):
            self._record_leader(leader)
