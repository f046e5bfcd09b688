"""A model of the data that storage has acknowledged, and the check of a recovery's result against that model."""

from collections.abc import Callable
from dataclasses import dataclass, field

from coord._consensus.raft.batch import Batch
from coord._consensus.raft.messages import HardState, Persist
from coord._consensus.storage.base import Recovered
from coord._consensus.storage.directory import DataDirectory, StoredIdentity, open_directory
from coord._consensus.storage.disk import DiskStorage
from coord._consensus.storage.files import Files
from coord._consensus.storage.snapshots import snapshot_name
from coord.errors import CoordError
from support.storage_builders import PATH, content_of, meta_of


class Lost(AssertionError):
    """A recovery lost acknowledged data, returned data that was never written, or refused to start."""


@dataclass(frozen=True)
class ModelState:
    """The expected, immutable contents of storage after a Persist."""

    hard_state: HardState = field(default_factory=HardState)
    base: tuple[int, int] = (0, 0)
    batches: tuple[Batch, ...] = ()
    #: The highest commit index written so far.
    commit: int = 0

    @property
    def last(self) -> tuple[int, int]:
        return (self.batches[-1].last, self.batches[-1].term) if self.batches else self.base

    def after(self, persist: Persist) -> ModelState:
        base, batches = self.base, list(self.batches)
        if persist.reset is not None:
            base, batches = (persist.reset.index, persist.reset.term), []
        if persist.truncate_from is not None:
            batches = [kept for kept in batches if kept.first < persist.truncate_from]
        hard_state = persist.hard_state or self.hard_state
        return ModelState(hard_state, base, (*batches, *persist.batches), max(self.commit, persist.commit))

    def begun_after(self, snapshot: tuple[int, int]) -> ModelState:
        """Return this state if its log has the snapshot's last entry, or else one whose empty log starts there."""
        if self.term_at(snapshot[0]) == snapshot[1]:
            return self
        return ModelState(self.hard_state, snapshot, (), self.commit)

    def term_at(self, index: int) -> int | None:
        if index == self.base[0]:
            return self.base[1]
        return next((kept.term for kept in self.batches if kept.first <= index <= kept.last), None)

    def log_after(self, snapshot: tuple[int, int]) -> list[Batch] | None:
        """Return the batches that a recovery with this snapshot must return, or None if it cannot yield this state."""
        if self.base[0] > snapshot[0]:
            return None
        if self.term_at(snapshot[0]) != snapshot[1]:
            return []
        return [kept for kept in self.batches if kept.last > snapshot[0]]


@dataclass(frozen=True)
class Found:
    """The result of a recovery. `refusal` has the reason if it refused to start."""

    refusal: str = ""
    hard_state: HardState = field(default_factory=HardState)
    snapshot: tuple[int, int] = (0, 0)
    batches: tuple[Batch, ...] = ()
    commit: int = 0
    identity: StoredIdentity | None = None

    @property
    def last(self) -> int:
        return self.batches[-1].last if self.batches else self.snapshot[0]

    @property
    def term(self) -> int:
        return max(self.hard_state.term, self.snapshot[1])


def found(recovered: Recovered, identity: StoredIdentity) -> Found:
    meta = recovered.snapshot
    snapshot = (meta.index, meta.term) if meta else (0, 0)
    return Found(recovered.damage, recovered.hard_state, snapshot, tuple(recovered.batches), recovered.commit, identity)


def open_with(
    files: Files, mint: Callable[[], int], segment_bytes: int, path: str = PATH
) -> tuple[DataDirectory, DiskStorage]:
    directory = open_directory(path, group="g", name="a", fingerprint=77, mint=mint, files=files)
    return directory, DiskStorage(directory, mint=mint, fsync="inline", segment_bytes=segment_bytes)


