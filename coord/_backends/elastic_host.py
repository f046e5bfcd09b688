"""Runs a host's member in an elastic group, which is a group configured with `voters=`.

The host always runs a member process, but that process may still be joining, or may be a spare. In those cases, it
declines the host's workers and refers them to the members. When the host's last process stops, the member leaves the
group.
"""

import random

from coord._backends import presence
from coord._backends.helper import Helper
from coord._backends.host import Host
from coord._backends.host_selector import HostSelector
from coord._concurrency.threads import is_awaited
from coord._consensus.storage.directory import is_locked
from coord._consensus.wire.client_messages import Declined
from coord._durations import deadline_after, time_left
from coord._platform.clock import clock
from coord._platform.sleeping import sleep
from coord.errors import CoordError

#: The member's process waits this long for the host's other processes to start their stops. A server signals its
#: workers at about the same time, and without the wait each of them would take the member over in turn.
_LINGER_SECONDS = 1.0


class ElasticHost(Host):
    """A host in an elastic group.

    The host restarts a removed member as a new member, and leaves the group when its last process stops.
    """

    _disposable = True
    _presence: presence.Presence | None = None
    #: `begin_stop` was called; `stop` was called.
    _stopping = _client_stopped = False

    def start(self, timeout: float) -> None:
        deadline = deadline_after(clock(), timeout)
        super().start(timeout)
        self._presence = presence.Presence(self._path, time_left(deadline, clock()))

    def begin_stop(self) -> None:
        self._stopping = True
        if self._presence is not None:
            self._presence.release()

    def stop(self, timeout: float) -> None:
        deadline = clock() + timeout
        self._client_stopped = True
        try:
            if self._presence is not None and not self._leaving.is_set() and not is_awaited():
                self.attached(False)  # from now on the thread takes the member over if its process ends
                self._await_departure(deadline, clock() + min(_LINGER_SECONDS, timeout / 10))
        finally:
            super().stop(max(0.0, deadline - clock()))

    def _await_departure(self, deadline: float, linger_until: float) -> None:
        """Wait until the member is running in this process or has left the group.

        The wait also ends if another process takes over the member.
        """
        while clock() < deadline:
            in_use = presence.is_in_use(self._path)
            if self.member is not None:
                if not in_use or clock() >= linger_until:
                    return
            elif in_use or self.problem is not None or presence.has_left(self._path):
                return
            sleep(presence.POLL_SECONDS)

    @property
    def expects_member(self) -> bool:
        # Also called on the client's thread, but it reads the disk only while this process stops.
        return super().expects_member and not self._is_finished()

    def _is_finished(self) -> bool:
        """Return whether this process is stopping and no longer needs to start the member."""
        if self._client_stopped:
            return presence.has_left(self._path)
        return self._stopping and not presence.has_member(self._path)

    def _attempt(self, timeout: float, made: Helper | None = None) -> bool:
        # The lock first: a member that leaves updates the directory before it releases the lock.
        if self._stopping and (is_locked(self._path) or self._is_finished()):
            return False
        return super()._attempt(timeout, made)

    def _ended(self, error: CoordError) -> None:
        # A removal is not a failure, so the member restarts immediately.
        if not presence.was_removed(self._path):
            super()._ended(error)


class ElasticSelector(HostSelector):
    """Selects the member for a `coord.open` client in an elastic group.

    If the host's member process declines the client, the client tries the members that the process suggests. The
    client also switches groups when that process does.
    """

    def __init__(self, attach: str, rng: random.Random, host: Host) -> None:
        super().__init__(attach, rng, host)
        self.awaits_group = True
        #: The last answer of the host's member process, unless it has accepted this client since.
        self.refusal: Declined | None = None

    def declined(self, address: str, message: Declined, now: float) -> None:
        super().declined(address, message, now)
        if address == self._preferred:
            self.refusal = message
            self._host.attached(True)  # the member process is alive, so this process need not poll its lock

    def failed(self, address: str, why: str, now: float) -> None:
        super().failed(address, why, now)
        if address == self._preferred:
            self._host.attached(False)

    def found(self, address: str, now: float) -> list[str]:
        self.awaits_group = False
        if address == self._preferred:
            self.refusal = None
        return super().found(address, now)

    def may_change_group(self, address: str, number: int) -> bool:
        return address == self._preferred or (self.refusal is not None and self.refusal.group_number == number)

    def why_not_ready(self) -> str:
        # A roll-out must wait for a joining member, even if its workers can already use the other members.
        return self.refusal.reason if self.refusal is not None and not self.refusal.spare else ""
