"""Schedules for days or months, with outages, restarts and changes of leader.

Every due time must run exactly once, or as the rules say after an outage. The keys and the memory must stay bounded.
"""

import gc
import logging
import math
import sys
import types
from bisect import bisect_right
from collections.abc import Sequence
from datetime import date, datetime, time, timedelta
from typing import NamedTuple
from zoneinfo import ZoneInfo

from coord.testing.disk import SimDisk
from coord.testing.simulation import Simulation
from coord.testing.virtual import VirtualTimeRuntime
from simulated.jobs.deployment import DAY, HOUR, MINUTE, Deployment, utc

START = utc("2026-01-20 14:00")
#: Faults happen this long after a whole second: after the runs that were due, and before the next ones.
_PHASE = 0.75
#: The seconds for which all workers are down, and whether their members stay up.
_OUTAGES = [
    (10 * MINUTE, True),
    (DAY - 30, False),  # the same times of day come again, while their records exist
    (30 * HOUR, True),
    (3 * DAY, True),
    (3 * DAY, False),
]
#: The time after the outages has this many parts, each with a restart or a change of leader. Memory is compared between
#: the last two sets of `_SAMPLES` parts.
_PARTS, _SAMPLES = 48, 8
#: Bytes by which memory varies without a leak: the log and the heap of TTLs grow until they are compacted.
_MEMORY_TOLERANCE = 100_000


class Job(NamedTuple):
    name: str
    when: str | int
    options: dict
    #: All due times, worked out without coord's `Timetable`.
    dues: Sequence[float]

    def between(self, start, end):
        return self.dues[bisect_right(self.dues, start) : bisect_right(self.dues, end)]


def every(name, seconds, **options):
    return Job(name, seconds, options, range(0, 2**32, seconds))


def calendar_jobs():
    """Return a daily job at a time that Berlin skips in spring and repeats in autumn, and a monthly job."""
    days = [date(2026, 1, 1) + timedelta(number) for number in range(3660)]
    nights = [datetime.combine(day, time(2), ZoneInfo("Europe/Berlin")).timestamp() for day in days]
    return [
        Job("daily", "0 2 * * *", {"tz": "Europe/Berlin"}, nights),
        Job("monthly", "0 6 1 * *", {}, [utc(f"{day} 06:00") for day in days if day.day == 1]),
    ]


def long_run(deploy, jobs, seconds, *, keys_max, members=3, check_memory=True, report=lambda line: None):
    """Run `jobs` for `seconds`, not counting outages. Each outage begins just before a due time of the last job."""
    with deploy(START + _PHASE, members=members) as site:
        run = _LongRun(site, jobs, keys_max)
        run.declare(site.names)
        for outage in _OUTAGES:
            run.operate(jobs[-1].between(site.now + 10, math.inf)[0] - 1)
            run.outage(*outage)
        start, remaining, memory = site.now, seconds - run.operated, []
        assert remaining > 0, "too short to include all outages"
        for part in range(1, _PARTS + 1):
            run.disturb(part)
            run.operate(start + remaining * part / _PARTS)
            if check_memory and part > _PARTS - 2 * _SAMPLES:
                memory.append(memory_of(site["a"]))
            report(f"day {run.operated / DAY:.2f}: {run.runs} runs, at most {run.keys} keys")
        if check_memory:
            earlier, later = sum(memory[:_SAMPLES]) // _SAMPLES, sum(memory[_SAMPLES:]) // _SAMPLES
            report(f"memory of one worker: {earlier} bytes, later {later}")
            assert later - earlier < _MEMORY_TOLERANCE, f"memory grows: {memory}"


class _LongRun:
    def __init__(self, site, jobs, keys_max):
        self._site, self._jobs, self._keys_max = site, jobs, keys_max
        #: The seconds during which workers were up, the number of runs, and the largest number of keys so far.
        self.operated = self.runs = self.keys = 0
        #: The runs up to this time have been checked.
        self._checked = site.now

    def declare(self, workers):
        for job in self._jobs:
            self._site.declare(job.when, on=workers, name=job.name, **job.options)

    def operate(self, until):
        """Let the workers run until just after the first whole second from `until` on."""
        site, start = self._site, self._checked
        end = math.ceil(max(until, site.now)) + _PHASE
        site.run_through(sorted({due for job in self._jobs for due in job.between(start, end)}))
        site.skip_to(end)
        self.operated += end - start
        self._check({job.name: job.between(start, end) for job in self._jobs})

    def outage(self, seconds, members_stay):
        site, start = self._site, self._checked
        site.outage(start + seconds, members_stay=members_stay)
        site.group.leader()
        site.run_until(math.ceil(site.now) + 2 + _PHASE)
        self.declare(site.names)
        site.group.run(0.2)
        self._check({job.name: job.between(start, site.now)[-1:] for job in self._jobs})

    def disturb(self, number):
        """Change the leader or restart a worker. Worker "a" keeps running, so that a leak would accumulate there."""
        site = self._site
        if len(site.names) == 1:
            return
        if number % 3 == 0:
            site.group.leader().cluster.transfer_leadership()
        else:
            worker = site.names[number % 3]
            site.kill(worker)
            # The others notice the death now. Otherwise they would wait for the election timeout, and miss a due time.
            site.group.run(0.1)
            # All workers share one thread here, so a check that waits for its member would hold up the others.
            site.start(worker).wait_ready()
            self.declare([worker])

    def _check(self, expected):
        site = self._site
        for name, dues in expected.items():
            ran = site.dues(name)
            missed, extra = sorted({*dues} - {*ran}), sorted({*ran} - {*dues})
            assert ran == list(dues), (
                f"{name}: {len(ran)} runs, not {len(dues)}; missed {missed[:5]}, extra {extra[:5]}"
            )
            self.runs += len(ran)
        site.runs.clear()
        self._checked = site.now
        self.keys = max(self.keys, len(site.keys()))
        assert self.keys <= self._keys_max, f"{self.keys} keys: {site.keys()[:20]}"


def memory_of(node, without=()):
    """Return the bytes of all objects that `node` refers to, except code, the simulation and `without`."""
    outside = type, types.ModuleType, logging.Logger, Deployment, VirtualTimeRuntime, Simulation, SimDisk
    seen = {id(getattr(module, "__dict__", None)) for module in list(sys.modules.values())}
    seen |= set(map(id, without))
    total, pending = 0, [node]
    while pending:
        found = pending.pop()
        if id(found) not in seen and not isinstance(found, outside):
            seen.add(id(found))
            total += sys.getsizeof(found)
            pending += gc.get_referents(found)
    return total
