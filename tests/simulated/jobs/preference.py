"""The preference must not cost a run: random groups with frozen, blocked, recycling and permanently failing workers.

One worker can always do the job. The checker does not know the order of the workers, and requires that:

- a due time has a successful run, unless the retry delay of a failure has used up the time in which it may start;
- a broken worker gets no second attempt, unless the working workers have failed since its first.
"""

import math
import random
from unittest.mock import patch

from coord._extensions.jobs import turn
from coord._extensions.jobs.definition import DECLARED
from coord._extensions.jobs.plan import Jitter
from coord._extensions.jobs.timer import TIMER
from coord._features.calls.caller import caller_of
from simulated.jobs.deployment import HOUR, MINUTE, utc

START = utc("2026-01-20 14:00")
#: The key of a retry delay may expire this many seconds late.
_EXPIRY_SECONDS = 1.0


class Scenario:
    def __init__(self, seed, deploy):
        self._deploy = deploy
        rng = self._rng = random.Random(seed)
        self.seed = seed
        self.workers = rng.choice([3, 5, 5, 7, 9])
        self.period = rng.choice([1, 2, 5, 20, MINUTE, HOUR])
        self.grace = rng.choice([0.2, 1, 2.5, 8] + [None] * 2 * (self.period < HOUR))
        self.jitter = rng.choice([0, 0, min(self.period / 2, 3)])
        self.retry = rng.choice([None, None, 0, 0.5, 3])
        #: The fault of each worker, in the initial order.
        self.faults = {}
        #: The due time at which the first attempt of a working worker fails too.
        self._unlucky = START + self.period * rng.randrange(1, 20)

    def __str__(self):
        settings = {name: value for name, value in vars(self).items() if not name.startswith("_")}
        return f"{settings}. Repeat with: python tests scheduling preference --seed {self.seed} --seconds 0"

    def run(self):
        with self._deploy(START - 0.95, members=self.workers, seed=self.seed) as site:
            site.declare(self.period, grace=self.grace, jitter=self.jitter, retry=self.retry, work=self._work)
            self._inject(site)
            dues = [START + number * self.period for number in range(self.workers + 2)]
            for due in dues:
                start, end = self._window(due)
                site.skip_to(start - 0.1)
                while site.now < end and not any(run.due == due and run.ended for run in site.runs):
                    site.group.run(0.25)
                site.group.run(0.25)
                self._check_due(due, [run for run in site.runs if run.due == due])
            self._check_attempts(site.runs)

    def _work(self, run):
        if self.faults[run.worker] == "broken":
            raise ConnectionError("this worker always fails")
        if run.due == self._unlucky:
            self._unlucky = None
            raise ConnectionError("this failure is transient")

    def _inject(self, site):
        """Give faults to the first workers of the order, where they do the most harm."""
        rng = self._rng
        order = site.order()
        kinds = rng.sample(["broken", "frozen", "blocked", "recycling"], rng.randint(1, 4))
        faulty = rng.choice([self.workers - 1, rng.randrange(1, self.workers)])
        for rank, worker in enumerate(order):
            fault = self.faults[worker] = rng.choice(kinds if rank < faulty else ["none", "none", "recycling"])
            caller = caller_of(site[worker])
            if fault == "frozen":
                # Only the timer stops, so the group keeps its quorum, and the worker stays in the roster.
                TIMER.get(caller)._tick = lambda: None
            elif fault == "blocked":
                DECLARED.get(caller)["job"].is_responsive = lambda *_: False
            elif fault == "recycling":
                _make_due_for_recycling(TIMER.get(caller))

    def _window(self, due):
        """Return the first and the last time at which the run for `due` may start."""
        jitter = Jitter("job", self.jitter)
        start = jitter.start(due, due + self.period)
        return start, min(start + (self.grace or math.inf), jitter.start(due + self.period, due + 2 * self.period))

    def _check_due(self, due, runs):
        assert runs, f"no worker started the run at {due - START:g} s in {self}"
        if not runs[-1].ended:
            delay = MINUTE if self.retry is None else self.retry
            left = self._window(due)[1] - (runs[-1].began + delay + _EXPIRY_SECONDS)
            assert left <= 0, f"no worker retried the run at {due - START:g} s, with {left:.1f} s left, in {self}"

    def _check_attempts(self, runs):
        failed = set()
        for run in runs:
            if self.faults[run.worker] == "broken":
                assert run.worker not in failed, f"{run.worker} failed again at {run.began - START:.2f} s in {self}"
                failed.add(run.worker)
            elif not run.ended:
                failed.clear()


def _make_due_for_recycling(timer):
    """Act like a gunicorn worker that is past its limit and waits for a long run. All workers share this process."""

    def while_due(method):
        def call(*arguments):
            with patch.object(turn, "is_due_for_recycling", lambda: True):
                return method(*arguments)

        return call

    timer._start_check = while_due(timer._start_check)
    timer._on_end = while_due(timer._on_end)
