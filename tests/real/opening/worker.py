"""A `coord.open` worker that executes JSON requests, like `support.member_program`."""

import json
import logging
import os
import signal
import sys
import threading
import time
from typing import Any

import coord
from coord._entry_points.opening import Opened
from support.member_program import Served, say, serve

#: A forked child exits after this long, even if the test fails.
_CHILD_SECONDS = 120


class Worker(Served):
    """The requests that a test can send, one per method."""

    def __init__(self, opened: coord.Client) -> None:
        super().__init__(opened)
        assert isinstance(opened, Opened)
        self._opened = opened
        self._holds: dict[str, coord.Hold] = {}
        self._sessions: list[str] = []
        opened.session.on_change(self._sessions.append)

    def runs(self) -> bool:
        """Whether the member runs in this process."""
        assert self._opened._backend._host is not None
        return self._opened._backend._host.member is not None

    def home(self) -> str | None:
        """Return the address of the member that this process is attached to."""
        return self._opened._caller.view.remote.connection.selector.attached_address

    def who(self) -> list[str]:
        status = self._opened.status()
        return [status.name, status.role]

    def session(self) -> list[Any]:
        """Return the session's id, and all states that it has been in."""
        return [self._opened.session.id, self._sessions]

    def take(self, lock: str) -> int:
        """Acquire the lock, keep it, and return its token."""
        hold = self._opened.lock(lock).acquire(timeout=60)
        assert hold is not None, f"timed out waiting for the lock {lock}"
        self._holds[lock] = hold
        return hold.token

    def give(self, lock: str) -> None:
        self._holds.pop(lock).release()

    def waiting(self, lock: str) -> list[str]:
        return [one.owner for one in self._opened.lock(lock).describe().waiting]

    def is_free(self, lock: str) -> bool:
        hold = self._opened.lock(lock).acquire(blocking=False)
        if hold is not None:
            hold.release()
        return hold is not None

    def holders(self, lock: str) -> list[str]:
        return [holder.owner for holder in self._opened.lock(lock).describe().holders]

    def holds(self) -> dict[str, bool]:
        """Return, for each acquired lock, whether it is still held and was never lost."""
        return {lock: hold.held() and not hold.lost.is_set() for lock, hold in self._holds.items()}

    def count(self, key: str, every: float) -> None:
        """Increment `key` until `rest` is called. Reports each acknowledgement, and the end."""
        threading.Thread(target=self._count, args=(key, every), daemon=True).start()

    def _count(self, key: str, every: float) -> None:
        while not self._rest.wait(every):
            try:
                value = self._opened.config.update(key, lambda before: before + 1, default=0, timeout=60)
            except coord.ClosedError:
                return
            except coord.CoordError as error:
                say(seen=[key, -1, f"{type(error).__name__}: {error}"])
                return
            say(seen=[key, value, time.monotonic()])
        say(seen=[key, 0, 0])

    def fork(self) -> list[Any]:
        """Fork a child that keeps running. Returns its pid, and the errors that the inherited handle raised there."""
        reading, writing = os.pipe()
        child = os.fork()
        if child == 0:
            signal.alarm(_CHILD_SECONDS)
            nowhere = os.open(os.devnull, os.O_RDWR)
            for descriptor in (0, 1, 2):
                os.dup2(nowhere, descriptor)
            os.write(writing, json.dumps(self._in_child()).encode())
            os.close(writing)
            while True:
                signal.pause()
        os.close(writing)
        with open(reading, "rb") as pipe:
            return [child, *json.loads(pipe.read())]

    def _in_child(self) -> list[str]:
        reported = []
        for act in (self._opened.config.snapshot, self._opened.status):
            try:
                act()
            except coord.CoordError as error:
                reported.append(type(error).__name__)
            else:
                reported.append("nothing was raised")
        self._opened.stop()
        return reported


def main() -> None:
    settings = json.loads(sys.argv[1])
    logging.basicConfig(level=logging.DEBUG, format="%(created).4f %(name)s %(message)s")
    options = coord.Options(**settings.pop("options"))
    try:
        opened = coord.open(**settings, options=options, registry=None)
    except coord.CoordError as error:
        say(error=type(error).__name__, text=str(error))
        return

    def end(number: int, frame: object) -> None:
        opened.stop()
        os._exit(0)

    signal.signal(signal.SIGTERM, end)
    say(started=os.getpid())
    serve(Worker(opened))


if __name__ == "__main__":
    main()
