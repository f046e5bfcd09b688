"""Random edits of a schedule set, which race against its runs, kills, frozen workers and lost connections.

Each write of a record is checked when the group applies it.
"""

import random
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime
from unittest.mock import patch

import coord
from coord._consensus.machine.config_store import ConfigStore
from coord._consensus.machine.values import decode_value
from coord._consensus.names import has_item
from coord._extensions.jobs.successes import due_of
from coord._records.job_items import timetable_path
from coord._records.job_summary import RECORDS, job_of
from coord._records.timetable import period_key, stored_timetable
from simulated.jobs.clients import ClientDeployment
from simulated.jobs.deployment import NOON

ITEMS = ["a", "a/b", "c", "d", "e"]


def moment(time):
    return datetime.fromtimestamp(time, UTC)


class Edits:
    def __init__(self, seed):
        self.seed = seed
        self.rng = random.Random(seed)
        self.max_running = self.rng.choice([1, 2, 4])
        self.sets = {}
        #: The holds of the functions in progress, by worker.
        self.holds = {}
        #: The runs whose function has returned, as (item, due).
        self.finished = set()
        #: The revision of each record's success.
        self.successes = {}
        #: The latest timetable of each item, unless the outcome of that edit is unknown.
        self.wanted = {}
        self.violations = []
        self.counts = Counter()

    def run(self):
        commit = ConfigStore.commit

        def observed(store, revision, writes, *rest):
            self._check_writes(store, revision, writes)
            return commit(store, revision, writes, *rest)

        members = self.rng.choice([1, 3])
        with (
            patch.object(ConfigStore, "commit", observed),
            ClientDeployment(NOON, members=members, seed=self.seed) as site,
        ):
            self.site = site
            for worker in site.names:
                self._declare(worker)
            for _ in range(40):
                self.rng.choices([self._edit, self._kill, self._lag], [12, 1, 2])[0](self.rng.choice(site.names))
                # Most steps come just around a due time.
                site.run_until(int(site.now) + 1 + self.rng.choice([-0.004, -0.001, 0.001, 0.003, 0.006, 0.3]))
            self._check_end()
        assert not self.violations, f"seed {self.seed}: {self.violations[:3]}"
        return self.counts

    def _expect(self, condition, violation):
        if not condition:
            self.violations.append(violation)

    def _declare(self, worker):
        holds = self.holds[worker] = []

        @self.site[worker].schedule_set("set", max_running=self.max_running, retry=1)
        def work(item, due, hold):
            holds.append(hold)
            valid = sum(other.held() for each in self.holds.values() for other in each)
            self._expect(valid <= self.max_running, f"{valid} runs hold a slot")
            self.counts["runs"] += 1
            try:
                self.site.group.run(self.rng.choice([0, 0.2, 1.0]))
            finally:
                holds.remove(hold)
            if self.rng.random() < 0.1:
                raise RuntimeError("injected")
            self.finished.add((item, due.timestamp()))

        self.sets[worker] = work

    def _edit(self, worker):
        item = self.rng.choice(ITEMS)
        self.counts["edits"] += 1
        single = moment(int(self.site.now) + self.rng.choice([-5, 1, 2]) + self.counts["edits"] / 1000)
        when = self.rng.choice([None, 1, 2, 3, single, single])
        self.wanted.pop(item, None)
        with suppress(coord.Unavailable, coord.OutcomeUnknown):
            if when is None:
                self.sets[worker].remove(item)
            else:
                self.sets[worker].set(item, when)
            self.wanted[item] = when

    def _kill(self, worker):
        self.site.restart(worker)
        self._declare(worker)

    def _lag(self, worker):
        """Edit through another worker, of which `worker` learns late."""
        others = [name for name in self.site.names if name != worker]
        is_frozen = self.rng.random() < 0.5
        (self.site.pause if is_frozen else self.site.drop_frames)(worker)
        if others:
            self._edit(self.rng.choice(others))
        self.site.group.run(self.rng.choice([1, 2, 2, 22]))
        if is_frozen:
            self.site.resume(worker)
        self.site.group.heal()

    def _check_writes(self, store, revision, writes):
        """Check each write of a record against the state in which the group applies it."""
        for path, _, row in writes:
            if not path.startswith(RECORDS) or row is None:
                continue
            job, key = job_of(path)
            record = decode_value(row[0])
            if (encoded := store.value(timetable_path(job))) is None:
                self.violations.append(f"{path} was written after its item was removed")
            elif record["state"] == "done":
                self.successes.setdefault(path, revision)
            elif record["state"] == "running" and "changed" not in record:
                stored = decode_value(encoded)
                due = due_of(key)
                is_current = stored_timetable(stored["when"], stored["tz"]).latest(due) == due >= stored["next"]
                self._expect(is_current, f"{path} was started under {stored}")
                self._expect(revision <= self.successes.get(path, revision), f"{path} was repeated")
            self._expect(len(store.keys(f"{RECORDS}{job}/")) <= 4, f"{job} has too many records")

    def _check_end(self):
        site = self.site
        handle = self.sets[site.names[0]]
        calm_since = site.now

        def is_served(item, when):
            if isinstance(when, datetime):
                return (item, due_of(period_key(when.timestamp()))) in self.finished
            return when is None or any(name == item and due > calm_since for name, due in self.finished)

        recurring = {item: when for item, when in self.wanted.items() if isinstance(when, int)}
        for _ in range(90):
            site.group.run(1)
            stored = {item: found.when for item, found in handle.items().items() if item in self.wanted}
            unserved = [item for item, when in self.wanted.items() if not is_served(item, when)]
            if stored == recurring and not unserved:
                break
        else:
            self.violations.append(f"{unserved} never ran, or {stored} is not {recurring}")
        for item in ITEMS:
            handle.remove(item)
        site.group.run(2)
        self._expect(not (left := [key for key in site.keys("coord/") if has_item(key)]), f"{left} were left behind")
