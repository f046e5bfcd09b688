"""The rows of the table: each kind of protected work, and the groups that faults and exceptions refer to."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from real.promises import async_forms, signals, sync_forms


@dataclass(frozen=True)
class Kind:
    #: Also the name of its lock, job, election or shard set.
    name: str
    form: Callable[..., Any]
    #: None if the form has its own signal, such as cancellation or SIGTERM.
    signal: Callable[..., Any] | None = None
    options: dict[str, Any] = field(default_factory=dict)


_FLAVOURS = {
    "lock": {},
    "shared": {"shared": True},
    "permits": {"permits": 2},
    "ttl": {"ttl": 300},
    "cached": {"cached": True},
    "fenced": {"fenced": True},
}
_LOCKS = [
    *(Kind(name, sync_forms.block, signals.stopping, options) for name, options in _FLAVOURS.items()),
    *(Kind(f"async-{name}", async_forms.block, options=options) for name, options in _FLAVOURS.items()),
    Kind("lock-held", sync_forms.block, signals.held),
    Kind("lock-lost", sync_forms.block, signals.lost),
    Kind("lock-on-lost", sync_forms.block, signals.on_lost),
    Kind("lock-session", sync_forms.block, signals.session_change),
    Kind("locked", sync_forms.locked, signals.stopping_wait),
    Kind("async-locked", async_forms.locked),
    Kind("cli-lock", sync_forms.lock_command),
]
_JOBS = [
    Kind("once", sync_forms.once, signals.stopping),
    Kind("once-held", sync_forms.once, signals.held),
    Kind("once-held-on-thread", sync_forms.once, signals.held_on_thread),
    Kind("once-lost", sync_forms.once, signals.lost),
    Kind("once-is-leader", sync_forms.once_beside_leader, signals.is_leader),
    Kind("once-leader-stopping", sync_forms.once_beside_leader, signals.leader_stopping),
    Kind("once-skipped-call", sync_forms.once_beside_leader, signals.skipped_call),
    Kind("once-copied-context", sync_forms.once_beside_leader, signals.copied_context),
    Kind("once-session-state", sync_forms.once_without_hold, signals.session_state),
    Kind("once-session-id", sync_forms.once_without_hold, signals.session_id),
    Kind("once-plain", sync_forms.once_without_hold, signals.nothing),
    Kind("per-key", sync_forms.once, signals.stopping, {"lock_per_key": True}),
    Kind("schedule", sync_forms.schedule, signals.stopping_wait),
    Kind("schedule-held", sync_forms.schedule, signals.held),
    Kind("schedule-plain", sync_forms.schedule_without_hold, signals.nothing),
    Kind("set", sync_forms.schedule_set, signals.stopping),
    Kind("async-once", async_forms.once),
    Kind("async-once-returning", async_forms.once_returning),
    Kind("async-per-key", async_forms.once, options={"lock_per_key": True}),
    Kind("async-schedule", async_forms.schedule),
    Kind("async-set", async_forms.schedule_set),
    Kind("cli-once", sync_forms.once_command),
]
_ELECTIONS = [
    Kind(signals.LEADER_LOOP, sync_forms.leader_loop),
    Kind("on-elected", sync_forms.on_elected, signals.stopping_wait),
    Kind("on-revoked", sync_forms.on_revoked),
    Kind("yield", sync_forms.yielding_leader),
    Kind("on-jeopardy", sync_forms.on_jeopardy),
    Kind("lead", sync_forms.lead, signals.stopping),
    Kind("lead-lost", sync_forms.lead, signals.lost),
    Kind("run", sync_forms.run, signals.stopping),
    Kind("leader-only", sync_forms.leader_only, signals.stopping),
    Kind("leader", async_forms.on_leader),  # `on_leader` always uses the election of this name
    Kind("async-thread", async_forms.leader_with_thread),
    Kind("async-yield", async_forms.yielding_leader),
    Kind("async-lead", async_forms.lead),
    Kind("async-run", async_forms.run),
    Kind("async-leader-only", async_forms.leader_only),
    Kind("cli-leader", sync_forms.leader_command),
]
_SHARDS = [
    Kind("shard", sync_forms.shard, signals.stopping),
    Kind("shard-yield", sync_forms.yielding_shard),
    Kind("async-shard", async_forms.shard),
    Kind("async-shard-yield", async_forms.yielding_shard),
]
_PRESENCE = [
    Kind("ephemeral-key", sync_forms.ephemeral_key, signals.session_change),
    Kind("party", sync_forms.party, signals.session_change),
]
KINDS = [*_LOCKS, *_JOBS, *_ELECTIONS, *_SHARDS, *_PRESENCE]


def _names(kinds):
    return frozenset(kind.name for kind in kinds)


def _watching(*wanted):
    return _names(kind for kind in KINDS if kind.signal in wanted)


ALL = _names(KINDS)
LOCKS = _names(_LOCKS)
JOBS = _names(_JOBS)
ELECTIONS = _names(_ELECTIONS)
SHARDS = _names(_SHARDS)
PRESENCE = _names(_PRESENCE)
#: These have processes and sessions of their own.
COMMANDS = frozenset({"cli-lock", "cli-once", "cli-leader"})
#: A candidate in `lead()` would not campaign again, so it refuses a transfer.
TRANSFERABLE = ELECTIONS - {"lead", "lead-lost", "async-lead"}
WITHOUT_LOCK_DELAY = PRESENCE | {"fenced", "async-fenced"}
PLAIN_JOBS = _watching(signals.nothing)
WATCHING_LEADER_LOOP = _watching(*signals.OF_LEADER_LOOP)
WATCHING_SESSION = _watching(*signals.OF_SESSION)
#: These learn of a loss only when the session has expired.
WATCHING_EXPIRY = _watching(signals.lost, signals.on_lost, signals.session_id) - ELECTIONS
#: These are stopped once their hold has been invalid for half its lock-delay.
WATCHING_STOPPING = _watching(signals.stopping, signals.stopping_wait, None) & (LOCKS | JOBS) - COMMANDS
#: These outlast a stop, which then keeps the session, and with it the locks of all other work.
OUTLASTING_STOP = JOBS | {"lock-session", "lead-lost"}
#: The sets of kinds that also run without any other work.
FAMILIES = {
    "locks": LOCKS - OUTLASTING_STOP,
    "elections": ELECTIONS - OUTLASTING_STOP,
    "jobs": JOBS - WATCHING_LEADER_LOOP,
    "shards": SHARDS,
}
