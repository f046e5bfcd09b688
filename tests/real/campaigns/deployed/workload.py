"""The load of one worker: the clients of the fault runs, plus steady writes, reads with a bounded age, and locks.

Calls on the config map are recorded in a `.history` file, and calls on locks in a `.locks` file.
"""

import contextlib
import math
import random
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Any

import coord
from coord._platform.clock import clock
from real.campaigns.faults.clients import DEFAULT_READER, KEY_SECONDS, KEYS, PREFIX, TIMEOUTS, Clients
from real.campaigns.faults.record import OK, REFUSED, UNKNOWN, Recorder

STEADY = "steady writer"
#: The clients that must succeed in every worker after a fault has healed.
ACTIVITIES = ("writer 0", STEADY, "reader 0", DEFAULT_READER, "looker", "max_age reader", "age reader", "short holder")
#: Seconds between two asynchronous writes. They do not wait for each other, so the load continues during a stall.
STEADY_SECONDS = 0.2
#: Reads with a bounded age choose among the keys of this many past seconds, mostly among the latest.
_PAST_SECONDS = 12.0
#: Number of locks of each kind, and the longest hold in seconds. Long holds outlast a session, so that a fault makes
#: their holder lose the lock while it still polls `held()`.
_LOCKS = 4
_SHORT_HOLD, _LONG_HOLD = 0.1, 20.0
_POLL_SECONDS = 0.05


class _ProgressRecorder(Recorder):
    """Also remembers, for each client, when its latest successful call started."""

    def __init__(self, path: Path, process: str) -> None:
        super().__init__(str(path), process)
        self._pending: dict[int, tuple[str, float]] = {}
        self.succeeded: dict[str, float] = {}
        self.written = 0

    def begin(self, client: str, op: str, **what: Any) -> int:
        number = super().begin(client, op, **what)
        self._pending[number] = client, clock()
        return number

    def end(self, number: int, outcome: str, **what: Any) -> None:
        super().end(number, outcome, **what)
        client, started = self._pending.pop(number)
        if outcome == OK:
            self.succeeded[client] = started

    def acknowledge(self, number: int, revision: int) -> None:
        self.written = revision
        super().acknowledge(number, revision)


