"""A schedule on clients whose member is killed again and again, at any step of a run.

Either the member dies alone, as in a helper process, or its worker dies with it. The checker requires that:

- every due time has a run that finishes, and no two runs overlap;
- a due time runs again only if the worker of its previous run was killed before it could record the result.

The test code restarts the member. Only tests with real processes cover how workers take over a member.
"""

import math
import random
from collections import Counter
from itertools import pairwise

from simulated.jobs.clients import ClientDeployment
from simulated.jobs.deployment import NOON

PERIOD = 10
PERIODS = 8
#: While its member is up, a worker records a result within this time.
_RECORD_SECONDS = 0.05


class Takeovers:
    def __init__(self, seed):
        self._seed = seed
        self._rng = random.Random(seed)
        self._members = self._rng.choice([1, 1, 3])
        self._run_seconds = self._rng.choice([0, 0.5, 3])
        #: When the worker of a run was killed, by the run's index. Only runs that may not have been recorded are here.
        self._interrupted = {}
        self._seen = Counter()

    def __str__(self):
        return f"Repeat with: python tests scheduling takeovers --seed {self._seed} --seconds 0"

    def run(self):
        """Return how often each situation occurred."""
        dues = [NOON + number * PERIOD for number in range(1, PERIODS + 1)]
        with ClientDeployment(NOON + 1, members=self._members, workers=2 * self._members, seed=self._seed) as site:
            self._declare(site, site.names)
            for due in dues:
                # The requests before and after a run take milliseconds, so most kills aim at those.
                moment = self._rng.choice([0, self._run_seconds, self._rng.uniform(-1, self._run_seconds)])
                site.run_until(due + moment + self._rng.uniform(0, 0.04))
                self._kill_member(site)
            site.run_until(dues[-1] + PERIOD - 0.1)
            self._check(site.runs, dues)
        return self._seen

    def _declare(self, site, workers):
        site.declare(PERIOD, on=workers, work=lambda run: site.group.run(self._run_seconds))

    def _kill_member(self, site):
        member = self._rng.choice(site.group.names)
        victim = self._rng.choice([None, site.worker_of[member]])
        for index, run in enumerate(site.runs):
            is_open = run.ended is None or site.now - run.ended < _RECORD_SECONDS
            if is_open and index not in self._interrupted:
                self._seen["interrupted" if run.worker == victim else "survived"] += 1
                if run.worker == victim:
                    self._interrupted[index] = site.now
        if victim:
            site.kill(victim)
        else:
            site.kill_member(member)
        site.group.run(self._rng.uniform(0.05, 1))
        for worker in site.running():
            site.take_over(worker)
        if victim:
            site.start(victim)
            self._declare(site, [victim])

    def _check(self, runs, dues):
        finished = sorted({run.due for run in runs if run.ended})
        assert finished == dues, f"only the runs at {[due - NOON for due in finished]} s finished. {self}"
        for index, (run, following) in enumerate(pairwise(runs)):
            ended = run.ended or self._interrupted.get(index, math.inf)
            assert ended <= following.began, f"{run} overlaps {following}. {self}"
            may_repeat = index in self._interrupted and run.due == following.due
            assert run.due < following.due or may_repeat, f"{following} repeats {run}. {self}"
