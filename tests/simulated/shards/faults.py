"""Shards under random kills, pauses and partitions of workers and members. `Deployment` checks safety throughout."""

from simulated.shards.deployment import Deployment

#: Seconds after the end of the last fault by which every item must have an owner.
RECOVERY_SECONDS = 30
#: Shorter than the election timeout, near the end of a lease, and beyond session and lock-delay.
_DURATIONS = (0.5, 3, 8, 9.7, 10.5, 15, 24)


def run_seed(seed, trace=None):
    """Run one history. Return the seconds from the end of the last fault until all items had owners."""
    # A group of one costs much less CPU time, and its outages look the same to workers.
    with Deployment(seed, members=1 if seed % 3 else 3, trace=trace) as deployment:
        history = _History(deployment)
        history.run_faults()
        seconds = deployment.wait_until(history.is_complete, RECOVERY_SECONDS, step=0.25)
        deployment.wait_until_even(history.count, 60)
        return seconds


class _History:
    def __init__(self, deployment):
        self._deployment, self._simulation, self._rng = deployment, deployment.simulation, deployment.rng
        self.count = self._rng.choice((1, 3, 5, 8))
        self._quiet_at = 0.0

    def run_faults(self):
        deployment, rng = self._deployment, self._rng
        for _ in range(rng.randint(2, 4)):
            self._add()
        # Some histories have faults before the first plan.
        deployment.run(rng.uniform(2, 9))
        faults = [self._add, self._stop, self._kill, self._pause, self._partition, self._crash_member]
        faults += [self._kill, self._pause, self._partition, self._lose_messages]
        if rng.random() < 0.2:
            faults += [self._change_count] * 3
        for _ in range(rng.randint(2, 7)):
            # Short intervals hit handovers in flight. Others hit the end of the calm period, or of a session.
            deployment.run(rng.choice((0, 0, 0, 1, 3, 3, 10)) + rng.uniform(0, rng.choice((0.02, 0.5))))
            rng.choice(faults)()
        for worker in deployment.workers:
            if worker.layout != self.count:
                deployment.stop(worker)
        if not deployment.workers:
            self._add()
        deployment.run(max(0.0, self._quiet_at - deployment.now))

    def is_complete(self):
        return sum(self._deployment.loads()) == self.count

    def _duration(self):
        seconds = self._rng.choice(_DURATIONS) * self._rng.uniform(0.95, 1.05)
        self._quiet_at = max(self._quiet_at, self._deployment.now + seconds)
        return seconds

    def _some_workers(self):
        workers = self._deployment.workers
        return self._rng.sample(workers, min(len(workers), self._rng.choice((1, 1, 1, 2))))

    def _add(self):
        linger = self._rng.choice((0, 0, 0.3, 2))
        self._deployment.add(count=self.count, linger=lambda item: linger)

    def _change_count(self):
        self.count = self._rng.choice((2, 4, 6))
        self._add()
        self._stop()

    def _stop(self):
        for worker in self._some_workers():
            self._deployment.stop(worker)

    def _kill(self):
        for worker in self._some_workers():
            self._deployment.kill(worker)

    def _pause(self):
        names = [worker.name for worker in self._some_workers()] if self._rng.random() < 0.8 else []
        for name in names or [self._rng.choice(self._deployment.members)]:
            self._simulation.pause(name, self._duration())

    def _partition(self):
        names = [worker.name for worker in self._some_workers()]
        names += self._rng.sample(self._deployment.members, self._rng.randrange(len(self._deployment.members)))
        if names:
            self._deployment.isolate(names, self._duration())

    def _crash_member(self):
        if self._simulation.live_process(member := self._rng.choice(self._deployment.members)):
            self._simulation.kill(member)
            self._simulation.timeline.after(self._duration(), self._deployment.restart_member, member)

    def _lose_messages(self):
        conditions = self._simulation.network.conditions
        conditions.loss = self._rng.choice((0.05, 0.3))
        self._simulation.timeline.after(self._duration(), setattr, conditions, "loss", 0.0)
