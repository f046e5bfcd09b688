"""Runs DNS lookups in the background, because an unresponsive name server blocks a lookup for minutes."""

import math
from collections.abc import Callable
from typing import NamedTuple

from coord._concurrency.threads import join
from coord._platform.own_threads import new_thread


class DnsAnswer(NamedTuple):
    """The result of the latest lookup of DNS seeds. The default value means that no lookup has finished yet."""

    #: As `tcp://IP:PORT`. If the lookup failed, they are empty or outdated.
    addresses: tuple[str, ...] = ()
    #: Why the lookup failed, or "".
    error: str = ""
    #: When the lookup started, on the monotonic clock.
    resolved_at: float = -math.inf


class Lookup[T]:
    """One call of `query` on a daemon thread, which then calls `notify` and ends.

    A lookup cannot be interrupted, so there is nothing to close. In a forked child, a pending lookup has failed.
    """

    def __init__(self, query: Callable[[], T], notify: Callable[[], None] = lambda: None) -> None:
        self.result: T | None = None
        #: The reason, while `result` is None.
        self.error = "no name server has answered"
        self._finished = False
        self._thread = new_thread(self._run, args=(query, notify), name="coord-dns")
        try:
            self._thread.start()
        except RuntimeError as error:  # there are too many threads, or the interpreter is exiting
            self.error = str(error)
            notify()

    @property
    def is_done(self) -> bool:
        return self._finished or not self._thread.is_alive()

    def wait(self, timeout: float) -> T | None:
        """Wait up to `timeout` seconds, and return `result`."""
        if not self.is_done:
            join(self._thread, max(0.0, timeout))
        return self.result

    def _run(self, query: Callable[[], T], notify: Callable[[], None]) -> None:
        try:
            self.result = query()
        except (OSError, ValueError) as error:  # ValueError: a label that idna cannot encode
            self.error = str(error)
        self._finished = True
        notify()
