"""Folds the items of each schedule set into one job, for the commands, the dashboard, the problems and the metrics."""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from coord._consensus.names import has_item, is_part, set_of, slots_job
from coord._records.job_pause import Pause, last_pauses
from coord._records.job_record import DONE, RUNNING
from coord._records.job_summary import JobSummary
from coord._records.schedule_summary import ScheduleSummary, StoredSchedule, end_of_pause

#: The states of items that a set counts, worst first. The remaining items are "scheduled".
COUNTED = "failing", "overdue", RUNNING, "waiting", "paused"
TROUBLED_MAX = 20
#: Seconds without progress after which waiting runs are overdue: while no slot is held, and at least while one is.
IDLE_SECONDS = 30.0
STALL_SECONDS = 600.0


class ItemSummary(NamedTuple):
    schedule: StoredSchedule
    run: JobSummary | None
    state: str
    #: The time from which the item is overdue, unless it or its set makes progress.
    deadline: float


class SetSummary(NamedTuple):
    name: str
    #: By job name.
    items: dict[str, ItemSummary]
    #: The number of "items", and of those in each COUNTED state. Every run in progress also counts as running.
    counts: dict[str, int]
    #: Some of the failing and overdue items, worst first.
    troubled: list[ItemSummary]
    #: The items that have been running longest.
    running: list[ItemSummary]
    #: The run of the item with the most failures, or else the latest run, with the set's name and last success.
    run: JobSummary | None
    next: float
    deadline: float
    #: When the passing of time next changes the state of an item.
    valid_until: float

    @property
    def size(self) -> str:
        return "1 item" if len(self.items) == 1 else f"{len(self.items)} items"

    def schedule(self, now: float) -> ScheduleSummary:
        last_success = self.run.last_success if self.run else 0.0
        return ScheduleSummary(self.name, self.size, "", self.next, max(0.0, now - self.deadline), last_success)


class Overview(NamedTuple):
    """The jobs of a group, with one entry for each set in place of its items."""

    jobs: list[JobSummary]
    schedules: list[ScheduleSummary]
    pauses: list[Pause]
    sets: Mapping[str, SetSummary]


def without_parts[Row: (JobSummary, StoredSchedule, ScheduleSummary, Pause)](rows: Iterable[Row]) -> list[Row]:
    return [row for row in rows if not is_part(row.name)]


def fold(
    jobs: Iterable[JobSummary],
    schedules: Iterable[ScheduleSummary],
    pauses: Iterable[Pause],
    sets: Mapping[str, SetSummary],
    now: float,
) -> Overview:
    """Replace the entries of items with those of `sets`. The run of a removed item leaves no entry."""
    folded_jobs = [one.run for one in sets.values() if one.run]
    folded_jobs += [job for job in without_parts(jobs) if job.name not in sets]
    folded_schedules = [one for one in without_parts(schedules) if one.name not in sets]
    folded_schedules += [one.schedule(now) for one in sets.values()]
    return Overview(folded_jobs, folded_schedules, without_parts(pauses), sets)


def summarize_sets(
    stored: Iterable[StoredSchedule], jobs: Iterable[JobSummary], pauses: Iterable[Pause], now: float
) -> dict[str, SetSummary]:
    """Return a summary of each set that has items. In `jobs`, a set's slots run since their latest grant."""
    by_set = defaultdict(list)
    ordinary = []
    for schedule in stored:
        if has_item(schedule.name):
            by_set[set_of(schedule.name)].append(schedule)
        else:
            ordinary.append(schedule)
    for schedule in ordinary:
        # After a rollback, leftover items must not hide the schedule that has taken over their set's name.
        if all(item.renewed < schedule.renewed for item in by_set.get(schedule.name, ())):
            by_set.pop(schedule.name, None)
    runs = {job.name: job for job in jobs}
    paused = last_pauses(pauses)
    return {name: summarize_set(name, schedules, runs, paused, now) for name, schedules in by_set.items()}


def summarize_set(
    name: str, stored: list[StoredSchedule], jobs: Mapping[str, JobSummary], pauses: Mapping[str, Pause], now: float
) -> SetSummary:
    runs = [jobs[one.name] for one in stored if one.name in jobs]
    progress, timeout = _progress(runs, jobs.get(slots_job(name)))
    resumed = {job: end_of_pause(pause, now) for job, pause in pauses.items()}
    changes = [pause.ends for pause in pauses.values() if pause.ends is not None]
    items = {}
    for one in stored:
        ready = max(one.next + one.start_delay, resumed.get(name, 0.0), resumed.get(one.name, 0.0))
        item = _summarize_item(one, jobs.get(one.name), ready, max(ready, progress) + timeout, now)
        items[one.name] = item
        changes += ready, item.deadline
    states = Counter(item.state for item in items.values())
    running = sorted((run for run in runs if run.state == RUNNING), key=lambda run: run.began)
    states[RUNNING] = len(running)
    troubled = [item for item in items.values() if item.state in ("failing", "overdue")]
    troubled.sort(key=lambda item: (-item.run.failures if item.run else 0, item.deadline))
    active = [item.schedule for item in items.values() if item.state != "paused"]
    # The stored due time of a failing item remains in the past, and would hide those of the others.
    healthy = [one for one in active if items[one.name].state != "failing"]
    return SetSummary(
        name=name,
        items=items,
        counts={"items": len(items)} | {state: states[state] for state in COUNTED},
        troubled=troubled[:TROUBLED_MAX],
        running=[items[run.name] for run in running[:TROUBLED_MAX]],
        run=_run_of_set(name, runs, troubled[0].run if states["failing"] else None),
        next=min((one.next for one in healthy or active or stored), default=math.inf),
        deadline=min((item.deadline for item in items.values()), default=math.inf),
        valid_until=min((time for time in changes if time > now), default=math.inf),
    )


def _progress(runs: list[JobSummary], slots: JobSummary | None) -> tuple[float, float]:
    """Return when a set last made progress, and for how many seconds after that its runs may wait."""
    latest = max((run.ended or run.began for run in runs), default=0.0)
    if slots is None:
        return latest, IDLE_SECONDS
    longest = max((run.ended - run.began for run in runs if run.state == DONE and run.ended), default=0.0)
    # Successful single runs leave no records, so only the slots show their progress.
    return max(latest, slots.began), max(STALL_SECONDS, 2 * longest)


def _summarize_item(
    schedule: StoredSchedule, run: JobSummary | None, ready: float, stalled: float, now: float
) -> ItemSummary:
    """Return the state of an item that may start from the time `ready`, and may wait until the time `stalled`."""
    if ready == math.inf:
        return ItemSummary(schedule, run, "paused", math.inf)
    if run is not None and run.failures:
        return ItemSummary(schedule, run, "failing", ready)
    period = schedule.following - schedule.next
    if run is not None and run.state == RUNNING:
        state = RUNNING
        deadline = max(ready, run.began) + period
    else:
        state = "waiting" if ready <= now else "scheduled"
        # A pause does not extend the grace period, but a recurring item may have a later due time by then.
        expiry = max(ready, schedule.grace_end) if period == math.inf else ready + schedule.grace
        deadline = min(ready + period, expiry, stalled)
    return ItemSummary(schedule, run, "overdue" if deadline <= now else state, deadline)


def _run_of_set(name: str, runs: list[JobSummary], worst: JobSummary | None) -> JobSummary | None:
    if not runs:
        return None
    shown = worst or max(runs, key=lambda run: (run.state == RUNNING, run.began))._replace(failures=0)
    return shown._replace(name=name, last_success=max(run.last_success for run in runs))
