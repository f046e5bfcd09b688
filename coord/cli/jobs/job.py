"""`coord job`: lists, pauses, resumes, runs, cancels and removes jobs.

`coord._extensions.jobs` implements the operations.
"""

import argparse
import math
import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
lazy import getpass
lazy import socket
lazy from datetime import datetime

from coord._backends.control.errors import FAILED, OK, USAGE, CommandError
from coord.cli.flags import add_node_arguments, seconds
from coord.cli.output import report
from coord.cli.subparsers import Subparsers
from coord.errors import CoordError
lazy from coord._consensus.names import item_job, set_of, shown_job
lazy from coord._extensions.dashboard.job_rows import item_row
lazy from coord._extensions.jobs import operations
lazy from coord._extensions.jobs.listing import find_job, list_jobs
lazy from coord._extensions.jobs.records import DONE, PAUSED, RAN, RUNNING
lazy from coord._extensions.jobs.store import JobStore
lazy from coord._extensions.jobs.triggers import trigger
lazy from coord._features.usage.arguments import NAME_BYTES_MAX, check_name
lazy from coord._platform.users import current_user
lazy from coord._records.job_trigger import run_command
lazy from coord._records.timetable import period_key
lazy from coord._reporting.job_outlook import abandoned_run, is_single_run
lazy from coord._reporting.job_status import JobStatus
lazy from coord._text.strings import printable
lazy from coord._text.time_text import parse_time
lazy from coord.cli.connection.job_store import ControlStore
lazy from coord.cli.connection.selection import selected
lazy from coord.cli.jobs import job_output

type _Action = Callable[[JobStore, argparse.Namespace], int]


def add_parser(subparsers: Subparsers) -> None:
    group = subparsers.add_parser("job", help="list, pause, resume, run, cancel or remove jobs")
    commands = group.add_subparsers(title="commands", metavar="COMMAND", required=True)

    def add(name: str, action: _Action, summary: str, details: str = "") -> argparse.ArgumentParser:
        parser = commands.add_parser(name, help=summary, description=f"{summary[0].upper()}{summary[1:]}. {details}")
        if action is not _ls:
            parser.add_argument("name", metavar="NAME")
            parser.add_argument(
                "--item", metavar="ITEM", help="one item of the schedule set NAME; run and cancel require it for a set"
            )
        add_node_arguments(parser)
        parser.set_defaults(func=partial(_perform, action))
        return parser

    add(
        "ls",
        _ls,
        "list each job's state, last result and next due time",
        "The table covers each job's last 1,000 records. With -o json, a schedule set also has `set`, with the counts "
        "`items`, `failing`, `overdue`, `running`, `waiting` and `paused`.",
    )
    add(
        "show",
        _show,
        "show a job's workers and recent attempts, with their tracebacks",
        "The text output, like the admin page, covers the job's last 1,000 records. The name of the user who paused, "
        "resumed, triggered or cancelled the job comes from the client, and is not authenticated. With -o json, the "
        "output has all attempts. A schedule set then also has `set`, as in `coord job ls`, and `items`, each with "
        "`item`, `state`, `due`, `failures`, `running_on` and `error`.",
    )
    parser = add("pause", _pause, "prevent new runs", "A run in progress continues. The pause survives deployments.")
    parser.add_argument(
        "--for", dest="duration", type=seconds, metavar="DURATION", help="such as 90s, 1h30m or 2d; default: no end"
    )
    parser.add_argument("--reason", default="", metavar="TEXT", help="shown by coord job show and the admin page")
    add(
        "resume",
        _resume,
        "end a pause",
        "A schedule then runs for its latest missed due time, unless grace has passed.",
    )
    parser = add(
        "run",
        _run,
        "have a live worker run a schedule now",
        "Waits for the result, and works even on a paused job. Exits with 1 if the run fails, if no live worker "
        "declares the schedule, or if the run cannot start within 15 s. A backfill or repeat that fails is recorded as "
        "failed, but is not retried.",
    )
    parser.add_argument(
        "--due",
        type=_time,
        metavar="TIME",
        help="a past due time, such as '2026-12-20 02:00' in the schedule's time zone; default: the latest",
    )
    parser.add_argument("--again", action="store_true", help="repeat a completed run")
    parser.add_argument(
        "--timeout", type=seconds, default=math.inf, metavar="DURATION", help="how long to wait; default: forever"
    )
    parser = add(
        "cancel",
        _cancel,
        "end the run in progress",
        "The run counts as failed. Unless the job is paused, its schedule or a later call retries it. The command "
        "revokes the run's hold like `coord lock release --keep-session`, even if the run has no record yet or its "
        "record has expired. With -o json, `key` is null if the run had no record.",
    )
    parser.add_argument("--run", metavar="KEY", help="the key of the run, if the job runs several in parallel")
    add(
        "remove",
        _remove,
        "delete the schedule, records and pause of a job that is no longer in the code",
        "Without --item, this deletes all items of a schedule set that no worker serves. It deletes the keys one by "
        "one, so repeat the command if it is interrupted. It stops with an error if a run starts during the removal. "
        "If a removed `once` job is still called, the job runs again for the current period.",
    )