class Workload(Clients):
    """Runs until `stop`. Only the watch continues after that."""

    def __init__(self, here: coord.Client, directory: Path, process: str, seed: int, is_cached: bool) -> None:
        """`process` starts with the host's name and a slash."""
        stem = process.replace("/", "")
        self._history = _ProgressRecorder(directory / f"{stem}.history", process)
        self._locks = _ProgressRecorder(directory / f"{stem}.locks", process)
        self._steady_writes = 0
        # Replaying a long run in every new worker would take most of the CPU time.
        since = max(1, _applied_index(here) - 500)
        load = {"pace": 0.25, "value_bytes": 0, "writers": 1, "readers": 1}
        super().__init__(here, self._history, seed=f"{seed} {process}", watch_from=since, is_cached=is_cached, **load)
        more = [
            self._thread(self._write_steadily, STEADY),
            self._thread(self._read_with_max_age, "max_age reader"),
            self._thread(self._read_after_age, "age reader"),
            self._thread(partial(self._hold, "short", _SHORT_HOLD), "short holder"),
            self._thread(partial(self._hold, "long", _LONG_HOLD), "long holder"),
            self._thread(self._hold_repeatedly, "cached holder"),
        ]
        self._threads += more
        for thread in more:
            thread.start()

    def progress(self) -> dict[str, Any]:
        """Return the part of the worker's status that `real.campaigns.deployed.progress` reads."""
        return {
            "succeeded": {**self._history.succeeded, **self._locks.succeeded},
            "steady writes": self._steady_writes,
            "written": self._history.written,
            "watched": self.told,
        }

    def _note_resyncs(self) -> None:
        """Do nothing: the watch of a client raises Compacted where a member would report differences."""

    def _tell_roles(self) -> None:
        """Do nothing: a client has no role."""

    # -- Steady writes

    def _write_steadily(self, client: str, rng: random.Random) -> None:
        while not self._ending.wait(STEADY_SECONDS):
            now = clock()
            key, value = _key_at(now, self._node.name), f"{self._seed} {client} {now:.6f}"
            number = self._history.begin(client, "put", key=key, value=value)
            self._node.config.put_async(key, value).add_done_callback(partial(self._record_write, number))

    def _record_write(self, number: int, write: Future[int]) -> None:
        error = write.exception()
        if error is None:
            self._history.acknowledge(number, write.result())
            self._steady_writes += 1
        else:
            self._history.end(number, REFUSED if isinstance(error, coord.Unavailable) else UNKNOWN)

    # -- Reads with a bounded age

    def _read_with_max_age(self, client: str, rng: random.Random) -> None:
        while not self._ending.wait(rng.uniform(0, self._pace)):
            max_age = rng.uniform(0.3, 2.0)
            self._read_as_of(client, rng, clock() - max_age, max_age)

    def _read_after_age(self, client: str, rng: random.Random) -> None:
        while not self._ending.wait(rng.uniform(0, self._pace)):
            now = clock()
            self._read_as_of(client, rng, max(0.0, now - self._node.config.age()), math.inf)

    def _read_as_of(self, client: str, rng: random.Random, as_of: float, max_age: float) -> None:
        """Make a read that must include every write that was acknowledged before the time `as_of`."""
        key = _key_at(as_of - _PAST_SECONDS * rng.random() ** 3, rng.randrange(KEYS))
        number = self._history.begin(client, "look", key=key, as_of=as_of, max_age=max_age)
        try:
            self._answer(number, self._node.config.entry(key, timeout=rng.uniform(*TIMEOUTS), max_age=max_age))
        except coord.TooStale, coord.Unavailable:
            self._history.end(number, REFUSED)

    # -- Locks

    def _hold(self, kind: str, longest: float, client: str, rng: random.Random) -> None:
        if not self._ending.wait(rng.uniform(0, 0.4)):
            self._hold_once(f"{kind}/{rng.randrange(_LOCKS)}", rng.uniform(0, longest), client, TIMEOUTS[1])

    def _hold_repeatedly(self, client: str, rng: random.Random) -> None:
        """Use one lock several times, mostly cached. Other workers recall it with and without waiting."""
        name = f"cached/{rng.randrange(8 * _LOCKS)}"
        for _ in range(rng.randrange(60)):
            if self._ending.wait(rng.uniform(0, 0.1)):
                return
            seconds, timeout = rng.choice((0, 0, _SHORT_HOLD)), rng.choice((0, TIMEOUTS[1]))
            self._hold_once(name, seconds, client, timeout, cached=rng.random() < 0.98)

    def _hold_once(self, name: str, seconds: float, client: str, timeout: float, cached: bool = False) -> None:
        """Acquire a lock, poll `held()` for a while, and release the lock."""
        number = self._locks.begin(client, "acquire", key=name)
        try:
            # A fenced lock has no lock-delay that would hide a `held()` that stays true for too long.
            hold = self._node.lock(name, fenced=True, cached=cached).acquire(timeout=timeout)
        except coord.Unavailable:
            hold = None
        if hold is None:
            self._locks.end(number, REFUSED)
            return
        try:
            token = hold.token
        except coord.LockLost:
            self._locks.end(number, REFUSED)
            self._release(hold)
            return
        self._locks.end(number, OK, token=token)
        until = clock() + seconds
        while clock() < until and not hold.lost.is_set() and not self._ending.wait(_POLL_SECONDS):
            number = self._locks.begin(f"{client} poll", "held", key=name, token=token)
            self._locks.end(number, OK if hold.held() else REFUSED)
        number = self._locks.begin(f"{client} release", "release", key=name, token=token)
        self._locks.end(number, OK if self._release(hold) else UNKNOWN)

    def _release(self, hold: coord.Hold) -> bool:
        """Release the lock. Returns whether the group confirmed that."""
        with contextlib.suppress(coord.NotHeld, coord.OutcomeUnknown):
            hold.release()
            return True
        return False


def _key_at(time: float, name: object) -> str:
    """Return a key that is in use at `time`. Keys change over time, which keeps each key's history short."""
    return f"{PREFIX}{int(time / KEY_SECONDS)}/{name}"


def _applied_index(here: coord.Client) -> int:
    while True:
        with contextlib.suppress(coord.Unavailable):
            return here.status().applied_index
