"""`coord once ls` and `coord once run`: jobs that run once per period, for cron and shell scripts.

The node holds the job's lock. This command applies the library's rules (`coord.jobs.rules`), and sends the resulting
transactions to the node.
"""

from __future__ import annotations

import argparse
import sys
import time
from contextlib import ExitStack, suppress
from functools import cached_property, partial
from typing import Any

from coord.api.checks import NAME_BYTES_MAX, check_name
from coord.cli.child import Child, Signals, find
from coord.cli.control import add_node_arguments, data_dir_of, seconds
from coord.cli.init import fork_if_pid_1
from coord.cli.once_connection import connect
from coord.cli.once_ls import ls
from coord.cli.output import complain
from coord.cli.supervisor import TERMINATION_HELP, Lost, Supervisor, add_grace, print_notice, request_hold
from coord.control.client import ControlClient, Unreachable
from coord.control.errors import FAILED, NO_QUORUM, OK, TIMEOUT, USAGE, CommandError
from coord.jobs import rules as job_rules
from coord.jobs.records import DONE, GIVEN_UP, LOCK, RESTING, RETRY_SECONDS, check_key, timestamp
from coord.jobs.rules import Check, Period, RunStart, Update
from coord.transports.address import Address

#: In seconds: the timeout of one request, how long to retry recording a run's result, and the retry delay.
_ANSWER_SECONDS, _RECORD_SECONDS, _PAUSE_SECONDS = 10.0, 60.0, 0.5
#: The start of a run conflicts only with calls that restore a finished record, which is rare.
_CONFLICTS_MAX = 10
#: The record fields that identify a run. The other fields change when the run's period is superseded.
_RUN_FIELDS = ("state", "tries", "by", "began")
_CONFLICT = "another writer is modifying or owns the job's keys under coord/once"

_WHY_NOT = {DONE: "already done", RESTING: "waiting for the retry delay", GIVEN_UP: "no attempts are left"}

_DESCRIPTION = """\
Run the command unless job NAME has already completed for KEY, which identifies the current period. Call this on every
machine, more often than the job is due. For example, call it every minute from cron:

    * * * * *  coord once run report "$(date -u +\\%F)" -d DIR -- send-report

The job is done when the command exits with 0. After any other exit code it is retried. COORD_JOB_NAME, COORD_JOB_KEY
and COORD_LOCK_TOKEN are set in the command's environment.

If the group's only member is not running, coord starts that member from DIR temporarily."""


