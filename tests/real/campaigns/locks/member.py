"""A member process like `support.member_program`, whose threads contend for a lock or run a measurement."""

import contextlib
import threading
import time
from collections.abc import Callable
from typing import Any

import coord
from coord._platform.clock import clock
from real.campaigns.child import run_child
from real.campaigns.faults.member import keep_to_proxies
from real.campaigns.faults.record import Recorder
from real.campaigns.locks.contenders import LOCK, Contenders
from support.member_program import Served


class LockServed(Served):
    def __init__(self, node: coord.Node, record: str, process: str) -> None:
        super().__init__(node)
        self._record = record
        self._process = process
        self._contenders: Contenders | None = None
        self._hold: coord.Hold | None = None
        self._cycling = threading.Event()
        self._waiting: list[threading.Thread] = []
        self._waited: list[float] = []

    # -- Contending, under faults

    def begin_clients(self, threads: dict[str, int], **settings: Any) -> None:
        recorder = Recorder(self._record, self._process)
        number = threads.get(self._node.name, 0)
        self._contenders = Contenders(self._node, recorder, seed=self._process, threads=number, **settings)

    def end_clients(self, timeout: float) -> None:
        if self._contenders is not None:
            self._contenders.stop(timeout)

    def acknowledged(self) -> int:
        """Return the number of finished holds in this process."""
        return self._contenders.holds if self._contenders is not None else 0

    def busy(self) -> tuple[int, float]:
        """Return a working holder's token and its remaining seconds of work."""
        return self._contenders.busy() if self._contenders is not None else (0, 0.0)

    def linger(self, token: int, seconds: float) -> bool:
        """Make the holder of `token` work for `seconds` from now. Returns False if it has already finished."""
        return self._contenders is not None and self._contenders.linger(token, seconds)

    def over(self, token: int) -> bool:
        """Return whether the hold with this token has ended."""
        return self._contenders is not None and self._contenders.over(token)

    def lock(self, name: str = LOCK) -> dict[str, Any]:
        """Return the lock's holders and waiters according to this member's replica."""
        info = self._node.lock(name).describe()
        return {
            "holders": [[holder.owner, holder.token] for holder in info.holders],
            "waiting": [waiter.owner for waiter in info.waiting],
        }

    def status(self) -> dict[str, Any]:
        status = self._node.status()
        return {**super().status(), "last_index": status.last_index, "commit_index": status.commit_index}

    def dump_log(self, path: str) -> int:
        """Write the applied log to `path`, and return the applied index. The log must not have been compacted."""
        loop = self._node._caller.running_loop()

        def copy() -> tuple[list[bytes], int]:
            log, applied = loop.engine.core.log, loop.engine.machine.applied_index
            assert log.first_index == 1, "the log was compacted"
            return [batch.data for batch in log.between(1, applied)], applied

        batches, applied = loop.call(copy, 30.0)
        with open(path, "wb") as file:
            for data in batches:
                file.write(data)
        return int(applied)

    # -- Measuring

    def hold(self, name: str) -> int:
        """Acquire the lock and keep it. Returns the token."""
        hold = self._node.lock(name, lock_delay=0).acquire(timeout=30)
        assert hold is not None, f"could not acquire {name}"
        self._hold = hold
        return hold.token

    def release_held(self) -> None:
        assert self._hold is not None
        # If this process was paused for too long, the hold is already lost.
        with contextlib.suppress(coord.NotHeld):
            self._hold.release()

    def try_in_vain(self, name: str, tries: int, timeout: float) -> list[float]:
        """Call `acquire` in `tries` threads simultaneously, and return the durations. Every call must time out."""
        took, problems = [], []
        gate = threading.Barrier(tries)

        def attempt() -> None:
            lock = self._node.lock(name)
            gate.wait()
            began = clock()
            hold = lock.acquire(timeout=timeout)
            took.append(clock() - began)
            if hold is not None:
                problems.append(f"granted after {took[-1]:.3f} s")

        _together([attempt] * tries)
        assert not problems, f"{name} was granted although it should be unavailable: {problems}"
        return took

    def cycles(self, name: str, count: int) -> list[float]:
        """Acquire and release the lock `count` times, and return the duration of each cycle in seconds."""
        lock, took = self._node.lock(name), []
        for _ in range(count):
            began = clock()
            hold = lock.acquire(timeout=30)
            assert hold is not None, f"could not acquire {name}"
            hold.release()
            took.append(clock() - began)
        return took

    def begin_cycles(self, name: str, threads: int) -> None:
        """Start threads that acquire and release the lock until `end_cycles`."""
        self._cycling.clear()

        def cycle() -> None:
            lock = self._node.lock(name)
            while not self._cycling.is_set():
                hold = lock.acquire(timeout=30)
                assert hold is not None, f"could not acquire {name}"
                hold.release()

        self._waiting = [threading.Thread(target=cycle, daemon=True) for _ in range(threads)]
        for thread in self._waiting:
            thread.start()

    def end_cycles(self) -> None:
        self._cycling.set()
        for thread in self._waiting:
            thread.join(30.0)
            assert not thread.is_alive(), "a contender hangs"

    def begin_waiting(self, name: str, threads: int) -> None:
        """Start threads that each wait for the lock, and release it immediately."""
        self._waited = []

        def wait() -> None:
            lock = self._node.lock(name)
            used = time.thread_time()
            hold = lock.acquire()
            self._waited.append(time.thread_time() - used)
            assert hold is not None
            hold.release()

        self._waiting = [threading.Thread(target=wait, daemon=True) for _ in range(threads)]
        for thread in self._waiting:
            thread.start()

    def end_waiting(self) -> list[float]:
        """Wait for the waiting threads to finish, and return each thread's CPU seconds."""
        for thread in self._waiting:
            thread.join(30.0)
            assert not thread.is_alive(), "a waiter hangs"
        return self._waited

    def counters(self) -> dict[str, int]:
        counters = self._node._caller.running_loop().engine.counters
        return {
            "frames_sent": counters.frames_sent,
            "frames_received": counters.frames_received,
            "turns": counters.iterations,
            "entries": counters.entries_applied,
        }


def _together(targets: list[Callable[[], None]]) -> None:
    threads = [threading.Thread(target=target, daemon=True) for target in targets]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60.0)
        assert not thread.is_alive(), "an acquire hangs"


def start(record: str, process: str, proxied: bool, **settings: Any) -> LockServed:
    # This member has an ordinary disk.
    del settings["journal"], settings["lies"]
    if proxied:
        keep_to_proxies()
    return LockServed(coord.Node(**settings, registry=None).start(), record, process)


if __name__ == "__main__":
    run_child(start)
