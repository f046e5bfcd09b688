"""Ends the wait after a recovery on one host, if its time has passed while no member was running.

The lock gate counts cluster time, which stops with the member. Scripts that each run a member for a moment would be
refused their locks hundreds of times, so the first of them records the end of the wait on the machine's clock.
"""

from __future__ import annotations

from coord._client.loop import Loop
from coord._consensus.machine import commands
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.raft.batch import encode_entry
from coord._consensus.storage.directory import DataDirectory, boot_id
from coord._consensus.wire.version import active
from coord._member.replica import Replica, member_of
from coord._platform.clock import clock
from coord._platform.interrupts import ignoring

_FILE = "gate"
_FILE_BYTES = 256


def open_gate_if_due(loop: Loop, directory: DataDirectory, deadline: float) -> None:
    """Open a closed gate whose recorded wait has passed, or else record the wait. Blocks until `deadline` at most.

    Call this once a group's only member has started.
    """
    replica = member_of(loop)
    locks = replica.machine.locks
    if not locks.gate.opens_at or not active("unsynced locks", replica.machine.protocol) or not (boot := boot_id()):
        return
    # Every recovery raises the tokens, so the record of an earlier wait cannot match.
    wait_id = b"%s %d" % (boot, locks.token_base)
    ends_at = _read(directory, wait_id)
    if ends_at is None:
        seconds = locks.gate.remaining(replica.machine.time) / NANOSECONDS
        with ignoring(OSError):  # the wait then only takes longer
            directory.write(_FILE, b"%s %f" % (wait_id, clock() + seconds))
    elif clock() >= ends_at:
        loop.post(lambda: _open(replica))
        loop.when(lambda: locks.granting or None, deadline)


def _read(directory: DataDirectory, wait_id: bytes) -> float | None:
    with ignoring(OSError, ValueError):
        found, _, ends_at = directory.files.read(f"{directory.path}/{_FILE}", 0, _FILE_BYTES).rpartition(b" ")
        if found == wait_id:
            return float(ends_at)
    return None


def _open(replica: Replica) -> None:
    replica.core.propose(replica.now, [encode_entry(commands.open_gate())])
