"""Defines and parses the config keys of shard sets.

Workers, metrics and commands all use this module.

    coord/shards/NAME/plan              {"layout": count or prefix, "excess": number of keys beyond the limit}
    coord/shards/NAME/items/CHUNK       [[item, worker], ...]; every write of a chunk also writes `plan`
    coord/shards/NAME/workers/TAG/ID    {"layout": ...}; ephemeral; TAG is a digest of the layout

A worker's ID is the owner name of its sessions. The readers skip keys and values that they do not understand.
"""

import hashlib
import zlib
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from coord._consensus.machine.records import KeyRecord
from coord._consensus.machine.values import decode_value, encode_value
from coord.errors import UnstorableValue

#: The prefix of all keys.
KEYS = "coord/shards/"
ITEMS_MAX = 1024
NAME_BYTES_MAX = 100
#: With this many chunks, a chunk of the longest keys and worker names has about 25 KiB.
_CHUNKS = 32

#: A number below the count, or a whole key of the config map.
type Item = int | str
#: The count, or the prefix.
type Layout = int | str
type Rows = Iterable[tuple[str, KeyRecord]]


class StoredPlan(NamedTuple):
    layout: Layout
    #: The ID of the worker that should own each item. The item's lock shows which worker does.
    assigned: dict[Item, str]
    #: The number of keys under the prefix that are not assigned because of `ITEMS_MAX`.
    excess: int


class StoredWorker(NamedTuple):
    id: str
    layout: Layout


def key_prefix(name: str) -> str:
    return f"{KEYS}{name}/"


def plan_key(name: str) -> str:
    return f"{KEYS}{name}/plan"


def chunk_prefix(name: str) -> str:
    return f"{KEYS}{name}/items/"


def worker_prefix(name: str, layout: Layout | None = None) -> str:
    """Return the key prefix for all workers of a shard set, or only for the workers that use `layout`."""
    return f"{KEYS}{name}/workers/" + ("" if layout is None else f"{_digest(encode_value(layout).hex())}/")


def describe(layout: Layout) -> str:
    """Format the layout as a keyword argument, such as "count=64"."""
    return f"count={layout}" if isinstance(layout, int) else f"prefix={layout!r}"


def names(keys: Iterable[str]) -> list[str]:
    """Return the sorted names of the shard sets that the config keys in `keys` belong to."""
    return sorted({key[len(KEYS) :].partition("/")[0] for key in keys if key.startswith(KEYS)})


def encode_plan(name: str, plan: StoredPlan) -> dict[str, bytes]:
    """Return the keys and values that store `plan`."""
    chunks: dict[str, list[Any]] = {}
    for item in sorted(plan.assigned):
        key = f"{chunk_prefix(name)}{zlib.crc32(str(item).encode()) % _CHUNKS:02}"
        chunks.setdefault(key, []).append([item, plan.assigned[item]])
    values: dict[str, Any] = {plan_key(name): {"layout": plan.layout, "excess": plan.excess}, **chunks}
    return {key: encode_value(value) for key, value in values.items()}


def read_plan(name: str, rows: Rows) -> StoredPlan | None:
    """Return the plan in `rows`, or None if there is none. `rows` may include other keys."""
    records, chunks = dict(rows), chunk_prefix(name)
    header = _valid_fields(records.get(plan_key(name)))
    if not header:
        return None
    layout, excess = header["layout"], header.get("excess")
    assigned = {}
    for key, record in records.items():
        pairs = _decode(record) if key.startswith(chunks) else None
        for pair in pairs if isinstance(pairs, list) else ():
            if isinstance(pair, list) and [type(part) for part in pair] == [type(layout), str]:
                assigned[pair[0]] = pair[1]
    return StoredPlan(layout, assigned, excess if type(excess) is int else 0)


def encode_worker(layout: Layout) -> bytes:
    return encode_value({"layout": layout})


def read_workers(name: str, rows: Rows) -> list[StoredWorker]:
    """Return the workers in `rows`, in the order in which they joined. `rows` may include other keys."""
    prefix = worker_prefix(name)
    found = sorted((record.revision, key, record) for key, record in rows if key.startswith(prefix) and record.session)
    return [
        StoredWorker(key[len(prefix) :].partition("/")[2], fields["layout"])
        for _, key, record in found
        if (fields := _valid_fields(record))
    ]


def _valid_fields(record: KeyRecord | None) -> Mapping[str, Any]:
    """Return the fields of a record, or an empty mapping if the record is missing or has no valid layout."""
    fields = None if record is None else _decode(record)
    if not isinstance(fields, dict):
        return {}
    layout = fields.get("layout")
    return fields if (type(layout) is int and 0 < layout <= ITEMS_MAX) or (type(layout) is str and layout) else {}


def _decode(record: KeyRecord) -> Any:
    try:
        return decode_value(record.value)
    except UnstorableValue:
        return None


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:24]
