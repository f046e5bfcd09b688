"""Builds the data for the status page, which shows one member's view of its group. The size of the data is bounded,
however large the state is."""

from __future__ import annotations

import json
import math
import time
from collections.abc import Collection, Container, Sequence
from itertools import islice
from typing import Any, NamedTuple

from coord._client.counters import Counters
from coord._client.view import SessionRow
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.lock_table import HoldRecord, LockRecord, Timeouts, Waiting
from coord._consensus.machine.transaction_table import INTENT, Decision
from coord._consensus.paxos import fields
from coord._consensus.paxos.engine import Paxos
from coord._consensus.paxos.operations import DECISION
from coord._consensus.raft.quorum import majority
from coord._consensus.raft.roles import LEADER
from coord._consensus.security.permissions import ELECTION
from coord._consensus.wire.owner_names import shown
from coord._member import queries
from coord._member.elastic.manager import ElasticManager
from coord._member.indexed_state import IndexedState
from coord._member.jobs import job_summaries
from coord._member.leader_history import LeaderHistory
from coord._member.peer_monitor import PeerMonitor
from coord._member.registers import Registers
from coord._member.state import ReplicaState
from coord._member.status import MemberRow, ReplicaStatus
from coord._records.job_pause import active_pauses
from coord._records.job_summary import RUNNING
from coord._records.shard_summary import ShardSummary, is_shard_lock
from coord.options import FRAME_MARGIN_BYTES

#: Maximum rows of each kind, and maximum holders and waiters shown for one lock.
_ROWS_MAX, _REQUESTS_MAX = 200, 10
#: Maximum number of locks scanned to find the elections.
_LOCKS_MAX = 10_000
#: The lists that are shortened if the report does not fit into a frame.
_LISTS = (
    "history",
    "jobs",
    "schedules",
    "pauses",
    "shards",
    "elections",
    "vacant_elections",
    "locks",
    "sessions",
    "transactions",
    "registers",
    "keys",
)


class LockView(NamedTuple):
    name: str
    permits: int
    holders: Collection[HoldRecord]
    queue: Sequence[Waiting]
    #: The (session, request) of each holder that caches the lock.
    cached: Container[tuple[int, int]] = ()
    timeouts: Timeouts | None = None

    def awaited_since(self) -> float:
        starts = [one.requested_at for one in self.queue[:_REQUESTS_MAX]]
        return min([*starts, self.timeouts.first_requested_at if self.timeouts else math.inf])


def lock_report(every: Sequence[LockView], now: int, unscanned: int = 0) -> dict[str, Any]:
    """Return the report's locks and elections. `now` is the cluster time, and `unscanned` counts further locks."""
    locks = [lock for lock in every if not is_shard_lock(lock.name)]
    elections = [lock for lock in locks if lock.name.startswith(ELECTION)]
    plain = [lock for lock in locks if not lock.name.startswith(ELECTION)]
    # The longest waits come first, so that they are never left out.
    plain.sort(key=LockView.awaited_since)
    return {
        "elections": [_lock(lock, now) for lock in elections[:_ROWS_MAX]],
        "election_count": len(elections),
        "locks": [_lock(lock, now) for lock in plain[:_ROWS_MAX]],
        "lock_count": unscanned + len(plain),
    }


def work_report(copy: IndexedState) -> dict[str, Any]:
    """Return the part of the report that describes the locks, the elections and the shards."""
    machine = copy.machine
    now = copy.group_time()
    every = machine.locks.records()
    first = [_view_of(lock) for lock in islice(every, _LOCKS_MAX)]
    locks = lock_report(first, now, len(every) - len(first))
    vacant = copy.vacancies.update(election["name"] for election in locks["elections"])
    shards = sorted(copy.shard_index.summaries(), key=lambda one: (not one.unowned, one.name))
    return {
        **locks,
        "vacant_elections": [{"name": name, "vacant": seconds} for name, seconds in vacant.items()],
        "shards": [_shard_set(one) for one in shards[:_ROWS_MAX]],
        "shard_count": len(shards),
        "grants_delayed_s": machine.locks.gate.remaining(now) / NANOSECONDS,
        "moved_to": machine.move.destination,
    }


def _view_of(lock: LockRecord) -> LockView:
    cached = lock.cache.holds if lock.cache else ()
    return LockView(lock.name, lock.permits, lock.holders.values(), lock.queue, cached, lock.timeouts)


