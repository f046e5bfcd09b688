"""Adds the failures of leaders and shard functions to the facts, and decides which are still failing."""

from collections.abc import Mapping
from dataclasses import replace

from coord._client.view import ConfigReader
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.commands import LOCK_DELAY_MAX
from coord._consensus.machine.records import KeyRecord
from coord._consensus.names import planner_election
from coord._records.cancelled_run import CANCELLED_RUNS, CancelledRun, decode_cancelled_run
from coord._records.work import Work
from coord._records.work_failure import (
    FAILURES,
    RECORDS_MAX,
    WorkFailure,
    decode_failure,
)
from coord._reporting.facts import Facts
from coord._reporting.rows import FailureRow, LockRow, RetryRow, Rows
from coord._text.strings import first_line
from coord.errors import AuthenticationError


def with_failures(facts: Facts, failures: Mapping[Work, WorkFailure], now: float, *, tracebacks: bool = False) -> Facts:
    """Return `facts` with the failures, and with the failed elections that currently have no candidate."""
    if facts.elections is None:
        return facts
    elections = {election["name"]: election for election in facts.elections.listed}
    unlisted = facts.elections.unlisted
    rows: list[FailureRow] = []
    for work, failure in failures.items():
        election = work.name if work.kind == "election" else planner_election(work.name)
        if work.kind == "election":
            is_failing = _is_election_failing(failure, elections.get(work.name), now)
            # A candidate leaves the queue during its retry delay, and a lock without requests does not exist.
            if not unlisted:
                elections.setdefault(work.name, _vacant(work.name))
        else:
            is_failing = now < failure.recovers_at
        retrying = _retrying(failure, elections.get(election), now) if work.kind == "election" else []
        rows.append(
            {
                "kind": work.kind,
                "name": work.name,
                "election": election,
                "failing": is_failing,
                "item": failure.item,
                "by": failure.by,
                "at": failure.at,
                "retrying": [one for one in retrying if facts.owners is None or one["owner"] in facts.owners],
                "failures": failure.failures,
                "error": failure.error if tracebacks else first_line(failure.error),
                "traceback": failure.traceback if tracebacks else None,
            }
        )
        if failure.raised:
            rows[-1]["raised"] = True
    rows.sort(key=lambda row: (not row["failing"], row["name"]))
    failing = {row["name"] for row in rows if row["failing"] and row["kind"] == "election"}
    listed = [elections[name] for name in sorted(elections, key=lambda name: (name not in failing, name))]
    return replace(facts, failures=rows, elections=Rows(listed, len(listed) + unlisted))


def _is_election_failing(failure: WorkFailure, election: LockRow | None, now: float) -> bool:
    if failure.raised and failure.failures == 1:
        return False  # the caller may have handled the exception
    if election and election["holders"]:
        # The failed term keeps the lock until its cleanup ends, and no work runs meanwhile.
        return now < failure.recovers_at or any(str(hold["token"]) == failure.token for hold in election["holders"])
    # A lock-delay can postpone the next term by up to a minute, so the problem of an election without a leader stays
    # that much longer. After that, a hook that still fails would have written a newer record.
    return now < failure.recovers_at + LOCK_DELAY_MAX / NANOSECONDS


def _retrying(failure: WorkFailure, election: LockRow | None, now: float) -> list[RetryRow]:
    """Return the candidates that `election` omits during their retry delay."""
    listed = {request["owner"] for request in election["holders"] + election["queue"]} if election else set()
    return [{"owner": owner, "at": at} for owner, at in failure.retries.items() if now < at and owner not in listed]


def _vacant(name: str) -> LockRow:
    return {"name": name, "permits": 1, "holders": [], "holder_count": 0, "queue": [], "queue_count": 0}


def read_failures(config: ConfigReader) -> dict[Work, WorkFailure]:
    """Return the valid records, newest first. May block, and raises CoordError."""
    found = {}
    for key, record in newest_first(config)[:RECORDS_MAX]:
        kind, _, name = key.removeprefix(FAILURES).partition("/")
        if kind in ("election", "shard") and (failure := decode_failure(record)):
            found[Work("shard" if kind == "shard" else "election", name)] = failure
    return found


def read_cancelled_runs(config: ConfigReader) -> list[CancelledRun]:
    """Return the valid records, oldest first. May block, and raises CoordError."""
    try:
        rows = sorted(config.range(CANCELLED_RUNS)[1], key=lambda row: row[1].revision)
    except AuthenticationError:  # a client's permissions need not cover this prefix
        return []
    return [run for _, record in rows if (run := decode_cancelled_run(record))]


def newest_first(config: ConfigReader) -> list[tuple[str, KeyRecord]]:
    return sorted(config.range(FAILURES)[1], key=lambda row: -row[1].revision)
