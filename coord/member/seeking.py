"""Join or found: a member that hears no leader asks its seeds, which are addresses without names.

If one of them belongs to a group, this member asks that group's leader for a place, and founds none any more. If
enough of them have no data, and it is one of them, they agree on the founders. Otherwise it goes on asking.

What must not live here: that agreement (`coord.raft.founding`), what a group answers (`coord.member.admission`), how a
member that has a place learns of it (`coord.member.joining`).
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from coord.errors import StorageError
from coord.member import admission
from coord.member.rivals import FIRST_PROBE, Probing, Rivals
from coord.member.seeds import Seeds as Seeds
from coord.raft import election, founding, sender_check
from coord.raft.founding import FOUNDERS_MAX, NO_BALLOT, Pledge
from coord.raft.membership import ANY, MemberRecord, Membership
from coord.raft.membership_changes import note_address
from coord.system.logs import Log
from coord.transports.base import NAMELESS
from coord.wire.frame import BadFrame, Identity, fingerprint, group_hash, read_header, same_cluster
from coord.wire.peer_codec import decode, encode
from coord.wire.peer_messages import AnyMessage, Founding, Introduction, Seek, SeekResponse, Standing
from coord.wire.version import features

_log = Log("coord.raft")

_VERSION = features["seeds"]
#: Longest election timeouts for which an answer counts; and after which a member logs what it waits for.
_FRESH, _COMPLAINT = 2, 3
#: Each attempt to found the group is given longer than the last, up to so many election timeouts.
_PATIENCE_MAX = 8
#: Addresses of leaders that are asked beside the seeds.
_LEADERS_MAX = 3


@dataclass(slots=True, eq=False, repr=False)
class _Empty:
    """A seed that has no data."""

    who: Identity
    address: str
    heard_at: float
    pledge: Pledge = field(default_factory=Pledge)


class Seeking:
    """Sends and answers `Seek` probes. Without seeds, a member sends them only to detect split brain (`rivals`)."""

    def __init__(self, replica: Probing, group: str, address: str, seeds: Seeds | None) -> None:
        self._replica, self._group, self._address = replica, group, address
        self._seeds = seeds or Seeds()
        self._pledge = self._seeds.pledge
        #: By the number of the seed.
        self._empty: dict[int, _Empty] = {}
        self._objections: dict[int, str] = {}
        #: A group of this name was heard of; and where its leader was said to be.
        self._exists, self._leaders = False, list[str]()
        #: The incarnation for which a frame to this member's name came here, and when.
        self._predecessor = ANY, -math.inf
        #: The seeds and leaders that are being asked, by the names that the transport has for them.
        self._asked: dict[str, str] = {}
        self._ask_at, self._attempt_at = replica.now, -math.inf
        self._started_at, self._logged = replica.now, ""
        self.rivals = Rivals(replica, group, address, self._seeds.addresses)

    @property
    def dialled(self) -> dict[str, str]:
        """The addresses to be connected to now, by the names that the transport has for them."""
        return self._asked | self.rivals.dialled

    def deadline(self) -> float:
        """When `when_due` has something to do again."""
        return min(self._next_round(), self.rivals.deadline())

    def _next_round(self) -> float:
        core = self._replica.core
        if self._seeds.addresses:
            asks = core.leader is None or bool(self._asked) or self._has_moved()
        else:
            # A group of one may have begun without an address, and nobody can be added until the log has one.
            asks = len(core.membership.members) == 1 and core.leads_surely and bool(self._address) and self._has_moved()
        return self._ask_at if asks else math.inf

    def _has_moved(self) -> bool:
        """The log has to learn of that, or a process at the old address could pass for this member's successor."""
        core = self._replica.core
        record = core.membership.members.get(core.name)
        return record is not None and record.incarnation == core.incarnation and record.address != self._address

    def when_due(self) -> None:
        replica = self._replica
        self.rivals.when_due()
        if replica.now < self._next_round():
            return
        core, options = replica.core, replica.options
        self._ask_at = replica.now + options.heartbeat
        # An ordinary election needs no seeds.
        lost = core.leader is None and replica.now > core.leader_contact + options.election_timeout[1]
        addresses = [*self._seeds.addresses, *self._leaders] if lost else []
        dialled = {NAMELESS + address: address for address in addresses if address != self._address}
        if dialled != self._asked:
            self._asked = dialled
            replica.connect()
        for number, address in enumerate(addresses):
            if address != self._address:
                self._ask(NAMELESS + address, number)
            elif number < len(self._seeds.addresses):
                self._empty[number] = _Empty(replica.identity, address, replica.now)
        if core.leader == core.name:
            note_address(core, replica.now, core.name, core.incarnation, self._address)
        elif core.leader is not None and self._has_moved():
            self._ask(core.leader, len(self._seeds.addresses))
        self._found()
        self._begin_as_founder()
        overdue = replica.now > self._started_at + _COMPLAINT * options.election_timeout[1]
        if overdue and (why := self.why()) not in ("", self._logged):
            self._logged = why
            _log.warning("%s: %s", core.name, why)

    def why(self) -> str:
        """For people: why this member is in no group yet; "" if it is, or has no seeds. Any thread may ask."""
        seeds = self._seeds
        if not seeds.addresses or self._replica.identity.group_number:
            return ""
        if self._exists:
            return "its group exists, and no leader has taken it in and reached it yet"
        empty, denied = self._fresh(), self._replica.refusals.denied
        said = ", ".join(
            f"{address}: has no data"
            if number in empty
            else f"{address}: {self._objections.get(number) or denied.get(NAMELESS + address, 'no answer')}"
            for number, address in enumerate(seeds.addresses)
        )
        founds = f", or for {seeds.expect} seeds of different names without data, itself among them"
        return f"it waits for a group{founds if seeds.expect else ''} ({said})"

    def step(self, sender: Identity, message: Seek | SeekResponse | Founding) -> None:
        if isinstance(message, Seek):
            self._answer(sender, message)
        elif isinstance(message, SeekResponse) and message.seed >= FIRST_PROBE:
            self.rivals.on_response(sender, message)
        elif self._asked and isinstance(message, SeekResponse):
            self._on_response(sender, message)
        elif self._asked and isinstance(message, Founding):
            self._on_pledge(sender, message.pledge)

    def overhear(self, frame: bytes) -> None:
        """A frame was not for this member. It may show that a group seeks an earlier one of its name at its address."""
        replica = self._replica
        self.rivals.hurry()
        if not self._seeds.addresses or replica.core.belonged:
            return
        try:
            meant = read_header(frame, replica.identity.speaks).recipient_incarnation
            sender, message = decode(frame, replica.identity._replace(incarnation=meant))
        except BadFrame:
            return
        if type(message) is Introduction and message.group == group_hash(self._group) and sender.group_number:
            self._predecessor = meant, replica.now
            self._heard_of_group(message.address)

    # -- asking and answering

    def _ask(self, peer: str, number: int) -> None:
        replica = self._replica
        core, (predecessor, heard_at) = replica.core, self._predecessor
        succeeds = predecessor if self._is_fresh(heard_at) else ANY
        belonged = core.membership_committed if core.belonged else 0
        seek = Seek(0, group_hash(self._group), number, succeeds, belonged, self._address)
        replica.send_frame(peer, encode(replica.identity, "", seek, version=_VERSION))

    def _answer(self, sender: Identity, seek: Seek) -> None:
        replica = self._replica
        number = replica.identity.group_number
        if seek.group != group_hash(self._group):
            standing, text = Standing.APART, f"is of the group {self._group!r}"
        elif number and sender.group_number and not same_cluster(sender, replica.identity):
            self.rivals.answer(sender, seek)
            return
        elif number:
            standing, text = admission.answer(replica, sender, seek)
        elif self._may_found:
            standing, text = Standing.EMPTY, self._address
        else:
            standing, text = Standing.APART, "waits for a group, and founds none with seeds"
        self._reply(sender, SeekResponse(0, seek.seed, standing, text))
        if standing != Standing.APART and not seek.belonged and self._pledge.promised != NO_BALLOT:
            self._reply(sender, Founding(0, self._pledge))

    def _reply(self, to: Identity, message: AnyMessage) -> None:
        replica = self._replica
        frame = encode(replica.identity, to.name, message, recipient_incarnation=to.incarnation, version=_VERSION)
        replica.reply(replica.refusals.route, frame)

    def _on_response(self, sender: Identity, message: SeekResponse) -> None:
        replica, standing = self._replica, message.standing
        is_seed = message.seed < len(self._seeds.addresses)
        before = self._empty.pop(message.seed, None)
        if standing == Standing.EMPTY and is_seed and admission.is_address(message.text):
            pledge = before.pledge if before is not None and before.who == sender else Pledge()
            self._empty[message.seed] = _Empty(sender, message.text, replica.now, pledge)
        elif standing == Standing.APART and is_seed:
            self._objections[message.seed] = message.text
        elif standing == Standing.MEMBER:
            self._heard_of_group(message.text)
        elif standing == Standing.REFUSES:
            self._exists = True
            replica.refusals.heard(sender.name, message.text)
        elif standing == Standing.REMOVED and replica.core.belonged and same_cluster(sender, replica.identity):
            replica.core.note_removal(replica.now, message.text)

    def _heard_of_group(self, leader: str) -> None:
        self._exists = True
        if leader not in (*self._seeds.addresses, *self._leaders) and admission.is_address(leader):
            self._leaders = [*self._leaders, leader][-_LEADERS_MAX:]

    def _is_fresh(self, heard_at: float) -> bool:
        return self._replica.now <= heard_at + _FRESH * self._replica.options.election_timeout[1]

    def _fresh(self) -> dict[int, _Empty]:
        return {number: seed for number, seed in self._empty.copy().items() if self._is_fresh(seed.heard_at)}

    # -- founding

    @property
    def _may_found(self) -> bool:
        return self._seeds.expect > 0 and not self._exists and not self._replica.identity.group_number

    def _on_pledge(self, sender: Identity, pledge: Pledge) -> None:
        if pledge.founders is not None and pledge.founders.group_number == sender.group_number:
            self._chosen(pledge)
        for seed in self._empty.values():
            if seed.who == sender:
                seed.pledge = pledge
        self._found()

    def _found(self) -> None:
        """Take the next step of the agreement, if enough seeds have no data."""
        replica, expect = self._replica, self._seeds.expect
        own, rng, timeout = replica.identity, replica.core.rng, replica.options.election_timeout
        # Two addresses may lead to one process, and two processes may have one name.
        seeds = {seed.who.name: seed for _, seed in sorted(self._fresh().items())}
        is_seed = own.name in seeds and seeds[own.name].who == own
        # A group that exists gets time to be heard, also by way of members that are no seeds.
        if not self._may_found or not is_seed or len(seeds) < expect or replica.now < self._started_at + timeout[1]:
            return
        others = [seed.pledge for name, seed in seeds.items() if name != own.name]
        pledge = self._pledge
        for other in others:
            pledge = founding.follow(pledge, other)
        if pledge == self._pledge and replica.now >= self._attempt_at:
            pledge = founding.attempt(pledge, own.incarnation)
        names = sorted(seeds)[:FOUNDERS_MAX]
        records = {name: MemberRecord(seeds[name].address, seeds[name].who.incarnation) for name in names}
        founders = Membership(records, rng.getrandbits(64) | 1, protocol=_VERSION)
        pledge = founding.propose(pledge, own.incarnation, others, expect, founders)
        if pledge != self._pledge:
            self._attempt_at = replica.now + min(pledge.promised[0], _PATIENCE_MAX) * rng.uniform(*timeout)
        if self._keep(pledge) and founding.is_chosen(pledge, others, expect):
            self._chosen(pledge)

    def _keep(self, pledge: Pledge) -> bool:
        try:
            if pledge != self._pledge:
                self._seeds.keep(pledge)
        except OSError as error:
            self._replica.fail(StorageError(f"data_dir cannot be written ({error}); fix its mount or space"))
            return False
        self._pledge = pledge
        return True

    def _chosen(self, pledge: Pledge) -> None:
        """The founders in `pledge` are final. A seed that is none of them joins once they have a leader."""
        replica, founders = self._replica, pledge.founders
        own = replica.identity
        if founders is None or not founders.has(own.name, own.incarnation):
            return
        if self._pledge.founders != founders:
            pledge = Pledge(max(pledge.promised, self._pledge.promised), pledge.accepted, founders)
        else:
            pledge = self._pledge
        if own.group_number in (0, founders.group_number) and self._keep(pledge):
            replica.keep_group(founders.group_number, fingerprint(self._group, founders.members))
            self._begin_as_founder()

    def _begin_as_founder(self) -> None:
        """Until the log has the founders, they are taken from the pledge; also after a restart."""
        replica, founders = self._replica, self._pledge.founders
        core = replica.core
        if founders is None or founders.group_number != replica.identity.group_number or core.leader is not None:
            return
        if not core.log.last_index and not core.membership.members and founders.has(core.name, core.incarnation):
            _log.info("%s: the group is founded by %s", core.name, ", ".join(founders.members))
            sender_check.join(core, replica.now, founders)
            election.found(core)
