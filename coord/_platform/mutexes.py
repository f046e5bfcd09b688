"""Creates coord's mutexes, so that an exception from a signal handler cannot leave one held by a `with` statement.

Python 3.14 may run a signal handler just after a built-in `__enter__` has returned, and then skips `__exit__`
(https://github.com/python/cpython/issues/148874). It runs none after an `__enter__` that is written in Python.
Other versions get the plain lock. gevent's locks run Python code of their own, so they can leak on every version.
"""

from __future__ import annotations

import sys
import threading
from operator import attrgetter
from typing import Any, cast

_WITH_CAN_LEAK = sys.version_info[:2] == (3, 14)


def new_lock() -> threading.Lock:
    """Return the equivalent of a `threading.Lock`. It cannot be passed to an `ExitStack`."""
    lock = threading.Lock()
    return cast("threading.Lock", _Wrapper(lock)) if _WITH_CAN_LEAK else lock


def new_rlock() -> threading.RLock:
    """Return the equivalent of a `threading.RLock`. It cannot be passed to an `ExitStack`."""
    lock = threading.RLock()
    return cast("threading.RLock", _Wrapper(lock)) if _WITH_CAN_LEAK else lock


class _Wrapper:
    __slots__ = ("_lock", "acquire", "release")

    def __init__(self, lock: threading.Lock | threading.RLock) -> None:
        self._lock = lock
        self.acquire = lock.acquire
        self.release = lock.release

    def __enter__(self) -> bool:
        # A signal handler may run after a call of `acquire`, but not after `for` has fetched an item.
        # On a second line, a trace function could raise an exception while the lock is held.
        for _ in iter(self.acquire, None): return True  # noqa: E701  # fmt: skip
        raise AssertionError("acquire() returned None.")

    # A signal handler could run at the start of a method, before the release.
    __exit__: Any = property(attrgetter("_lock.__exit__"))

    def __getattr__(self, name: str) -> Any:
        """Forward `locked`, and the methods with which a `Condition` releases a reentrant lock."""
        return getattr(self._lock, name)
