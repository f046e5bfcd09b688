"""Decides whether a write, a new session or a TTL fits within the limits of the replicated state.

`lock_commands` and `transaction_commands` check the limits on lock requests and transactions.
"""

from collections.abc import Sequence

from coord._consensus.machine import commands, fields, replies
from coord._consensus.machine.commands import Command
from coord._consensus.machine.job_usage import JobUsage
from coord._consensus.machine.limits import Limits
from coord._consensus.machine.records import Write
from coord._consensus.machine.replies import Reply
from coord._consensus.machine.sessions import ENDING, SessionRecord, ending_key
from coord._consensus.machine.shared_state import SharedState

#: From this protocol version on, a full group accepts writes that do not grow the state, requests to end a session, and
#: the sessions of members. The request to end a session is deleted together with that session, and the keys of jobs
#: have a separate quota.
FREEING_VERSION = 3
#: From this protocol version on, an elastic group limits only the TTLs of sessions. That suffices for the lock gate,
#: because a hold is valid only while its session's lease is.
LONG_HOLDS_VERSION = 5
#: The largest value of a request to end a session that is exempt from the limits. `Cluster.end_session` writes True.
_ENDING_VALUE_BYTES_MAX = 8
#: The quota for jobs is this multiple of the application's quota. One job can use half of it, which allows as many
#: records as before version 3.
JOB_QUOTA_FACTOR = 2
#: Jobs get this many keys even if the application's limit is lower, because one job needs several.
_JOB_KEYS_MIN = 64
#: The keys reserved per job: one for its current period, two for records, and one to leave room for other jobs.
KEYS_PER_JOB = 4


def session_refusal(state: SharedState, owner: str, ttl: int, replaces_one: bool) -> Reply | None:
    """Return an error reply if a new session for `owner` would exceed a limit, or else None."""
    # An operator ends sessions through a member, so a member must always be able to open its own session.
    if state.protocol >= FREEING_VERSION and _is_member(owner):
        return None
    if (refusal := _ttl_refusal(state, replies.SESSION_TTL, ttl)) is not None:
        return refusal
    if len(state.sessions) - replaces_one >= state.limits.sessions:
        return replies.QUOTA, "sessions", state.limits.sessions
    return None


def lock_refusal(state: SharedState, session: SessionRecord, command: Command) -> Reply | None:
    """Return an error reply if a lock command's TTL or its session's TTL exceeds the limit, or else None."""
    if not state.locks.gate.ttl_max:
        return None
    # The session may be older than the limit.
    if command[0] in (commands.ACQUIRE, commands.ACQUIRE_FOR) and (
        refusal := _ttl_refusal(state, replies.SESSION_TTL, session.ttl)
    ):
        return refusal
    if state.protocol < LONG_HOLDS_VERSION and command[0] in (commands.ACQUIRE_FOR, commands.RENEW_HOLD):
        return _ttl_refusal(state, replies.HOLD_TTL, command[-1])
    return None


def _ttl_refusal(state: SharedState, name: str, ttl: int) -> Reply | None:
    """Return an error reply if `ttl` is too long, or else None.

    Only elastic groups have a limit. There, `ttl` is too long if it exceeds every member's `session_ttl`.

    If only the leader's value counted, a rollout could never raise the TTL, because the new members would never become
    ready.
    """
    limit = state.locks.gate.ttl_max
    if not limit or ttl <= limit:
        return None
    limit = max([limit, *(session.ttl for session in state.sessions.values() if _is_member(session.owner))])
    return (replies.QUOTA, name, limit) if ttl > limit else None


def _is_member(owner: str) -> bool:
    """Return whether the owner of a session is a member. Only clients have "~" in their owner name."""
    return "~" not in owner


def size_refusal(state: SharedState, writes: Sequence[Write]) -> Reply | None:
    """Return an error reply if `writes` would make the config map too large, or else None. `writes` must include a
    put."""
    limits, store = state.limits, state.store
    size, keys = store.sizes_after(writes)
    if state.protocol >= FREEING_VERSION:
        added = JobUsage(writes)
        if (added.keys or added.bytes or added.by_job) and (refusal := _job_refusal(state, added)):
            return refusal
        size, keys = size - store.jobs.bytes - added.bytes, keys - store.jobs.keys - added.keys
    too_large, too_many = size > limits.state_bytes, keys > limits.keys
    if (too_large or too_many) and state.protocol >= FREEING_VERSION:
        if len(writes) == 1 and _ends_live_session(state, writes[0]):
            return None
        too_large &= size > store.state_bytes - store.jobs.bytes
        too_many &= keys > len(store) - store.jobs.keys
    if too_large:
        return replies.QUOTA, "state_bytes", limits.state_bytes
    if too_many:
        return replies.QUOTA, "keys", limits.keys
    return None


def job_quota(limits: Limits) -> tuple[int, int]:
    """Return the number of keys and of bytes that all jobs together may use."""
    return max(JOB_QUOTA_FACTOR * limits.keys, _JOB_KEYS_MIN), JOB_QUOTA_FACTOR * limits.state_bytes


def _job_refusal(state: SharedState, added: JobUsage) -> Reply | None:
    """Return an error reply if the additional usage `added` would exceed the quota for job keys, or else None.

    A job can add a record only while its records use no more than the remaining free space. One job can use half of the
    quota, busy jobs converge to equal shares, and there is room left for other jobs and for the end of each run.
    """
    limits, used = state.limits, state.store.jobs
    keys_max, bytes_max = job_quota(limits)
    free_keys, free_bytes = keys_max - used.keys - added.keys, bytes_max - used.bytes - added.bytes
    too_many, too_large = added.keys > 0 > free_keys, added.bytes > 0 > free_bytes
    for name, (keys, size) in added.by_job.items():
        if keys <= 0:
            continue
        own_keys, own_bytes = used.by_job.get(name, (0, 0))
        # Current periods never expire, so without a limit on names they would take the room of all other records.
        reserved = 0 if own_keys else (len(used.by_job) + 1) * KEYS_PER_JOB
        too_many |= own_keys + keys > free_keys or reserved > keys_max
        too_large |= own_bytes + size > free_bytes or reserved * size > bytes_max
    if too_large:
        return replies.QUOTA, "state_bytes", limits.state_bytes
    return (replies.QUOTA, "keys", limits.keys) if too_many else None


def with_ending_key(state: SharedState, session: SessionRecord, deletes: list[Write]) -> list[Write]:
    """Return `deletes` plus a delete for the session's ending key, if that key exists.

    The ending key is a config key that is written to request the end of `session`. Its delete is inserted in sorted
    order.

    That key is exempt from the limits. If it were kept, it would use up the next space that is freed.
    """
    key = ending_key(session.id)
    row = state.store.row(key)
    if state.protocol < FREEING_VERSION or row is None or key in session.keys:
        return deletes
    return sorted([*deletes, (key, row, None)])


def _ends_live_session(state: SharedState, write: Write) -> bool:
    """Return whether `write` is a request to end a live session. Such a request sets a special config key.

    These keys are small, and there is at most one per session.
    """
    key, _, after = write
    if after is None or len(after[fields.ROW_VALUE]) > _ENDING_VALUE_BYTES_MAX:
        return False
    try:
        session = int(key.removeprefix(ENDING), 16)
    except ValueError:
        return False
    return session in state.sessions and key == ending_key(session)
