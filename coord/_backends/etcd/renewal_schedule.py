"""Decides how often to renew a session, and which renewals to verify with a follow-up read. Runs on the loop thread.

A session is idle while no hold, waiter or ephemeral key depends on its lease. An idle session is renewed less often,
and mostly without the read that verifies a renewal (see `coord._backends.etcd.kv.keep_alive`). So before a command
makes anything depend on the lease again, it waits for a verified renewal.
"""

import math
from typing import NamedTuple

from coord._client.proposals import Proposal
from coord._consensus.machine import commands, fields
from coord.options import Options

#: Maximum seconds between verified renewals of an idle session. Only a verified renewal detects a revoked permission.
_VERIFY_SECONDS = 30.0


class RenewalPlan(NamedTuple):
    """The checks that a renewal performs in addition to extending the session's lease."""

    verifies: bool
    #: Check whether the lease has any key besides the session's own. Any client may have deleted an ephemeral key.
    checks_use: bool


class RenewalSchedule:
    """The renewal schedule of one session."""

    def __init__(self, options: Options) -> None:
        self._options = options
        # This leaves time to replace one server that hangs before the session is in jeopardy.
        self._idle_interval = options.session_ttl / 3
        self.idle = False
        #: The session was idle, and a command waits for a verified renewal.
        self.waking = False
        self._verify_at = self._check_at = -math.inf

    @property
    def interval(self) -> float:
        """Seconds between two renewals."""
        return self._idle_interval if self.idle else self._options.keepalive

    def use(self, now: float) -> bool:
        """Record that the lease is in use, or is about to be used. Return whether its last renewal was verified."""
        self.waking, self.idle = self.waking or self.idle, False
        # With this delay, a client that takes locks in quick succession needs no extra renewal before each one.
        self._check_at = now + self._idle_interval
        return not self.waking

    def plan(self, now: float) -> RenewalPlan:
        if self.idle:
            return RenewalPlan(verifies=now + self._idle_interval > self._verify_at, checks_use=False)
        return RenewalPlan(verifies=True, checks_use=not self.waking and now >= self._check_at)

    def renewed(self, plan: RenewalPlan, started_at: float, unused: bool) -> None:
        """Record a successful renewal. `unused` is True if the renewal found that nothing depends on the lease."""
        if plan.verifies:
            self.waking, self._verify_at = False, started_at + _VERIFY_SECONDS
        if plan.checks_use and self._check_at <= started_at:  # otherwise a command has used the lease since
            self.idle, self._check_at = unused, started_at + self._options.session_ttl


def uses_lease(proposal: Proposal) -> bool:
    """Return whether the command may attach a key to the session's lease.

    Lock requests and writes of ephemeral keys may do so.
    """
    if proposal.kind == commands.PUT:
        return any(proposal.arguments[2:3])
    if proposal.kind == commands.TRANSACTION:
        return any(
            operation[0] == commands.PUT and operation[fields.PUT_EPHEMERAL] for operation in proposal.arguments[1]
        )
    return proposal.kind in (commands.ACQUIRE, commands.ACQUIRE_FOR)
