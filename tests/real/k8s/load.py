"""Sends requests to the application's ready pods during a scenario, and checks the history afterwards."""

import contextlib
import random
import threading
import time
import uuid
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from coord._platform.clock import clock
from real.elastic import pod_history
from real.elastic.fleet import request
from real.elastic.pod_history import Write
from real.k8s.application import WEB_PORT, Application, Pod
from real.k8s.guide import REPORT_SECONDS

#: The seconds between two requests of one client, and the seconds for which clients avoid an unresponsive pod.
_PAUSE, _EJECTED = 0.1, 10.0


class Load:
    """Three writers, two clients that compete for the export lock, and one whose requests do not use coord."""

    def __init__(self, application: Application) -> None:
        self._application, self._stopping = application, threading.Event()
        self._serving = application.serving()
        self._ejected_until: dict[Pod, float] = {}
        self._started, self._started_at = clock(), time.time()
        self._writes: list[Write] = []
        #: The lowest numbers seen, in four samples per second.
        self.fewest_voters, self.fewest_ready = 99, len(self._serving)
        #: The status codes of the requests that do not use coord.
        self.page_statuses = Counter[int]()
        #: The names of pods that the scenario killed. Their last run may be repeated.
        self.killed: set[str] = set()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        steps = [*[self._write] * 3, *[self._export] * 2, self._get_page, self._sample]
        with ThreadPoolExecutor(len(steps)) as threads:
            futures = [threads.submit(self._repeat, step) for step in steps]
            try:
                yield
            finally:
                self._stopping.set()
        for future in futures:
            future.result()

    def check(self, *, majority_survived: bool) -> dict[str, object]:
        """Check the history of the application so far, and return this scenario's measurements."""
        application, stored = self._application, self._application.stored_keys()
        holds, runs = application.holds(), application.due_times()
        application.writes += self._writes
        lost = {write.key for write in application.writes} - set(stored)
        missed = pod_history.missed_due_times([due for due, _ in runs], REPORT_SECONDS, self._started_at)
        results = {
            "longest write gap (s)": pod_history.longest_gap(self._writes, self._started),
            "fewest voters": self.fewest_voters,
            "fewest ready pods": self.fewest_ready,
            "writes": len(self._writes),
            "lost writes": len(lost),
            "holds": sum(hold.first >= self._started_at for hold in holds),
            "runs": sum(due >= self._started_at for due, _ in runs),
            "missed due times": len(missed),
            "failed page requests": self.page_statuses.total() - self.page_statuses[200],
        }
        assert results["writes"] and results["holds"] and results["runs"], f"the load had no effect: {results}"
        pod_history.check_holds(holds)
        last_of_killed = {max((run for run in runs if run[1] == pod), default=None) for pod in self.killed}
        pod_history.check_no_repeated_run(
            [run[0] for run in runs if run[0] >= self._started_at and run not in last_of_killed]
        )
        if majority_survived:
            pod_history.check_writes(application.writes, stored)
            assert not missed, f"these due times did not run: {missed}. {results}"
        application.writes = [write for write in application.writes if write.key not in lost]
        return results

    def _repeat(self, step) -> None:
        while not self._stopping.wait(_PAUSE):
            step()

    def _choose(self) -> Pod | None:
        """Choose a ready pod. Like a load balancer, avoid one that has just failed to respond."""
        pods = [pod for pod in self._serving if clock() >= self._ejected_until.get(pod, 0)]
        return random.choice(pods or self._serving or [None])

    def _call(self, method: str, path: str) -> int:
        if (pod := self._choose()) is None:
            return 0
        status, _ = request(pod.ip, WEB_PORT, path, method, "on", timeout=3)
        if not status:
            self._ejected_until[pod] = clock() + _EJECTED
        return status

    def _write(self) -> None:
        key, started = f"settings/{uuid.uuid4().hex[:12]}", clock()
        if self._call("PUT", f"/{key}") == 200:
            self._writes.append(Write(key, "", started, clock()))

    def _export(self) -> None:
        self._call("POST", "/export")

    def _get_page(self) -> None:
        self.page_statuses[self._call("GET", "/")] += 1

    def _sample(self) -> None:
        self._serving = self._application.serving()
        self.fewest_ready = min(self.fewest_ready, len(self._serving))
        if (pod := self._choose()) is not None and (voters := self._application.voters(pod)):
            self.fewest_voters = min(self.fewest_voters, len(voters))
        time.sleep(0.25 - _PAUSE)
