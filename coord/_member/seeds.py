"""Settings for finding a group through seeds, which are addresses that come from a static list or from DNS."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from coord._concurrency.dns import DnsAnswer
from coord._consensus.raft.bootstrap import BootstrapRecord
from coord._consensus.storage.bootstrap_record import load_bootstrap_record, save_bootstrap_record
from coord._consensus.storage.directory import DataDirectory
from coord._consensus.storage.listed_members import load_listed_members, save_listed_members
from coord._consensus.storage.promise import Promise, load_promise, save_promise
from coord._consensus.storage.seen_group import has_seen_group, record_seen_group


class Seeds(NamedTuple):
    """Settings that determine where a member searches for its group, and when it may bootstrap a new group."""

    #: The static list. Empty with `dns`.
    addresses: tuple[str, ...] = ()
    #: How many seeds a bootstrap needs; 0: this member takes no part in a bootstrap.
    expect: int = 0
    #: The bootstrap record on this member's disk, and the function that replaces it.
    record: BootstrapRecord = BootstrapRecord()
    keep_record: Callable[[BootstrapRecord], None] = lambda record: None
    #: How many voters an elastic group keeps; 0: the group does not manage its members.
    voters: int = 0
    #: Whether the survivors recover from a lost majority automatically.
    recover: bool = False
    #: Returns the latest answer without blocking, and schedules a refresh: about once a second if the argument
    #: (`urgent`) is true, otherwise rarely.
    dns: Callable[[bool], DnsAnswer] | None = None
    #: Whether this data directory has seen an elastic group, and the function that records that on disk.
    seen_group: bool = False
    record_seen_group: Callable[[], None] = lambda: None
    #: The promise for a recovery on this member's disk, and the function that replaces it.
    promise: Promise = Promise()
    keep_promise: Callable[[Promise], None] = lambda promise: None
    #: The incarnations of the members that DNS has listed, and the function that replaces them on disk.
    listed: frozenset[int] = frozenset()
    keep_listed: Callable[[frozenset[int]], None] = lambda listed: None

    def stored_in(self, directory: DataDirectory) -> Seeds:
        """Return a copy of these settings that loads and saves its state in `directory`. Raises StorageError if the
        stored state is corrupt."""
        return self._replace(
            record=load_bootstrap_record(directory),
            keep_record=partial(save_bootstrap_record, directory),
            seen_group=has_seen_group(directory.files, directory.path),
            record_seen_group=partial(record_seen_group, directory.files, directory.path),
            promise=load_promise(directory.files, directory.path, directory.identity),
            keep_promise=partial(save_promise, directory),
            listed=load_listed_members(directory) if self.recover else frozenset(),
            keep_listed=partial(save_listed_members, directory),
        )
