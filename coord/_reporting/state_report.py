"""Builds the part of the status report that every backend shares. Its size is bounded, however large the state is."""

import math
import time
from collections.abc import Collection, Container, Sequence
from dataclasses import replace
from itertools import islice
from typing import Any, NamedTuple

from coord._client.counters import Counters
from coord._client.view import SessionRow
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.lock_table import HoldRecord, LockRecord, Timeouts, Waiting
from coord._consensus.names import ELECTION, OWN_PREFIX, NameKind, election_of_lock, is_shard_lock, parse_lock
from coord._consensus.wire.owner_names import shown
from coord._records.command_holder import command_fields
from coord._records.job_pause import active_pauses
from coord._records.job_record import RUNNING
from coord._records.job_summary import JobSummary
from coord._records.leader_function import function_in
from coord._records.shard_summary import ShardSummary
from coord._reporting.facts import Facts, report_fields
from coord._reporting.indexed_state import IndexedState
from coord._reporting.job_index import job_summaries
from coord._reporting.lock_cycles import lock_cycles
from coord._reporting.quota_rows import scarce_quotas
from coord._reporting.rows import CycleRow, HolderRow, LockRow, Rows, ShardSetRow, TimeoutsRow, WaiterRow
from coord._reporting.sessions import count_locks, session_rows

#: Maximum rows of each kind, and maximum holders and waiters shown for one lock.
ROWS_MAX = 200
REQUESTS_MAX = 10
#: Maximum number of locks scanned to find the elections.
_LOCKS_MAX = 10_000


class LockView(NamedTuple):
    name: str
    permits: int
    holders: Collection[HoldRecord]
    queue: Sequence[Waiting]
    #: The (session, request) of each holder that caches the lock.
    cached: Container[tuple[int, int]] = ()
    timeouts: Timeouts | None = None

    def awaited_since(self) -> float:
        starts = [one.requested_at for one in self.queue[:REQUESTS_MAX]]
        return min([*starts, self.timeouts.first_requested_at if self.timeouts else math.inf])


def lock_facts(every: Sequence[LockView], now: int, unscanned: int = 0) -> Facts:
    """Return the facts about locks and elections. `now` is the cluster time, and `unscanned` counts further locks."""
    locks = [lock for lock in every if not is_shard_lock(lock.name)]
    elections = [lock for lock in locks if lock.name.startswith(ELECTION)]
    plain = [lock for lock in locks if not lock.name.startswith(ELECTION)]
    # The longest waits come first, so that they are never left out.
    plain.sort(key=LockView.awaited_since)
    # A standby's wait for an election and a run's wait for a slot are normal, so they close no cycle.
    awaited = (lock for lock in plain if lock.queue and parse_lock(lock.name).kind is not NameKind.SLOTS)
    cycles = lock_cycles((lock.name, lock.holders, lock.queue) for lock in awaited)
    return Facts(
        elections=Rows([_lock(lock, now) for lock in elections[:ROWS_MAX]], len(elections)),
        locks=Rows([_lock(lock, now, cycles.get(lock.name)) for lock in plain[:ROWS_MAX]], unscanned + len(plain)),
    )


def work_facts(copy: IndexedState) -> Facts:
    """Return the facts about the locks, the elections and the shards in a copy of the state."""
    machine = copy.machine
    now = copy.group_time()
    every = machine.locks.records()
    first = [_view_of(lock) for lock in islice(every, _LOCKS_MAX)]
    facts = lock_facts(first, now, len(every) - len(first))
    assert facts.elections is not None
    vacant = copy.vacancies.update(election["name"] for election in facts.elections.listed)
    shards = sorted(copy.shard_index.summaries(), key=lambda one: (not one.unowned, one.name))
    return replace(
        facts,
        counts_timeouts=True,
        quotas=scarce_quotas(machine),
        vacancies=[{"name": name, "vacant": seconds} for name, seconds in vacant.items()],
        shards=Rows([_shard_set(one) for one in shards[:ROWS_MAX]], len(shards)),
        grant_delay=machine.locks.gate.remaining(now) / NANOSECONDS,
        moved_to=machine.move.destination or "",
    )


def _view_of(lock: LockRecord) -> LockView:
    cached = lock.cache.holds if lock.cache else ()
    return LockView(lock.name, lock.permits, lock.holders.values(), lock.queue, cached, lock.timeouts)


