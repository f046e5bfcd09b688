"""The data of a status page: all that one member knows of its group, small however much the group holds.

What must not live here: how it is shown (`coord.metrics.http`), and who asks (`coord.health`).
"""

from __future__ import annotations

from itertools import islice
from typing import Any, Protocol

from coord.machine.lock_table import LockRecord
from coord.machine.transaction_table import INTENT, Decision
from coord.member.context import MemberContext
from coord.member.leader_history import LeaderHistory
from coord.member.registers import Registers
from coord.paxos.engine import Paxos
from coord.paxos.operations import DECISION
from coord.raft.quorum import majority
from coord.raft.roles import LEADER
from coord.security.permissions import ELECTION
from coord.wire.owner_names import shown

#: At most so many rows of each kind, and so many holders and waiters of one lock.
_ROWS_MAX, _REQUESTS_MAX = 200, 10
#: How many locks are looked at, to find the elections among them.
_LOCKS_MAX = 10_000
_NANOSECONDS = 1_000_000_000


class Reported(MemberContext, Protocol):
    @property
    def leaders(self) -> LeaderHistory: ...

    @property
    def registers(self) -> Registers: ...

    def peers(self) -> dict[str, str]:
        """The other members' names, and the addresses at which this one reaches them."""
        ...


def report_of(replica: Reported) -> dict[str, Any]:
    """On the loop's thread. Durations are seconds; a list that is cut short has its true length beside it."""
    core, machine, counters = replica.core, replica.machine, replica.counters
    every = machine.locks.records()
    locks = list(islice(every, _LOCKS_MAX))
    elections = [lock for lock in locks if lock.name.startswith(ELECTION)]
    plain = [lock for lock in locks if not lock.name.startswith(ELECTION)]
    now = replica.group_time()
    in_doubt, paxos = machine.transactions.unfinished(), replica.registers.paxos
    at_sites = [] if paxos is None else _at_sites(paxos)
    sessions = islice(machine.sessions.values(), _ROWS_MAX)
    return {
        "node": core.name,
        "role": core.role,
        "term": core.term,
        "leader": core.leader,
        "quorum_ok": replica.quorum_ok(),
        "quorum": majority(len(core.voters)),
        "commit_index": core.commit,
        "applied_index": machine.applied_index,
        "turns": counters.turns,
        "lag_bounds": counters.loop_lag.bounds,
        "lag_counts": list(counters.loop_lag.buckets),
        "members": [_member(*row) for row in member_rows(replica)],
        "history": [
            {"ago": ago, "term": term, "leader": leader, "reason": reason}
            for ago, term, leader, reason in reversed(replica.leaders.ago())
        ],
        "elections": [_lock(lock, now) for lock in elections[:_ROWS_MAX]],
        "locks": [_lock(lock, now) for lock in plain[:_ROWS_MAX]],
        "lock_count": len(every) - len(elections),
        "sessions": [
            {
                "owner": shown(session.owner),
                "ttl": session.ttl / _NANOSECONDS,
                "requests": len(session.requests),
                "keys": len(session.keys),
            }
            for session in sessions
        ],
        "session_count": len(machine.sessions),
        "transactions": [*at_sites[:_ROWS_MAX], *(_transaction(record, now) for record in in_doubt[:_ROWS_MAX])],
        "transaction_count": len(in_doubt) + len(at_sites),
        "registers": [] if paxos is None else _registers(paxos),
        "register_count": 0 if paxos is None else paxos.acceptor.count,
        "keys": [{"key": key, "revision": row[1]} for key, row in machine.store.first(_ROWS_MAX)],
        "key_count": len(machine.store),
        "revision": machine.store.revision,
    }


def member_rows(replica: Reported) -> list[tuple[str, str, bool, bool, int, int, int, int]]:
    """(name, address, voter, alive, match index, lag, nanoseconds since it was heard or -1, incarnation) of each
    member; only the leader knows match indexes and lags."""
    core, last = replica.core, replica.core.log.last_index
    addresses = replica.peers()
    patience = replica.options.election_timeout[1]
    rows = []
    for name, record in core.membership.members.items():
        progress = core.progress.get(name)
        match = progress.match if progress is not None else 0
        silence = replica.silence(name)
        if name == core.name:
            match, silence = (core.log.persisted if core.role == LEADER else 0), 0.0
        lag = last - match if core.role == LEADER else 0
        contact = -1 if silence == float("inf") else int(silence * _NANOSECONDS)
        address = addresses.get(name, record.address)
        rows.append((name, address, record.voter, silence <= patience, match, max(0, lag), contact, record.incarnation))
    return rows


def _member(
    name: str, address: str, voter: bool, alive: bool, _match: int, lag: int, silence: int, _incarnation: int
) -> dict[str, Any]:
    heard = None if silence < 0 else silence / _NANOSECONDS
    return {"name": name, "address": address, "voter": voter, "alive": alive, "lag": lag, "silence": heard}


def _registers(paxos: Paxos) -> list[dict[str, Any]]:
    """As this member has accepted them, which may be behind or ahead."""
    cells = islice(((key, cell) for key, cell in paxos.acceptor.cells.items() if cell[2]), _ROWS_MAX)
    return [
        {"name": key[1:], "kind": "decision" if key[:1] == DECISION else "register", "version": cell[3]}
        for key, cell in sorted(cells)
    ]


def _at_sites(paxos: Paxos) -> list[dict[str, Any]]:
    return [
        {
            "id": one.id,
            "state": "blocked" if one.blocked else one.site.phase.decode() if one.site.is_decided else "undecided",
            "owner": paxos.post.names.get(one.participants[0], ""),
            "age": paxos.post.now - one.since,
            "awaited": list(one.pending[:_REQUESTS_MAX]),
        }
        for one in paxos.sites.unfinished()
    ]


def _transaction(record: Decision, now: int) -> dict[str, Any]:
    return {
        "id": record.id,
        "state": record.state,
        "owner": shown(record.owner),
        "age": max(0, now - record.since) / _NANOSECONDS,
        "awaited": [record.marker] if record.state == INTENT else list(record.pending[:_REQUESTS_MAX]),
    }


def _lock(lock: LockRecord, now: int) -> dict[str, Any]:
    """now: cluster time."""
    return {
        "name": lock.name.removeprefix(ELECTION),
        "permits": lock.permits,
        "holders": [
            {
                "owner": shown(hold.owner),
                "token": hold.token,
                # JavaScript rounds numbers above 2**53.
                "token_text": str(hold.token),
                "held": max(0, now - hold.granted_at) / _NANOSECONDS,
            }
            for hold in islice(lock.holders.values(), _REQUESTS_MAX)
        ],
        "holder_count": len(lock.holders),
        "queue": [
            {"owner": shown(waiting.owner), "waited": max(0, now - waiting.asked_at) / _NANOSECONDS}
            for waiting in lock.queue[:_REQUESTS_MAX]
        ],
        "queue_count": len(lock.queue),
    }
