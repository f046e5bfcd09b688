"""One worker of `benchmarks.schedule_sets`. It answers the requests of a `JsonProcess`."""

import json
import sys
import time

_real_time = time.time


class Worker:
    """Each public method is a request."""

    def __init__(self, directory: str) -> None:
        self._offset = 0.0
        self._runs: list[tuple[str, float]] = []
        time.time = lambda: _real_time() + self._offset
        import coord  # after the clock is replaced, because coord keeps references to it

        self._here = coord.open(data_dir=directory, mode="thread", lazy=True, timeout=120.0)

    def _record(self, item: str) -> None:
        self._runs.append((item, time.time()))

    def start(self, is_set: bool, count: int, when: str) -> None:
        """Declare the set, or `count` ordinary schedules, and join the group."""
        if is_set:
            self._reports = self._here.schedule_set("reports", tz="UTC")(self._record)
        else:
            for item in map(str, range(count)):
                self._here.schedule(f"report-{item}", when, tz="UTC")(lambda item=item: self._record(item))
        self._here.start()

    def fill(self, count: int, when: str) -> None:
        for item in map(str, range(count)):
            self._reports.set(item, when)

    def count_timetables(self) -> int:
        return len(self._here.config.keys("coord/schedule/"))

    def advance_clock(self, seconds: float) -> None:
        self._offset += seconds

    def take_runs(self) -> list[tuple[str, float]]:
        """Return the item and the start time of each run since the last call."""
        return [self._runs.pop() for _ in range(len(self._runs))]


def main() -> None:
    worker = Worker(sys.argv[1])
    for line in sys.stdin:
        request = json.loads(line)
        result = getattr(worker, request.pop("do"))(**request)
        print(json.dumps({"outcome": "done", "result": result}), flush=True)


if __name__ == "__main__":
    main()
