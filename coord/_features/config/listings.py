"""Lists the keys under a prefix at one revision. Keys that start with one of `omitted` are left out.

Decoding a million keys takes seconds, so the GIL is yielded between chunks.
"""

from collections.abc import Iterator, Mapping
from itertools import batched
from types import MappingProxyType
from typing import Any

from coord._client.view import ConfigReader
from coord._consensus.machine.config_store import STRIDE, ConfigStore
from coord._consensus.machine.values import decode_value
from coord._features.calls.caller import Caller
from coord._features.calls.config_writes import Entry, entry_of
from coord._platform.gil import yield_gil


def keys(prefix: str, omitted: tuple[str, ...], reader: ConfigReader) -> list[str]:
    found = reader.keys(prefix)
    return [key for key in found if not key.startswith(omitted)] if omitted else found


def entries(caller: Caller, prefix: str, omitted: tuple[str, ...], reader: ConfigReader) -> list[Entry]:
    # Only etcd's reader has this method, because its `range` omits the expiry times.
    with_expiries = getattr(reader, "range_with_expiries", None)
    records = reader.range(prefix)[1] if with_expiries is None else with_expiries(prefix, omitted)
    now = caller.view.group_time()
    found: list[Entry] = []
    for key, record in records:
        if not key.startswith(omitted):
            found.append(entry_of(key, record, now))
            if len(found) % STRIDE == 0:
                yield_gil()
    return found


def items(prefix: str, omitted: tuple[str, ...], reader: ConfigReader) -> list[tuple[str, Any]]:
    found: list[tuple[str, Any]] = []
    for chunk in _chunks(prefix, omitted, reader):
        found += chunk
    return found


def snapshot(omitted: tuple[str, ...], reader: ConfigReader) -> Mapping[str, Any]:
    found: dict[str, Any] = {}
    for chunk in _chunks("", omitted, reader):
        found.update(chunk)
    return MappingProxyType(found)


def _chunks(prefix: str, omitted: tuple[str, ...], reader: ConfigReader) -> Iterator[list[tuple[str, Any]]]:
    if isinstance(reader, ConfigStore):
        encoded = reader.values(prefix)
    else:
        records = reader.range(prefix)[1]
        encoded = ([(key, record.value) for key, record in some] for some in batched(records, STRIDE))
    done = 0
    for chunk in encoded:
        yield [(key, decode_value(value)) for key, value in chunk if not (omitted and key.startswith(omitted))]
        done += len(chunk)
        if done >= STRIDE:
            done = 0
            yield_gil()
