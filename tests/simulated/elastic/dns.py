"""Simulated DNS: one name whose records change over time, and each pod's resolver."""

import math
from collections.abc import Callable, Collection

from coord._backends.dns_seeds import IDLE_SECONDS, URGENT_SECONDS
from coord._concurrency.dns import DnsAnswer
from coord.testing.timeline import Timeline

_LOOKUP_SECONDS = 0.004


class Zone:
    """The address records of the service name, with their history."""

    def __init__(self, timeline: Timeline) -> None:
        self._timeline = timeline
        self._history: list[tuple[float, frozenset[str]]] = [(-math.inf, frozenset())]
        #: While this is not empty, every lookup fails with it.
        self.error = ""
        #: If set, the name server refreshes its answer only at multiples of this many seconds.
        self.cache = 0.0

    @property
    def addresses(self) -> frozenset[str]:
        return self._history[-1][1]

    def add(self, address: str) -> None:
        self._history.append((self._timeline.now, self.addresses | {address}))

    def remove(self, address: str) -> None:
        self._history.append((self._timeline.now, self.addresses - {address}))

    def at(self, time: float) -> frozenset[str]:
        """Return the addresses that the name server returned at `time`."""
        time -= time % self.cache if self.cache else 0.0
        return next(addresses for since, addresses in reversed(self._history) if since <= time)


class Resolver:
    """Implements `Seeds.dns` for one pod. Its answers can be stale or partial."""

    def __init__(self, zone: Zone, timeline: Timeline, clock: Callable[[], float]) -> None:
        self._zone, self._timeline, self._clock = zone, timeline, clock
        #: Answers are this many seconds old.
        self.lag = 0.0
        #: If set, answers omit all other addresses.
        self.visible: Collection[str] | None = None
        #: When each lookup started.
        self.lookups: list[float] = []
        self._answer = DnsAnswer()

    def __call__(self, urgent: bool) -> DnsAnswer:
        now = self._timeline.now
        if not self.lookups or now >= self.lookups[-1] + (URGENT_SECONDS if urgent else IDLE_SECONDS):
            self.lookups.append(now)
            self._timeline.after(_LOOKUP_SECONDS, self._finish, self._clock())
        return self._answer

    def reset(self) -> None:
        """Forget the latest answer, as a new process does."""
        self._answer, self.lookups = DnsAnswer(), []

    def _finish(self, started_at: float) -> None:
        listed = self._zone.at(self._timeline.now - self.lag)
        if self.visible is not None:
            listed = listed.intersection(self.visible)
        if self._zone.error or not listed:
            self._answer = DnsAnswer((), self._zone.error or "Name or service not known", started_at)
        else:
            self._answer = DnsAnswer(tuple(sorted(listed)), "", started_at)
