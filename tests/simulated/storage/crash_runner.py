"""Cuts the power before and after every file operation of a workload, and recovers from each possible disk state.

The real storage runs on a `CrashDisk`, which enumerates the states that a power cut can leave. Recovery from each state
must succeed, return all acknowledged data and nothing that was never written, make its result durable, accept further
writes, and survive a second crash. Equivalent disks (see `crash_disk`) are recovered once, but the result is checked at
every crash point.
"""

import copy
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

from coord._consensus.raft.messages import HardState, Persist
from coord._consensus.storage.base import Recovered
from coord._consensus.storage.disk import DiskStorage
from coord.testing.memory_disk import MemoryDisk
from simulated.storage.crash_disk import CrashDisk, Seen
from simulated.storage.crash_model import Found, Lost, Promises, look, newest_snapshot
from simulated.storage.crash_model import ModelState as ModelState
from simulated.storage.crash_workload import CHANGING, Workload, mint_from
from support.disk_faults import crash_states, crash_subsets
from support.storage_builders import batch, open_storage, take_snapshot


@dataclass(frozen=True)
class Thoroughness:
    """How thorough a run is. Each `*_every` check runs on one in that many new disks or crash points."""

    #: Arguments of `crash_subsets`.
    torn_step: int = 64
    whole_up_to: int = 6
    #: Also cut the power during recovery, before each of its file operations.
    nested_every: int = 10
    #: Also corrupt the newer of two snapshots.
    rot_every: int = 1
    #: Also kill only the process, recover, and then cut the power.
    kill_every: int = 3
    #: Hand the disk to `on_sample`.
    sample_every: int = 5


@dataclass
class Counts:
    """Statistics of a run."""

    #: Moments at which the power was cut.
    points: int = 0
    #: The disks that were checked against the model, and the number of distinct ones among them.
    checked: int = 0
    disks: int = 0
    #: The checked disks after a power cut during recovery, with a corrupt snapshot, and after a kill.
    nested: int = 0
    rotten: int = 0
    killed: int = 0


