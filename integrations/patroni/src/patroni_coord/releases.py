"""The supported Patroni releases: 4, and Debian 12's 3.0.2."""

from __future__ import annotations

from typing import Any

from patroni import dcs
from patroni.version import __version__

from patroni_coord.keys import Entries, cluster_fields, object_in
from patroni_coord.store import Store


class Store302(Store):
    """The store for Patroni 3.0.2, which calls `version` `index`, and keeps the status in `Cluster` itself."""

    _cluster_loader = Store._postgresql_cluster_loader
    _citus_cluster_loader = Store._mpp_cluster_loader

    def _cluster_of(self, entries: Entries) -> Any:
        status = object_in(entries, "status") or {}
        fields = cluster_fields(entries)
        fields.update(last_lsn=status.get("optime", 0), slots=status.get("slots"), workers={})
        return dcs.Cluster(*(fields[name] for name in dcs.Cluster._fields))  # it takes no keywords

    def _update_leader(self, leader: Any = None) -> bool:
        return super()._update_leader(getattr(self.cluster, "leader", None))

    def set_config_value(self, value: str, index: int | None = None) -> bool:
        return super().set_config_value(value, index)

    def set_failover_value(self, value: str, index: int | None = None) -> bool:
        return super().set_failover_value(value, index)

    def set_sync_state_value(self, value: str, index: int | None = None) -> bool:
        return bool(super().set_sync_state_value(value, index))

    def delete_sync_state(self, index: int | None = None) -> bool:
        return super().delete_sync_state(index)


def store_class(release: str = __version__) -> type[Store]:
    """Return the store class for a Patroni release. Raises ImportError if the release is not supported."""
    if release.startswith("4."):
        return Store
    if release == "3.0.2":
        return Store302
    raise ImportError(f"patroni-coord supports Patroni 4 and 3.0.2, but this is {release}. Install one of them.")
