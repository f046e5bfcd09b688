"""Resolves host names on a separate thread, so that a slow DNS server delays only the lookups.

libzmq could resolve names itself, but it does so on the thread that serves every connection, so a slow DNS server would
stall them all.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable

from coord.transports.address import Address, Target, look_up


class AddressResolver:
    """Resolves addresses sequentially, on a daemon thread that runs only while lookups are pending.

    At most one lookup per peer is queued, so the queues are bounded by the number of peers. A lookup cannot be
    interrupted. After `close`, its result is discarded and the thread exits.
    """

    def __init__(self, notify: Callable[[], None]) -> None:
        #: Called from the thread after each answer. Must be safe at any time.
        self._notify = notify
        self._lock = threading.Lock()
        self._pending: deque[Address] = deque()
        #: Completed lookups, for `results` to return.
        self.found: deque[tuple[Address, list[Target], str]] = deque()
        self._running = False
        self._closed = False

    def submit(self, address: Address) -> None:
        """Queue a lookup of `address` without blocking. `results` will return the result."""
        with self._lock:
            if self._closed or address in self._pending:
                return
            self._pending.append(address)
            if self._running:
                return
            self._running = True
        try:
            threading.Thread(target=self._run, name="coord-resolver", daemon=True).start()
        except RuntimeError as error:  # no thread can start: there are too many, or the interpreter is ending
            with self._lock:
                self._running = False
                self.found.extend((pending, [], str(error)) for pending in self._pending)
                self._pending.clear()
            self._notify()

    def results(self) -> list[tuple[Address, list[Target], str]]:
        """Return the lookups that have completed since the last call.

        Each result is a tuple of the address, its targets, and the reason for the failure if there are no targets.
        """
        found = []
        while self.found:
            found.append(self.found.popleft())
        return found

    def close(self) -> None:
        """Discard all pending lookups, without waiting for a lookup that is in progress."""
        with self._lock:
            self._closed = True
            self._pending.clear()

    def _run(self) -> None:
        while True:
            with self._lock:
                if not self._pending:
                    self._running = False
                    return
                address = self._pending.popleft()
            targets: list[Target] = []
            reason = "the host name does not resolve to any address"
            try:
                targets = look_up(address)
            except (OSError, ValueError) as error:  # ValueError: a label that idna cannot encode
                reason = str(error)
            with self._lock:
                if self._closed:
                    self._running = False
                    return
                self.found.append((address, targets, reason))
            self._notify()
