"""Builds the data for the dashboard, which shows one member's view of its group. The size of the data is bounded,
however large the state is."""

import json
import math
from itertools import islice
from typing import Any

from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.transaction_table import INTENT, Decision
from coord._consensus.paxos import fields
from coord._consensus.paxos.engine import Paxos
from coord._consensus.paxos.operations import DECISION
from coord._consensus.raft.quorum import majority
from coord._consensus.raft.roles import LEADER
from coord._consensus.wire.owner_names import shown
from coord._member.elastic.manager import ElasticManager
from coord._member.leader_history import LeaderHistory
from coord._member.peer_monitor import PeerMonitor
from coord._member.registers import Registers
from coord._member.state import ReplicaState
from coord._member.status import MemberRow, ReplicaStatus
from coord._reporting.state_report import (
    REQUESTS_MAX,
    ROWS_MAX,
    state_report,
)
from coord._reporting.survey_problems import clock_error
from coord.options import FRAME_MARGIN_BYTES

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
        """Return the data for the dashboard. Call this on the event loop thread. Durations are in seconds. Lists may
        be truncated, and each field that ends in `_count` gives the full length of the corresponding list."""
        replica = self._replica
        core, machine = replica.core, replica.machine
        now = replica.group_time()
        in_doubt, paxos = machine.transactions.unfinished(), self._registers.paxos
        three_phase = [] if paxos is None else _three_phase_rows(paxos)
        report = {
            **state_report(replica, replica.counters, clock_error(self._status.survey.clocks())),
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
            "transactions": [*three_phase[:ROWS_MAX], *(_transaction(record, now) for record in in_doubt[:ROWS_MAX])],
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
            "spares": None if spares is None else spares[:REQUESTS_MAX],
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


def _registers(paxos: Paxos) -> list[dict[str, Any]]:
    """Return the registers as accepted by this member, which may be behind or ahead of the decided values."""
    cells = islice(((key, cell) for key, cell in paxos.acceptor.cells.items() if cell[fields.CELL_VALUE]), ROWS_MAX)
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
            "awaited": list(one.pending[:REQUESTS_MAX]),
        }
        for one in paxos.commits.unfinished()
    ]


def _transaction(record: Decision, now: int) -> dict[str, Any]:
    return {
        "id": record.id,
        "state": record.state,
        "owner": shown(record.owner),
        "age": max(0, now - record.since) / NANOSECONDS,
        "awaited": [record.marker] if record.state == INTENT else list(record.pending[:REQUESTS_MAX]),
    }
