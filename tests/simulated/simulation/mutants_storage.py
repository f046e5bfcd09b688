"""Mutants of storage: syncs, file names, checksums, torn tails, segments, snapshots and identities."""

from coord._consensus.machine import state_snapshot as machine_snapshot
from coord._consensus.raft import initial_state
from coord._consensus.storage import directory, records, recovery
from coord._consensus.storage.disk import DiskStorage
from coord._consensus.storage.snapshots import SnapshotFile, SnapshotStore
from coord._consensus.storage.wal import WriteAheadLog
from coord._member.replica import Replica
from coord._member.snapshots import Snapshots
from simulated.simulation.mutation import (
    failing_disks,
    mutant,
    power_cuts,
    power_cuts_at_start,
    pulled_snapshots,
    pulled_snapshots_in_one_segment,
    rotting_disks,
    snapshots,
    wiped_disks,
)
from simulated.simulation.scenarios import power_lost_after_a_lonely_mark
from simulated.simulation.scenarios_disks import (
    a_snapshot_knows_what_its_index_knew,
    one_snapshot_fails,
    one_snapshot_rots,
    one_snapshot_rots_where_it_is_pulled_from,
    power_lost_in_the_middle_of_writes,
)

#: Makes the log write and sync in two separate steps every time.
_APART = (WriteAheadLog, "commit", "together = self._named and not self._mark_unsynced", "together = False")
_SYNC = "self._files.sync(self._handle)\n        self._mark_unsynced = False\n    if not self._named:"
_RENAME = 'self._files.rename(self._temporary(segment.number), f"{self._directory}/{segment.name}")'
_CRC = 'raise DamagedRecord("a record\'s checksum does not match")'

SYNCS_AND_NAMES = [
    mutant(
        "the log is not synced",
        "pitfall 39",
        _APART,
        (WriteAheadLog, "commit", _SYNC, "self._mark_unsynced = False\n    if not self._named:"),
    ),
    mutant(
        "what was handed to the disk counts as durable",
        "pitfall 39, etcd #14143",
        (DiskStorage, "sync", "self._submit(group)", "self._submit(group); self._durable = group[-1].seq"),
    ),
    mutant(
        "a failed sync is retried and trusted",
        "pitfall 37, PostgreSQL in 2018, CockroachDB #37214",
        _APART,
        (
            WriteAheadLog,
            "commit",
            _SYNC,
            "try:\n"
            "            self._files.sync(self._handle)\n"
            "        except OSError:\n"
            "            self._files.sync(self._handle)\n"
            "        self._mark_unsynced = False\n"
            "    if not self._named:",
        ),
        profile=failing_disks,
    ),
    mutant(
        "a failed sync is ignored",
        "pitfall 37, LevelDB and LMDB in ATC'20",
        _APART,
        (
            WriteAheadLog,
            "commit",
            _SYNC,
            "try:\n"
            "            self._files.sync(self._handle)\n"
            "        except OSError:\n"
            "            pass\n"
            "        self._mark_unsynced = False\n"
            "    if not self._named:",
        ),
        profile=failing_disks,
    ),
    mutant(
        "the name of a new segment is not synced",
        "pitfall 38, etcd #6368",
        (
            WriteAheadLog,
            "commit",
            "self._files.sync_directory(self._directory)\n        self._named = True",
            "self._named = True",
        ),
    ),
    mutant(
        "a segment gets its name before its bytes are synced",
        "pitfall 38, ALICE in OSDI'14",
        (
            WriteAheadLog,
            "commit",
            f"{_SYNC}\n        {_RENAME}",
            f"pass\n    if not self._named:\n        {_RENAME}\n"
            "    self._files.sync(self._handle)\n    if not self._named:",
        ),
        profile=power_cuts_at_start,
    ),
    mutant(
        "the last segment goes before its copy is on disk",
        "ALICE in OSDI'14",
        (
            WriteAheadLog,
            "start",
            "self._segments[-1].last_index = last.last_index",
            "self._segments[-1].last_index = last.last_index\n"
            '        self._files.unlink(f"{self._directory}/{last.name}")\n'
            "        self._files.sync_directory(self._directory)",
        ),
        (WriteAheadLog, "start", "self._delete(last.name)", "pass"),
        profile=power_cuts,
    ),
    mutant(
        "the identity gets its name before its bytes are synced",
        "pitfall 38, ext4 in 2009",
        (directory, "_replace_file", "files.sync(handle)", "pass"),
        profile=power_cuts,
    ),
    mutant(
        "a record is written through, and the mark before it is not on disk",
        "found here",
        (WriteAheadLog, "commit", "together = self._named and not self._mark_unsynced", "together = self._named"),
        profile=power_cuts,
    ),
    mutant(
        "a lost mark reads as corruption",
        "found here",
        (WriteAheadLog, "_roll", "if self._mark_unsynced:", "if False:"),
        scenario=power_lost_after_a_lonely_mark,
    ),
]

