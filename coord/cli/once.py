"""`coord once ls` and `coord once run`: jobs that are done one time in each period, for cron and shell scripts.

The node holds the job's lock, and this command notes what becomes of the run, each time at the revision that it noted
before: if another host has begun the job since, nothing is noted.

What must not live here: what the records mean (`coord.api.job_records`), how a command is run (`coord.cli.supervisor`).
"""

from __future__ import annotations

import argparse
import sys
import time
from typing import Any

from coord.api.checks import NAME_BYTES_MAX, check_name
from coord.api.job_records import (
    DONE,
    FAILED,
    GIVEN_UP,
    KEEP_SECONDS,
    LOCK,
    NEWEST,
    RECORDS,
    RESTING,
    RESTS,
    RETRY_SECONDS,
    begun,
    check_key,
    ended,
    job_of,
    record_path,
    why_not,
)
from coord.cli.child import Child, Signals, find
from coord.cli.control import add_node_arguments, client_of, seconds
from coord.cli.init import leave_process_1
from coord.cli.output import complain, print_json, table
from coord.cli.supervisor import HOW_IT_ENDS, Lost, Supervisor, add_grace, ask_for_hold, say
from coord.control import errors
from coord.control.client import ControlClient, Unreachable
from coord.control.errors import NO_QUORUM, OK, TIMEOUT, CommandError

#: Seconds for one answer of the group; for which the end of a run is tried to be noted; and between two tries.
_ANSWER_SECONDS, _NOTE_SECONDS, _PAUSE_SECONDS = 10.0, 60.0, 0.5

_WHY_NOT = {DONE: "it is done", RESTING: "it has failed a moment ago, and rests", GIVEN_UP: "it was given up"}

_DESCRIPTION = """\
Run the command if the job NAME has not been done yet under KEY, which names the present period. Call it more often than
the job has to run, on all hosts, as from cron each minute:

    * * * * *  coord once run report "$(date +\\%F)" -d DIR -- send-report

The job counts as done when the command ends with exit code 0; after any other it is tried again. The command finds
COORD_JOB_NAME, COORD_JOB_KEY and COORD_LOCK_TOKEN in its environment."""


