"""The options that `lock`, `locks` and `locked` share."""

from datetime import timedelta
from typing import TypedDict


class LockOptions(TypedDict, total=False):
    """See `coord.Coordinator.lock` for the meanings and defaults."""

    shared: bool
    permits: int
    priority: int
    lock_delay: float | timedelta | None
    fenced: bool
    reclaim: bool
    timeout: float | timedelta | None
    ttl: float | timedelta | None
    cached: bool
    metric_label: str | None
    until_commit: bool
    reentrant: bool
