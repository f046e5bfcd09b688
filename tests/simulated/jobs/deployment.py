"""Workers with schedules on a group in virtual time. Each worker runs a member, and has a wall clock of its own."""

import math
from dataclasses import dataclass, replace
from datetime import datetime

import coord
from coord._consensus.machine import commands
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.raft.batch import encode_entry
from coord._extensions.jobs.definition import DECLARED
from coord._extensions.jobs.timer import TIMER
from coord._features.calls.caller import caller_of
from coord._reporting.job_index import job_summaries
from coord.testing import Group
from support.production import with_follower_commit
from support.whole_map import all_keys

MINUTE, HOUR, DAY = 60, 3600, 86_400
#: The longest jump in time. Timers run after each, so that they can renew their keys.
_JUMP_SECONDS = 12 * HOUR
#: A timer notices a jump within a second.
_NOTICE_SECONDS = 1.1
#: Fewer heartbeats to simulate. The history and the log reach their limits early, so that a short run can show a leak.
_OPTIONS = coord.Options(heartbeat=0.3, history_revisions=50, snapshot_entries=50)


def utc(text):
    """Return the seconds since 1970 for a time in UTC, such as "2026-03-29 01:00"."""
    return datetime.fromisoformat(f"{text}+00:00").timestamp()


#: A multiple of every interval in the tests.
NOON = utc("2026-06-01 12:00")


@dataclass
class Run:
    """A call of a scheduled function. `began` and `ended` are true times, whatever the worker's clock shows."""

    name: str
    due: float
    worker: str
    began: float
    ended: float | None = None


class Deployment:
    """A started group whose true time is `start`. A member without declared schedules stands for a host whose workers
    are down."""

    def __init__(self, start, *, members=3, seed=0, **options):
        with with_follower_commit():
            self.group = Group(members=members, virtual=True, seed=seed, options=replace(_OPTIONS, **options)).start()
        self.names = self.group.names
        self.runs = []
        self._runtime = self.group._runtime
        self._errors = dict.fromkeys(self.names, 0.0)
        self.group.leader()
        self.group.run(1)
        self._set_time(start)

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self.group.close()

    # -- workers

    def __getitem__(self, worker):
        """Return the worker's coordinator."""
        return self.group[worker]

    def running(self):
        """Return the coordinator of each running worker, by the worker's name."""
        return {node.name: node for node in self.group.running}

    def kill(self, worker):
        self.group.kill(worker)

    def start(self, worker):
        """Start a killed worker again, without schedules, and return its coordinator."""
        with with_follower_commit():
            return self.group.restart(worker)

    def pause(self, worker):
        self.group.pause(worker)

    def resume(self, worker):
        self.group.resume(worker)

    def isolate(self, worker):
        """Partition the worker's host from all others, until `group.heal`."""
        self.group.partition([worker])

    def lose_session(self, worker):
        self.group.lose_lock_now(worker)

    def declare(self, when, *, on=None, name="job", work=None, **options):
        """Declare a schedule on the workers `on`, or on all. Its function calls `work(run)`. Return the last job."""
        for worker in on or self.names:
            job = self[worker].schedule(name, when, **options)(self._function(name, worker, work))
        return job

    def _function(self, name, worker, work):
        def function(due):
            run = Run(name, due.timestamp(), worker, self.now)
            self.runs.append(run)
            if work is not None:
                work(run)
            run.ended = self.now

        return function

    def restart(self, *workers):
        """Kill these workers, or all, and start their members again without schedules."""
        for worker in workers or self.names:
            self.kill(worker)
            self.start(worker)

    def order(self, name="job"):
        """Return the workers that declare a schedule, the preferred one first. They must agree on that order."""
        self.group.run(0.5)
        callers = {worker: caller_of(coordinator) for worker, coordinator in self.running().items()}
        workers = [worker for worker, caller in callers.items() if name in DECLARED.get(caller)]
        ranks = {TIMER.get(callers[worker])._entries[name].place().rank: worker for worker in workers}
        return [ranks[rank] for rank in range(len(workers))]

    def dues(self, name="job"):
        """Return the due time of each call so far."""
        return [run.due for run in self.runs if run.name == name]

    def keys(self, prefix=""):
        config = self.group.leader().config
        return config.keys(prefix, max_age=math.inf) if prefix else all_keys(config, max_age=math.inf)

    def timetables(self, name="job"):
        """Return the values from which members compute the metrics and the alert."""
        return [value for _, value in self.group.leader().config.items(f"coord/schedule/{name}/", max_age=math.inf)]

    def overdue(self):
        """Return the seconds by which the Raft leader reports the only schedule as overdue."""
        return self.summary().overdue

    def summary(self):
        replica = self.group._replica(self.group.leader().name)
        (summary,) = replica.schedule_index.summaries(job_summaries(replica, self.now), self.now)
        return summary

    # -- time

    @property
    def now(self):
        """The true time, in seconds since 1970."""
        return self._offset + self.group.now

    def set_clock(self, worker, error):
        """Set the worker's wall clock `error` seconds ahead of the true time."""
        self._errors[worker] = error
        self._set_time(self.now)

    def run_until(self, time):
        """Simulate everything up to `time`."""
        self.group.run(max(0.0, time - self.now))

    def skip_to(self, time):
        """Reach `time` quickly, in jumps of the wall clocks and of cluster time. TTLs expire as usual, and sessions and
        leaders are unaffected. Unless the workers are down, use this only between due times."""
        while (seconds := time - self.now - _NOTICE_SECONDS) > 0.1:
            self._jump(min(seconds, _JUMP_SECONDS))
            self.group.run(_NOTICE_SECONDS)
        self.run_until(time)

    def run_through(self, dues):
        """Simulate the seconds around each of the times `dues`, and skip the time between them."""
        for due in dues:
            self.skip_to(due)
            self.run_until(due + 0.75)

    def outage(self, until, *, members_stay):
        """Kill all workers. Their members start again immediately, or at the time `until`."""
        for name in self.names:
            self.kill(name)
        if not members_stay:
            self.skip_to(until)
        for name in self.names:
            self.start(name)
        self.skip_to(until)

    def _jump(self, seconds):
        if self.group.running:
            core = self.group._core(self.group.leader().name)
            core.clock_base += int(seconds * NANOSECONDS)
            # The entry takes the new time to the followers, in case one of them leads next.
            assert core.propose(core.now, [encode_entry(commands.tick())])
        self._set_time(self.now + seconds)

    def _set_time(self, time):
        self._offset = time - self.group.now
        self._runtime.wall_clock_offsets.update({name: self._offset + error for name, error in self._errors.items()})
