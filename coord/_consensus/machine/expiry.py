"""A heap of expiry times for config keys, held locks and lock-delays. Stale entries are removed lazily."""

from heapq import heapify, heappop, heappush


class Expiry[Key: (str, tuple[int, int])]:
    """Tracks the cluster time at which each item expires. An item is a config key, a held lock or a lock's next
    lock-delay.

    Invariant: every (time, key) of `_times` is in `_heap`, and the heap is never much more than twice as long.
    """

    __slots__ = ("_heap", "_times")

    def __init__(self) -> None:
        self._times: dict[Key, int] = {}
        self._heap: list[tuple[int, Key]] = []

    def set(self, key: Key, time: int) -> None:
        """Set or replace the expiry time of `key`. A time of 0 means that it never expires."""
        if time == 0:
            self._times.pop(key, None)
            return
        self._times[key] = time
        if len(self._heap) > 2 * len(self._times) + 64:
            # Each renewal leaves a stale entry behind. Rebuild the heap so that they do not accumulate.
            self._heap = [(due, name) for name, due in self._times.items()]
            heapify(self._heap)
        else:
            heappush(self._heap, (time, key))

    def next(self) -> int | None:
        """Return the earliest expiry time, or None."""
        heap, times = self._heap, self._times
        while heap and times.get(heap[0][1]) != heap[0][0]:
            heappop(heap)
        return heap[0][0] if heap else None

    def take_due(self, now: int, most: int) -> list[Key]:
        """Remove and return up to `most` expired keys, ordered by time and then by name."""
        taken: list[Key] = []
        while len(taken) < most:
            due = self.next()
            if due is None or due > now:
                break
            key = heappop(self._heap)[1]
            del self._times[key]
            taken.append(key)
        return taken
