"""Reads just enough of a lock's keys to decide whether a request can acquire the lock.

As a result, the client's work does not grow with the length of the queue.

etcd sorts a range by value or by creation, and returns only the first keys. Sorting by value sorts by `LockClaim.rank`.
"""

from collections.abc import Callable, Sequence

from coord._backends.etcd import kv
from coord._backends.etcd.gateway import Json
from coord._backends.etcd.lock_state import WAITING, WATCHED_MAX, LockClaim, LockState, rank_of

#: Reads spans at one revision, and returns that revision and the keys of each span.
type Read = Callable[[Sequence[Json]], tuple[int, list[list[kv.Pair]]]]

_GROWTH = 8
_NEWEST_FIRST = {"sort_target": "CREATE", "sort_order": "DESCEND"}
_BY_RANK = {"sort_target": "VALUE", "sort_order": "ASCEND"}


def read_for(read: Read, prefix: bytes, claim: LockClaim, created: int, extra: Sequence[bytes] = ()) -> LockState:
    """Read enough of the lock's keys to decide whether `claim` can acquire the lock, and return that partial state.

    The state either shows that `claim` is blocked, or includes every waiter that is ahead of `claim`.

    Waiters that were not read can only block a request further, so `slot_for(claim)` is the same as for the whole lock.

    created: the revision that created the request's waiting key; 0 if it is not queued. extra: more keys to read.
    """
    queue, limit = kv.under(prefix + WAITING), WATCHED_MAX
    # All keys but the waiters', including keys that coord did not write: `LockState` reports those.
    spans = [
        {**kv.one(prefix), "range_end": queue["key"]},
        {**kv.under(prefix), "key": queue["range_end"]},
        *map(kv.one, (claim.key(prefix, WAITING), *extra)),
    ]
    earlier, later = (
        {**queue, "max_create_revision": str(created - 1)},
        {**queue, "min_create_revision": str(created + 1)},
    )
    samples = [earlier | _NEWEST_FIRST, earlier | _BY_RANK, later | _BY_RANK] if created else [queue | _NEWEST_FIRST]
    while True:  # Ends at the latest when `limit` exceeds the length of the queue.
        revision, found = read([*spans, *({**sample, "limit": limit} for sample in samples)])
        state = LockState(prefix, revision, {pair for pairs in found for pair in pairs})
        # The rank at which each sample was truncated, or None if the sample is complete.
        cuts = [rank_of(pairs[-1]) if len(pairs) == limit else None for pairs in found[len(spans) :]]
        if not created:
            is_decided = cuts[0] is None
        else:
            own = state.queue.get(claim.id)
            is_decided = own is None or _includes_all_ahead(own.claim.rank, *cuts[1:])
        if is_decided or state.slot_for(claim) < 0:
            return state
        limit *= _GROWTH


def _includes_all_ahead(rank: str, earlier_cut: str | None, later_cut: str | None) -> bool:
    """Return whether the read covered every waiter ahead of a request with this `rank`.

    A waiter without a rank can be anywhere in the queue. A waiter with the same rank is ahead if it arrived earlier.
    """
    return (earlier_cut is None or earlier_cut > rank) and (
        later_cut is None or (later_cut != "" and later_cut >= rank)
    )
