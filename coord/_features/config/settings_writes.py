"""Writes settings for `coord import` and the dashboard's editor."""

from collections.abc import Sequence

from coord._consensus.machine.values import decode_value
from coord._features.calls.caller import Caller
from coord._features.config.config_map import ConfigMap
from coord._features.config.settings import Setting, is_setting
from coord.errors import Conflict


def write_settings(caller: Caller, changes: Sequence[Setting], timeout: float) -> int:
    """Apply `changes` atomically, and return the revision.

    Raises Conflict if a key has another revision, or is not a setting.
    """
    reader = caller.config_as_of(True, timeout)
    with ConfigMap(caller).transaction(timeout=timeout) as transaction:
        for key, value, revision in changes:
            # `renew` adds a TTL without a new revision. A transaction cannot compare TTLs, so check as late as we can.
            if not is_setting(key, reader.get(key) if revision else None):
                raise Conflict(f"{key!r} is ephemeral, has a TTL or belongs to coord", key=key)
            transaction.require_revision(key, revision)
            if value is None:
                transaction.delete(key)
            else:
                transaction.put(key, decode_value(value))
        return transaction.commit()
