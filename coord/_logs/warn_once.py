"""Decides whether a warning is the first of its kind. The caller logs it, so the record names the caller's line."""

import math
from collections.abc import Container


class WarnOnce:
    """Remembers the warnings that were logged. A hashable `key` distinguishes warnings, if there are several.

    The place where this object is stored sets how long a warning stays silent: a module for the process, a `CallerVar`
    for a coordinator or one of its lifetimes, or an attribute for an object. A forked child inherits what was logged.

    No method takes a lock, so all are safe in signal handlers and fork hooks, and an interrupt leaves nothing held.
    """

    def __init__(self, limit: float = math.inf) -> None:
        """Allow `limit` keys, and no warning after those. Set a limit if an application can create any number."""
        self._limit = limit
        self._claims: dict[object, object] = {}

    def is_first(self, key: object = None) -> bool:
        """Record the warning, and return whether the caller must log it."""
        own = object()  # only one of several racing threads can store its object
        return len(self._claims) < self._limit and self._claims.setdefault(key, own) is own

    def has_warned(self, key: object = None) -> bool:
        """Return whether the warning was recorded, without recording it."""
        return key in self._claims

    def forget(self, key: object = None) -> None:
        """Allow the warning again."""
        self._claims.pop(key, None)

    def keep_only(self, keys: Container[object]) -> None:
        """Forget all warnings except those of `keys`."""
        for key in self._claims.copy():
            if key not in keys:
                self.forget(key)