def add_parser(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = subparsers.add_parser("once", help="run a command once in each period, or list such jobs")
    commands = parser.add_subparsers(title="commands", metavar="COMMAND", required=True)

    parser = commands.add_parser("ls", help="list what was done, and when", description="List the runs of all jobs.")
    parser.add_argument("name", metavar="NAME", nargs="?", help="only those of this job")
    add_node_arguments(parser)
    parser.set_defaults(func=ls)

    parser = commands.add_parser(
        "run",
        help="run a command unless that was done in this period",
        usage="coord once run [options] NAME KEY -- COMMAND [ARGUMENT ...]",
        description=_DESCRIPTION,
        epilog=f"{HOW_IT_ENDS}\n\nexit code: 0 also if there was nothing to do; otherwise the command's, or 128 and "
        "the number of the signal that\nended it; 1 if the lock was lost; 2 wrong usage; 3 no quorum; 126, 127 the "
        "command cannot be run",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("name", metavar="NAME")
    parser.add_argument("key", metavar="KEY")
    parser.add_argument("command", metavar="COMMAND", nargs="+")
    parser.add_argument("--attempts", type=int, metavar="N", help="give up after so many; default: never")
    parser.add_argument(
        "--retry",
        type=seconds,
        default=RETRY_SECONDS,
        metavar="SECONDS",
        help=f"time between a failure and the next attempt; default: {RETRY_SECONDS:g}",
    )
    add_grace(parser)
    add_node_arguments(parser)
    parser.set_defaults(func=run)


def ls(args: argparse.Namespace) -> int:
    prefix = RECORDS if args.name is None else f"{RECORDS}{args.name}/"
    runs = []
    with client_of(args) as client:
        for path, record in client.stream("items", patience=60.0, prefix=prefix):
            name, key = job_of(path)
            if args.name in (None, name):
                runs.append({"name": name, "key": key, **record})
    if args.output == "json":
        print_json(runs)
        return OK
    header = ("NAME", "KEY", "STATE", "TRIES", "BY", "BEGAN", "TOOK", "ERROR")
    for line in table(header, [_row(each) for each in runs], frozenset(("TRIES", "TOOK"))):
        print(line)
    return OK


def _row(run: dict[str, Any]) -> list[str]:
    began = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(run["began"]))
    took = "-" if run["ended"] is None else f"{run['ended'] - run['began']:.1f}s"
    return [run["name"], run["key"], run["state"], str(run["tries"]), run["by"], began, took, run["error"] or "-"]


class _NothingToDo(CommandError):
    """Another run has done it, or is to do it."""


class _Run:
    """What this command notes of one run."""

    def __init__(self, args: argparse.Namespace, signals: Signals) -> None:
        self._args = args
        self._signals = signals
        self._path = record_path(args.name, args.key)
        self._rest = f"{RESTS}{self._path.removeprefix(RECORDS)}"
        self._record: dict[str, Any] = {}
        self._revision = 0

    def is_done(self, client: ControlClient) -> bool:
        entry = self._get(client, self._path, linearizable=False)
        return entry is not None and entry["value"]["state"] == DONE

    def start(self, token: int, sequencer: str) -> Child:
        """The lock is held: note that the run begins, and begin it. _NothingToDo if it must not."""
        args = self._args
        try:
            with client_of(args) as client:
                self._begin(client)
        except _NothingToDo:
            raise
        except CommandError as error:
            code = NO_QUORUM if error.code == TIMEOUT else error.code
            raise CommandError(f"job {args.name!r} was not begun: {error}", code) from error
        names = {"COORD_JOB_NAME": args.name, "COORD_JOB_KEY": args.key, "COORD_LOCK_TOKEN": str(token)}
        return Child(args.command, names)

    def _begin(self, client: ControlClient) -> None:
        entry = self._get(client, self._path, linearizable=True)
        record = {} if entry is None else entry["value"]
        why = why_not(record, self._get(client, self._rest) is not None, self._args.attempts)
        if why:
            raise _NothingToDo(_WHY_NOT[why])
        self._record = begun(client.call("status")["name"], record.get("tries", 0) + 1)
        self._revision = self._put(client, self._path, self._record, 0 if entry is None else entry["revision"])
        self._keep(client)

    def end(self, code: int) -> None:
        """Note how it ended. Tries again while the group does not answer and nobody asks us to end; CommandError if it
        cannot be noted, as when another has begun it."""
        record = ended(self._record, FAILED if code else DONE, f"exit code {code}" if code else "")
        give_up_at = time.monotonic() + _NOTE_SECONDS
        while True:
            try:
                with client_of(self._args) as client:
                    if code and self._args.retry:
                        self._put(client, self._rest, record["tries"], ttl=self._args.retry)
                    noted = self._get(client, self._path, linearizable=True)
                    # An earlier try may have written it, though its answer was lost.
                    if noted is None or noted["value"] != record:
                        self._put(client, self._path, record, self._revision)
                return
            except CommandError as error:
                may_pass = isinstance(error, Unreachable) or error.code in (NO_QUORUM, TIMEOUT)
                if not may_pass or time.monotonic() >= give_up_at or self._signals.wait(_PAUSE_SECONDS):
                    raise CommandError(
                        f"job {self._args.name!r} has run, but that could not be noted, so it runs again: {error}",
                        errors.FAILED,
                    ) from error

    def _keep(self, client: ControlClient) -> None:
        """The newest record stays; that of the period before goes after a while."""
        newest = self._get(client, NEWEST + self._args.name)
        if newest is not None and newest["value"] == self._args.key:
            return
        self._put(client, NEWEST + self._args.name, self._args.key)
        old = None if newest is None else self._get(client, record_path(self._args.name, newest["value"]))
        if old is not None:
            self._put(client, old["key"], old["value"], old["revision"], ttl=KEEP_SECONDS)

    @staticmethod
    def _get(client: ControlClient, key: str, *, linearizable: bool = False) -> dict[str, Any] | None:
        entry: dict[str, Any] | None = client.call("get", _ANSWER_SECONDS, key=key, linearizable=linearizable)
        return entry

    @staticmethod
    def _put(
        client: ControlClient, key: str, value: Any, revision: int | None = None, *, ttl: float | None = None
    ) -> int:
        return int(client.call("put", _ANSWER_SECONDS, key=key, value=value, revision=revision, ttl=ttl))


def run(args: argparse.Namespace) -> int:
    leave_process_1()
    find(args.command[0])
    check_name(args.name, "job", NAME_BYTES_MAX)
    check_key(args.key)
    if args.attempts is not None and args.attempts < 1:
        raise CommandError(f"--attempts {args.attempts}: expected 1 or more", errors.USAGE)
    with Signals() as signals, client_of(args) as client:
        noted = _Run(args, signals)
        if noted.is_done(client):
            return _nothing(args, "it is done")
        ask_for_hold(client, "lock", LOCK + args.name, wait=False, timeout=_ANSWER_SECONDS)
        supervisor = Supervisor(
            client, signals, noted.start, grace=args.term_grace, patience=2 * _ANSWER_SECONDS, ended=noted.end
        )
        try:
            outcome = supervisor.run()
        except _NothingToDo as error:
            return _nothing(args, str(error))
        except Lost as error:
            raise CommandError(f"job {args.name!r} was not begun: its lock was lost: {error}", errors.FAILED) from error
        except CommandError as error:
            if error.code == TIMEOUT and not isinstance(error, Unreachable):
                return _nothing(args, str(error))
            raise
    if outcome.lost:
        complain(f"the lock of job {args.name!r} was at risk, so the command was told to end: {outcome.why}")
    return outcome.exit_code(signals)


def _nothing(args: argparse.Namespace, why: str) -> int:
    """Said on a terminal only: cron would send a mail each minute."""
    if sys.stderr.isatty():
        say(f"job {args.name!r}, {args.key!r}: nothing to do: {why}")
    return OK
