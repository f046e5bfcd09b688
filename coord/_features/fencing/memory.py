"""Stores fencing tokens in the memory of this process."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from coord._features.fencing.store import reject_stale


class _NewestToken:
    """The newest token of one resource, in memory."""

    __slots__ = ("lock", "token")

    def __init__(self) -> None:
        self.token = 0
        #: Held while the token is compared, and throughout `writing`.
        self.lock = threading.RLock()


class MemoryStore:
    """Thread-safe token storage in a dict."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._tokens: dict[str, _NewestToken] = {}

    def _of(self, resource: str) -> _NewestToken:
        with self._lock:
            return self._tokens.setdefault(resource, _NewestToken())

    def advance(self, resource: str, token: int) -> int:
        seen = self._of(resource)
        with seen.lock:
            seen.token = max(seen.token, token)
            return seen.token

    def newest(self, resource: str) -> int:
        seen = self._tokens.get(resource)
        return seen.token if seen is not None else 0

    @contextmanager
    def writing(self, resource: str, token: int) -> Iterator[None]:
        with self._of(resource).lock:
            newest = self.advance(resource, token)
            if newest > token:
                reject_stale(resource, token, newest)
            yield

    def describe(self) -> str:
        return "in memory"
