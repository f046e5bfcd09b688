"""Determines whether a process of this host leads an election, for `/elected/NAME`.

Names cannot show where a process runs, because containers may have the same name and process id. A held file lock can.
Workers already hold one in their data directory. Clients have no such directory, so they hold a `ProcessLock`.
"""

import hashlib
from collections.abc import Callable, Sequence
from typing import NamedTuple

from coord._client.loop import Loop
from coord._client.view import HoldName
from coord._consensus.machine.lock_table import HoldRecord
from coord._consensus.names import ELECTION, ELECTION_NAME_BYTES_MAX, election_lock
from coord._consensus.storage import liveness
from coord._consensus.wire.owner_names import shown
from coord._durations import deadline_after, time_left
from coord._features.calls.caller import Caller
from coord._features.usage.arguments import check_name
from coord._host import process_locks
from coord.transports.address import Address

#: Takes a lock's name and a timeout, and returns the holders that the group confirms.
type ReadHolders = Callable[[str, float], Sequence[HoldRecord]]


class LocalHost(NamedTuple):
    """Identifies the processes for which one metrics port responds."""

    metrics: Address | None = None
    data_dir: str | None = None
    #: The name of the member that the workers share. It holds the locks of some commands.
    member: str = ""

    def runs(self, owner: str) -> bool:
        """Return whether the session owner `owner` is the member, a live worker or a live client of this host."""
        if owner == self.member:
            return True
        if self.data_dir is not None and liveness.is_locked(self.data_dir, owner.rpartition("~")[2]):
            return True
        record = process_locks.read(_lock_name(owner))
        if record is None or not record.is_held:
            return False
        # A load balancer treats two instances on one machine as different servers.
        return self.metrics is None or record.content in ("", self.metrics.text)


def mark_candidate(loop: Loop, owner: str, metrics: Address | None) -> None:
    """Make a client recognizable to `LocalHost.runs`, from its first campaign until `loop` ends.

    Other clients create no file, because a process may have hundreds of them.
    """
    lock: process_locks.ProcessLock | None = None

    def update() -> None:
        nonlocal lock
        if lock is not None:
            lock.touch()
        elif loop.local.requests.uses(ELECTION):
            lock = process_locks.ProcessLock(_lock_name(owner), "" if metrics is None else metrics.text)
            loop.at_end.append(lock.release)

    loop.periodic_tasks.append(update)


def why_not_elected(
    caller: Caller, loop: Loop, host: LocalHost, election: str, timeout: float, elsewhere: ReadHolders | None
) -> str:
    """Return "" if a process of `host` leads `election`, and otherwise the reason. Raises CoordError on timeout.

    If `elsewhere` is given, it replaces the caller's own view of the group.
    """
    deadline = deadline_after(loop.clock(), timeout)
    name = election_lock(check_name(election, "election", ELECTION_NAME_BYTES_MAX))
    holders = caller.view.lock(name, timeout).holders if elsewhere is None else elsewhere(name, timeout)
    if not holders:
        return f"election {election!r} has no leader"
    holder = holders[0]
    lease = loop.local.own.lease
    if holder.owner == caller.owner:
        # A restarted member has the same name as its previous process.
        if holder.session != lease.session or not lease.is_valid(loop.clock()):
            return "the leader's lease has expired"
    elif not host.runs(holder.owner):
        return f"{shown(holder.owner)} leads, and is not running on this machine"
    # A partitioned host's copy of the state still names the old leader, so the group must confirm the hold.
    hold = HoldName(loop.engine.identity.cluster_id, name, holder.session, holder.request, holder.token, holder.shared)
    if elsewhere is None and not caller.view.is_held(hold, True, time_left(deadline, loop.clock())):
        return f"{shown(holder.owner)} no longer leads"
    return ""


def _lock_name(owner: str) -> str:
    # An owner may contain characters that a file name cannot.
    return f"candidate-{hashlib.sha256(owner.encode()).hexdigest()[:32]}"
