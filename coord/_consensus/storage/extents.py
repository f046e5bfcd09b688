"""References to parts of the log that recovery has verified but left on disk."""

from dataclasses import dataclass

from coord._consensus.raft.batch import Batch
from coord._consensus.storage.files import Files


@dataclass(slots=True, frozen=True, eq=False, repr=False)
class Extent:
    """A range of a file. `bytes(extent)` reads it, and may raise OSError."""

    files: Files
    path: str
    offset: int
    size: int

    def __bytes__(self) -> bytes:
        return self.files.read(self.path, self.offset, self.size)


class StoredBatch(Batch):
    """A batch whose `data` is read from disk on every access.

    Do not pass such a batch to the Raft core, which must not do I/O.
    """

    __slots__ = ("extent",)

    def __init__(self, batch: Batch, extent: Extent) -> None:
        self.kind, self.term, self.time = batch.kind, batch.term, batch.time
        self.first, self.last = batch.first, batch.last
        self.extent = extent

    @property
    def data(self) -> bytes:  # type: ignore[override]
        return bytes(self.extent)
