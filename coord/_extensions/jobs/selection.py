"""Reads a part of the job records. `coord._consensus.machine.job_selection` defines the selections."""

from contextlib import suppress
from typing import Protocol, runtime_checkable

from coord._client.view import ConfigReader
from coord._consensus.machine.config_store import ConfigStore
from coord._consensus.machine.job_selection import RECENT, RECENT_MAX, SAMPLE, SAMPLE_MAX, SELECTIONS
from coord._consensus.machine.records import KeyRecord
from coord._features.calls.remote_view import RemoteReader
from coord._records.job_summary import RECORDS
from coord.errors import QuotaExceeded


@runtime_checkable
class SortingReader(Protocol):
    """The reader for etcd, which can sort records but cannot group them by job."""

    def last_written(self, prefix: str, limit: int) -> list[tuple[str, KeyRecord]]: ...


@runtime_checkable
class CountingReader(Protocol):
    """A reader whose server can count keys without sending them."""

    def count(self, prefix: str) -> int: ...


def count_keys(config: ConfigReader, prefix: str) -> int:
    """Return the number of keys that start with `prefix`."""
    return config.count(prefix) if isinstance(config, CountingReader) else len(config.keys(prefix))


def sample_keys(config: ConfigReader, prefix: str) -> list[str]:
    """Return at most `SAMPLE_MAX` keys that start with `prefix`. On etcd, these are the last that were written."""
    if isinstance(config, SortingReader):
        with suppress(QuotaExceeded):
            return [key for key, _ in config.last_written(prefix, SAMPLE_MAX)]
    return [key for key, _ in select_records(config, prefix, SAMPLE)]


def select_records(config: ConfigReader, prefix: str, selection: str) -> list[tuple[str, KeyRecord]]:
    """Return the selected records, sorted by key. etcd may return all records."""
    if isinstance(config, ConfigStore):
        return [(key, record) for key in SELECTIONS[selection](config, prefix) if (record := config.get(key))]
    if isinstance(config, RemoteReader):
        return config.job_records(prefix, selection)
    if selection == RECENT and prefix != RECORDS and isinstance(config, SortingReader):
        with suppress(QuotaExceeded):
            found = config.last_written(prefix, RECENT_MAX)
            # The prefix also matches the items of a set, each of which needs its own records.
            if len(found) < RECENT_MAX or not any("/" in key.removeprefix(prefix) for key, _ in found):
                return found
    return config.range(prefix)[1]
