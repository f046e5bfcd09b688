"""The replicated state of cached locks. Requires protocol version 4.

A cached hold is an ordinary hold whose process may be idle. It excludes other requests like any hold, and only its
process can tell whether it is in use. A request that has to wait therefore *recalls* it. The process then releases the
hold, or turns it into an ordinary hold if it is in use. `coord._client.lock_cache` is the process's side.
"""

from typing import NamedTuple

from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.hold_ttls import RequestId

#: A hold counts as in use if its process has not answered a recall after this long. All members must agree on it.
RECALL_NANOSECONDS = NANOSECONDS


class CacheState(NamedTuple):
    """The cached holds of one lock, and their recall."""

    #: Only shared holds can be several.
    holds: tuple[RequestId, ...]
    #: The cluster time at which the recall ends, or 0 if there has been no recall.
    recall_ends: int = 0
    #: Non-blocking requests that are queued until the recall ends. A client resubmits a request that has disappeared
    #: from the queue, and it is then denied.
    attempts: tuple[RequestId, ...] = ()
