"""Limits how many workers of a host start a helper process at the same time.

A helper takes the data directory's lock only after it has imported coord. Until then, every worker finds the lock free,
and their helpers would compete for the CPU. A worker therefore locks a slot first. The holder of a slot may be paused,
so the waiting workers get one more slot after each interval. On Linux, the holder also listens on a socket, so that
the waiting workers can sleep until it has finished.

Slots only save work. The data directory's lock alone decides which process runs the member.
"""

import math
import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from coord._concurrency.threads import ReentrantEvent
from coord._consensus.storage.directory import IDENTITY
from coord._platform.clock import clock
from coord._platform.descriptors import Descriptors, owned_socket
from coord._platform.file_locks import try_lock
from coord._platform.files import NO_FOLLOW, remove
from coord._platform.interrupts import ignoring
from coord._platform.sockets import AF_UNIX
from coord.transports.address import Target
from coord.transports.hangup import HAS_ABSTRACT_NAMES, await_hangup

#: Seconds after which a second worker may start a helper.
_FIRST_INTERVAL_SECONDS = 4.0
#: Seconds until each further worker may. Two late helpers suggest an overloaded machine, where more only add load.
_INTERVAL_SECONDS = 10.0
#: Every release accepts files with this prefix in a directory that has no identity yet.
_PREFIX = f"{IDENTITY}.helper-"


class HelperSlots:
    """One worker's access to the slots of a data directory."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._files = Descriptors()
        self._waiting_since: float | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether the last claim found no free slot."""
        return self._waiting_since is not None

    def end_wait(self) -> None:
        """Record that a member is running, so that the next takeover starts with one slot again."""
        self._waiting_since = None

    @contextmanager
    def claim(self) -> Iterator[bool]:
        """Yield whether this worker may start a helper now, and hold its slot until the block ends. Never waits."""
        now = clock()
        since = self._waiting_since or now
        for number in range(_slots_after(now - since)):
            with ExitStack() as cleanup:
                if self._lock(number, cleanup):
                    self.end_wait()
                    self._listen(number, cleanup)
                    yield True
                    return
        self._waiting_since = since
        yield False

    def wait(self, interrupt: ReentrantEvent, timeout: float = math.inf) -> bool:
        """Sleep until the newest slot is released, a further slot is due, `interrupt` is set or `timeout` passes.

        Return False without sleeping if the last claim did not fail, or if the slot's holder cannot be reached.
        """
        if (since := self._waiting_since) is None or not HAS_ABSTRACT_NAMES:
            return False
        newest = _slots_after(waited := clock() - since) - 1
        timeout = min(timeout, _FIRST_INTERVAL_SECONDS + newest * _INTERVAL_SECONDS - waited)
        with ignoring(OSError):
            return await_hangup(Target("", AF_UNIX, self._socket_name(newest)), interrupt, timeout=timeout)
        return False

    def _listen(self, number: int, cleanup: ExitStack) -> None:
        """Listen for waiting workers until `cleanup` closes. Their connections are never accepted."""
        if HAS_ABSTRACT_NAMES:
            with ignoring(OSError):  # the other workers then poll
                listener = cleanup.enter_context(owned_socket(lambda: socket.socket(AF_UNIX)))
                listener.bind(self._socket_name(number))
                listener.listen(socket.SOMAXCONN)

    def _socket_name(self, number: int) -> str:
        """Return an abstract name, which leaves no file behind. May raise OSError."""
        status = os.stat(self._directory)
        return f"\0coord helper {status.st_dev} {status.st_ino} {number}"

    def _lock(self, number: int, cleanup: ExitStack) -> bool:
        """Lock a slot until `cleanup` closes. Return False only if another worker holds the slot."""
        path = os.path.join(self._directory, f"{_PREFIX}{number}")
        with ignoring(OSError):  # a full disk, for example, must not prevent the start
            if number == 0:
                # The first slot is the directory itself, so a normal start creates no file.
                descriptor = self._files.open(self._directory, os.O_RDONLY)
            else:
                descriptor = self._files.open(path, os.O_RDWR | os.O_CREAT | NO_FOLLOW)
            cleanup.callback(self._files.close, descriptor)
            if not try_lock(descriptor):
                return False
            if number > 0:
                cleanup.callback(_discard, path)
        return True


def _slots_after(waited: float) -> int:
    if waited < _FIRST_INTERVAL_SECONDS:
        return 1
    return 2 + int((waited - _FIRST_INTERVAL_SECONDS) / _INTERVAL_SECONDS)


def _discard(path: str) -> None:
    with ignoring(OSError):
        remove(path)
