"""How a client finds a home: which addresses it tries, in which order, how soon, and what came of it.

Each client draws one of the addresses it was given as its *own*, one on this host if there is any, so that clients
spread over the members. It tries that one first, then the others at random. It dials one after the other, a moment
apart, so that an address that does not answer costs no more than that moment. The first member that answers with
Welcome becomes the home. If a whole round fails, the client waits before the next one, longer each time, and never in
step with other clients.

A client whose home is at another address than its own goes back once its own serves again. So a member that was down
gets its clients back, a few at a time; and when all members are well, no client looks for anything.

With a DNS name, the client also tries the addresses that the name lists. It resolves the name only while it searches,
and none of those addresses is its own, because they change.

What must not live here: frames and sockets, what a client tells its home (`coord.remote.engine`).
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterable, Sequence

from coord.member.seeds import Answer
from coord.wire.client_messages import Declined

#: Seconds after which the next address is dialled too, and how long each may take to answer with Welcome.
STAGGER, PATIENCE = 0.15, 1.5
#: Seconds after which Hello is sent again.
HELLO_AGAIN = 0.5
#: Seconds from a failed round to the next: at first, and at most.
REST_MIN, REST_MAX = 0.1, 2.0
#: Seconds from one try to go back to the client's own address to the next: at first, and at most. They double with each
#: try, and never fall again, so that a member that comes and goes does not take its clients with it each time.
BACK_MIN, BACK_MAX = 20.0, 320.0

NO_ANSWER = "no answer"
#: With a DNS name, an error message names at most this many addresses.
_REPORTED_MAX = 10


class MemberSelector:
    """Invariant: while the home is the client's own and of use, nothing is being dialled."""

    #: How long it waits before it tries to go back: see BACK_MIN, BACK_MAX.
    back = BACK_MIN, BACK_MAX
    #: This is a worker of an elastic group's host, and has never been attached: the group may not exist yet.
    awaits_group = False

    def __init__(
        self,
        addresses: Sequence[str],
        rng: random.Random,
        *,
        prefer_leader: bool = False,
        dns: Callable[[bool], Answer] | None = None,
    ) -> None:
        """dns: as `Seeds.dns`. With it, `addresses` may be empty."""
        self._dns = dns
        #: The addresses of the last successful lookup, and why there is no newer one.
        self._listed: tuple[str, ...] = ()
        self._dns_error = "" if dns is None else "the name server has not responded yet"
        self._given = tuple(dict.fromkeys(addresses))
        self._rng = rng
        self._prefer_leader = prefer_leader
        near = [address for address in self._given if address.startswith("ipc:")]
        #: The client's own address; None: it prefers the leader, or has only a DNS name.
        self._own = None if prefer_leader or not self._given else rng.choice(near or self._given)
        #: Addresses of the members, by name, as the group last told them, and who leads.
        self._members: dict[str, str] = {}
        self._leader = ""
        #: Addresses of members, from the last host that declined this client.
        self._referred: tuple[str, ...] = ()
        #: The address of the present home, or None.
        self.home: str | None = None
        #: There is a home, but it is of little use: it is kept until another one is found.
        self.restless = False
        #: Why each address did not become the home, or was lost as the home, when it was last tried.
        self.why: dict[str, str] = {}
        #: Addresses being dialled: when to send Hello next, and when to give up.
        self.dialled: dict[str, list[float]] = {}
        #: A whole round was tried since there was a home, and no member answered with Welcome.
        self.round_failed = False
        self._round: deque[str] | None = None
        self._next_at = 0.0
        self._rest = self._back = 0.0
        #: The addresses that were being dialled at the end of the last `look`.
        self._looked_at: set[str] = set()
        #: Tried after all others: it was the home until now, or sent this client away.
        self._last: str | None = None

    def learn(self, members: Iterable[tuple[str, str, bool]], leader: str) -> None:
        """What a home said of the group."""
        self._members = {name: address for name, address, _ in members if address}
        self._leader = leader

    def addresses(self) -> list[str]:
        """All known addresses, those given at the start first."""
        return list(dict.fromkeys((*self._given, *self._members.values(), *self._referred, *self._listed)))

    def look(self, now: float) -> bool:
        """Move on to further addresses if it is time. True: `dialled` has other addresses than after the last call."""
        if self.settled and not self._looked_at:
            return False
        late = [address for address, (_, until) in self.dialled.items() if now >= until]
        for address in late:
            self.failed(address, self.why.get(address, NO_ANSWER), now)
        if not self.settled and now >= self._next_at:
            self._dial_next(now)
        before, self._looked_at = self._looked_at, set(self.dialled)
        return before != self._looked_at

    def _dial_next(self, now: float) -> None:
        if self._dns is not None and (self.home is None or self.restless):
            self._follow(self._dns(True))
        if self._round is None:
            # Members come and go, so forget the addresses that are no longer known.
            self.why = {address: self.why[address] for address in self.addresses() if address in self.why}
            self._round = deque(self._ordered())
        if self._round:
            self.dialled[self._round.popleft()] = [now, now + PATIENCE]
            self._next_at = now + STAGGER
        elif self._dns is not None and not self.dialled:
            self._wait(now)

    def _follow(self, answer: Answer) -> None:
        """Record a DNS answer. New addresses join the current round at its front, ahead of those that may be gone."""
        if answer.error:
            self._dns_error = answer.error
        elif answer.addresses:
            known = {*self.addresses(), self.home}
            self._listed, self._dns_error = answer.addresses, ""
            if self._round is not None:
                new = [address for address in self._listed if address not in known]
                self._rng.shuffle(new)
                self._round.extendleft(new)

    def failed(self, address: str, why: str, now: float) -> None:
        """The member at `address` cannot be the home now."""
        self.why[address] = why
        if self.dialled.pop(address, None) is None:
            return
        if self._round:
            self._next_at = now
        elif not self.dialled:
            self.round_failed = self.home is None
            self._wait(now)

    def declined(self, address: str, message: Declined, now: float) -> None:
        """The host at `address` serves no clients. If a search is running, the members that it names are tried next."""
        if address in self.dialled and message.addresses:
            new = [other for other in message.addresses if other not in self.addresses()]
            self._referred = tuple(message.addresses)
            if self._round is not None and (self.home is None or self.restless):
                self._rng.shuffle(new)
                self._round.extendleft(new)
        self.failed(address, message.reason, now)

    def may_change_group(self, address: str, number: int) -> bool:
        """Return whether the client may leave its group for the group `number` of the same name, whose member is at
        `address`. A DNS name stands for the group that it lists, once no member of the previous one answers."""
        return address in self._listed and self.home is None and self.round_failed

    def why_not_ready(self) -> str:
        """Return a reason why this process is not ready even if it is attached to a member, or ""."""
        return ""

    def _wait(self, now: float) -> None:
        """Wait before the next round: longer each time, and not in step with others."""
        if self.away and not self.restless:
            shortest, longest = self.back
            wait = self._back = min(longest, 2 * self._back or shortest)
        else:
            wait = self._rest = min(REST_MAX, 2 * self._rest or REST_MIN)
        self._round, self._next_at = None, now + wait * self._rng.uniform(0.5, 1.0)

    def found(self, address: str, now: float) -> list[str]:
        """The member at `address` is the home. Returns the other addresses that were being dialled."""
        others = [other for other in self.dialled if other != address]
        self.home, self._rest, self.round_failed = address, 0.0, False
        self.why.pop(address, None)
        self._settle(now)
        return others

    def lost(self, why: str, now: float, *, first: str | None = None) -> None:
        """The home is lost. `first`: the address to be tried first."""
        assert self.home is not None, "there is none to lose"
        address, self.home, self.restless = self.home, None, False
        self.why[address] = why
        self._last = None if first == address else address
        self._round, self._next_at = None, now
        if first is not None:
            self._round = deque([first, *(other for other in self._ordered() if other != first)])

    @property
    def away(self) -> bool:
        """There is a home, and it is not this client's own."""
        return self.home is not None and self._own not in (None, self.home)

    @property
    def settled(self) -> bool:
        """There is no need to look for another home."""
        return self.home is not None and not self.restless and self._own in (None, self.home)

    def look_further(self, now: float) -> None:
        """The home is of little use: see whether another one is there."""
        if not self.restless:
            self.restless, self._round, self._next_at = True, None, now

    def stay(self, now: float) -> None:
        """The home is of use again."""
        if self.restless:
            self._settle(now)

    def _settle(self, now: float) -> None:
        self.restless, self._round = False, None
        self.dialled.clear()
        if self.away:
            self._wait(now)

    def address_of(self, name: str) -> str | None:
        """The address of the member `name`, if it is known."""
        return self._members.get(name)

    def deadline(self) -> float:
        """When `look` has something to do, or Hello is to be sent."""
        if self.settled:
            return float("inf")
        due = min((min(times) for times in self.dialled.values()), default=float("inf"))
        return due if self._round is not None and not self._round else min(due, self._next_at)

    def report(self) -> str:
        """For error messages: each address, and why it is not the home."""
        parts = [f"{address}: {self.why.get(address, 'not tried yet')}" for address in self.addresses()]
        if self._dns is not None and len(parts) > _REPORTED_MAX:
            parts[_REPORTED_MAX:] = [f"and {len(parts) - _REPORTED_MAX} more"]
        return "; ".join(filter(None, (self._dns_error, *parts)))

    def _ordered(self) -> list[str]:
        if self._own is not None and self.away and not self.restless:
            return [self._own]
        addresses = [address for address in self.addresses() if address != self.home]
        self._rng.shuffle(addresses)
        leader = self._members.get(self._leader) if self._prefer_leader else None

        # An address that only DNS lists may be a spare, which serves no clients.
        known = {*self._given, *self._members.values(), *self._referred}

        def rank(address: str) -> tuple[bool, ...]:
            remote = not address.startswith("ipc:")
            return address == self._last, address != leader, remote, address != self._own, address not in known

        return sorted(addresses, key=rank)
