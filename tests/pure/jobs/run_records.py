"""Takes job records through their whole life, and prints every write with the bytes of its value.

This program must also run with 0.8.0, which produced `run_records_0_8_0.txt`. See `test_run_records.py`.
"""

from collections.abc import Callable
from typing import Any

from coord._consensus.machine.values import decode_value, encode_value
from coord._extensions.jobs import rules
from coord._extensions.jobs.recorder import RunRecorder, record_cancellation
from coord._extensions.jobs.rules import Failure, Period
from coord._records.job_keys import retry_path
from coord._records.job_trigger import Trigger
from coord._records.update import Put, Update

MONDAY = Period("bill", "monday", retry=10.0, keep=1000.0)
TUESDAY = MONDAY._replace(key="tuesday")
NEWEST = "coord/once-newest/bill"
FAILURE = Failure("OSError('offline')", "Traceback: line 1")
#: A record of the first releases, which lacks most keys.
EARLY_RECORD = {"state": "failed", "tries": 1, "by": "old", "began": 5.0, "ended": 6.0, "error": "failed"}


class Store:
    """The part of a `JobStore` that recording uses, on a dict. Each commit takes a second, and no key expires."""

    errors = ()

    def __init__(self) -> None:
        self.name = "worker-a"
        self.host = "a"
        self.time = 1_800_000_000.0
        self.has_room = True
        self.lines: list[str] = []
        self._entries: dict[str, tuple[bytes, int]] = {}
        self._revision = 0

    def now(self) -> float:
        return self.time

    def warn(self, text: str) -> None:
        """Ignore the warning, because its wording may change."""

    def read(self, path: str, linearizable: bool) -> tuple[Any, int]:
        if path not in self._entries:
            return None, 0
        data, revision = self._entries[path]
        return decode_value(data), revision

    def commit(self, update: Update, *, fenced: bool = False) -> None:
        assert all(self.read(path, True)[1] == revision for path, revision in update.revisions.items())
        self._revision += 1
        self.time += 1.0
        for path, value, ttl in update.puts:
            data = encode_value(value)
            self._entries[path] = data, self._revision
            self.lines.append(f"{self._revision} {path} ttl={ttl} {data!r}")

    def commit_start(self, period: Period, update: Update) -> None:
        self.commit(update if self.has_room else update.without_details())

    def plant(self, period: Period, value: object) -> None:
        """Make `value` the record of the job's current period, as another writer might."""
        self.commit(Update({}, [Put(period.path, value), Put(NEWEST, period.key)]))

    def start(self, period: Period) -> RunRecorder | None:
        """Start an attempt. Return None if the job must not run."""
        recorder = RunRecorder(self, period)
        outcome = "done" if recorder.is_done() else recorder.begin()
        self.lines.append(f"{period.key}: {outcome}")
        return recorder if outcome == "ran" else None

    def run(self, period: Period, failure: Failure | None = None) -> None:
        if recorder := self.start(period):
            recorder.end(failure, self.time)

    def expire_retry_delay(self, period: Period) -> None:
        self._entries.pop(retry_path(period.name, period.key), None)


def success(store: Store) -> None:
    store.run(MONDAY)
    store.run(MONDAY)
    store.run(TUESDAY)


def retries_until_given_up(store: Store) -> None:
    period = MONDAY._replace(attempts=6, backoff=True)  # more attempts than a record keeps
    for _ in range(7):
        store.run(period, FAILURE)
        store.run(period)
        store.time += 1000.0
    store.run(TUESDAY)


def takeovers(store: Store) -> None:
    for host in "abc":
        store.name = f"worker-{host}"
        store.host = host
        store.start(MONDAY)
    store.expire_retry_delay(MONDAY)
    store.run(MONDAY)


def resumption(store: Store) -> None:
    period = MONDAY._replace(is_resumable=True)
    for failure in (FAILURE, None):
        recorder = store.start(period)
        store.commit(rules.resume(period, store.read, *store.read(period.path, True)))
        recorder.end(failure, store.time)
        store.expire_retry_delay(period)


def cancellation(store: Store) -> None:
    recorder = store.start(MONDAY._replace(is_resumable=True))
    for _ in range(2):
        record_cancellation(store, MONDAY.path, recorder.record, Failure("cancelled"))


def recurring_keys(store: Store) -> None:
    for period in (MONDAY, TUESDAY, MONDAY, TUESDAY, MONDAY._replace(key="wednesday"), MONDAY, TUESDAY):
        store.run(period)
        store.time += 600.0


def schedule_with_backfill_and_trigger(store: Store) -> None:
    period = MONDAY._replace(key="2027-01-15T07:00:00+00:00", is_scheduled=True, grace_end=store.time + 60.0)
    store.run(period)
    store.run(period._replace(key="2027-01-14T07:00:00+00:00", explicit=True))
    trigger = Trigger("coord/once-triggers/bill/1", 0, "operator", "", again=True)
    recorder = RunRecorder(store, period._replace(trigger=trigger))
    recorder.begin()
    recorder.end(FAILURE, store.time)
    store.run(period._replace(key="2027-01-15T08:00:00+00:00"))


def parallel_keys(store: Store) -> None:
    first = store.start(MONDAY._replace(has_own_lock=True))
    store.run(TUESDAY._replace(has_own_lock=True), FAILURE)
    first.end(None, store.time)


def full_quota(store: Store) -> None:
    store.run(MONDAY, FAILURE)
    store.expire_retry_delay(MONDAY)
    store.has_room = False
    store.run(TUESDAY)
    store.run(MONDAY)


def after(value: object) -> Callable[[Store], None]:
    """Return a scenario in which another writer's `value` is retried, and then superseded and renewed."""

    def scenario(store: Store) -> None:
        store.plant(MONDAY, value)
        store.run(MONDAY._replace(is_scheduled=True))
        store.plant(MONDAY, value)
        store.run(TUESDAY)
        store.start(MONDAY)

    return scenario


NUMBERS = "ended", "changed", "revision", "success_revision", "last_success", "last_due", "failures", "keep", "retry"
SCENARIOS = {
    "success": success,
    "retries until given up": retries_until_given_up,
    "takeovers": takeovers,
    "resumption": resumption,
    "cancellation": cancellation,
    "recurring keys": recurring_keys,
    "schedule with backfill and trigger": schedule_with_backfill_and_trigger,
    "parallel keys": parallel_keys,
    "full quota": full_quota,
    "absent keys": after(EARLY_RECORD),
    "unknown keys in another order": after({"new": [1], **dict(reversed(EARLY_RECORD.items())), "state": "done"}),
    "unknown keys after crashes": after({"new": [1], **EARLY_RECORD, "state": "running", "crashes": 1}),
    "malformed numbers": after(EARLY_RECORD | dict.fromkeys(NUMBERS, "x") | {"tries": 2.5, "crashes": -1}),
    "other malformed values": after(EARLY_RECORD | {"by": 7, "earlier": [1, {}], "was_absent": "x", "host": 0}),
    "malformed state": after({"state": [], "tries": -3, "earlier": "x"}),
    "not a dict": after("text"),
}


def lines_of(name: str) -> list[str]:
    store = Store()
    SCENARIOS[name](store)
    return [f"# {name}", *store.lines]


if __name__ == "__main__":
    print("\n\n".join("\n".join(lines_of(name)) for name in SCENARIOS))