def look(
    files: Files, mint: Callable[[], int], segment_bytes: int, path: str = PATH
) -> tuple[Found, DiskStorage | None]:
    """Recover from a disk, and return the result and the open storage. Any error except CoordError is a bug."""
    try:
        directory, storage = open_with(files, mint, segment_bytes, path)
        recovered = storage.recover()
    except CoordError as error:
        return Found(f"{type(error).__name__}: {error}"), None
    if recovered.snapshot is not None:
        meta = recovered.snapshot
        whole = storage.read_snapshot(meta.index, 0, meta.size + 1)
        if meta != meta_of(meta.index, meta.term, meta.size) or whole != content_of(meta.index, meta.size):
            raise Lost(f"snapshot {meta.index} is not what was written")
    unfinished = [name for name in files.names(path) if name.endswith(".tmp")]
    if not recovered.damage and unfinished:
        raise Lost(f"a start left unfinished files behind: {unfinished}")
    return found(recovered, directory.identity), storage


class Promises:
    """The writes that were requested, and which of them were acknowledged."""

    def __init__(self) -> None:
        #: The state after each Persist, oldest first. A recovery may find any from index `acknowledged` on.
        self.states = [ModelState()]
        self.acknowledged = 0
        #: (index, term) of every snapshot ever started, and of the newest two that were saved, oldest first.
        self.begun: set[tuple[int, int]] = {(0, 0)}
        self.kept: list[tuple[int, int]] = []
        #: The identities written. A recovery may find any from index `known` on. None is an unformatted directory.
        self.identities: list[StoredIdentity | None] = [None]
        self.known = 0

    @property
    def snapshot(self) -> tuple[int, int]:
        return self.kept[-1] if self.kept else (0, 0)

    @property
    def doubly_kept(self) -> bool:
        """Whether two snapshots and the log between them exist, so that the newest may be corrupted without loss.

        This is false after installing a snapshot from beyond the end of the log.
        """
        if len(self.kept) < 2:
            return False
        possible = self.states[self.acknowledged :]
        return all(state.term_at(index) == term for state in possible for index, term in self.kept)

    def check(self, found: Found, *, newest_lost: bool = False) -> ModelState:
        """Return the state that matches `found`, or raise Lost if no permitted state does.

        With `newest_lost`, the newest snapshot was corrupted, so the previous one is acceptable.
        """
        if found.refusal:
            raise Lost(f"the storage does not open: {found.refusal}")
        identities = self.identities[self.known :]
        if None not in identities and found.identity not in identities:
            raise Lost(f"the directory's identity is {found.identity}, not one of {identities}")
        promised = self.snapshot if not newest_lost else self.kept[0]
        if found.snapshot not in self.begun or found.snapshot < promised:
            raise Lost(
                f"the newest snapshot is {found.snapshot}; {promised} was acknowledged, and {self.begun} were started"
            )
        for state in reversed(self.states[self.acknowledged :]):
            if state.hard_state != found.hard_state:
                continue
            if state.log_after(found.snapshot) == list(found.batches):
                if not found.snapshot[0] <= found.commit <= max(state.commit, found.snapshot[0]):
                    raise Lost(
                        f"commit index {found.commit} is out of range; {state.commit} was written, "
                        f"and the snapshot is {found.snapshot}"
                    )
                if found.commit > found.last:
                    raise Lost(f"commit index {found.commit}, but the log ends at {found.last}")
                return state
        raise Lost(
            f"{found.hard_state}, snapshot {found.snapshot}, batches {found.batches} are none of the "
            f"{len(self.states) - self.acknowledged} allowed states: {self.states[self.acknowledged :]}"
        )

    def adopt(self, found: Found, kept: list[tuple[int, int]]) -> ModelState:
        """Check the result of a recovery, and treat it as acknowledged from now on."""
        state = self.check(found).begun_after(found.snapshot)
        self.states.append(state)
        self.acknowledged = len(self.states) - 1
        self.kept = kept
        self.identities.append(found.identity)
        self.known = len(self.identities) - 1
        return state


def newest_snapshot(files: Files) -> str | None:
    """Path of the newest snapshot's file."""
    names = [name for name in files.names(PATH) if name.startswith("snapshot-") and "." not in name]
    return f"{PATH}/{names[-1]}" if names else None


def kept_on(files: Files, promises: Promises) -> list[tuple[int, int]]:
    """Return the newest two snapshots that exist under their final names, oldest first."""
    names = files.names(PATH)
    return sorted(one for one in promises.begun if one[0] and snapshot_name(one[0]) in names)[-2:]
