"""Selects the member that a client attaches to.

Each client picks one of its configured addresses at random as its *preferred* address, so that clients spread across
the members. It picks an address on the same machine if there is one. The client tries the preferred address first, then
the others in random order. Attempts are staggered, so an unresponsive address causes only a short delay. The client
attaches to the first member that responds with Welcome. If a whole round fails, it retries with exponential backoff and
jitter.

A client that is attached elsewhere returns to its preferred address once that member is available again. A recovered
member thus regains its clients gradually. While all members are healthy, no client searches.

With a DNS name, the client also tries the addresses that the name resolves to. It resolves the name only while
searching, and never prefers those addresses, because they change.
"""

import random
from collections import deque
from collections.abc import Callable, Iterable, Sequence

from coord._concurrency.dns import DnsAnswer
from coord._consensus.wire.client_messages import Declined
from coord.errors import ConfigurationError
from coord.transports.address import is_local

#: Seconds after which the next address is dialled too, and how long each may take to answer with Welcome.
STAGGER, WELCOME_TIMEOUT = 0.15, 1.5
#: The timeout for another machine. TCP, the CURVE handshake and Hello need six round trips, of up to 0.5 s under load.
REMOTE_WELCOME_TIMEOUT = 3.0
#: Seconds after which Hello is sent again.
HELLO_RETRY_SECONDS = 0.5
#: The initial and maximum backoff after a failed round, in seconds.
BACKOFF_MIN, BACKOFF_MAX = 0.1, 2.0
#: The initial and maximum delay between attempts to return to the preferred address, in seconds. The delay doubles with
#: each attempt and is never reset, so that clients do not keep returning to a flapping member.
FAILBACK_MIN, FAILBACK_MAX = 20.0, 320.0

NO_ANSWER = "no answer"
#: With a DNS name, an error message names at most this many addresses.
_REPORTED_MAX = 10