def _time(text: str) -> datetime:
    try:
        return parse_time(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _perform(action: _Action, args: argparse.Namespace) -> int:
    if "name" in args:
        check_name(args.name, "job", NAME_BYTES_MAX)
        if args.item is not None:
            args.name = item_job(args.name, check_name(args.item, "item", NAME_BYTES_MAX))
    group = selected(args)
    group.timeout = None  # --timeout is for the run, and must not change how long connecting may take
    with group.read() if action in (_ls, _show) else group.connect_existing() as client:
        return action(ControlStore(client, is_local=group.data_dir is not None), args)


def _report(args: argparse.Namespace, result: object, *lines: str) -> int:
    return report(args, result, map(printable, lines))


def _operator() -> str:
    try:
        user = os.environ.get("SUDO_USER") or getpass.getuser()
    except KeyError, OSError, ImportError:  # a container's user often has no name, and Windows has no `pwd`
        user = current_user()
    return f"{user}@{socket.gethostname()}"


def _ls(store: JobStore, args: argparse.Namespace) -> int:
    jobs = list_jobs(store)
    return report(args, [job_output.as_json(name, job, 1) for name, job in jobs.items()], job_output.job_table(jobs))


def _show(store: JobStore, args: argparse.Namespace) -> int:
    job = find_job(store, args.name, whole=args.output == "json")
    items = {"items": [item_row(name, item) for name, item in job.items.items()]} if job.set else {}
    return _report(args, job_output.as_json(args.name, job) | items, *job_output.job_lines(args.name, job))


def _pause(store: JobStore, args: argparse.Namespace) -> int:
    job = find_job(store, args.name)
    pause = operations.pause(store, args.name, _operator(), args.duration, args.reason)
    lines = [f"{job_output.title(args.name)} is paused until {job_output.pause_end(pause)}."]
    if job.set is not None and job.set.counts[RUNNING]:
        lines.append("Its runs in progress continue.")
    elif job.summary is not None and job.summary.state == RUNNING:
        lines.append(f"Its run in {job.summary.by} continues. `coord job cancel` ends it.")
    return _report(args, pause.as_json(), *lines)


def _resume(store: JobStore, args: argparse.Namespace) -> int:
    if not (resumed := operations.resume(store, args.name, _operator())):
        find_job(store, args.name)
    text = job_output.title(args.name) + (" was resumed." if resumed else " was not paused.")
    if args.item is not None and find_job(store, set_of(args.name)).state == PAUSED:
        store.warn("The whole set is still paused. To resume it, omit --item.")
    return _report(args, {"name": args.name, "resumed": resumed}, text)


def _run(store: JobStore, args: argparse.Namespace) -> int:
    job = find_job(store, args.name)
    operations.refuse_set(job, "run")
    if args.due is None:
        _warn_of_future_run(store, args.name, job)
    if job.state == PAUSED:
        store.warn(f"Job {shown_job(args.name)} is paused. This command does not resume it.")
    key, attempt = trigger(store, args.name, _operator(), args.due, args.again, args.timeout)
    result = {"name": args.name, "key": key, "outcome": DONE, "attempt": None}
    if attempt is None:
        text = f"{job_output.title(args.name)} has already completed for {key}. Pass --again to repeat the run."
        return _report(args, result, text)
    result |= {"outcome": RAN if attempt.state == DONE else attempt.state, "attempt": attempt._asdict()}
    _report(args, result, *job_output.attempt_lines(attempt))
    return OK if attempt.state == DONE else FAILED


def _warn_of_future_run(store: JobStore, name: str, job: JobStatus) -> None:
    """Warn if the command starts an item's future run, although the operator may want to repeat its failed run."""
    run = job.summary
    if job.item is None or not is_single_run(job) or job.item.next <= job.as_of or run is None:
        return
    upcoming = period_key(job.item.next)
    if run.failures and run.key not in ("", upcoming):
        store.warn(
            f"This command starts the future run of {job_output.title(name)}, for {upcoming}, instead of its failed "
            f"run. `{run_command(name, run.key)}` repeats the failed run while the item exists. A successful single "
            "run deletes the item, unless the function sets another time."
        )


def _cancel(store: JobStore, args: argparse.Namespace) -> int:
    if args.remote_key and not os.path.exists(args.remote_key):
        # A local member needs no key file, so the command would ignore the flag, and cancel another key's run.
        raise CommandError("--key names a key file that does not exist. To select a run, pass --run KEY.", USAGE)
    worker, key = operations.cancel(store, args.name, _operator(), args.run)
    outlook = "may be retried unless the job is paused"
    with suppress(CoordError, *store.errors):  # the cancel has taken effect, so the command must not fail
        if (run := abandoned_run(find_job(store, args.name), store.now())) and run.key == key:
            outlook = f"will not be retried, because {run.reason}"
    return _report(
        args,
        {"name": args.name, "key": key, "worker": worker},
        f"The run of {job_output.title(args.name)}{f' for {key}' if key else ''} in {worker} was cancelled.",
        f"It counts as failed, and {outlook}.",
        operations.CANCEL_EFFECT,
    )


def _remove(store: JobStore, args: argparse.Namespace) -> int:
    operations.remove(store, args.name)
    lines = [f"{job_output.title(args.name)} was removed."]
    if args.item is not None and (holder := store.holder(args.name)):
        lines.append(f"Its run in {holder.owner} continues and keeps its slot, but is no longer listed.")
    return _report(args, {"name": args.name}, *lines)
