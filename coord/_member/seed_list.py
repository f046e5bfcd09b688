"""The current seed addresses, from a static list or from the latest DNS answer."""

import math
import zlib
from collections.abc import Callable, Iterable

from coord._concurrency.dns import DnsAnswer

#: Seconds between reads of the DNS answer when idle. The resolver applies its own rate limit to queries.
_IDLE_SECONDS = 5.0
#: Seconds after which an answer is outdated. With default resolver settings, a lost packet delays a lookup by 5 s.
_OUTDATED_SECONDS = 15.0


def address_number(address: str) -> int:
    """Return a 32-bit ID for probes to `address`. Unlike a list index, the ID stays the same when the list changes."""
    return zlib.crc32(address.encode())


class SeedList:
    """A static list of addresses."""

    #: Whether the addresses come from DNS.
    dynamic = False
    #: Whether the first lookup is still running.
    pending = False

    def __init__(self, addresses: Iterable[str]) -> None:
        #: Replaced when the list changes, and only then.
        self.addresses = tuple(addresses)

    def number_of(self, address: str) -> int:
        """Return the number that identifies a listed address in probes and their responses."""
        return self.addresses.index(address)

    def refresh(self, now: float, *, urgent: bool) -> None:
        """Update `addresses`. If `urgent` is True, DNS lookups are made more often."""

    def deadline(self) -> float:
        """Return the time by which `refresh` should next be called."""
        return math.inf

    def problem(self, now: float) -> str:
        """Return the reason why `addresses` may be out of date, or "" if they are current."""
        return ""


class DnsSeedList(SeedList):
    """The addresses from the last successful DNS lookup."""

    dynamic = True

    def __init__(self, dns: Callable[[bool], DnsAnswer], retry: float) -> None:
        """`retry` is the polling interval in seconds while the first DNS lookup is still running."""
        super().__init__(())
        self._dns, self._retry = dns, retry
        self._answer, self.pending = DnsAnswer(), True
        self._changed_at, self._refresh_at = math.inf, -math.inf

    def number_of(self, address: str) -> int:
        return address_number(address)

    def refresh(self, now: float, *, urgent: bool) -> None:
        if not urgent and now < self._refresh_at:
            return
        self._answer = answer = self._dns(urgent or self.pending)
        self.pending = answer == DnsAnswer()
        self._refresh_at = now + (self._retry if self.pending else _IDLE_SECONDS)
        addresses = tuple(sorted(set(answer.addresses)))
        if not answer.error and addresses != self.addresses:
            self.addresses, self._changed_at = addresses, now

    def deadline(self) -> float:
        return self._refresh_at

    def problem(self, now: float) -> str:
        answer = self._answer
        if answer.error:
            return f"the DNS lookup of the seeds failed ({answer.error})"
        if self.pending:
            return "the DNS lookup of the seeds has not finished"
        if now > answer.resolved_at + _OUTDATED_SECONDS:
            return f"no DNS lookup of the seeds has finished in the last {_OUTDATED_SECONDS:g} s"
        return ""

    def unchanged_for(self) -> float:
        """Return how long DNS lookups have been returning the same addresses, in seconds."""
        return self._answer.resolved_at - self._changed_at