DAMAGE = [
    mutant(
        "checksums of records are not checked",
        "pitfall 40, Redis in FAST'17",
        (records, "read_record", f"!= crc:\n        {_CRC}", f"!= crc and False:\n        {_CRC}"),
        scenario=power_lost_in_the_middle_of_writes,
    ),
    mutant(
        "checksums cover the header only",
        "pitfall 42, etcd #5230",
        (records, "encode_record", "crc = zlib.crc32(piece, crc)", "pass"),
        (
            records,
            "read_record",
            "[start + _SEED_AND_CRC.size : end]",
            "[start + _SEED_AND_CRC.size : start + RECORD_HEADER_BYTES]",
        ),
        scenario=power_lost_in_the_middle_of_writes,
    ),
    mutant(
        "damage in the middle is cut like a torn tail",
        "pitfall 40, LogCabin and ZooKeeper in Protocol-Aware Recovery",
        (recovery, "_classify_damage", "if durable >= sequence:", "if False:"),
        profile=rotting_disks,
    ),
    mutant(
        "damage is classified by earlier records only",
        "pitfall 40, canonical/raft",
        (recovery, "_classify_damage", "for later in find_records(data, offset, seed):", "for later in ():"),
        (recovery, "_classify_damage", "limit - 1", "reading.durable"),
        profile=rotting_disks,
    ),
    mutant(
        "a record does not say what was on disk before it",
        "pitfall 40, canonical/raft",
        (WriteAheadLog, "_add", "(self._sequence, self._durable, commit)", "(self._sequence, 0, commit)"),
        profile=rotting_disks,
    ),
    mutant(
        "a torn tail reads as corruption",
        "pitfall 42, etcd #14098",
        (
            recovery,
            "_classify_damage",
            "if durable >= sequence:",
            'if durable >= sequence or data[offset:].rstrip(b"\\0"):',
        ),
        profile=power_cuts,
    ),
]

WHAT_IS_WRITTEN = [
    mutant(
        "the term is kept and the vote is not",
        "pitfall 5, PySyncObj #202",
        (records, "encode_parts", "vote = hard_state.vote.encode()", 'vote = b""'),
    ),
    mutant(
        "a truncation is not written down",
        "Raft 5.3",
        (records, "encode_persist", "position, persist.truncate_from)", "position, None)"),
        profile=power_cuts,
    ),
    mutant(
        "a new segment begins without term and vote",
        "pitfall 2",
        (
            WriteAheadLog,
            "_start_segment",
            "encode_parts(self._end.hard_state,",
            "encode_parts(type(self._end.hard_state)(),",
        ),
    ),
    mutant(
        "a restart knows only of memberships that have committed",
        "pitfall 24, Camunda #62837",
        (
            initial_state,
            "history_of",
            "if batch.kind == MEMBERSHIP and batch.first > start.membership_index:",
            "if False:",
        ),
        profile=wiped_disks,
    ),
]

SNAPSHOT_FILES = [
    mutant(
        "a pulled snapshot replaces the log before it is durable",
        "pitfall 38",
        (SnapshotFile, "write_footer", "self._files.sync(handle)\n        self._handle = None", "self._handle = None"),
        profile=pulled_snapshots,
    ),
    mutant(
        "the name of a snapshot is not synced",
        "pitfall 38, etcd #6368",
        (SnapshotStore, "save", "self._files.sync_directory(self._directory)", "pass"),
        (SnapshotStore, "_prune", "if surplus:", "if False:"),
        profile=pulled_snapshots_in_one_segment,
    ),
    mutant(
        "the log is dropped up to the newest snapshot",
        "pitfall 40, ZooKeeper in Protocol-Aware Recovery",
        (DiskStorage, "compact", "index = min(index, self._snapshots.log_needed_after)", "pass"),
        scenario=one_snapshot_rots,
    ),
    mutant(
        "a snapshot is not read before it is chosen",
        "pitfall 40",
        (SnapshotStore, "load", "verify_content(self._files, path, meta)", "pass"),
        scenario=one_snapshot_rots,
    ),
    mutant(
        "after one snapshot that failed there is never another",
        "pitfall 53, openraft d0245e2",
        (Snapshots, "_take_failed", "self._taking = False", "pass"),
        scenario=one_snapshot_fails,
    ),
    mutant(
        "a snapshot is of the term that leads, not of its entry's",
        "pitfall 25, async-raft #133",
        (Snapshots, "_metadata", "SnapshotMeta(last, term,", "SnapshotMeta(last, core.term,"),
        profile=snapshots,
    ),
    mutant(
        "a membership that has not committed is in the snapshot",
        "pitfall 25, canonical/raft #250",
        (
            Snapshots,
            "_metadata",
            "index, membership = core.history.at(last)",
            "index, membership = core.history.latest_index, core.history.latest",
        ),
        scenario=a_snapshot_knows_what_its_index_knew,
    ),
    mutant(
        "a snapshot holds the state of when it is written",
        "pitfall 44, etcd 3.5",
        (Snapshots, "_take", "self._write(meta, chunks)", "self._write(meta, self._machine.capture().chunks())"),
        profile=snapshots,
    ),
    mutant(
        "the checksum of a pulled snapshot is not compared",
        "pitfall 40",
        (Snapshots, "_finish_pull", "if sink.finish() == (meta.size, meta.sha256):", "if sink.finish():"),
        (Snapshots, "_finish_pull", "if (state.index, state.digest()) != (meta.index, meta.state_hash):", "if False:"),
        (machine_snapshot, "_read", "if state.digest() != state_hash:", "if False:"),
        (SnapshotFile, "write_footer", "if (meta.size, meta.sha256) != self._finished:", "if not self._finished:"),
        scenario=one_snapshot_rots_where_it_is_pulled_from,
    ),
    mutant(
        "a member whose disk failed continues",
        "pitfall 37",
        (Replica, "_work", "if self.storage.failure is not None:", "if False:"),
        profile=failing_disks,
    ),
]

STORAGE = [*SYNCS_AND_NAMES, *DAMAGE, *WHAT_IS_WRITTEN, *SNAPSHOT_FILES]
