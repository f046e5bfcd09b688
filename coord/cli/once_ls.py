"""`coord once ls`: lists job runs, and the next due time of each schedule.

It only reads config keys, so the member need not know about schedules, and may be stopped.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterator
from operator import attrgetter
from typing import Any

from coord.cli.output import complain, print_json, table
from coord.cli.reading import reader_of
from coord.control.client import ControlClient, Unreachable
from coord.control.errors import FAILED, OK, CommandError
from coord.wire.job_summary import RECORDS, JobSummary, summarize
from coord.wire.schedule_summary import ScheduleSummary, StoredSchedule, read_schedule, summarize_schedules
from coord.wire.timetable import SCHEDULES, period_key

#: A schedule is shown as overdue only after this many seconds, because every run starts slightly after its due time.
_LATE = 5
#: The record fields to show for a schedule that has no record. This state is never stored.
_NO_RECORD = {
    "state": "scheduled",
    "tries": 0,
    "by": "",
    "began": None,
    "ended": None,
    "error": "",
    "last_success": None,
    "failures": 0,
}


def ls(args: argparse.Namespace) -> int:
    with reader_of(args) as client:
        records = _items(client, RECORDS, args.name)
        runs = [(run, record) for path, record in records if (run := summarize(path, record))]
        stored = _read_schedules(client, args.name)
    # Sort by start time, because the summary uses each job's last run in the list.
    jobs = sorted((run for run, _ in runs), key=attrgetter("began"))
    schedules = {one.name: one for one in summarize_schedules(stored, jobs, time.time())}
    if args.output == "json":
        print_json(_entries(runs, schedules))
        return OK
    header = ("NAME", "KEY", "STATE", "TRIES", "BY", "BEGAN", "TOOK", "ERROR")
    lines = table(header, [_run_row(run) for run, _ in runs], frozenset(("TRIES", "TOOK")))
    if schedules:
        rows = [_schedule_row(one) for one in schedules.values()]
        lines += ["", *table(("SCHEDULE", "WHEN", "TZ", "NEXT", "OVERDUE"), rows)]
    for line in lines:
        print(line)
    return OK


def _items(client: ControlClient, prefix: str, name: str | None) -> Iterator[tuple[str, Any]]:
    """Yield the keys and values under `prefix` that belong to job `name`, or to all jobs if `name` is None."""
    for path, value in client.stream(
        "items", reply_timeout=60.0, prefix=prefix if name is None else f"{prefix}{name}/"
    ):
        if name is None or path.rpartition("/")[0] == prefix + name:
            yield path, value


def _read_schedules(client: ControlClient, name: str | None) -> list[StoredSchedule | None]:
    try:
        return [read_schedule(path, value) for path, value in _items(client, SCHEDULES, name)]
    except CommandError as error:
        if error.code != FAILED or isinstance(error, Unreachable):
            raise
        # The client may have permission to read only the job records.
        complain(f"Schedules are not listed, because {SCHEDULES} cannot be read: {error}")
        return []


def _entries(runs: list[tuple[JobSummary, Any]], schedules: dict[str, ScheduleSummary]) -> list[dict[str, Any]]:
    entries = [{"name": run.name, "key": run.key, **record} for run, record in runs]
    for name in sorted(schedules.keys() - {run.name for run, _ in runs}):
        entries.append({"name": name, "key": period_key(schedules[name].next), **_NO_RECORD})
    for entry in entries:
        if schedule := schedules.get(str(entry["name"])):
            entry["schedule"] = {
                "when": schedule.when,
                "tz": schedule.tz,
                "next": schedule.next,
                "overdue": schedule.overdue,
            }
    return entries


def _run_row(run: JobSummary) -> list[str]:
    took = "-" if run.ended is None else f"{run.ended - run.began:.1f}s"
    return [run.name, run.key, run.state, str(run.tries), run.by, _local(run.began), took, run.error or "-"]


def _schedule_row(schedule: ScheduleSummary) -> list[str]:
    overdue = f"{schedule.overdue:.0f}s" if schedule.overdue > _LATE else "-"
    return [schedule.name, str(schedule.when), schedule.tz, _local(schedule.next), overdue]


def _local(seconds: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds))
