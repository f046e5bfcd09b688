"""`coord once ls`: lists job runs, and the next due time of each schedule.

It only reads config keys, so the member need not know about schedules, and may be stopped.
"""

from __future__ import annotations

import argparse
import time
from typing import Any

from coord._backends.control.client import Unreachable
from coord._backends.control.errors import FAILED, OK, CommandError
from coord._consensus.wire.job_summary import RECORDS, JobSummary, summarize
from coord._consensus.wire.schedule_summary import ScheduleSummary
from coord._consensus.wire.timetable import SCHEDULES, period_key
from coord._features.jobs.listing import LATE_SECONDS, items_of, schedules_of
from coord.cli.job_store import ControlStore
from coord.cli.output import complain, print_json, table
from coord.cli.reading import reader_of

#: Record fields that only `coord job` reports.
_OMITTED = "crashes", "delay", "earlier", "traceback", "triggered_by"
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
        store = ControlStore.on(client)
        runs = [
            (run, record) for path, record in items_of(store, RECORDS, args.name) if (run := summarize(path, record))
        ]
        schedules = {one.name: one for one in _read_schedules(store, args.name, [run for run, _ in runs])}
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


def _read_schedules(store: ControlStore, name: str | None, runs: list[JobSummary]) -> list[ScheduleSummary]:
    try:
        return schedules_of(store, name, runs)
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
        for field in _OMITTED:
            entry.pop(field, None)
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
    overdue = f"{schedule.overdue:.0f}s" if schedule.overdue > LATE_SECONDS else "-"
    return [schedule.name, str(schedule.when), schedule.tz, _local(schedule.next), overdue]


def _local(seconds: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds))
