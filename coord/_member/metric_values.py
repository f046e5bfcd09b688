"""The gauge values that a metrics scrape reads from a member, in addition to its status and counters.

The scraping thread reads them whether the event loop is running or stuck. Each value is a single number and is read
atomically, but two values may be from slightly different moments.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from coord._consensus.raft.quorum import majority
from coord._consensus.raft.roles import LEADER
from coord._member.replica import Replica, member_of

if TYPE_CHECKING:
    from coord._client.loop import Loop


def metric_values_of(loop: Loop) -> dict[str, float]:
    """Return the member's gauge values, keyed by the names in `coord.metrics.families`. Unknown values are omitted."""
    replica, now = member_of(loop), loop.clock()
    core, machine, options, storage = replica.core, replica.machine, replica.options, replica.storage
    voters = core.voters
    in_doubt = [(replica.group_time() - record.since) / 1e9 for record in machine.transactions.unfinished()]
    if (paxos := replica.registers.paxos) is not None:
        in_doubt += [now - record.since for record in paxos.commits.unfinished()]
    found = {
        "voter": core.name in voters,
        "voters": len(voters),
        "learners": sum(not record.voter for record in core.membership.members.values()),
        "quorum": majority(len(voters)),
        "pending": replica.unanswered,
        "last_turn": time.time() - (now - replica.now),
        "election_timeout": options.election_timeout[0],
        "snapshot_entries": options.snapshot_entries,
        "protocol": core.membership.protocol,
        "speaks": replica.identity.max_version,
        "keys": len(machine.store),
        "state_bytes": machine.store.state_bytes,
        "sessions": len(machine.sessions),
        "in_doubt": len(in_doubt),
        "in_doubt_seconds": max([0, *in_doubt]),
        "registers": 0 if paxos is None else paxos.acceptor.count,
        "tombstones": 0 if paxos is None else len(paxos.acceptor.tombstones),
        "roster_epoch": machine.roster.epoch,
        "roster_joint": bool(machine.roster.incoming),
        "locks_held": replica.requests.held,
        "clients": len(replica.service.clients),
        "watches": len(replica.watches),
        "log_bytes": getattr(storage, "log_bytes", 0),
        "disk_full": storage.full,
    }
    contact = core.quorum_contact() if core.role == LEADER else core.leader_contact
    if contact > float("-inf"):
        found["leader_contact"] = time.time() - (now - contact)
    if core.role == LEADER and (assessment := replica.status.facts()["assessment"]) is not None:
        found["failure_tolerance"] = assessment["tolerance"]
    return {name: float(value) for name, value in (found | _elastic_values(replica)).items()}


def _elastic_values(replica: Replica) -> dict[str, float]:
    """Return the metrics that only elastic groups have."""
    if (elastic := replica.elastic) is None:
        return {}
    gate = replica.machine.locks.gate
    found = {
        "spare": replica.discovery.spare,
        "voters_wanted": elastic.voters,
        "gate_seconds": gate.remaining(replica.group_time()) / 1e9,
        "started_empty": gate.started_at,
        "recovered": gate.recovered_at,
        "recoveries": gate.recoveries,
    }
    if replica.core.role == LEADER:
        found["spares"] = len(elastic.spares())
    return found


def round_trips_of(loop: Loop) -> dict[str, float]:
    """Return the leader's latest round-trip time to each member, in seconds."""
    leading = member_of(loop).core.leading
    if leading is None:
        return {}
    return {name: progress.round_trip for name, progress in list(leading.progress.items()) if progress.round_trip}
