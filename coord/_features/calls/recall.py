"""Finds out whether a cached lock is in use, which only the process that caches it knows."""

from contextlib import suppress

from coord._client.view import LockFacts
from coord._consensus.machine import commands, replies
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.recalls import RECALL_NANOSECONDS
from coord._features.calls.caller import Caller
from coord._logs.logs import Log
from coord.errors import OutcomeUnknown, QueueFull, QuotaExceeded, Unavailable

_log = Log("coord.locks")
_POLL_SECONDS = 0.01


def facts_in_use(caller: Caller, name: str) -> LockFacts:
    """Return the state of a lock without its idle cached holds. Blocks for at most `default_timeout`.

    A hold that cannot be recalled, for lack of an answer, a quorum or a permission, counts as in use.
    """
    loop = caller.running_loop()
    loop.check()
    deadline = loop.clock() + caller.default_timeout
    facts, own = caller.view.lock(name), loop.local.requests.cache.holds.get(name)
    own_id = None if own is None else (own.grant.session, own.grant.id)
    if unknown := set(facts.cached) - {own_id}:
        deadline = min(deadline, loop.clock() + RECALL_NANOSECONDS / NANOSECONDS)
        with suppress(OutcomeUnknown, QueueFull, QuotaExceeded, Unavailable):
            reply = caller.propose(commands.recall, (name,), max(0.0, deadline - loop.clock()))
            while reply[0] == replies.OK and unknown.intersection(facts.cached) and loop.clock() < deadline:
                loop.back_off(_POLL_SECONDS)
                facts = caller.view.lock(name, max(0.0, deadline - loop.clock()))
        if unknown.intersection(facts.cached):
            _log.warning("The cached lock %r could not be recalled. It is reported as held, but may be idle.", name)
    elif own is not None and not own.slot and own_id in facts.cached:
        holders = [hold for hold in facts.holders if (hold.session, hold.request) != own_id]
        facts = facts._replace(holders=holders, permits=facts.permits if holders or facts.queue or facts.delays else 0)
    return facts
