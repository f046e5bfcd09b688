"""Records each leader of the group, when it was elected, and why. The data comes from the log, so members agree on it.

A new leader's first entry contains its name and the reason for the election.
"""

from typing import NamedTuple

from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.raft.batch import NOOP, Batch
from coord._consensus.raft.membership import is_name
from coord._logs.logs import Log
from coord._member.state import ReplicaState

_log = Log("coord.raft")

#: Maximum number of leaderships to keep. Older ones are discarded.
TERMS_MAX = 100
_REASON_MAX = 200


class LeaderTerm(NamedTuple):
    """One period of leadership. `at` is its start on the event loop's clock, or None if this process did not observe
    it."""

    at: float | None
    term: int
    leader: str
    reason: str
    #: The cluster time of the leader's first entry, in nanoseconds.
    time: int = 0


class LeaderHistory:
    def __init__(self, replica: ReplicaState) -> None:
        self._replica = replica
        #: Oldest first. The tuple is replaced and never mutated, so any thread may read it.
        self.known: tuple[LeaderTerm, ...] = ()
        #: The first term whose leader this process has known. Only a later leader is a change.
        self._first_term = float("inf")

    def on_leader_known(self, term: int) -> None:
        self._first_term = min(self._first_term, term)

    def applied(self, batch: Batch) -> None:
        """Record a new leader if `batch` is the first batch of its term.

        Call this for batches that contain no commands.
        """
        last = self.known[-1] if self.known else None
        if last is not None and last.term >= batch.term:
            return
        core = self._replica.core
        # An entry from a past term is being replayed, so the start time of that leadership is unknown.
        current = core.leader is not None and core.term == batch.term
        leader, reason = _leader_and_reason(batch)
        leader = leader or (core.leader if current else None) or ""
        if not leader:
            return
        ago = max(0, self._replica.group_time() - batch.time) / NANOSECONDS
        record = LeaderTerm(core.now - ago if current else None, batch.term, leader, reason, batch.time)
        self.known = (*self.known[1 - TERMS_MAX :], record)
        if current:
            before = f", replacing {last.leader}" if last is not None and last.leader != leader else ""
            why = f": {reason}" if reason else ""
            fields = {"term": batch.term, "leader": leader, "reason": reason}
            log = _log.info if batch.term > self._first_term else _log.debug
            log("%s: %s became Raft leader in term %d%s%s", core.name, leader, batch.term, before, why, **fields)

    def ago(self) -> list[tuple[float | None, int, str, str]]:
        """Return (age, term, leader, reason) for each recorded leader. The age is the number of seconds since the
        election, or None if it is unknown. Any thread may call this."""
        core, known = self._replica.core, self.known
        leader, term = core.leader, core.term
        if leader and core.log.base_term == term and not (known and known[-1].term == term):
            # The current leader's first entry has been compacted, and snapshots do not record leaders.
            known = (*known, LeaderTerm(None, term, leader, ""))
        return [(self._age(record), record.term, record.leader, record.reason) for record in known]

    def _age(self, record: LeaderTerm) -> float | None:
        if record.at is None:
            return None
        # A member that returns from a partition applies the leader's first entry before it learns the cluster time.
        by_cluster_time = (self._replica.group_time() - record.time) / NANOSECONDS
        return max(0.0, self._replica.core.now - record.at, by_cluster_time)


def _leader_and_reason(batch: Batch) -> tuple[str, str]:
    """Return the leader of the batch's term and the reason for its election, or ("", "") if they are not recorded."""
    payload = next(batch.payloads()) if batch.kind == NOOP else b""
    leader, _, reason = payload.decode(errors="replace").partition(" ")
    # Both values are logged and displayed, so a reason with line breaks could forge log lines.
    return (leader, reason[:_REASON_MAX]) if is_name(leader) and reason.isprintable() else ("", "")
