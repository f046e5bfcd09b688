"""Connects the client of a `coord.open` process to its machine's member, and reports that connection to the `Host`."""

import random

from coord._backends.host import Host
from coord._client.remote.member_selector import BACKOFF_MAX, BACKOFF_MIN, MemberSelector

#: Seconds between a client's attempts to attach while its `Host` waits for the member's first response.
_SILENT_REDIAL_SECONDS = 15.0


class HostSelector(MemberSelector):
    """Selects the member for a `coord.open` client.

    The client prefers the local member. It uses a remote member only while the local member is unavailable.
    """

    failback_delays = BACKOFF_MIN, BACKOFF_MAX

    def __init__(self, attach: str, rng: random.Random, host: Host) -> None:
        super().__init__((attach,), rng)
        self._host = host

    def found(self, address: str, now: float) -> list[str]:
        others = super().found(address, now)
        self._host.attached(not self.on_fallback)
        return others

    def lost(self, why: str, now: float, *, first: str | None = None) -> None:
        super().lost(why, now, first=first)
        self._host.attached(False)

    def failed(self, address: str, why: str, now: float) -> None:
        super().failed(address, why, now)
        if self._host.expects_member:
            self.round_failed = False  # a process of this host will soon run the member

    def _wait(self, now: float) -> None:
        super()._wait(now)
        if self._host.is_holder_silent and self._ordered() == [self._preferred]:
            self._next_at = now + _SILENT_REDIAL_SECONDS  # `retry_now` ends this wait

    def report(self) -> str:
        return "; ".join(filter(None, (super().report(), self._host.report())))

    def why_paused(self) -> str:
        return "" if self.on_fallback else self._host.why_paused()
