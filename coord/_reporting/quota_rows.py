"""Finds the limits of the replicated state that are nearly used up."""

from __future__ import annotations

from typing import TypedDict

from coord._consensus.machine.quotas import FREEING_VERSION
from coord._consensus.machine.state_machine import Machine

_NEARLY_FULL = 0.9
#: With less free space than this, even a worker's registration may not fit.
_SMALL_WRITE_BYTES = 1024


class QuotaRow(TypedDict):
    """Other releases read it as JSON, so a new field must be optional."""

    #: The name of the limit in `Options`.
    option: str
    used: int
    limit: int
    is_full: bool


def scarce_quotas(machine: Machine) -> list[QuotaRow]:
    """Return the quotas that are full or nearly full. Jobs normally fill their own quota, so it is omitted."""
    store = machine.store
    limits = machine.limits
    keys = len(store)
    size = store.state_bytes
    if machine.protocol >= FREEING_VERSION:
        keys -= store.jobs.keys
        size -= store.jobs.bytes
    usage = (
        ("max_state_bytes", size, limits.state_bytes, _SMALL_WRITE_BYTES),
        ("max_keys", keys, limits.keys, 1),
        ("max_sessions", len(machine.sessions), limits.sessions, 1),
        ("max_lock_requests", machine.locks.request_count(), limits.lock_requests, 1),
    )
    return [
        QuotaRow(option=option, used=used, limit=limit, is_full=used + needed > limit)
        for option, used, limit, needed in usage
        if used >= _NEARLY_FULL * limit
    ]