class MemberSelector:
    """Chooses which addresses a client dials. Nothing is dialled while it is attached to a healthy preferred member."""

    #: The delay range for returning to the preferred address. See FAILBACK_MIN and FAILBACK_MAX.
    failback_delays = FAILBACK_MIN, FAILBACK_MAX
    #: This is a worker of an elastic group's host, and has never been attached: the group may not exist yet.
    awaits_group = False

    def __init__(
        self,
        addresses: Sequence[str],
        rng: random.Random,
        *,
        prefer_leader: bool = False,
        dns: Callable[[bool], DnsAnswer] | None = None,
    ) -> None:
        """Create the selector. `addresses` may be empty if the resolver `dns` is set (see `Seeds.dns`)."""
        self._dns = dns
        #: The addresses from the last successful DNS lookup, and the reason why no later lookup has succeeded.
        self._listed: tuple[str, ...] = ()
        self._dns_error = "" if dns is None else "the name server has not responded yet"
        self._given = tuple(dict.fromkeys(addresses))
        self._rng = rng
        self._prefer_leader = prefer_leader
        near = [address for address in self._given if address.startswith("ipc:")]
        #: The preferred address, or None if the client prefers the leader or has only a DNS name.
        self._preferred = None if prefer_leader or not self._given else rng.choice(near or self._given)
        #: The last reported member addresses by name, and the leader's name.
        self._members: dict[str, str] = {}
        self._leader = ""
        #: Addresses of members, from the last host that declined this client.
        self._referred: tuple[str, ...] = ()
        #: The address of the attached member, or None.
        self.attached_address: str | None = None
        #: The attached member is unhealthy. The client stays attached until it finds another member.
        self.member_unhealthy = False
        self._unhealthy_name = ""
        #: The reason for the last failed attempt or disconnection, by address.
        self.why: dict[str, str] = {}
        #: By address: the error of the last lookup of its host name, or "".
        self._lookup_errors: dict[str, str] = {}
        #: Addresses being dialled: when to send Hello next, and when to give up.
        self.dialled: dict[str, list[float]] = {}
        #: Every address has been tried since the client was last attached, and no member responded with Welcome.
        self.round_failed = False
        self._round: deque[str] | None = None
        self._next_at = 0.0
        self._backoff = self._failback_delay = 0.0
        #: The addresses that were being dialled at the end of the last `poll`.
        self._last_dialled: set[str] = set()
        #: The address to try last, because the client has just left it or was rejected by it.
        self._last: str | None = None

    def learn(self, members: Iterable[tuple[str, str, bool]], leader: str) -> None:
        """Record the members and the leader that the attached member reported."""
        self._members = {name: address for name, address, _ in members if address}
        self._leader = leader

    def addresses(self) -> list[str]:
        """Return all known addresses, with the configured addresses first."""
        return list(dict.fromkeys((*self._given, *self._members.values(), *self._referred, *self._listed)))

    def poll(self, now: float) -> bool:
        """Start any connection attempts that are due. Return whether the set of dialled addresses has changed."""
        if self.settled and not self._last_dialled:
            return False
        late = [address for address, (_, until) in self.dialled.items() if now >= until]
        for address in late:
            self.failed(address, self.why.get(address, NO_ANSWER), now)
        if not self.settled and now >= self._next_at:
            self._dial_next(now)
        before, self._last_dialled = self._last_dialled, set(self.dialled)
        return before != self._last_dialled

    def _dial_next(self, now: float) -> None:
        if self._dns is not None and (self.attached_address is None or self.member_unhealthy):
            self._follow(self._dns(True))
        if self._round is None:
            # Members come and go, so forget the addresses that are no longer known.
            self.why = {address: self.why[address] for address in self.addresses() if address in self.why}
            self._lookup_errors = {one: why for one, why in self._lookup_errors.items() if one in self.why}
            self._round = deque(self._ordered())
        if self._round:
            address = self._round.popleft()
            self.dialled[address] = [now, now + (REMOTE_WELCOME_TIMEOUT if _is_remote(address) else WELCOME_TIMEOUT)]
            self._next_at = now + STAGGER
        elif not self.dialled:
            self._wait(now)

    def _follow(self, answer: DnsAnswer) -> None:
        """Record a DNS response. New addresses are tried first, because the older addresses may no longer exist."""
        if answer.error:
            self._dns_error = answer.error
        elif answer.addresses:
            known = {*self.addresses(), self.attached_address}
            self._listed, self._dns_error = answer.addresses, ""
            if self._round is not None:
                new = [address for address in self._listed if address not in known]
                self._rng.shuffle(new)
                self._round.extendleft(new)

    def failed(self, address: str, why: str, now: float) -> None:
        """Record that the attempt to attach to `address` failed."""
        self.why[address] = why
        if self.dialled.pop(address, None) is None:
            return
        if self._round:
            self._next_at = now
        elif not self.dialled:
            self.round_failed = self.attached_address is None
            self._wait(now)

    def record_lookup(self, address: str, error: str) -> None:
        """Record a lookup's result for `report`. The attempt continues, because the transport repeats the lookup."""
        self._lookup_errors[address] = error

    def declined(self, address: str, message: Declined, now: float) -> None:
        """Record that the host at `address` declined this client.

        If a search is in progress, the members that the host suggested are tried next.
        """
        if address in self.dialled and message.addresses:
            new = [other for other in message.addresses if other not in self.addresses()]
            self._referred = tuple(message.addresses)
            if self._round is not None and (self.attached_address is None or self.member_unhealthy):
                self._rng.shuffle(new)
                self._round.extendleft(new)
        self.failed(address, message.reason, now)

    def may_change_group(self, address: str, number: int) -> bool:
        """Return whether the client may switch to the group at `address`. That is a different group with the same name.

        `number` is the other group's number. A client with a DNS name switches to the group that the name resolves to,
        but only after all members of the previous group have failed to respond.
        """
        return address in self._listed and self.attached_address is None and self.round_failed

    def why_not_ready(self) -> str:
        """Return why this process is not ready, or "" if it is ready.

        A process may be attached to a member without being ready.
        """
        return ""

    def why_paused(self) -> str:
        """Return the process and the remedy if the attached member is known to be in a paused process, or else ""."""
        return ""

    def _wait(self, now: float) -> None:
        """Schedule the next round of connection attempts, with exponential backoff and jitter."""
        if self.on_fallback and not self.member_unhealthy:
            shortest, longest = self.failback_delays
            wait = self._failback_delay = min(longest, 2 * self._failback_delay or shortest)
        else:
            wait = self._backoff = min(BACKOFF_MAX, 2 * self._backoff or BACKOFF_MIN)
        self._round, self._next_at = None, now + wait * self._rng.uniform(0.5, 1.0)

    def retry_now(self) -> None:
        """End the backoff, because the host's member has started to respond or has gone."""
        self._backoff = self._failback_delay = 0.0
        if self._round is None:
            self._next_at = 0.0

    def found(self, address: str, now: float) -> list[str]:
        """Record that the client has attached to `address`. Return the other addresses that were being dialled."""
        others = [other for other in self.dialled if other != address]
        self.attached_address, self._backoff, self.round_failed = address, 0.0, False
        self.why.pop(address, None)
        self._settle(now)
        return others

    def lost(self, why: str, now: float, *, first: str | None = None) -> None:
        """Record the loss of the attached member and start a search, beginning with the address `first` if given."""
        assert self.attached_address is not None, "no member is attached"
        address, self.attached_address, self.member_unhealthy = self.attached_address, None, False
        self.why[address] = why
        self._last = None if first == address else address
        self._round, self._next_at = None, now
        if first is not None:
            self._round = deque([first, *(other for other in self._ordered() if other != first)])

    @property
    def is_attached_remotely(self) -> bool:
        """Whether the attached member may be on another machine."""
        return self.attached_address is not None and _is_remote(self.attached_address)

    @property
    def on_fallback(self) -> bool:
        """Whether the client is attached to a member other than its preferred member."""
        return self.attached_address is not None and self._preferred not in (None, self.attached_address)

    @property
    def settled(self) -> bool:
        """Whether the client is attached and has no reason to search for another member."""
        return (
            self.attached_address is not None
            and not self.member_unhealthy
            and self._preferred in (None, self.attached_address)
        )

    def start_search(self, now: float, member: str) -> None:
        """Start searching for another member, because the attached member, whose name is `member`, is unhealthy."""
        if not self.member_unhealthy:
            self._unhealthy_name = member
            self.member_unhealthy, self._round, self._next_at = True, None, now

    def stop_search(self, now: float) -> None:
        """Stop searching, because the attached member is healthy again."""
        if self.member_unhealthy:
            self._settle(now)

    def _settle(self, now: float) -> None:
        self.member_unhealthy, self._round = False, None
        self.dialled.clear()
        if self.on_fallback:
            self._wait(now)

    def address_of(self, name: str) -> str | None:
        return self._members.get(name)

    def deadline(self) -> float:
        """Return the time of the next connection attempt, timeout or Hello message."""
        if self.settled:
            return float("inf")
        due = min((min(times) for times in self.dialled.values()), default=float("inf"))
        return due if self._round is not None and not self._round else min(due, self._next_at)

    def report(self) -> str:
        """List the addresses and why each one failed, for use in error messages."""
        why = dict.fromkeys(self.dialled, NO_ANSWER) | self.why
        for address, error in self._lookup_errors.copy().items():
            if error and why.get(address, NO_ANSWER) == NO_ANSWER:  # an earlier lookup's address may have answered
                why[address] = error
        parts = [f"{address}: {why.get(address, 'not tried yet')}" for address in self.addresses()]
        if self._dns is not None and len(parts) > _REPORTED_MAX:
            parts[_REPORTED_MAX:] = [f"and {len(parts) - _REPORTED_MAX} more"]
        return "; ".join(filter(None, (self._dns_error, *parts)))

    def _ordered(self) -> list[str]:
        if self._preferred is not None and self.on_fallback and not self.member_unhealthy:
            return [self._preferred]
        addresses = [address for address in self.addresses() if address != self.attached_address]
        if self.member_unhealthy:
            # A worker knows its member by two addresses, and a second connection would replace the first.
            addresses = [address for address in addresses if address != self.address_of(self._unhealthy_name)]
        self._rng.shuffle(addresses)
        leader = self._members.get(self._leader) if self._prefer_leader else None

        # An address that only DNS lists may be a spare, which serves no clients.
        known = {*self._given, *self._members.values(), *self._referred}

        def rank(address: str) -> tuple[bool, ...]:
            remote = not address.startswith("ipc:")
            return address == self._last, address != leader, remote, address != self._preferred, address not in known

        return sorted(addresses, key=rank)


def _is_remote(address: str) -> bool:
    try:
        return not is_local(address)
    except ConfigurationError:
        return False  # the transport cannot dial it
