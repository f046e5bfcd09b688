"""Mutants of storage: known bugs that are injected one at a time, to show that the crash runner detects them.

Each is a bug that coord or another system once had. A mutant replaces some source text in one function. Applying it
fails if that text no longer exists.
"""

from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any

from coord._consensus.storage import directory, records, recovery
from coord._consensus.storage.disk import DiskStorage
from coord._consensus.storage.snapshots import SnapshotFile, SnapshotStore
from coord._consensus.storage.wal import WriteAheadLog
from support.rewrite import Edit, rewritten


@dataclass(frozen=True)
class Mutant:
    name: str
    #: In `owner.function`, each `old` becomes `new`.
    owner: Any
    function: str
    edits: tuple[tuple[str, str], ...]


def applied(mutant: Mutant) -> AbstractContextManager[None]:
    """Apply the mutant for the duration of the context."""
    return rewritten(Edit(mutant.owner, mutant.function, old, new) for old, new in mutant.edits)


_SYNC_DIRECTORY = "self._files.sync_directory(self._directory)"

MUTANTS = (
    Mutant(
        "a new segment's name is not synced",
        WriteAheadLog,
        "commit",
        ((_SYNC_DIRECTORY, "pass"),),
    ),
    Mutant(
        "a segment is named before its bytes are synced",
        WriteAheadLog,
        "commit",
        (
            ("  self._files.sync(self._handle)\n", "  if self._named:\n            self._files.sync(self._handle)\n"),
            (f"        {_SYNC_DIRECTORY}\n", f"        {_SYNC_DIRECTORY}\n        self._files.sync(self._handle)\n"),
        ),
    ),
    Mutant(
        "the log is not synced at all once a segment has its name",
        WriteAheadLog,
        "commit",
        (
            ("self._files.write_synced(", "self._files.write("),
            (
                "  self._files.sync(self._handle)\n",
                "  if not self._named:\n            self._files.sync(self._handle)\n",
            ),
        ),
    ),
    Mutant(
        "the old segment is not synced on a roll",
        WriteAheadLog,
        "_roll",
        (
            (
                "    self.commit()\n",
                "    if self._named and self._buffers:\n"
                "        self._files.write(self._handle, self._buffered_from, self._buffers)\n"
                "    else:\n"
                "        self.commit()\n",
            ),
        ),
    ),
    Mutant(
        "a mark written when idle is not synced on a roll",
        WriteAheadLog,
        "_roll",
        (("if self._mark_unsynced:", "if False:"),),
    ),
    Mutant(
        "durable is raised before the sync",
        DiskStorage,
        "_write_group",
        (("    if sync or", "    self._durable = group[-1].seq\n    if sync or"),),
    ),
    Mutant(
        "records say of themselves that they are on disk",
        WriteAheadLog,
        "_add",
        (("(self._sequence, self._durable, commit)", "(self._sequence, self._sequence, commit)"),),
    ),
    Mutant(
        "a torn record passes without its checksum",
        records,
        "read_record",
        (("if zlib.crc32(memoryview(data)[start + _SEED_AND_CRC.size : end], seed) != crc:", "if False:"),),
    ),
    Mutant(
        "a torn tail is taken for corruption",
        recovery,
        "_classify_damage",
        (("if durable >= sequence:", "if durable >= sequence or data[offset:].rstrip(b'\\0'):"),),
    ),
    Mutant(
        "the old segment is deleted before the one it was rewritten into is on disk",
        WriteAheadLog,
        "start",
        (
            ("    self.commit()\n", ""),
            ("    self._reserve.allocate()\n", "    self.commit()\n    self._reserve.allocate()\n"),
        ),
    ),
    Mutant(
        "segments are dropped without waiting for each other",
        WriteAheadLog,
        "compact",
        ((_SYNC_DIRECTORY, "pass"),),
    ),
    Mutant(
        "segments are dropped newest first",
        WriteAheadLog,
        "compact",
        (
            (
                "    while len(self._segments) > 1 and self._segments[0].last_index <= index:\n",
                "    dropped = [one.name for one in self._segments[:-1] if one.last_index <= index]\n"
                "    for name in reversed(dropped):\n",
            ),
            ("{oldest.name}", "{name}"),
            (
                "oldest = self._segments.pop(0)",
                "self._segments = [one for one in self._segments if one.name != name]",
            ),
        ),
    ),
    Mutant(
        "the log is dropped up to the newest snapshot, not the older one",
        DiskStorage,
        "compact",
        (("index = min(index, self._snapshots.log_needed_after)", "pass"),),
    ),
    Mutant(
        "unfinished files are left behind",
        DiskStorage,
        "_remove_unfinished",
        (("if name.endswith(_TEMPORARY):", "if False:"),),
    ),
    Mutant(
        "a snapshot is renamed before its bytes are synced",
        SnapshotFile,
        "write_footer",
        (("        self._files.sync(handle)\n", ""),),
    ),
    Mutant(
        "a snapshot's name is not synced",
        SnapshotStore,
        "save",
        ((_SYNC_DIRECTORY, "pass"),),
    ),
    Mutant(
        "older snapshots are deleted before their successor is on disk",
        SnapshotStore,
        "save",
        (
            (
                "        self._files.rename(temporary,",
                "        for old in self._kept:\n"
                '            self._files.unlink(f"{self._directory}/{snapshot_name(old)}")\n'
                "        self._kept = {}\n"
                "        self._files.rename(temporary,",
            ),
        ),
    ),
    Mutant(
        "only one snapshot is kept",
        SnapshotStore,
        "save",
        (("[-KEPT:]", "[-1:]"),),
    ),
    Mutant(
        "the identity is written in place",
        directory,
        "_replace_file",
        (('temporary = f"{final}.tmp"', "temporary = final"), ('f"{name}.tmp" in', "name in")),
    ),
    Mutant(
        "the identity's new name is not synced",
        directory,
        "_replace_file",
        (("    files.sync_directory(path)\n", ""),),
    ),
    Mutant(
        "the identity says that there is a log before there is one",
        DiskStorage,
        "_recover",
        (
            ("        self._directory.set_has_log()\n", ""),
            (
                "        self._remove_unfinished(names)\n",
                "        self._directory.set_has_log()\n        self._remove_unfinished(names)\n",
            ),
        ),
    ),
    Mutant(
        "a snapshot whose name is only in the page cache replaces the log",
        DiskStorage,
        "_recover",
        (("        self._files.sync_directory(self._path)\n", ""),),
    ),
    Mutant(
        "recovery trusts the page cache without syncing",
        WriteAheadLog,
        "start",
        (
            (
                "    self.commit()\n",
                "    self._files.sync = lambda handle: None\n    self.commit()\n    del self._files.sync\n",
            ),
        ),
    ),
)
