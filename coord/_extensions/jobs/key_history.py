"""Detects when a job's key function returns a period key that was already used for an earlier period."""

from enum import Enum
from typing import Any

#: Exceeds the number of earlier periods that a job keeps, so it covers every recurring key that could still be done.
_KEYS_MAX = 2000


class KeyUse(Enum):
    """Whether a key function returned a new period key, the same key as last time, or an older key."""

    #: The function has not returned the key before, as far as this process knows.
    NEW = "new"
    #: The function has returned no other key since it first returned this one.
    UNCHANGED = "still"
    #: The function has returned the key before, and another one in between.
    REUSED = "back"


class KeyHistory:
    """The recent results of one key function, by job name.

    Threads share it without a lock, which a fork could leave locked. A race costs at most one renewal or warning.
    """

    def __init__(self) -> None:
        self._last: dict[str, str] = {}
        #: Maps the hash of each superseded (name, key) to whether its recurrence has been reported.
        self._superseded: dict[int, bool] = {}

    def observe(self, name: str, key: str) -> KeyUse:
        """Record that the function has returned `key`."""
        last = self._last.get(name)
        if last != key:
            _remember(self._last, name, key)
            if last is not None:
                _remember(self._superseded, hash((name, last)), False)
        if hash((name, key)) in self._superseded:
            return KeyUse.REUSED
        return KeyUse.UNCHANGED if last == key else KeyUse.NEW

    def accept(self, name: str, key: str) -> None:
        """Treat `key` as a new period from now on."""
        self._superseded.pop(hash((name, key)), None)

    def reject(self, name: str, key: str) -> bool:
        """Record that an old period key was reused. Return True if this reuse has not been reported yet."""
        reported = self._superseded.get(hash((name, key)), False)
        _remember(self._superseded, hash((name, key)), True)
        return not reported


def _remember(recent: dict[Any, Any], key: object, value: object) -> None:
    recent.pop(key, None)
    recent[key] = value
    if len(recent) > _KEYS_MAX:
        for oldest in list(recent)[: _KEYS_MAX // 10]:
            recent.pop(oldest, None)
