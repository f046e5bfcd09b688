"""The real lock table in the form of `reference_locks.Locks.view`, for comparison."""

from typing import Any

from coord._consensus.machine.lock_table import LockTable


def locks_of(table: LockTable) -> dict[str, dict[str, Any]]:
    ttls = table.ttls
    expiring = ttls.records.keys() - ttls.undelivered
    return {
        lock.name: {
            "permits": table.permits(lock.name),
            "holders": [hold[1:] for hold in table.holders(lock.name)],
            "queue": [waiting[1:] for waiting in table.queue(lock.name)],
            "delays": table.delayed(lock.name),
            "cached": set(table.cached(lock.name)),
            "recall": lock.cache.recall_ends if lock.cache else 0,
            "revoked": {id for id in lock.holders if table.is_revoked(*id)},
            "ends": {id: ttls.records[id].ends_at for id in lock.holders if id in expiring},
        }
        for lock in table.records()
    }