def state_report(copy: IndexedState, counters: Counters) -> dict[str, Any]:
    """Return the part of the report that does not depend on how the log is stored. See `Report.build`."""
    machine = copy.machine
    overview = copy.schedule_index.overview(job_summaries(copy, time.time()), time.time())
    # Failing jobs and overdue schedules come first, so that they are never left out in favour of healthy ones.
    jobs = sorted(overview.jobs, key=lambda job: (not job.failures, job.state != RUNNING))
    schedules = sorted(overview.schedules, key=lambda schedule: -schedule.overdue)
    # The page marks a schedule as paused only if its pause is listed.
    listed = {one.name for one in schedules[:_ROWS_MAX]}
    pauses = sorted(active_pauses(overview.pauses, time.time()).values(), key=lambda pause: pause.name not in listed)
    return {
        "applied_index": machine.applied_index,
        "turns": counters.iterations,
        "lag_bounds": counters.loop_lag.bounds,
        "lag_counts": list(counters.loop_lag.buckets),
        "jobs": [job._asdict() for job in jobs[:_ROWS_MAX]],
        "job_count": len(jobs),
        "schedules": [schedule._asdict() for schedule in schedules[:_ROWS_MAX]],
        "schedule_count": len(schedules),
        "pauses": [pause.as_json() for pause in pauses[:_ROWS_MAX]],
        "pause_count": len(pauses),
        **work_report(copy),
        "sessions": [_session(session) for session in queries.sessions(copy, _ROWS_MAX)],
        "session_count": len(machine.sessions),
        "keys": [{"key": key, "revision": row[1]} for key, row in machine.store.first(_ROWS_MAX)],
        "key_count": len(machine.store),
        "revision": machine.store.revision,
    }