def add_parser(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = subparsers.add_parser("once", help="run a command once per period, or list job runs")
    commands = parser.add_subparsers(title="commands", metavar="COMMAND", required=True)

    description = "List the runs of all jobs, and the next due time of each schedule."
    parser = commands.add_parser("ls", help="list runs and schedules", description=description)
    parser.add_argument("name", metavar="NAME", nargs="?", help="list only this job")
    add_node_arguments(parser)
    parser.set_defaults(func=ls)

    parser = commands.add_parser(
        "run",
        help="run a command unless it has already succeeded in this period",
        usage="coord once run [options] NAME KEY -- COMMAND [ARGUMENT ...]",
        description=_DESCRIPTION,
        epilog=f"{TERMINATION_HELP}\n\nexit codes: 0 if there was nothing to do; otherwise the command's exit code, or "
        "128 plus the signal number if it\nwas killed; 1 the lock was lost; 2 usage error; 3 no quorum; 126 or 127 "
        "the command cannot be run",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("name", metavar="NAME")
    parser.add_argument("key", metavar="KEY")
    parser.add_argument("command", metavar="COMMAND", nargs="+")
    parser.add_argument("--attempts", type=int, metavar="N", help="give up after N attempts; default: unlimited")
    parser.add_argument(
        "--retry",
        type=seconds,
        default=RETRY_SECONDS,
        metavar="SECONDS",
        help=f"time between a failure and the next attempt; default: {RETRY_SECONDS:g}",
    )
    parser.add_argument(
        "--backfill", action="store_true", help="treat KEY as a past period; the current period's record is not changed"
    )
    parser.add_argument(
        "--create", action="store_true", help="create a single-member group if the data directory is missing or empty"
    )
    add_grace(parser)
    add_node_arguments(parser)
    parser.set_defaults(func=run)


class _NothingToDo(CommandError):
    """The job does not need to run now, for example because another run has completed it."""


def _read(client: ControlClient, path: str, linearizable: bool) -> tuple[Any, int]:
    entry = client.call("get", _ANSWER_SECONDS, key=path, linearizable=linearizable)
    return (None, 0) if entry is None else (entry["value"], entry["revision"])


def _is_settled(period: Period, client: ControlClient) -> bool:
    """Return whether the job has completed for this period and its record does not need to be updated."""
    check = job_rules.check(period, partial(_read, client), timestamp())
    if check.done and check.key_reused:
        complain(job_rules.key_reused_warning(period))
    return check.done and check.renewal is None


class _JobRecordStore:
    """Reads and writes job records through a node.

    Each request has its own connection, because the node closes idle connections while the job runs.
    """

    def __init__(self, address: Address, *, is_local: bool) -> None:
        """Connect through `address`. `is_local` means that the node serves a data directory on this machine."""
        self._address, self._is_local = address, is_local

    @cached_property
    def status(self) -> dict[str, Any]:
        status: dict[str, Any] = self._call("status")
        return status

    @property
    def host(self) -> str | None:
        """The name of the local member, or None if the node was selected by address."""
        return self.status["name"] if self._is_local else None

    @property
    def has_transactions(self) -> bool:
        return "commit" in self.status.get("operations", ())

    def read(self, path: str, linearizable: bool) -> tuple[Any, int]:
        with ControlClient(self._address) as client:
            return _read(client, path, linearizable)

    def commit(self, update: Update, sequencer: str | None) -> bool:
        """Commit `update` if the lock is still held. `sequencer` identifies the lock. Returns False on a conflict.

        With a member of an older release, each key is written separately, and the lock is not checked.
        """
        if self.has_transactions:
            return bool(self._call("commit", revisions=update.revisions, puts=update.puts, sequencer=sequencer))
        for key, value, ttl in update.puts:
            self._call("put", key=key, value=value, revision=update.revisions.get(key), ttl=ttl)
        return True

    def commit_start(self, period: Period, update: Update, sequencer: str) -> bool:
        """Commit the start of a run, and also delete the job's old records if the node's release supports that."""
        if "job_start" not in self.status.get("operations", ()):
            return self.commit(update, sequencer)
        job = {"name": period.name, "key": period.key, "explicit": period.explicit, "attempts": period.attempts}
        return bool(self._call("job_start", **job, revisions=update.revisions, puts=update.puts, sequencer=sequencer))

    def count_run(self, name: str, seconds: float, *, failed: bool) -> None:
        """Record a run in the member's metrics, unless the member has stopped or its release does not support this."""
        if "job_ran" in self.status.get("operations", ()):
            with suppress(CommandError), ControlClient(self._address) as client:
                client.call("job_ran", 0.0, name=name, seconds=seconds, failed=failed)

    def _call(self, operation: str, **arguments: Any) -> Any:
        with ControlClient(self._address) as client:
            return client.call(operation, _ANSWER_SECONDS, **arguments)


class _CommandRun:
    """Records one run of a job."""

    def __init__(self, period: Period, command: list[str], records: _JobRecordStore, signals: Signals) -> None:
        self._period = period
        self._command = command
        self._records = records
        self._signals = signals
        self._record: dict[str, Any] = {}
        self._sequencer = ""
        self._started_at = 0.0

    def is_done(self) -> bool:
        check = job_rules.check(self._period, self._records.read, timestamp())
        if check.done:
            self._renew(check)
        return check.done

    def _renew(self, check: Check) -> None:
        if check.key_reused:
            complain(job_rules.key_reused_warning(self._period))
        if check.renewal is not None:
            with suppress(CommandError):  # the outcome stays the same, and the next call repeats the renewal
                self._records.commit(check.renewal, None)

    def start(self, token: int, sequencer: str) -> Child:
        """Record the start of the run, and start the command. The job's lock must be held.

        Raises _NothingToDo if the run should be skipped.
        """
        period = self._period
        self._sequencer = sequencer
        try:
            start = self._begin()
        except CommandError as error:
            code = NO_QUORUM if error.code == TIMEOUT else error.code
            raise CommandError(f"job {period.name!r} was not started: {error}", code) from error
        if isinstance(start, str):
            raise _NothingToDo(_WHY_NOT[start])
        self._record, self._started_at = start.record, time.monotonic()
        names = {"COORD_JOB_NAME": period.name, "COORD_JOB_KEY": period.key, "COORD_LOCK_TOKEN": str(token)}
        return Child(self._command, names)

    def _begin(self) -> RunStart | str:
        period, records = self._period, self._records
        for _ in range(_CONFLICTS_MAX):
            start = job_rules.begin(period, records.read, records.status["name"], timestamp(), records.host)
            if isinstance(start, str):
                self._renew(job_rules.check(period, records.read, timestamp()))
                return start
            if records.commit_start(period, start.update, self._sequencer):
                return start
        raise CommandError(_CONFLICT)

    def end(self, code: int) -> None:
        """Record the command's exit code. If the group is unavailable, retry until a timeout or a termination signal.

        Raises CommandError if the result cannot be recorded, for example because the lock was lost.
        """
        now, give_up_at = timestamp(), time.monotonic() + _RECORD_SECONDS
        self._records.count_run(self._period.name, time.monotonic() - self._started_at, failed=code != 0)
        while True:
            try:
                self._end(f"exit code {code}" if code else None, now)
                return
            except CommandError as error:
                may_pass = isinstance(error, Unreachable) or error.code in (NO_QUORUM, TIMEOUT)
                if not may_pass or time.monotonic() >= give_up_at or self._signals.wait(_PAUSE_SECONDS):
                    raise CommandError(
                        f"job {self._period.name!r} ran, but its result could not be recorded, so it will run again: "
                        f"{error}",
                        FAILED,
                    ) from error

    def _end(self, error: str | None, now: float) -> None:
        period, records = self._period, self._records
        stored, revision = records.read(period.path, True)
        update = job_rules.end(period, records.read, self._record, error, now)
        if any((put.key, put.value) == (period.path, stored) for put in update.puts):
            return  # an earlier attempt succeeded, but its answer was lost
        if not records.has_transactions:
            # The write cannot be conditional on the hold, so require that the record still belongs to this run.
            if not isinstance(stored, dict) or any(stored.get(field) != self._record[field] for field in _RUN_FIELDS):
                raise CommandError("another run of the job has started in the meantime")
            update.revisions[period.path] = revision
        if not records.commit(update, self._sequencer):
            raise CommandError(_CONFLICT)


def run(args: argparse.Namespace) -> int:
    fork_if_pid_1()
    find(args.command[0])
    check_name(args.name, "job", NAME_BYTES_MAX)
    check_key(args.key)
    if args.attempts is not None and args.attempts < 1:
        raise CommandError(f"--attempts must be at least 1, got {args.attempts}", USAGE)
    period = Period(args.name, args.key, args.backfill, args.attempts, args.retry)
    with Signals() as signals, ExitStack() as stack:
        with signals.interrupting():
            client = connect(args, period, partial(_is_settled, period))
            if client is None:
                return _report_skipped(args, "already done")
            stack.enter_context(client)
            records = _JobRecordStore(client.address, is_local=data_dir_of(args) is not None)
            job = _CommandRun(period, args.command, records, signals)
            if job.is_done():
                return _report_skipped(args, "already done")
        return _run_job(args, job, client, signals)


def _run_job(args: argparse.Namespace, job: _CommandRun, client: ControlClient, signals: Signals) -> int:
    request_hold(client, "lock", LOCK + args.name, wait=False, timeout=_ANSWER_SECONDS)
    supervisor = Supervisor(
        client, signals, job.start, grace=args.term_grace, reply_timeout=2 * _ANSWER_SECONDS, ended=job.end
    )
    try:
        outcome = supervisor.run()
    except _NothingToDo as error:
        return _report_skipped(args, str(error))
    except Lost as error:
        raise CommandError(f"job {args.name!r} was not started because its lock was lost: {error}", FAILED) from error
    except CommandError as error:
        if error.code == TIMEOUT and not isinstance(error, Unreachable):
            return _report_skipped(args, str(error))
        raise
    if outcome.lost:
        complain(f"job {args.name!r} was about to lose its lock, so the command was terminated: {outcome.why}")
    return outcome.exit_code(signals)


def _report_skipped(args: argparse.Namespace, why: str) -> int:
    """Report a skipped run, but only on a terminal, because cron would send an email every minute."""
    if sys.stderr.isatty():
        print_notice(f"job {args.name!r} was skipped for {args.key!r}: {why}")
    return OK
