"""Deletes decisions whose TTL has expired.

The leader does the work, in two conditional writes: it sets the deadline, and later deletes the decision. A decision
never expires early, because

- the deadline counts from the cluster time at which a quorum had already returned the decision;
- only a leader that has committed an entry sets deadlines, and no later leader's clock is ahead of its clock;
- the deadline is compared with committed cluster time, which a deposed leader cannot advance.

Any acceptor may have missed a write, the leader included. So if another acceptor finds a decision overdue, it writes
the key again, which brings all acceptors up to date.
"""

import math
from functools import partial

from coord._client.view import Answered
from coord._consensus.machine import commands
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.expiry import Expiry
from coord._consensus.paxos import expiring
from coord._consensus.paxos.engine import Paxos
from coord._consensus.paxos.operations import GET, OK, SET, SETTLE, RegisterCall
from coord._consensus.raft.batch import encode_entry
from coord._member.state import ReplicaState

#: Timers are rounded up to steps of this many seconds, so that decisions share wake-ups and log entries.
_STEP_SECONDS = 0.1
#: Seconds until a failed attempt is retried, and until a follower acts in place of the leader.
_RETRY_SECONDS = 5.0
#: No more work is started while the proposer is busy with this many keys.
_ACTIVE_MAX = 500


class DecisionExpiry:
    """Runs the expiry timers of decisions. Use it only on the event loop thread."""

    def __init__(self, member: ReplicaState, paxos: Paxos) -> None:
        self._member, self._paxos = member, paxos
        #: The step of this member's clock at which to check each key.
        self._timers: Expiry[str] = Expiry()
        #: When `run` must be called next, by this member's clock.
        self.due = math.inf

    def schedule_changes(self) -> None:
        """Reschedule the expiry timers of the decisions that have changed on this member's acceptor."""
        changed = self._paxos.acceptor.changed_ttls
        for key in changed:
            self._schedule(key)
        changed.clear()

    def run(self) -> bool:
        """Check the decisions whose timers are due. Return whether a log entry was proposed."""
        member, paxos = self._member, self._paxos
        self.due = math.inf
        keys = self._timers.take_due(round(member.now / _STEP_SECONDS), _ACTIVE_MAX - len(paxos.proposer.active))
        waiting = [key for key in keys if not self._check(key)]
        for key in waiting:
            self._set_timer(key, 0.0)
        if waiting:
            member.outbox.add(encode_entry(commands.tick()))
        if (step := self._timers.next()) is not None:
            self.due = max(step * _STEP_SECONDS, member.now + _STEP_SECONDS / 2)
        return bool(waiting)

    def _schedule(self, key: str) -> None:
        decision = expiring.decode(self._paxos.acceptor.cell(key)[2])
        if decision is None:
            self._timers.set(key, 0)
            return
        left = max(0, decision.deadline - self._member.group_time()) / NANOSECONDS
        self._set_timer(key, left if self._member.core.is_established_leader else left + _RETRY_SECONDS)

    def _set_timer(self, key: str, seconds: float) -> None:
        step = math.floor((self._member.now + seconds) / _STEP_SECONDS) + 1
        self._timers.set(key, step)
        self.due = min(self.due, step * _STEP_SECONDS)

    def _check(self, key: str) -> bool:
        """Start the next step in expiring the decision at `key`.

        Returns False if the committed cluster time has not reached the decision's deadline yet, although the estimated
        cluster time has.
        """
        member, context = self._member, self._paxos.context
        decision = expiring.decode(self._paxos.acceptor.cell(key)[2])
        if decision is None:
            return True
        if decision.deadline > member.group_time():
            self._schedule(key)  # cluster time is paused while there is no leader
            return True
        leads = member.core.is_established_leader
        if leads and decision.deadline > member.machine.time:
            return False
        self._set_timer(key, _RETRY_SECONDS)
        if leads:
            self._start(RegisterCall(GET, key, partial(self._on_read, key)))
        elif member.core.leader is not None and context.me in context.acceptors:
            self._start(RegisterCall(SETTLE, key, _ignore))
        return True

    def _on_read(self, key: str, answer: Answered) -> None:
        """Handle the result of a quorum read. The read is needed because the local copy may be stale or undecided."""
        status, _, stored, version = answer
        member, decision = self._member, expiring.decode(stored)
        if status != OK or not member.core.is_established_leader:
            return
        if decision is None or decision.deadline > member.machine.time:
            self._start(RegisterCall(SETTLE, key, _ignore))
        elif decision.deadline:
            self._start(RegisterCall(SET, key, _ignore, b"", version))
        else:
            stamped = decision._replace(deadline=member.core.cluster_time() + decision.ttl)
            self._start(RegisterCall(SET, key, _ignore, stamped.encode(), version))

    def _start(self, call: RegisterCall) -> None:
        call.expires_at = self._member.now + _RETRY_SECONDS
        self._paxos.add(call)


def _ignore(answer: Answered) -> None:
    """Ignore the result. A successful call updates the acceptor's copy, and a failed call is retried by the timer."""
