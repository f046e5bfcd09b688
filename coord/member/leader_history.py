"""Which members led the group, since when, and why each was elected: taken from the log, so members agree on it.

A new leader's first entry names it and says why it stood. What must not live here: who leads now (`coord.raft`).
"""

from __future__ import annotations

from typing import NamedTuple

from coord.machine.cluster_clock import NANOSECONDS
from coord.member.context import MemberContext
from coord.raft.batch import NOOP, Batch
from coord.raft.membership import is_name
from coord.system.logs import Log

_log = Log("coord.raft")

#: Leaderships remembered; older ones are forgotten.
REIGNS_MAX = 100
_REASON_MAX = 200


class Reign(NamedTuple):
    """One leadership. `at`: when it began, by the loop's clock; None: before this process could know."""

    at: float | None
    term: int
    leader: str
    reason: str


class LeaderHistory:
    def __init__(self, replica: MemberContext) -> None:
        self._replica = replica
        #: Oldest first. Replaced, never changed in place: any thread may read it.
        self.known: tuple[Reign, ...] = ()

    def applied(self, batch: Batch) -> None:
        """Take a batch without commands, if it is the first of its term: that one tells who leads."""
        last = self.known[-1] if self.known else None
        if last is not None and last.term >= batch.term:
            return
        core = self._replica.core
        # An entry of a past term is only read again, so nobody can tell when that leadership began.
        current = core.leader is not None and core.term == batch.term
        leader, reason = _story(batch)
        leader = leader or (core.leader if current else None) or ""
        if not leader:
            return
        ago = max(0, self._replica.group_time() - batch.time) / NANOSECONDS
        reign = Reign(core.now - ago if current else None, batch.term, leader, reason)
        self.known = (*self.known[1 - REIGNS_MAX :], reign)
        if current:
            before = f", after {last.leader}" if last is not None and last.leader != leader else ""
            why = f": {reason}" if reason else ""
            fields = {"term": batch.term, "leader": leader, "reason": reason}
            _log.info("%s: %s leads, since term %d%s%s", core.name, leader, batch.term, before, why, **fields)

    def ago(self) -> list[tuple[float | None, int, str, str]]:
        """(seconds since it began or None, term, leader, reason) of each leadership. From any thread."""
        core, known = self._replica.core, self.known
        leader, term = core.leader, core.term
        if leader and core.log.base_term == term and not (known and known[-1].term == term):
            # The entry that tells of the present leadership is in a snapshot by now, which does not say who led.
            known = (*known, Reign(None, term, leader, ""))
        return [(None if reign.at is None else max(0.0, core.now - reign.at), *reign[1:]) for reign in known]


def _story(batch: Batch) -> tuple[str, str]:
    """The leader of the batch's term, and why there was an election; ("", "") if the batch does not say."""
    payload = next(batch.payloads()) if batch.kind == NOOP else b""
    leader, _, reason = payload.decode(errors="replace").partition(" ")
    # Both are logged and shown: a reason with line breaks could forge lines there.
    return (leader, reason[:_REASON_MAX]) if is_name(leader) and reason.isprintable() else ("", "")
