"""A process of `benchmarks.etcd_scale`: runs many clients of one etcd server.

It runs as a script, with the checkout to measure in PYTHONPATH, so it must use only the API that older revisions have.
"""

import json
import os
import sys
import threading
import time
from pathlib import Path

import coord

#: Seconds between two new clients, so that their renewals are spread out.
CONNECT_INTERVAL = 0.02
TIMEOUT = 120.0


class Worker:
    """Each public method is one request."""

    def __init__(self) -> None:
        self._clients: list[coord.Coordinator] = []
        self._handles: list[object] = []
        self._grants: list[tuple[int, int]] = []
        self._errors: list[str] = []

    def connect(self, checkout: str, address: str, count: int, session_ttl: float, usage: str) -> None:
        """Start `count` clients. `usage` is "idle", "watch", "callback" or "hold"."""
        if not Path(coord.__file__).is_relative_to(checkout):
            raise RuntimeError(f"coord was imported from {coord.__file__} instead of {checkout}.")
        options = coord.Options(session_ttl=session_ttl, default_timeout=TIMEOUT, max_waiters=100_000)
        for number in range(count):
            client = coord.connect(address, options=options, timeout=TIMEOUT)
            self._clients.append(client)
            if usage == "hold":
                self._handles.append(client.lock(f"{os.getpid()}-{number}").acquire())
            elif usage != "idle":
                self._handles.append(client.config.watch("quiet/", callback=repr if usage == "callback" else None))
            time.sleep(CONNECT_INTERVAL)

    def threads(self) -> int:
        """Return the number of threads besides the main one."""
        return threading.active_count() - 1

    def take(self, name: str) -> None:
        self._hold = self._clients[0].lock(name).acquire()

    def release(self) -> None:
        self._hold.release()

    def enqueue(self, name: str, client: int, position: int, repeat: bool) -> None:
        """Have a client wait for the lock and release it immediately. With `repeat`, it then waits again."""
        lock = self._clients[client].lock(name)
        threading.Thread(target=self._wait, args=(lock, position, repeat), daemon=True).start()

    def grants(self) -> list[tuple[int, int]]:
        """Return the token and the waiter's position for each grant since the last call."""
        if self._errors:
            raise RuntimeError(f"{len(self._errors)} waiters failed, the first with {self._errors[0]}")
        return [self._grants.pop() for _ in range(len(self._grants))]

    def _wait(self, lock: coord.Lock, position: int, repeat: bool) -> None:
        try:
            while True:
                with lock as hold:
                    self._grants.append((hold.token, position))
                if not repeat:
                    return
        except coord.CoordError as error:
            self._errors.append(repr(error))


def main() -> None:
    worker = Worker()
    for line in sys.stdin:
        request = json.loads(line)
        result = getattr(worker, request.pop("do"))(**request)
        print(json.dumps({"outcome": "done", "result": result}), flush=True)


if __name__ == "__main__":
    main()