class CrashRunner:
    """Checks every disk that a crash during one workload can leave.

    Raises Lost for the first that fails. With `part` and `parts`, it checks only every `parts`-th crash point, so that
    several runs can share the work.
    """

    def __init__(
        self,
        seed: int,
        segment_bytes: int,
        thoroughness: Thoroughness | None = None,
        *,
        part: int = 0,
        parts: int = 1,
        workload: type[Workload] = Workload,
    ) -> None:
        self.workload = workload(seed, segment_bytes)
        self.counts = Counts()
        #: Called with some of the disks, and what was found on each.
        self.on_sample: Callable[[CrashDisk, Found], None] = lambda disk, found: None
        self._thoroughness = thoroughness or Thoroughness()
        self._part, self._parts = part, parts
        self._moments = 0
        self._seen = Seen[Found]()
        #: Interns equal results, so that their ids can be compared.
        self._findings: dict[Found, Found] = {}
        #: The ids of the results that have passed the check at the current crash point.
        self._kept_its_promise: set[int] = set()

    def run(self, steps: int) -> Counts:
        self.workload.watch = self._before_operation
        try:
            self.workload.run(steps, self._look)
        except Lost as error:
            raise Lost(f"after {self.counts}, {dict(self.workload.taken)}: {error}") from error
        return self.counts

    def _before_operation(self, kind: str) -> None:
        if kind in CHANGING:
            self._look()

    def _look(self) -> None:
        """Cut the power here."""
        self.workload.note_acknowledged()
        self._moments += 1
        if self._moments % self._parts != self._part:
            return
        self.counts.points += 1
        self._kept_its_promise.clear()
        disk, promises = self.workload.disk, self.workload.promises
        for survivor in self._survivors(disk):
            self._examine(survivor, promises)
        if self.counts.points % self._thoroughness.kill_every == 0:
            self._kill_here(disk, promises)

    def _survivors(self, disk: CrashDisk) -> Iterator[CrashDisk]:
        how = self._thoroughness
        return crash_subsets(disk, whole_up_to=how.whole_up_to, torn_step=how.torn_step)

    def _check(self, found: Found, promises: Promises) -> None:
        self.counts.checked += 1
        if id(found) not in self._kept_its_promise:
            promises.check(found)
            self._kept_its_promise.add(id(found))

    def _examine(self, disk: CrashDisk, promises: Promises) -> None:
        before = disk.picture()
        found = self._seen.get(before)
        if found is not None:
            self._check(found, promises)
            return
        self.counts.disks += 1
        # Copy the disk. After a power cut it has no unsynced data, so its only crash state is itself.
        untouched = next(crash_subsets(disk))
        found, storage = self._start(disk)
        found = self._findings.setdefault(found, found)
        key = self._seen.add(before, disk.looked_into, found)
        self._check(found, promises)
        # Select the extra checks by the disk's contents, so that they do not depend on the order of the disks.
        number, how = int.from_bytes(key[:4], "little"), self._thoroughness
        assert storage is not None
        self._stays(disk, found)
        disk.capacity = None  # these writes are not paced by snapshots
        self._goes_on(disk, storage, found)
        if number % how.nested_every == 0:
            self._stop_inside_the_start(next(crash_subsets(untouched)), promises)
        if self.workload.has_fallback and promises.doubly_kept and number % how.rot_every == 0:
            self._rot(next(crash_subsets(untouched)), promises)
        if number % how.sample_every == 0:
            self.on_sample(untouched, found)

    def _start(self, disk: CrashDisk) -> tuple[Found, DiskStorage | None]:
        return look(disk, mint_from("after the crash"), self.workload.segment_bytes)

    def _found_on(self, disk: CrashDisk) -> Found:
        """Like `_start`, but use the cache, and return only the result."""
        before = disk.picture()
        found = self._seen.get(before)
        if found is None:
            found, _ = self._start(disk)
            found = self._findings.setdefault(found, found)
            self._seen.add(before, disk.looked_into, found)
        return found

    def _stays(self, disk: CrashDisk, reported: Found) -> None:
        """Check that `reported` is durable: recovery after another power cut must find the same."""
        for survivor in self._survivors(disk):
            again = self._found_on(survivor)
            if again != reported:
                raise Lost(f"a start reported {reported}; after a power cut, the next start found {again}")

    def _goes_on(self, disk: CrashDisk, storage: DiskStorage, found: Found) -> None:
        """Check that storage works after recovery: writes into a new segment, and a snapshot, survive a power cut."""
        term, last = found.term + 1, found.last
        hard = HardState(term, "b")
        more = [batch(last + 1 + at, term, size=self.workload.segment_bytes // 3) for at in range(3)]
        for at, one in enumerate(more):
            storage.write(Persist(1 + at, hard if at == 0 else None, batches=[one]))
            storage.sync()
        self._needs(storage, 3)
        expected = replace(found, hard_state=hard, batches=(*found.batches, *more))
        self._stays(disk, expected)
        take_snapshot(storage, last + 2, term)
        storage.compact(last + 2)
        self._needs(storage, 3)
        snapshot = (last + 2, term)
        self._stays(disk, replace(expected, snapshot=snapshot, batches=(more[2],), commit=snapshot[0]))

    def _needs(self, storage: DiskStorage, durable: int) -> None:
        if storage.failure is not None or storage.durable() != durable:
            raise Lost(f"the storage cannot write after a restart: {storage.failure}, durable {storage.durable()}")

    def _stop_inside_the_start(self, disk: CrashDisk, promises: Promises) -> None:
        """Cut the power before every file operation of a recovery."""

        def cut_here(kind: str) -> None:
            if kind in CHANGING:
                for survivor in self._survivors(disk):
                    self.counts.nested += 1
                    self._check(self._found_on(survivor), promises)

        disk.before = cut_here
        self._start(disk)
        disk.before = None

    def _rot(self, disk: CrashDisk, promises: Promises) -> None:
        """Corrupt the newest snapshot. The older snapshot and the log must still provide all data."""
        path = newest_snapshot(disk)
        assert path is not None
        disk.flip(path, disk.size(path) // 2, 0x10)
        self.counts.checked += 1
        self.counts.rotten += 1
        found, _ = self._start(disk)
        promises.check(found, newest_lost=True)

    def _kill_here(self, disk: CrashDisk, promises: Promises) -> None:
        """Kill only the process, so that recovery sees the page cache, and cut the power before each of its operations.

        The result of the completed recovery must be durable.
        """
        hook, disk.before = disk.before, None
        twin = copy.deepcopy(disk)
        disk.before = hook
        twin.restart()

        def cut_here(kind: str) -> None:
            if kind in CHANGING:
                for survivor in self._survivors(twin):
                    self.counts.killed += 1
                    self._check(self._found_on(survivor), promises)

        twin.before = cut_here
        reported, _ = self._start(twin)
        twin.before = None
        promises.check(reported)
        self._stays(twin, reported)


def killed_and_recovered(disk: MemoryDisk) -> Iterator[tuple[MemoryDisk, Recovered]]:
    """Yield each disk a power cut may leave after a kill and a recovery, and what that recovery reported."""
    hook, disk.before = disk.before, None
    twin = copy.deepcopy(disk)
    disk.before = hook
    twin.restart()
    reported = open_storage(twin).recover()
    assert reported.damage == ""
    for survivor in crash_states(twin):
        yield survivor, reported
