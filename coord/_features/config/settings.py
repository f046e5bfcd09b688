"""Defines which config keys are settings, and reads only those.

Commands such as `coord get` import this module, and start twice as fast if it does not import the client.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, Protocol, runtime_checkable

from coord._consensus.names import OWN_PREFIX

if TYPE_CHECKING:
    from coord._client.view import ConfigReader
    from coord._consensus.machine.records import KeyRecord


class Setting(NamedTuple):
    key: str
    #: The encoded value, in which 1, 1.0 and True differ. None in a read means that the key is not a setting, and in a
    #: write that the key must be deleted.
    value: bytes | None
    #: The revision that was read, or 0 if the key does not exist.
    revision: int


@runtime_checkable
class LeaseReader(Protocol):
    """The reader for etcd, whose `range` does not show which keys expire."""

    def range_with_leases(self, prefix: str) -> list[tuple[str, KeyRecord]]: ...


def is_setting(key: str, record: KeyRecord | None = None) -> bool:
    """Return False for coord's own keys, and for ephemeral and expiring keys."""
    return not key.startswith(OWN_PREFIX) and not (record and (record.session or record.expires_at))


def read_settings(reader: ConfigReader, prefix: str) -> list[Setting]:
    """Return the application's keys under `prefix`, sorted and at one revision. Only settings have a value."""
    records = reader.range_with_leases(prefix) if isinstance(reader, LeaseReader) else reader.range(prefix)[1]
    return [
        Setting(key, record.value if is_setting(key, record) else None, record.revision)
        for key, record in records
        if is_setting(key)
    ]