def state_report(copy: IndexedState, counters: Counters, clock_error: float = 0.0) -> dict[str, Any]:
    """Return the part of the report that does not depend on how the log is stored. See `Report.build`."""
    machine = copy.machine
    now = time.time() - clock_error
    overview = copy.schedule_index.overview(job_summaries(copy, now), now)
    # Failing jobs and overdue schedules come first, so that they are never left out in favour of healthy ones.
    jobs = sorted(
        overview.jobs, key=lambda job: (not (job.failures or (job.keys and job.keys.failing)), job.state != RUNNING)
    )
    schedules = sorted(overview.schedules, key=lambda schedule: -schedule.overdue)
    # The page marks a schedule as paused only if its pause is listed.
    listed = {one.name for one in schedules[:ROWS_MAX]}
    pauses = sorted(active_pauses(overview.pauses, now).values(), key=lambda pause: pause.name not in listed)
    key_count = machine.store.count_except(OWN_PREFIX)
    return {
        "applied_index": machine.applied_index,
        "turns": counters.iterations,
        "lag_bounds": counters.loop_lag.bounds,
        "lag_counts": list(counters.loop_lag.buckets),
        "jobs": [_job(job) for job in jobs[:ROWS_MAX]],
        "job_count": len(jobs),
        "schedules": [schedule._asdict() for schedule in schedules[:ROWS_MAX]],
        "schedule_count": len(schedules),
        "pauses": [pause.as_json() for pause in pauses[:ROWS_MAX]],
        "pause_count": len(pauses),
        **report_fields(work_facts(copy)),
        "sessions": [_session(row, len(machine.sessions[row.id].requests)) for row in session_rows(machine, ROWS_MAX)],
        "session_count": len(machine.sessions),
        "keys": [{"key": key, "revision": row[1]} for key, row in machine.store.first_except(OWN_PREFIX, ROWS_MAX)],
        "key_count": key_count,
        "own_key_count": len(machine.store) - key_count,
        "revision": machine.store.revision,
    }


def _job(job: JobSummary) -> dict[str, Any]:
    row = job._asdict()
    if (keys := row.pop("keys")) is not None:
        row["keys"] = keys.as_json()
    return row


def _shard_set(summary: ShardSummary) -> ShardSetRow:
    return {
        "name": summary.name,
        "prefix": summary.prefix,
        "items": summary.items,
        "unowned": summary.unowned,
        "moving": summary.moving,
        "owners": [{"name": name, "items": items} for name, items in islice(summary.owners.items(), REQUESTS_MAX)],
        "owner_count": len(summary.owners),
    }


def _session(session: SessionRow, requests: int) -> dict[str, Any]:
    return {
        "owner": session.owner,
        "ttl": session.ttl,
        "requests": requests,
        "locks_held": count_locks(session.locks),
        "locks_awaited": session.waiting,
        "keys": session.keys,
        "serves": session.serves[:REQUESTS_MAX],
    }


def _lock(lock: LockView, now: int, cycle: CycleRow | None = None) -> LockRow:
    """Return the row for a lock. `now` is the cluster time."""
    row: LockRow = {
        "name": election_of_lock(lock.name),
        "permits": lock.permits,
        "holders": [_holder(lock, hold, now) for hold in islice(lock.holders, REQUESTS_MAX)],
        "holder_count": len(lock.holders),
        "queue": [_waiter(waiting, now) for waiting in lock.queue[:REQUESTS_MAX]],
        "queue_count": len(lock.queue),
    }
    if lock.timeouts:
        row["timeouts"] = _timeouts(lock.timeouts, now)
    if cycle:
        row["cycle"] = cycle
    if lock.name.startswith(ELECTION) and len(functions := _functions(lock)) > 1:
        row["functions"] = functions[:REQUESTS_MAX]
    return row


def _functions(election: LockView) -> list[str]:
    # The whole queue is searched, because the workers of one service can fill the part that is listed.
    values = [one.value for one in election.holders] + [one.value for one in election.queue]
    return list(filter(None, map(function_in, dict.fromkeys(values))))


def _holder(lock: LockView, hold: HoldRecord, now: int) -> HolderRow:
    held = max(0, now - hold.granted_at) / NANOSECONDS
    row = HolderRow(owner=shown(hold.owner), token=hold.token, token_text=str(hold.token), held=held)
    if fields := command_fields(hold):
        row["command"] = fields["command"]
        row["pid"] = fields["pid"]
    if (hold.session, hold.request) in lock.cached:
        row["cached"] = True
    return row


def _waiter(waiting: Waiting, now: int) -> WaiterRow:
    waited = max(0, now - waiting.requested_at) / NANOSECONDS
    return WaiterRow(owner=shown(waiting.owner), waited=waited, **command_fields(waiting))


def _timeouts(timeouts: Timeouts, now: int) -> TimeoutsRow:
    return {
        "count": timeouts.requests,
        "first": (now - timeouts.first_requested_at) / NANOSECONDS,
        "last": max(0, now - timeouts.last_given_up_at) / NANOSECONDS,
    }
