"""A client's connection to its attached member: the handshake, health checks and messages.

`coord._client.remote.member_selector` decides which addresses to try, and `coord._client.remote.engine` decides what to
send.
"""

from collections.abc import Callable, Mapping
from typing import Any, Protocol

from coord._client.counters import Counters
from coord._client.moved import closed_warning
from coord._client.remote.member_selector import HELLO_RETRY_SECONDS, MemberSelector
from coord._client.session import OwnSession
from coord._concurrency.threads import AtomicMax
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.wire.client_codec import decode_from_member, encode
from coord._consensus.wire.client_messages import (
    ATTACHED,
    CLIENT,
    CLIENTS,
    FULL,
    HELLO,
    OK,
    PINGS,
    Alive,
    Busy,
    Bye,
    Declined,
    Hello,
    QueryRequest,
    QueryResponse,
    Renew,
    Renewed,
    RenewedWithAge,
    Welcome,
    group_hash,
)
from coord._consensus.wire.frame import BadFrame, Identity, read_header, version_of
from coord._consensus.wire.version import OLDEST
from coord._host.processes import ProcessIdentity
from coord._logs.logs import Log
from coord.options import Options
from coord.transports.base import DENIED, DOWN, GONE, INTERRUPTED, LOOKUP, PeerEvent

_log = Log("coord.net")

#: The maximum number of pings or renewals that the attached member may leave unanswered.
_UNANSWERED_MAX = 3
#: The attached member is considered lagging if its state is older than this many maximum election timeouts.
_TIMEOUTS_BEHIND = 2
#: How many unanswered pings are remembered.
_PINGS_MAX = 8
_WHY = {GONE: "nothing is listening at this address", DOWN: "the connection ended"}
#: The age, in nanoseconds, reported for a copy that has never been up to date.
NEVER = 1 << 62


class ConnectionOwner(Protocol):
    """The interface that the client engine provides to its connection."""

    now: float
    options: Options
    counters: Counters
    seen: AtomicMax
    own: OwnSession

    def on_connected(self) -> None:
        """Start using a member that has just accepted this client."""
        ...

    def on_disconnected(self) -> None:
        """Stop using the member that this client was connected to."""
        ...

    def on_group_changed(self, index: int) -> None:
        """Drop all state of the previous group. `index` is the applied index of the member in the new group."""
        ...

    def may_move(self, index: int) -> bool:
        """Return whether the client can safely switch to a member whose applied index is `index`."""
        ...


