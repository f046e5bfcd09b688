"""`coord once ls`: lists job runs, and the next due time of each schedule.

It only reads config keys and locks, so the member need not know about schedules, and may be stopped.
"""

import argparse
from typing import Any

from coord._backends.control.errors import FAILED, CommandError
from coord.cli.output import complain, local_time, report, table, zoned_time
lazy from coord._backends.control.client import Unreachable
lazy from coord._consensus.names import is_part, key_job
lazy from coord._extensions.dashboard.job_rows import counts_text
lazy from coord._extensions.jobs.listing import JobRuns, overview_of, records_of, runs_of
lazy from coord._records.job_attempts import known_end
lazy from coord._records.job_state import JobHolder
lazy from coord._records.job_summary import JobSummary
lazy from coord._records.schedule_summary import ScheduleSummary
lazy from coord._records.set_summary import Overview
lazy from coord._records.timetable import SCHEDULES, period_key
lazy from coord._reporting.job_status import LATE_SECONDS
lazy from coord.cli.connection.job_store import ControlStore
lazy from coord.cli.connection.selection import selected

#: Record fields that only `coord job` reports.
_OMITTED = (
    "crashes",
    "days",
    "delay",
    "delayed_until",
    "earlier",
    "resumable",
    "revision",
    "success_revision",
    "traceback",
    "triggered_by",
)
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
    with selected(args).read() as client:
        store = ControlStore(client, is_local=selected(args).data_dir is not None)
        jobs = _read_runs(store, args.name)
        overview = _read_overview(store, args.name, jobs)
    runs = []
    for name, job in jobs.items():
        if name == args.name or not is_part(name):
            states = job.states()
            for run, path, record in job.records:
                runs.append((path, run.summary._replace(state=states[run.summary.key]), record))
    schedules = {one.name: one for one in overview.schedules}
    listed = [(run, record) for _, run, record in sorted(runs, key=lambda row: row[0])]
    header = ("NAME", "KEY", "STATE", "TRIES", "BY", "BEGAN", "TOOK", "ERROR")
    lines = table(header, [_run_row(run) for run, _ in listed], frozenset(("TRIES", "TOOK")))
    if schedules:
        rows = [_schedule_row(one, overview) for one in schedules.values()]
        lines += ["", *table(("SCHEDULE", "WHEN", "TZ", "NEXT", "OVERDUE"), rows)]
    return report(args, _entries(listed, schedules), lines)


def _read_runs(store: ControlStore, name: str | None) -> dict[str, JobRuns]:
    try:
        return runs_of(store, name, whole=True)
    except CommandError as error:
        _raise_unless_refused(error)
        # The client may have permission to read only the job records. Assume that every lock is held.
        jobs = {}
        holder = JobHolder("", 0, 0, 0.0, 0)
        for job, records in records_of(store, name, whole=True).items():
            keys = {key_job(job, record.run.summary.key): holder for record in records}
            jobs[job] = JobRuns(records, holder._replace(keys=keys))
        complain(f"Interrupted runs may be shown as running, because the jobs' locks cannot be read: {error}")
        return jobs


def _read_overview(store: ControlStore, name: str | None, jobs: dict[str, JobRuns]) -> Overview:
    try:
        return overview_of(store, name, jobs)
    except CommandError as error:
        _raise_unless_refused(error)
        complain(f"Schedules are not listed, because {SCHEDULES} cannot be read: {error}")
        return Overview([], [], [], {})


def _raise_unless_refused(error: CommandError) -> None:
    if error.code != FAILED or isinstance(error, Unreachable):
        raise error


def _entries(runs: list[tuple[JobSummary, Any]], schedules: dict[str, ScheduleSummary]) -> list[dict[str, Any]]:
    entries = [
        {"name": run.name, "key": run.key, **record, "state": run.state, "error": run.error} for run, record in runs
    ]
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
    took = "-" if (ended := known_end(run)) is None else f"{ended - run.began:.1f}s"
    return [run.name, run.key, run.state, str(run.tries), run.by, local_time(run.began), took, run.error or "-"]


def _schedule_row(schedule: ScheduleSummary, overview: Overview) -> list[str]:
    when = counts_text(overview.sets[schedule.name]) if schedule.name in overview.sets else str(schedule.when)
    overdue = f"{schedule.overdue:.0f}s" if schedule.overdue > LATE_SECONDS else "-"
    return [schedule.name, when, schedule.tz or "-", zoned_time(schedule.next), overdue]
