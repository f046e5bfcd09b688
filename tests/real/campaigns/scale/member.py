"""A member process that times each iteration of its loop. It is controlled like `support.member_program`."""

import gc
import threading
import time
from pathlib import Path
from typing import Any

import coord
from coord._client.loop import Loop
from coord._member.replica import Replica
from real.campaigns.child import run_child
from real.campaigns.measuring import percentile, resident_bytes
from real.campaigns.scale.seed import key_of, make_node


class Member:
    """The member process. Each public method is a request that the parent can send."""

    def __init__(self, name: str, directory: str, addresses: dict[str, str], options: coord.Options) -> None:
        self._iterations: list[float] = []
        #: The thread's CPU time for each iteration, which other processes cannot inflate.
        self._work: list[float] = []
        self._collections: list[float] = []
        self._told = 0
        self._writing: threading.Thread | None = None
        self._stop = threading.Event()
        self._latencies: list[float] = []
        self._time_iterations()
        self._time_collections()
        began = time.perf_counter()
        self._node = make_node(name, Path(directory), addresses, options)
        self._node.start(timeout=300)
        self.started = time.perf_counter() - began

    @property
    def _replica(self) -> Replica:
        loop = self._node._caller.loop
        assert loop is not None
        return loop.engine

    def _time_iterations(self) -> None:
        """Time each loop iteration, without the sleep between iterations. All callers wait while an iteration runs."""
        iterate = Loop._iterate
        iterations, work = self._iterations, self._work

        def timed(loop: Loop) -> float | None:
            began, worked = time.perf_counter(), time.thread_time()
            seconds = iterate(loop)
            iterations.append(time.perf_counter() - began)
            work.append(time.thread_time() - worked)
            return seconds

        Loop._iterate = timed

    def _time_collections(self) -> None:
        began = 0.0

        def note(phase: str, info: dict[str, int]) -> None:
            nonlocal began
            if phase == "start":
                began = time.perf_counter()
            else:
                self._collections.append(time.perf_counter() - began)

        gc.callbacks.append(note)

    def begin(self) -> None:
        """Discard the timings so far."""
        self._iterations.clear()
        self._work.clear()
        self._latencies.clear()
        self._collections.clear()

    def measurements(self) -> dict[str, Any]:
        core, counters = self._replica.core, self._replica.counters
        return {
            "turn": max(self._iterations, default=0.0),
            "work": max(self._work, default=0.0),
            "processor": time.process_time(),
            "collection": max(self._collections, default=0.0),
            "latency": max(self._latencies, default=0.0),
            "median": percentile(self._latencies, 0.5),
            "writes": len(self._latencies),
            "applied": core.applied,
            "keys": len(self._replica.machine.store),
            "role": core.role,
            "leader": core.leader,
            "taken": counters.snapshots_taken,
            "installed": counters.snapshots_installed,
            "memory": resident_bytes(),
            "told": self._told,
            "started": self.started,
        }

    def write(self) -> None:
        """Write keys sequentially on a thread, until `stop_writing`."""
        self._stop.clear()
        self._writing = threading.Thread(target=self._write)
        self._writing.start()

    def _write(self) -> None:
        number = 0
        while not self._stop.is_set():
            began = time.perf_counter()
            self._node.config.put(key_of(number), number, timeout=60)
            self._latencies.append(time.perf_counter() - began)
            number += 1

    def stop_writing(self) -> None:
        self._stop.set()
        assert self._writing is not None
        self._writing.join()

    def put(self, count: int) -> None:
        """Write `count` keys as fast as possible."""
        futures = []
        for number in range(count):
            futures.append(self._node.config.put_async(key_of(number), number))
            if len(futures) >= 256:
                for future in futures:
                    future.result(60)
                futures.clear()
        for future in futures:
            future.result(60)

    def watch(self) -> None:
        """Start a watch that counts its events."""

        def count(event: object) -> None:
            self._told += 1

        self._kept = self._node.config.watch(callback=count)

    def hash(self) -> str:
        return f"{self._replica.machine.state_hash:016x}"


if __name__ == "__main__":
    run_child(Member)
