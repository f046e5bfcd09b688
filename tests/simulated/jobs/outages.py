"""A scheduled run on a client, during an outage of all members. The checker requires that:

- if the worker survives and returns in time, its attempt counts, and no other run starts before it has ended;
- an attempt that has lost its lock never counts if it may have noticed that, was ended, or was repeated meanwhile;
- the schedule continues in any case.
"""

import random
from contextlib import suppress
from dataclasses import dataclass

import coord
from coord._extensions.jobs import operations
from coord._extensions.jobs.records import record_path
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._records.job_attempts import attempts_in
from coord._records.timetable import period_key
from simulated.jobs.clients import ClientDeployment
from simulated.jobs.deployment import NOON, Run

#: Seconds after the outage within which the manual promises a returning worker its run.
RETURN_SECONDS = 30
#: What the first attempt does, or what happens to it. Only those in `COUNTING` may count after a loss.
COUNTING = "sleeps", "fails", "locks afterwards"
KINDS = (
    *COUNTING,
    "takes hold",
    "holds another lock",
    "waits for a lock",
    "time limit",
    "killed",
    "cancelled",
    "session ended",
)


@dataclass
class Outage:
    kind: str = "sleeps"
    #: The duration of the outage, which starts a second into the run.
    seconds: float = 120
    #: The duration of the first attempt.
    run_seconds: float = 5
    #: The time for which the worker stays frozen after the outage.
    lag: float = 0
    period: int = 3600
    fenced: bool = False
    members: int = 1
    seed: int = 0
    #: The group confirmed the release of the other lock, so its block raised nothing from which to notice a loss.
    was_block_covered: bool = False

    @classmethod
    def random(cls, seed):
        rng = random.Random(seed)
        kind = rng.choice([*COUNTING, *KINDS])
        seconds = rng.choice([15, 120, rng.uniform(10, 70)])
        lag = rng.choice([0, rng.uniform(0, RETURN_SECONDS - 5), RETURN_SECONDS + 15])
        if kind in ("cancelled", "session ended"):
            lag = 15  # the operator acts while the worker is frozen
        end = seconds + lag + RETURN_SECONDS
        run_seconds = end if kind in ("locks afterwards", "time limit") else rng.uniform(12, end)
        period = rng.choice([20, 3600])
        return cls(kind, seconds, run_seconds, lag, period, rng.random() < 0.5, rng.choice([1, 1, 3]), seed)

    def run(self):
        """Return whether the attempt "kept" its lock, "resumed", or was "lost"."""
        with ClientDeployment(NOON - 2, members=self.members, workers=3, seed=self.seed) as site:
            for worker in site.names:
                self._declare(site, worker)
            site.run_until(NOON + 1)
            (first,) = site.runs
            other = site[min(set(site.names) - {first.worker})]
            lease = caller_of(site[first.worker]).loop.engine.lease
            self._interrupt(site, first.worker, other, lease.session)
            site.run_until(NOON + self.seconds + self.lag + RETURN_SECONDS + 25)
            path = record_path("job", period_key(NOON))
            attempts = attempts_in(path, other.config.get(path, linearizable=True))
            return self._check(site.runs, attempts, is_lost=bool(lease.ended) or self.kind == "killed")

    def _declare(self, site, worker):
        def job(due):
            run = Run("job", due.timestamp(), worker, site.now)
            site.runs.append(run)
            try:
                if run is site.runs[0]:
                    self._work(site, site[worker])
            finally:
                run.ended = site.now

        function = (lambda due, hold: job(due)) if self.kind == "takes hold" else job
        limit = self.run_seconds - 5 if self.kind == "time limit" else None
        site[worker].schedule("job", self.period, fenced=self.fenced, retry=5, time_limit=limit)(function)

    def _work(self, site, here):
        if self.kind == "holds another lock":
            with suppress(coord.CoordError):
                with here.lock("other"):
                    site.group.run(self.run_seconds)
                self.was_block_covered = True
        elif self.kind == "waits for a lock":
            site.group.run(2)
            with suppress(coord.LockLost):
                here.lock("other").acquire().release()
        else:
            site.group.run(self.run_seconds)
        if self.kind == "locks afterwards":
            here.lock("other").acquire().release()
        if self.kind == "fails":
            raise ValueError("the attempt's own failure")

    def _interrupt(self, site, worker, other, session):
        for member in site.group.names:
            site.kill_member(member)
        site.group.run(self.seconds)
        if self.kind == "killed":
            site.kill(worker)
        elif self.lag:
            site.pause(worker)
        for name in site.names:
            site.take_over(name)
        returns_at = site.now + self.lag
        if self.kind == "cancelled":
            operations.cancel(CoordinatorStore(caller_of(other)), "job", "operator")
        elif self.kind == "session ended":
            other.cluster.end_session(session)
        site.run_until(returns_at)
        if self.lag and self.kind != "killed":
            site.resume(worker, with_member=False)

    def _check(self, runs, attempts, is_lost):
        first, *later = runs
        counts = attempts[0].state == "done" or "own failure" in attempts[0].error
        if self.kind in COUNTING and self.lag < RETURN_SECONDS:
            assert counts, f"the survivor's attempt does not count: {attempts}. {self}"
            assert all(run.began >= first.ended for run in later), f"runs overlap: {runs}. {self}"
            assert self.kind == "fails" or all(run.due > NOON for run in later), f"repeated: {runs}. {self}"
        elif is_lost and not self.was_block_covered:
            assert not counts, f"the attempt must not count: {attempts}. {self}"
        if attempts[0].state != "done" or self.period < RETURN_SECONDS:
            assert later, f"the schedule is stuck: {attempts}. {self}"
        assert len(attempts) == sum(run.due == NOON for run in runs), f"an attempt's record was overwritten. {self}"
        return "kept" if not is_lost else "resumed" if counts else "lost"
