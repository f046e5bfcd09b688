"""A random workload of every storage operation, including crashes, on a `MemoryDisk`.

Each step updates `Promises`, the model of acknowledged data.
"""

import hashlib
import itertools
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import replace

from coord._consensus.raft.batch import Batch
from coord._consensus.raft.messages import HardState, Persist
from coord._consensus.storage.directory import DataDirectory
from coord._consensus.storage.disk import DiskStorage
from simulated.storage.crash_disk import CrashDisk
from simulated.storage.crash_model import ModelState, Promises, found, kept_on, open_with
from support.disk_faults import crash_subsets
from support.storage_builders import batch, content_of, meta_of

SIZES = (0, 20, 20, 20, 90, 200, 700)
#: The workload takes a snapshot once this many bytes of log follow the last one. Longer logs test nothing new.
LOG_BYTES = 2500


class PowerCut(BaseException):
    """The machine, or only the process, stops in the middle of a file operation."""


def mint_from(name: str) -> Callable[[], int]:
    """Return a deterministic source of distinct non-zero numbers. Each name gives a different sequence."""
    count = itertools.count(1)
    return lambda: int.from_bytes(hashlib.sha256(b"%s %d" % (name.encode(), next(count))).digest()[:8], "little") | 1


class Workload:
    """Drives a storage, and tracks what it has acknowledged. The seed determines every step."""

    #: Whether the older snapshot and the log can replace a corrupt newest snapshot.
    has_fallback = True

    def __init__(self, seed: int, segment_bytes: int) -> None:
        self.rng = random.Random(seed)
        self.segment_bytes = segment_bytes
        self.disk = CrashDisk()
        self.promises = Promises()
        #: How often each kind of step was taken.
        self.taken: Counter[str] = Counter()
        #: Called before each file operation, with its kind.
        self.watch: Callable[[str], None] = lambda kind: None
        self._storage: DiskStorage | None = None
        self._directory: DataDirectory | None = None
        #: The index of the model's state when the storage was opened. Its Persists are numbered from there.
        self._before = 0
        self._lives = 0
        #: The number of modifying file operations until the next crash. Negative if no crash is planned.
        self._fuse = -1

    # -- What the runner asks -----------------------------------------------------------------------------------------

    def note_acknowledged(self) -> None:
        """Record what the storage reports as durable. It may do so in the middle of a step."""
        if self._storage is not None:
            self.promises.acknowledged = max(self.promises.acknowledged, self._before + self._storage.durable())

    def run(self, steps: int, after_each: Callable[[], None]) -> None:
        self._open()
        after_each()
        weighted = [
            *[(self.append, 30), (self.vote, 6), (self.truncate, 7), (self.snapshot, 8), (self.half_snapshot, 2)],
            *[(self.install, 3), (self.pull_and_stop, 2), (self.idle, 6), (self.prepare, 6), (self.group_number, 3)],
            *[(self.reopen_cleanly, 4), (self.reopen_killed, 5), (self.stop_in_the_middle, 9)],
        ]
        kinds = [step for step, _ in weighted]
        weights = [weight for _, weight in weighted]
        # Run each kind of step once early on, so that no seed omits any.
        first = [step for step, _ in weighted if step != self.stop_in_the_middle]
        for number in range(steps):
            step = first[number // 2] if number % 2 and number // 2 < len(first) else None
            step = step or self.rng.choices(kinds, weights)[0]
            step()
            self.taken[step.__name__] += 1
            after_each()

    # -- Steps: the log -----------------------------------------------------------------------------------------------

    def append(self) -> None:
        """Write one group of Persists. Some have several batches, a commit index, or a vote."""
        made = []
        (last, term), hard = self._state.last, self._state.hard_state
        for _ in range(self.rng.choice([1, 1, 1, 2, 3, 4])):
            batches: list[Batch] = []
            term = max(term, hard.term)
            for _ in range(self.rng.choice([1, 1, 2])):
                batches.append(self._batch(last + 1, term))
                last = batches[-1].last
            raised = self.rng.random() < 0.15
            hard = HardState(hard.term + 1, self._name()) if raised else hard
            made.append((hard if raised else None, batches))
        seq = self._seq
        self._put(
            *(Persist(seq + at, new, batches=batches, commit=self._commit()) for at, (new, batches) in enumerate(made))
        )
        if self._log_bytes() > LOG_BYTES:
            self.snapshot()

    def vote(self) -> None:
        hard = self._state.hard_state
        # A vote in a term already known, or a new term, with a vote or without.
        if not hard.vote and self.rng.random() < 0.5:
            after = HardState(hard.term, self._name())
        else:
            after = HardState(hard.term + 1, self.rng.choice(["", self._name()]))
        self._put(Persist(self._seq, after))

    def truncate(self) -> None:
        """Replace the log's tail in one Persist, as a new leader would."""
        droppable = [one for one in self._state.batches if one.first > self._floor]
        if not droppable:
            self.append()
            return
        index = self.rng.choice(droppable[-4:]).first
        term = self._term() + 1
        new = [self._batch(index, term)] if self.rng.random() < 0.8 else []
        new += [self._batch(new[-1].last + 1, term)] if new and self.rng.random() < 0.4 else []
        self._put(Persist(self._seq, HardState(term), None, index, new))

    def idle(self) -> None:
        """Write a mark of the durable position without syncing it, as the idle sync thread does."""
        self._live._log.mark()
        if self.rng.random() < 0.5:
            # The next write may not fit into the rest of the segment.
            size = self.segment_bytes // 2
            self._put(Persist(self._seq, batches=[batch(self._state.last[0] + 1, self._term(), size=size)]))

    def prepare(self) -> None:
        """Preallocate the next segment, as the sync thread does after a write."""
        self._live._log.prepare()

    # -- Steps: snapshots ---------------------------------------------------------------------------------------------

    def snapshot(self) -> None:
        """Take a local snapshot of committed entries, sometimes with other writes in between."""
        newest = self.promises.snapshot[0]
        possible = [one for one in self._state.batches if one.last > newest]
        if not possible:
            self._put(Persist(self._seq, batches=[self._batch(self._state.last[0] + 1, self._term())]))
            possible = [self._state.batches[-1]]
        chosen = self.rng.choice(possible[-5:])
        self._put(Persist(self._seq, commit=chosen.last, hard_state=HardState(self._term() + 1)))
        between = self.rng.random() < 0.3
        self._save(chosen.last, chosen.term, between=between)
        self._live.compact(chosen.last)

    def half_snapshot(self) -> None:
        """Start a snapshot, and never finish it."""
        index, term = self._state.last[0] + 7, self._term()
        self.promises.begun.add((index, term))
        self._live.snapshot_writer(index, term).write_at(0, bytes(self.rng.choice([1, 300, 1000])))

    def install(self) -> None:
        """Replace the log with a snapshot from a leader that is far ahead or has a different history."""
        self._pull()
        index, term = self.promises.snapshot
        meta = meta_of(index, term, self._size_of(index))
        new = HardState(term) if term > self._state.hard_state.term else None
        more = [self._batch(index + 1, term)] if self.rng.random() < 0.5 else []
        self._put(Persist(self._seq, new, meta, batches=more, commit=index))
        self._live.compact(index)

    def pull_and_stop(self) -> None:
        """Save a pulled snapshot, and crash before the log records it."""
        self._pull()
        self.reopen_killed()

    # -- Steps: the identity, and ends --------------------------------------------------------------------------------

    def group_number(self) -> None:
        assert self._directory is not None
        number = self.rng.getrandbits(64) | 1
        self._ask_identity(number)
        self._directory.set_group_number(number)
        self.promises.known = len(self.promises.identities) - 1

    def reopen_cleanly(self) -> None:
        self._live.close()
        self._storage = None
        self._open()

    def reopen_killed(self) -> None:
        """The process or the machine stops between two steps."""
        self._stop(machine=self.rng.random() < 0.5)
        self._open()

    def stop_in_the_middle(self) -> None:
        """Crash the process or the machine during another step, and perhaps again during the recovery."""
        inner = self.rng.choice(
            [
                *[self.append, self.append, self.truncate, self.snapshot, self.install],
                *[self.group_number, self.reopen_cleanly],
            ]
        )
        self._fuse = self.rng.choice([0, 1, 2, 3, 4, 6, 9, 14])
        try:
            inner()
        except PowerCut:
            pass
        else:
            self._fuse = -1
            return
        for patience in (self.rng.choice([-1, -1, 1, 3, 6]), -1):
            self._stop(machine=self.rng.random() < 0.7)
            self._fuse = patience
            try:
                self._open()
            except PowerCut:
                continue
            break
        self._fuse = -1

    # ------------------------------------------------------------------------------------------------------------------

    @property
    def _state(self) -> ModelState:
        return self.promises.states[-1]

    @property
    def _live(self) -> DiskStorage:
        assert self._storage is not None
        return self._storage

    @property
    def _seq(self) -> int:
        return len(self.promises.states) - self._before

    @property
    def _floor(self) -> int:
        """The highest index that may no longer be truncated."""
        return max(self._state.commit, self.promises.snapshot[0], self._state.base[0])

    def _term(self) -> int:
        return max(self._state.hard_state.term, self._state.last[1])

    def _name(self) -> str:
        return self.rng.choice(["a", "b", "a-member-with-a-long-name"])

    def _batch(self, first: int, term: int) -> Batch:
        return batch(first, term, count=self.rng.choice([1, 1, 2]), size=self.rng.choice(SIZES))

    def _commit(self) -> int:
        return self._state.last[0] if self.rng.random() < 0.3 else 0

    def _log_bytes(self) -> int:
        newest = self.promises.snapshot[0]
        return sum(len(one.data) for one in self._state.batches if one.last > newest)

    def _size_of(self, index: int) -> int:
        return (0, 30, 300, 900)[index % 4]

    def _put(self, *persists: Persist) -> None:
        for persist in persists:
            self.promises.states.append(self._state.after(persist))
            self._live.write(persist)
        self._live.sync()
        assert self._live.failure is None, self._live.failure
        self.note_acknowledged()

    def _save(self, index: int, term: int, *, between: bool = False) -> None:
        size = self._size_of(index)
        content, half = content_of(index, size), size // 2
        self.promises.begun.add((index, term))
        sink = self._live.snapshot_writer(index, term)
        sink.write_at(half, content[half:])
        if between:
            self._put(Persist(self._seq, batches=[self._batch(self._state.last[0] + 1, self._term())]))
        sink.write_at(0, content[:half])
        assert sink.finish() == (size, hashlib.sha256(content).digest())
        self._live.save_snapshot(meta_of(index, term, size))
        self.promises.kept = [*self.promises.kept, (index, term)][-2:]

    def _pull(self) -> None:
        last, floor = self._state.last[0], self._floor
        if last > floor and self.rng.random() < 0.4:
            # The log reaches the snapshot's index, but with a different term.
            self._save(self.rng.randint(floor + 1, last), self._term() + 1)
        else:
            self._save(last + self.rng.choice([1, 2, 20]), self._term() + self.rng.choice([0, 1]))

    def _ask_identity(self, number: int) -> None:
        assert self._directory is not None
        self.promises.identities.append(replace(self._directory.identity, group_number=number))

    def _open(self) -> None:
        """Recover, and treat the result as acknowledged."""
        self._lives += 1
        self.disk.before = self._before_operation
        directory, storage = open_with(self.disk, mint_from(f"life {self._lives}"), self.segment_bytes)
        if not directory.identity.has_log:
            # The directory is new, or has no log yet. `recover` will set `has_log`.
            self.promises.identities.append(directory.identity)
            self.promises.known = len(self.promises.identities) - 1
            self.promises.identities.append(replace(directory.identity, has_log=True))
        recovered = storage.recover()
        self._directory, self._storage = directory, storage
        self.promises.adopt(found(recovered, directory.identity), kept_on(self.disk, self.promises))
        self._before = len(self.promises.states) - 1

    def _stop(self, *, machine: bool) -> None:
        """Lose all memory. With `machine`, also lose a random part of the unsynced data."""
        self._storage = self._directory = None
        self.disk.before = None
        if machine:
            self.disk = self.rng.choice(list(crash_subsets(self.disk)))
        else:
            self.disk.restart()

    def _before_operation(self, kind: str) -> None:
        self.watch(kind)
        if kind in CHANGING:
            if self._fuse == 0:
                raise PowerCut
            self._fuse -= self._fuse > 0


class FullDiskWorkload(Workload):
    """A member with a small state, whose disk another program fills. Every write and every restart must succeed."""

    has_fallback = False

    def run(self, steps: int, after_each: Callable[[], None]) -> None:
        self._open()
        self.disk.capacity = self.disk.used()
        # Fill the first segment almost completely, so that its copy needs the whole reserve.
        self._put(Persist(self._seq, HardState(1), batches=[batch(1, 1, size=self.segment_bytes - 350)]))
        after_each()
        rare = [self.reopen_killed, self.truncate, self.reopen_cleanly, self.stop_in_the_middle, self.install]
        for number in range(steps):
            step = self.append if number % 3 else rare[number // 3 % len(rare)]
            step()
            self.taken[step.__name__] += 1
            self.make_room()
            after_each()

    def make_room(self) -> None:
        """Take the snapshot that the storage asks for, as a member does."""
        (last, term), wanted = self._state.last, self._live.snapshot_wanted
        if 0 < wanted <= last:
            if last > self.promises.snapshot[0]:
                self._save(last, term)
            self._live.compact(self.promises.snapshot[0])
            assert self._live.snapshot_wanted != wanted, "no segment was deleted"
            self.taken["make_room"] += 1

    def _batch(self, first: int, term: int) -> Batch:
        return batch(first, term, size=self.rng.choice([20, 200]))

    def _size_of(self, index: int) -> int:
        return 30

    def _put(self, *persists: Persist) -> None:
        super()._put(*persists)
        assert not self._live.full, "the log has stopped"


#: The file operations whose effects a crash can undo.
CHANGING = ("make_directory", "create", "write", "sync", "rename", "unlink", "sync_directory", "lock")