class MemberConnection:
    """A client's connection to one member at a time."""

    def __init__(
        self,
        owner: ConnectionOwner,
        identity: Identity,
        group: str,
        selector: MemberSelector,
        send: Callable[[str, bytes], bool],
        set_peers: Callable[[Mapping[str, str]], None],
    ) -> None:
        """Create the connection. See `Remote` for the arguments other than `owner`."""
        self._owner = owner
        self.identity = identity
        #: The destination of requests: the attached member's address once it has reported the session's state, or None.
        self.address: str | None = None
        #: The identity of this process, which is sent to an attached member on the same machine.
        self.process: ProcessIdentity | None = None
        #: `Transport.check_address`. The client's driver sets it.
        self.check_address: Callable[[str], None] = lambda address: None
        #: Whether to warn that the group has moved. The CLI clears this, because `coord move` uses the closed group.
        self.logs_move = True
        self.selector = selector
        #: The attached member's name, and the options that it shares with clients.
        self.member_name = ""
        self.settings: dict[str, int] = {}
        #: The cluster protocol version, taken from the attached member's last message.
        self.protocol = OLDEST
        #: The last reported leader ("" if unknown) and members of the group.
        self.leader = ""
        self.members: list[tuple[str, str, bool]] = []
        #: The attached member has every finished write. Without an address, it cannot gain peers while it runs.
        self.is_sole_copy = False
        #: Addresses at which another group answered.
        self.foreign_addresses: set[str] = set()
        #: Addresses where one end of the connection does not accept the other's key.
        self.denied: set[str] = set()
        #: Addresses whose latest connection event is a handshake that was cut off, as it is with a wrong key.
        self.interrupted: set[str] = set()
        #: `seen` includes every write that was committed before this time.
        self._fresh_at = float("-inf")
        #: Called with a revision that includes every write that was committed before the given time.
        self.confirmed: Callable[[int, float], None] | None = None
        self._group_hash = group_hash(group)
        self._send_frame = send
        self._set_peers = set_peers
        #: The send time of each unanswered ping. `_missed_pings` counts the pings since the member's last message.
        self._pings: dict[int, float] = {}
        self._ping_number = PINGS
        self._ping_at = float("inf")
        self._missed_pings = 0
        self._renewals_sent = 0
        #: The number and send time of the last renewal.
        self._last_renewal = 0, owner.now
        #: The last renewal response included the data of a ping response, so the next ping is skipped.
        self._spares_ping = False
        #: The last reported age of the attached member's state, in nanoseconds.
        self._member_age = 0
        #: Whether `member_is_lagging` was true at the latest health check.
        self._was_lagging = False
        #: The newest config revision in a ping response: from the attached member, and from any member.
        self._member_revision = self._pinged_revision = 0
        #: Log indexes that the attached member had applied at the last two renewals, oldest first.
        self._recent_indexes = 0, 0

    def has_data(self) -> bool:
        """Return whether a member has reported any part of the group's log. Thread-safe."""
        return self._owner.seen.value > 0 or self._recent_indexes[1] > 0

    def age(self, now: float) -> float:
        """Return the maximum staleness of a query sent now, in seconds. Thread-safe."""
        return max(0.0, now - self._fresh_at)

    def confirm(self, revision: int, time: float) -> None:
        """Record that `revision` includes every write that was committed before `time`."""
        self._owner.seen.raise_to(revision)  # do this first, because the next member may be behind this one
        self._fresh_at = max(self._fresh_at, time)
        if self.confirmed is not None:
            self.confirmed(revision, time)

    def run_timers(self) -> None:
        """Ping the attached member, and dial other members if none is attached or it is unhealthy."""
        selector, now = self.selector, self._owner.now
        if now >= self._ping_at:
            self._check_member()
        if selector.poll(now):
            self._dial()
        for address, times in selector.dialled.items():
            if now >= times[0]:
                times[0] = now + HELLO_RETRY_SECONDS
                self._send_to(address, Hello(self._group_hash, CLIENT))

    def deadline(self) -> float:
        """Return the time when the next connection timer is due."""
        return min(self.selector.deadline(), self._ping_at)

    def _check_member(self) -> None:
        """Check that the attached member still responds and is healthy."""
        now = self._owner.now
        if self._missed_pings >= _UNANSWERED_MAX:
            self._detach(f"{self.member_name!r} stopped responding")
            return
        if self._renewals_sent > _UNANSWERED_MAX:
            # The member responds, but may be partitioned from the group.
            self.selector.start_search(now, self.member_name)
        if self.selector.member_unhealthy and self.selector.attached_address is not None:
            # The search skips this address, although its host name may lead to a healthy member by now.
            self.check_address(self.selector.attached_address)
        self._was_lagging = self.member_is_lagging()
        self._ping(now)
        # Renewals and pings have the same interval, so renew now to send both in one loop iteration.
        self._owner.own.renew_now()

    def member_is_lagging(self) -> bool:
        """Return whether the attached member is lagging behind the group.

        A lagging member, such as one with a full disk, may still renew sessions, but it cannot answer commands.
        """
        return self._member_age > _TIMEOUTS_BEHIND * self._owner.options.election_timeout[1] * NANOSECONDS

    def _ping(self, now: float) -> None:
        """Ping the attached member to measure the staleness of its state."""
        self._ping_at = now + self._owner.options.keepalive
        self._missed_pings += 1
        if self._spares_ping:
            self._spares_ping = False
            return
        self._ping_number += 1
        self._pings[self._ping_number] = now
        if len(self._pings) > _PINGS_MAX:
            del self._pings[next(iter(self._pings))]
        self.send(QueryRequest(self._ping_number, "revision", min_index=self._member_revision))

    def _dial(self) -> None:
        attached = [] if self.selector.attached_address is None else [self.selector.attached_address]
        self._set_peers({address: address for address in (*attached, *self.selector.dialled)})

    def on_up(self, address: str) -> None:
        """Handle a new transport connection."""
        self.interrupted.discard(address)
        if address in self.selector.dialled:
            self.selector.dialled[address][0] = self._owner.now
        elif address == self.selector.attached_address:
            # The transport reconnected, so messages in flight on the old connection are lost.
            self._detach("the connection was re-established", first=address)

    def on_down(self, event: PeerEvent) -> None:
        """Handle a transport connection that ended or could not be made."""
        if event.kind == LOOKUP:
            self.selector.record_lookup(event.peer, event.why)
            return
        address, why = event.peer, event.why or _WHY[event.kind]
        if event.kind == DENIED:
            self.denied.add(address)
        (self.interrupted.add if event.kind == INTERRUPTED else self.interrupted.discard)(address)
        if address == self.selector.attached_address:
            self._detach(why)
        elif event.kind != DOWN:
            self.selector.failed(address, why, self._owner.now)

    def go_to(self, name: str) -> None:
        """Switch to the member `name`, if it is reachable."""
        address = self.selector.address_of(name)
        if address is not None and self.selector.attached_address is not None and self.member_name != name:
            self.check_address(address)  # if it is connected already, another member has answered there
            self._detach(f"the request must be sent to {name!r}", first=address)

    def _detach(self, why: str, *, first: str | None = None) -> None:
        """Detach from the current member and search for another, starting at the address `first`."""
        _log.debug("%s: detached from the member at %s: %s", self.identity.name, self.selector.attached_address, why)
        self.send(Bye())
        self.selector.lost(why, self._owner.now, first=first)
        self._ping_at, self._pings, self._missed_pings = float("inf"), {}, 0
        self.address = None
        self._owner.on_disconnected()

    def receive(self, address: str, frame: bytes) -> Any:
        """Decode a frame and return its message. Return None if the frame was dropped or needs no further handling."""
        self._owner.counters.frames_received += 1
        selector = self.selector
        if address != selector.attached_address and address not in selector.dialled:
            return None  # it was in flight from a member that this client has left
        try:
            sender, message = decode_from_member(frame, self.identity)
        except BadFrame as error:
            if error.reason != "cluster" or not self._change_group(address, frame):
                self._on_bad_frame(address, error)
            return None
        if type(message) is Welcome:
            self._on_welcome(address, sender, message)
        elif type(message) is Declined:
            if address != selector.attached_address and message.group_hash == self._group_hash:
                selector.declined(address, message, self._owner.now)
        elif address != selector.attached_address:
            # A HELLO reason refers to a message sent before the member knew this client. The Hello is in flight.
            if type(message) is Busy and message.reason != HELLO:
                selector.failed(address, f"the member is overloaded: {message.reason}", self._owner.now)
        elif type(message) is not Busy:
            self._missed_pings, self.protocol = 0, version_of(frame)
            if not self.identity.group_number:
                self.identity = self.identity._replace(group_number=sender.group_number)
            return message
        elif message.reason in (HELLO, CLIENTS):
            self._detach("the member dropped this client", first=address if message.reason == HELLO else None)
        else:
            return message
        return None

    def _change_group(self, address: str, frame: bytes) -> bool:
        """Switch to the group that sent `frame`, and return whether the switch happened.

        The client switches only if the frame is a Welcome and the member selector accepts the new group.
        """
        selector, unbound = self.selector, self.identity._replace(fingerprint=0, group_number=0)
        number = read_header(frame, unbound.max_version).sender.group_number
        if address == selector.attached_address or not number or not selector.may_change_group(address, number):
            return False
        try:
            sender, message = decode_from_member(frame, unbound)
        except BadFrame:
            return False
        if type(message) is not Welcome or (message.group_hash, message.state) != (self._group_hash, ATTACHED):
            return False
        _log.warning(
            "%s: the group was recovered or created again, and %r is a member of the new group. This process has lost "
            "its session and locks, and continues in the new group. Config keys may be outdated or missing.",
            *(self.identity.name, sender.name),
        )
        if selector.attached_address is not None:
            self._detach("the member's group was replaced")
        self._fresh_at, self._pinged_revision = float("-inf"), 0
        self._owner.on_group_changed(message.index)
        self._on_welcome(address, sender, message)
        return True

    def _on_bad_frame(self, address: str, error: BadFrame) -> None:
        if error.reason == "cluster" and address == self.selector.attached_address and not self.identity.group_number:
            # The member belonged to no group when it accepted this client, and has joined one since.
            self._detach("the member joined a group", first=address)
            self.identity = self.identity._replace(fingerprint=0)
            return
        # While this client's member waits to be added, the other members are expected to have another group number.
        is_joining = error.reason == "cluster" and not self.identity.group_number
        if not is_joining and self._owner.counters.dropped(error.reason):
            _log.warning("%s: dropped a frame: %s (only the first occurrence is logged)", self.identity.name, error)
        if error.reason == "cluster":
            if address == self.selector.attached_address:
                # The Welcome came from the previous member at this address, but was read after the reconnection.
                self._detach("a member of another group has taken the address", first=address)
            self.foreign_addresses.add(address)
            self.selector.failed(
                address, "the member belongs to another group, or the group was recreated", self._owner.now
            )

    def _on_welcome(self, address: str, sender: Identity, message: Welcome) -> None:
        selector, now = self.selector, self._owner.now
        if message.group_hash != self._group_hash or message.state not in (ATTACHED, FULL):
            self.foreign_addresses.add(address)
            selector.failed(address, "the member belongs to another group", now)
            return
        if message.state == FULL:
            selector.failed(address, f"{sender.name!r} has reached its limit on clients (max_clients)", now)
            return
        if selector.settled or address == selector.attached_address:
            return
        if selector.attached_address is not None:
            if not message.leader:
                selector.failed(address, f"{sender.name!r} does not know of a Raft leader either", now)
                return
            if message.index < self._recent_indexes[0]:
                # The session would not be renewed until that member has caught up, which takes long on a slow link.
                selector.failed(address, f"{sender.name!r} is behind {self.member_name!r}", now)
                return
            if selector.member_unhealthy:
                behind = f"{self.member_name!r} is lagging behind the group"
                unacknowledged = f"no session renewal sent through {self.member_name!r} was acknowledged"
                self._detach(behind if self.member_is_lagging() else unacknowledged)
            elif self._owner.may_move(message.index):
                self._detach(f"the preferred member {sender.name!r} is available again")
            else:
                selector.failed(
                    address, f"{sender.name!r} is behind, or this client has a request that cannot be moved", now
                )
                return
        number = sender.group_number or self.identity.group_number
        self.identity = self.identity._replace(fingerprint=sender.fingerprint, group_number=number)
        for other in selector.found(address, now):
            self._send_to(other, Bye())
        self.foreign_addresses.discard(address)
        self.denied.discard(address)
        self.member_name, self.settings = sender.name, message.settings
        self.learn(message.leader, message.members)
        _log.debug("%s: attached to member %s at %s", self.identity.name, self.member_name, address)
        if self.logs_move and (to := self.moved_to):
            _log.warning("%s: %s", self.identity.name, closed_warning(to))
        self._ping_at, self._renewals_sent, self._member_age, self._spares_ping = now, 0, 0, False
        self._member_revision = 0
        self._recent_indexes = message.index, message.index
        if self.process is not None:
            self.send(Alive(*self.process))
        self._owner.on_connected()

    @property
    def moved_to(self) -> str | None:
        """Where to find the group if it was closed when this client attached. `Welcome` has no room for an address."""
        return "the address that `coord status` shows" if self.settings.get("moved") else None

    @property
    def is_handed_over(self) -> bool:
        """Whether the group has completed a move. When that changes, a member makes its clients attach again."""
        return "handed_over" in self.settings

    def learn(self, leader: str, members: list[tuple[str, str, bool]]) -> None:
        self.leader, self.members = leader, members
        self.is_sole_copy = len(members) == 1 and not members[0][1] and not self.is_handed_over
        self.selector.learn(members, leader)
        # The members of an elastic group have new addresses after each roll-out.
        self.foreign_addresses.intersection_update(self.selector.addresses())
        self.denied.intersection_update(self.selector.addresses())
        self.interrupted.intersection_update(self.selector.addresses())

    def renew(self, session: int, number: int) -> None:
        self._renewals_sent += 1
        self._last_renewal = number, self._owner.now
        self.send(Renew(session, number))

    def on_renewed(self, message: Renewed) -> None:
        """Handle a renewal response, which shows that the attached member can reach the leader."""
        previous = self._recent_indexes[1]
        self._recent_indexes = previous, max(previous, self._owner.seen.value)
        number, sent_at = self._last_renewal
        if isinstance(message, RenewedWithAge) and message.number == number:
            self._record_age(sent_at, message.age)
            self._spares_ping = True
        self._renewals_sent = 0
        if not self.member_is_lagging():
            self.selector.stop_search(self._owner.now)

    def take_ping_response(self, message: QueryResponse) -> bool:
        """Record the response to a ping. Return False if `message` answers a query instead."""
        sent_at = self._pings.pop(message.number, None)
        if sent_at is not None and message.status == OK:
            revision, age = message.value
            self._member_revision = max(self._member_revision, revision)
            self._pinged_revision = max(self._pinged_revision, revision)
            self._record_age(sent_at, age)
        return message.number > PINGS

    def _record_age(self, sent_at: float, age: int) -> None:
        """Record the staleness that the attached member reported.

        At some time after `sent_at`, the member's state was `age` nanoseconds old, and was not past the revision in
        the latest ping response. See `RenewedWithAge`.
        """
        self._member_age = age
        # One report is not enough: a member that has just started lags until the leader contacts it.
        if self._was_lagging and self.member_is_lagging():
            self.selector.start_search(self._owner.now, self.member_name)
        if age < NEVER:
            self.confirm(self._pinged_revision, sent_at - age / NANOSECONDS)

    def send(self, message: Any) -> bool:
        """Send a message to the attached member. Return False if it was dropped."""
        attached = self.selector.attached_address
        return attached is not None and self._send_to(attached, message)

    def _send_to(self, address: str, message: Any) -> bool:
        self._owner.counters.frames_sent += 1
        identity = self.identity
        if type(message) is Hello:
            identity = identity._replace(fingerprint=0, group_number=0)
        sent = self._send_frame(address, encode(identity, "", message))
        self._owner.counters.frames_unsent += not sent
        return sent
