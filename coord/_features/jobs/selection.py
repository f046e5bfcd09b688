"""Reads a part of the job records. `coord._consensus.machine.job_selection` defines the selections."""

from __future__ import annotations

from coord._client.view import ConfigReader
from coord._consensus.machine.config_store import ConfigStore
from coord._consensus.machine.job_selection import SELECTIONS
from coord._consensus.machine.records import KeyRecord
from coord._features.calls.remote_view import RemoteReader


def select_records(config: ConfigReader, prefix: str, selection: str) -> list[tuple[str, KeyRecord]]:
    """Return the selected records, sorted by key. etcd and members of 0.5.0 or earlier return all records instead."""
    if isinstance(config, ConfigStore):
        return [(key, record) for key in SELECTIONS[selection](config, prefix) if (record := config.get(key))]
    if isinstance(config, RemoteReader) and (found := config.job_records(prefix, selection)) is not None:
        return found
    return config.range(prefix)[1]
