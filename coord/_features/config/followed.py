"""A local copy of the keys under a prefix, which survives refusals. All code runs on the loop's thread."""

import math
from collections.abc import Callable

from coord._client.loop import Loop
from coord._client.view import PrefixCopy
from coord._consensus.machine.config_store import ChangeCursor, ConfigStore
from coord._consensus.machine.records import KeyRecord
from coord._consensus.machine.values import decode_value
from coord._features.calls.caller import Caller
from coord._logs.logs import Log
from coord.errors import AuthenticationError, CoordError, UnstorableValue

_log = Log("coord.jobs")

#: Seconds before a failed request is first repeated, and the most that this delay grows to.
RETRY_SECONDS = 1.0
_RETRY_SECONDS_MAX = 60.0
#: Seconds before a request is repeated after it was denied.
DENIED_SECONDS = 600.0


class Backoff:
    """When a request may next be sent."""

    def __init__(self) -> None:
        self.until, self._seconds = -math.inf, 0.0

    def failed(self, error: CoordError, now: float) -> None:
        self._seconds = min(max(2 * self._seconds, RETRY_SECONDS), _RETRY_SECONDS_MAX)
        self.until = now + (DENIED_SECONDS if isinstance(error, AuthenticationError) else self._seconds)


class Followed:
    """A local copy of the keys under one prefix. It is empty while it loads, or if the subscription is refused."""

    def __init__(self, caller: Caller, loop: Loop, prefix: str, changed: Callable[[], None], loss: str) -> None:
        """Create the copy without subscribing. `loss`, if set, is logged as the effect of a missing permission."""
        self._caller, self._loop, self._prefix, self._changed, self._loss = caller, loop, prefix, changed, loss
        self._copy: PrefixCopy | None = None
        self._backoff = Backoff()
        self._is_open = False
        self._cursor: ChangeCursor | None = None
        self._reminded_at = -math.inf

    def subscribe(self) -> None:
        """Subscribe, unless the subscription exists or has failed recently."""
        if not self._is_open and self._loop.clock() >= self._backoff.until:
            self.close()
            self._is_open = True
            self._copy = self._caller.view.follow(self._prefix, self._on_change, self._on_end)
            self._changed()

    def stay_subscribed(self) -> None:
        """Like `subscribe`, for a user without a timer. After a failure, `changed` is called when a retry is due."""
        self.subscribe()
        if not self._is_open and self._reminded_at != self._backoff.until:
            self._reminded_at = self._backoff.until
            self._loop.later(self._reminded_at - self._loop.clock() + RETRY_SECONDS, self._changed)

    def close(self) -> None:
        if self._copy is not None:
            self._copy.close()
        self._cursor = None
        self._copy = None
        self._is_open = False

    @property
    def _store(self) -> ConfigStore | None:
        return self._copy.store if self._is_open and self._copy is not None else None

    @property
    def revision(self) -> int:
        """A number that changes whenever the copy does."""
        store = self._store
        return 0 if store is None else store.revision

    def take_changes(self) -> list[str] | None:
        """Return the keys that have changed since the last call, or None if any key may have changed.

        All later writes of the store stay in memory until the next call, or until `forget_changes`.
        """
        store = self._store
        if store is not None and self._cursor is not None and (keys := self._cursor.advance(store)) is not None:
            return [key for key in keys if key.startswith(self._prefix)]
        self._cursor = None if store is None else store.cursor()
        return None

    def forget_changes(self) -> None:
        self._cursor = None

    def get(self, key: str) -> KeyRecord | None:
        store = self._store
        return None if store is None else store.get(key)

    def items(self) -> list[tuple[str, KeyRecord]]:
        store = self._store
        return [] if store is None else store.range(self._prefix)[1]

    def _on_change(self) -> None:
        self._backoff = Backoff()
        self._changed()

    def _on_end(self, error: CoordError) -> None:
        self._is_open = False
        self._backoff.failed(error, self._loop.clock())
        if isinstance(error, AuthenticationError) and self._loss:
            _log.warning("%s, because %s may not read %s: %s", self._loss, self._loop.name, self._prefix, error)
        self._changed()


def value_of(record: KeyRecord | None) -> object:
    """Return the value of a followed key, or None if it is absent or malformed. Any writer can put values there."""
    try:
        return None if record is None else decode_value(record.value)
    except UnstorableValue:
        return None
