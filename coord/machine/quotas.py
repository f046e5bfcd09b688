"""Decides whether a write or a new session fits within the limits of the replicated state.

What must not live here: the limits themselves (`coord.machine.limits`), the limits on lock requests
(`coord.machine.lock_commands`) and on transactions (`coord.machine.transaction_commands`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from coord.machine import replies
from coord.machine.config_store import ConfigStore
from coord.machine.limits import Limits
from coord.machine.records import Write
from coord.machine.replies import Reply
from coord.machine.sessions import ENDING, Session, ending_key

#: From this protocol version on, a full group accepts writes that do not grow the state, requests to end a session, and
#: the sessions of members. The request to end a session is also deleted together with that session.
FREEING_VERSION = 3
#: The largest value of a request to end a session that is exempt from the limits. `Cluster.end_session` writes True.
_ENDING_VALUE_BYTES_MAX = 8


class State(Protocol):
    """The parts of the machine that these checks read."""

    protocol: int
    limits: Limits
    store: ConfigStore

    @property
    def sessions(self) -> dict[int, Session]: ...


def session_refusal(state: State, owner: str, replaces_one: bool) -> Reply | None:
    """Return the reply that refuses a new session of `owner`, or None if there is room."""
    # Only clients have "~" in their owner name. An operator ends sessions through a member, which needs one to do so.
    if state.protocol >= FREEING_VERSION and "~" not in owner:
        return None
    if len(state.sessions) - replaces_one >= state.limits.sessions:
        return replies.QUOTA, "sessions", state.limits.sessions
    return None


def size_refusal(state: State, writes: Sequence[Write]) -> Reply | None:
    """Return the reply that refuses `writes`, which include a put, if the config map would be too large; else None."""
    limits, store = state.limits, state.store
    size, keys = store.sizes_after(writes)
    too_large, too_many = size > limits.state_bytes, keys > limits.keys
    if (too_large or too_many) and state.protocol >= FREEING_VERSION:
        if len(writes) == 1 and _ends_live_session(state, writes[0]):
            return None
        too_large, too_many = too_large and size > store.state_bytes, too_many and keys > len(store)
    if too_large:
        return replies.QUOTA, "state_bytes", limits.state_bytes
    if too_many:
        return replies.QUOTA, "keys", limits.keys
    return None


def with_ending_key(state: State, session: Session, deletes: list[Write]) -> list[Write]:
    """Return the deletes for the end of `session`, in key order, including that of a request to end it. That key may
    exceed the limits, and would otherwise take up the room that is freed next."""
    key = ending_key(session.id)
    row = state.store.row(key)
    if state.protocol < FREEING_VERSION or row is None or key in session.keys:
        return deletes
    return sorted([*deletes, (key, row, None)])


def _ends_live_session(state: State, write: Write) -> bool:
    """Return whether `write` asks to end a live session. Such keys are bounded: at most one small key per session."""
    key, _, after = write
    if after is None or len(after[0]) > _ENDING_VALUE_BYTES_MAX:
        return False
    try:
        session = int(key.removeprefix(ENDING), 16)
    except ValueError:
        return False
    return session in state.sessions and key == ending_key(session)