class Report:
    def __init__(
        self,
        replica: ReplicaState,
        status: ReplicaStatus,
        leaders: LeaderHistory,
        peer_monitor: PeerMonitor,
        registers: Registers,
        elastic: ElasticManager | None,
    ) -> None:
        self._status, self._leaders, self._peer_monitor = status, leaders, peer_monitor
        self._registers, self._elastic = registers, elastic
        self._replica = replica

    def build(self) -> dict[str, Any]:
        """Return the data for the status page. Call this on the event loop thread. Durations are in seconds. Lists may
        be truncated, and each field that ends in `_count` gives the full length of the corresponding list."""
        replica = self._replica
        core, machine = replica.core, replica.machine
        now = replica.group_time()
        in_doubt, paxos = machine.transactions.unfinished(), self._registers.paxos
        three_phase = [] if paxos is None else _three_phase_rows(paxos)
        report = {
            **state_report(replica, replica.counters),
            "node": core.name,
            "role": self._status.role(),
            "term": core.term,
            "leader": core.leader,
            "quorum_ok": self._status.quorum_ok(),
            "state_age": age if (age := self._status.age(replica.now)) < math.inf else None,
            "health": self._status.facts(),
            "quorum": majority(len(core.voters)),
            "commit_index": core.commit,
            "members": [self._member(member) for member in self._status.members()],
            "history": [
                {"ago": ago, "term": term, "leader": leader, "reason": reason}
                for ago, term, leader, reason in reversed(self._leaders.ago())
            ],
            "transactions": [*three_phase[:_ROWS_MAX], *(_transaction(record, now) for record in in_doubt[:_ROWS_MAX])],
            "transaction_count": len(in_doubt) + len(three_phase),
            "registers": [] if paxos is None else _registers(paxos),
            "register_count": 0 if paxos is None else paxos.acceptor.count,
        }
        if self._elastic is not None:
            report["elastic"] = self._elastic_status(self._elastic)
        _shorten(report, replica.options.max_frame_bytes - FRAME_MARGIN_BYTES // 2)
        return report

    def _elastic_status(self, elastic: ElasticManager) -> dict[str, Any]:
        """Return the elastic group's status. Only the leader reports the spares. Event times are Unix timestamps, or 0
        if the event has never happened."""
        replica = self._replica
        gate = replica.machine.locks.gate
        spares = sorted(elastic.spares()) if replica.core.role == LEADER else None
        return {
            "voters": elastic.voters,
            "spares": None if spares is None else spares[:_REQUESTS_MAX],
            "spare_count": None if spares is None else len(spares),
            "waiting_for": elastic.why(),
            "lock_wait": gate.remaining(replica.group_time()) / NANOSECONDS,
            "started_empty": gate.started_at,
            "recovered": gate.recovered_at,
            "recoveries": gate.recoveries,
        }

    def _member(self, member: MemberRow) -> dict[str, Any]:
        return {
            "name": member.name,
            "address": member.address,
            "voter": member.voter,
            "alive": member.alive,
            "connected": member.name == self._replica.core.name or member.name in self._peer_monitor.connected,
            "lag": member.lag,
            "silence": None if member.last_contact == float("inf") else member.last_contact,
        }


def _shorten(report: dict[str, Any], bytes_max: int) -> None:
    """Repeatedly halve the largest list until the JSON report fits in `bytes_max` bytes, and thus in a single frame."""
    while len(json.dumps(report)) > bytes_max and any(report[name] for name in _LISTS):
        rows = max((report[name] for name in _LISTS), key=lambda rows: len(json.dumps(rows)))
        del rows[len(rows) // 2 :]


def _shard_set(summary: ShardSummary) -> dict[str, Any]:
    owners = [{"name": name, "items": items} for name, items in islice(summary.owners.items(), _REQUESTS_MAX)]
    return {**summary._asdict(), "owners": owners, "owner_count": len(summary.owners)}


def _session(session: SessionRow) -> dict[str, Any]:
    requests, serves = len(session.locks) + session.waiting, session.serves[:_REQUESTS_MAX]
    return {"owner": session.owner, "ttl": session.ttl, "requests": requests, "keys": session.keys, "serves": serves}


def _registers(paxos: Paxos) -> list[dict[str, Any]]:
    """Return the registers as accepted by this member, which may be behind or ahead of the decided values."""
    cells = islice(((key, cell) for key, cell in paxos.acceptor.cells.items() if cell[fields.CELL_VALUE]), _ROWS_MAX)
    return [
        {
            "name": key[1:],
            "kind": "decision" if key[:1] == DECISION else "register",
            "version": cell[fields.CELL_VERSION],
        }
        for key, cell in sorted(cells)
    ]


def _three_phase_rows(paxos: Paxos) -> list[dict[str, Any]]:
    return [
        {
            "id": one.id,
            "state": "blocked" if one.blocked else one.state.phase.decode() if one.state.is_decided else "undecided",
            "owner": paxos.context.names.get(one.participants[0], ""),
            "age": paxos.context.now - one.since,
            "awaited": list(one.pending[:_REQUESTS_MAX]),
        }
        for one in paxos.commits.unfinished()
    ]


def _transaction(record: Decision, now: int) -> dict[str, Any]:
    return {
        "id": record.id,
        "state": record.state,
        "owner": shown(record.owner),
        "age": max(0, now - record.since) / NANOSECONDS,
        "awaited": [record.marker] if record.state == INTENT else list(record.pending[:_REQUESTS_MAX]),
    }


def _lock(lock: LockView, now: int) -> dict[str, Any]:
    """Return the row for a lock. `now` is the cluster time."""
    return {
        "name": lock.name.removeprefix(ELECTION),
        "permits": lock.permits,
        "holders": [
            {
                "owner": shown(hold.owner),
                "token": hold.token,
                # JavaScript rounds numbers above 2**53.
                "token_text": str(hold.token),
                "held": max(0, now - hold.granted_at) / NANOSECONDS,
                **({"cached": True} if (hold.session, hold.request) in lock.cached else {}),
            }
            for hold in islice(lock.holders, _REQUESTS_MAX)
        ],
        "holder_count": len(lock.holders),
        "queue": [
            {"owner": shown(waiting.owner), "waited": max(0, now - waiting.requested_at) / NANOSECONDS}
            for waiting in lock.queue[:_REQUESTS_MAX]
        ],
        "queue_count": len(lock.queue),
        **({"timeouts": _timeouts(lock.timeouts, now)} if lock.timeouts else {}),
    }


def _timeouts(timeouts: Timeouts, now: int) -> dict[str, float]:
    return {
        "count": timeouts.requests,
        "first": (now - timeouts.first_requested_at) / NANOSECONDS,
        "last": max(0, now - timeouts.last_given_up_at) / NANOSECONDS,
    }
