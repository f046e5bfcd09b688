"""Converts the keys of one PostgreSQL cluster to Patroni's objects. Key names and values are the same as in etcd."""

import json
from collections.abc import Mapping
from typing import Any

from patroni.dcs import ClusterConfig, Failover, Leader, Member, SyncState, TimelineHistory

import coord

#: Entries by the part of their key that follows the cluster's prefix.
Entries = Mapping[str, coord.Entry]


def cluster_fields(entries: Entries) -> dict[str, Any]:
    """Return the fields of Patroni's `Cluster`, except for its status."""

    def parsed(kind: Any, key: str) -> Any:
        return kind.from_node(entries[key].revision, entries[key].value) if key in entries else None

    members = {}
    for key, entry in entries.items():
        directory, _, name = key.rpartition("/")
        if directory == "members":
            members[name] = Member.from_node(entry.revision, name, None, entry.value)
    leader = None
    if (held := entries.get("leader")) is not None:
        leader = Leader(held.revision, None, members.get(held.value, Member(-1, held.value, None, {})))
    return {
        "initialize": value_of(entries, "initialize"),
        "config": parsed(ClusterConfig, "config"),
        "leader": leader,
        "members": list(members.values()),
        "failover": parsed(Failover, "failover"),
        "sync": parsed(SyncState, "sync") or SyncState.from_node(None, None),
        "history": parsed(TimelineHistory, "history"),
        "failsafe": object_in(entries, "failsafe"),
    }


def value_of(entries: Entries, key: str) -> Any:
    """Return the value of `key`, or None if the key does not exist."""
    return entries[key].value if key in entries else None


def object_in(entries: Entries, key: str) -> dict[str, Any] | None:
    """Return the JSON object stored in `key`, or None if the key does not exist or holds something else."""
    try:
        found = json.loads(value_of(entries, key))
    except TypeError, ValueError:
        return None
    return found if isinstance(found, dict) else None
