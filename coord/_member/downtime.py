"""Advances the cluster time of a group's only member by the time for which it was stopped, so that TTLs keep running.

Within a term, cluster time and the machine's clock differ by a constant, which the leader records in a file. The next
process continues with the same difference. To the log, the downtime then looks like a pause of that leader, so no wait
ends sooner than it would have in a running member. Sessions do not use cluster time.

That holds only if this leader wrote the end of the log. Any other writer has used an earlier cluster time, so a wait
that it started would be cut short. The record is then ignored, and cluster time resumes where the log ends.

The file is not synced, because a lost or outdated record is ignored too.
"""

import os
import time
from collections.abc import Callable
from typing import NamedTuple

from coord._consensus.machine.cluster_clock import NANOSECONDS, TIME_MAX
from coord._consensus.machine.config_store import ConfigStore
from coord._consensus.machine.state_machine import Machine
from coord._consensus.raft.batch import MEMBERSHIP, NOOP
from coord._consensus.raft.core import Core
from coord._consensus.raft.initial_state import InitialState
from coord._consensus.raft.membership import membership_in
from coord._consensus.storage.directory import DataDirectory, StoredIdentity, boot_id
from coord._consensus.storage.offline import StoppedDirectory
from coord._host.ownership import keep_owner
from coord._platform.clock import clock
from coord._platform.files import NO_FOLLOW, open_stream, read_bytes
from coord._platform.interrupts import ignoring

_FILE = "clock"
_FILE_BYTES = 192
#: Seconds by which the wall clock may diverge from `clock` before that counts as a step or a reboot.
_STEP_SECONDS = 1.0


class _Record(NamedTuple):
    """A leader's cluster time, in nanoseconds, and the machine's clocks at the same moment, in seconds."""

    boot: str
    incarnation: int
    term: int
    cluster_time: int
    monotonic: float
    wall: float


class ClockRecorder:
    """Keeps the record current. Use it on the thread of the member's loop."""

    def __init__(self, directory: DataDirectory, core: Core) -> None:
        self._directory, self._core = directory, core
        self._term, self._offset = 0, 0.0

    def update(self) -> None:
        """Write the record if this member leads alone, and the term is new or the wall clock has stepped."""
        core, offset = self._core, time.time() - clock()
        is_current = core.term == self._term and abs(offset - self._offset) < _STEP_SECONDS
        if is_current or not (core.lone and core.is_established_leader) or self._directory.lost():
            return
        incarnation = self._directory.incarnation
        record = _Record(_boot(), incarnation, core.term, core.cluster_time(), core.now, core.now + offset)
        path = f"{self._directory.path}/{_FILE}"
        with ignoring(OSError), open_stream(path, os.O_WRONLY | os.O_CREAT | NO_FOLLOW, "wb", buffering=0) as file:
            keep_owner(path, file.fileno())
            file.write(" ".join(map(str, record)).encode().ljust(_FILE_BYTES))
            self._term, self._offset = core.term, offset


def resumed_time(
    path: str, identity: StoredIdentity, log: InitialState | StoppedDirectory, replay: Callable[[], Machine]
) -> int:
    """Return the current cluster time of the stopped member in the directory `path`, or 0 if it is unknown.

    `replay` returns the state at the end of `log`. It is called only after a reboot.
    """
    record = _read(path)
    if record is None or record.incarnation != identity.incarnation or not _ends_with(record.term, identity.name, log):
        return 0
    monotonic, wall = clock() - record.monotonic, time.time() - record.wall
    if record.boot == _boot() and (boot_id() or abs(monotonic - wall) < _STEP_SECONDS):
        # A container in another time namespace has the same boot ID, so both clocks must show the time as passed.
        elapsed = min(monotonic, wall)
    elif replay().locks.next_due() is None:
        elapsed = wall
    else:
        return 0  # the wall clock may be wrong, and must not end a lock-delay, a hold or the wait of the gate
    resumed = record.cluster_time + elapsed * NANOSECONDS
    return int(resumed) if 0 < resumed < TIME_MAX / 2 else 0


def hide_expired_keys(stopped: StoppedDirectory, machine: Machine) -> None:
    """Remove the keys that the member's next start would expire from `machine`, its state. The revision stays."""
    machine.skip(machine.applied_index, resumed_time(stopped.path, stopped.identity, stopped, lambda: machine))
    if expired := set(machine.store.take_due(machine.time, len(machine.store))):
        revision, rows = machine.store.view()
        machine.store.become(ConfigStore(revision, {key: row for key, row in rows.items() if key not in expired}))


def _ends_with(term: int, name: str, log: InitialState | StoppedDirectory) -> bool:
    """Return whether the end of the log was written by the leader of `term`, and `name` is the only voter."""
    snapshot, batches = log.snapshot, log.batches
    if log.hard_state.term != term:
        return False  # a leader has left no record, for example on a full disk
    if any(batch.kind == NOOP and batch.count > 1 and batch.term == term for batch in batches):
        return False  # the gap of `repair_tail`
    membership = snapshot.membership if snapshot else None
    if snapshot is not None and snapshot.membership_index >= (batches[-1].last if batches else snapshot.index):
        return False  # the snapshot of a recovery or a restore
    for batch in batches:
        if batch.kind == MEMBERSHIP:
            membership = membership_in(batch)
    return membership is not None and membership.quorums == ((name,),)


def _read(path: str) -> _Record | None:
    with ignoring(OSError, ValueError):
        boot, incarnation, term, at, monotonic, wall = read_bytes(f"{path}/{_FILE}", _FILE_BYTES).decode().split()
        return _Record(boot, int(incarnation), int(term), int(at), float(monotonic), float(wall))
    return None


def _boot() -> str:
    return boot_id().decode("ascii", "replace") or "-"
