"""The settings of a node or client, and their validation.

Times are in seconds, and may be passed as a `timedelta`. Sizes are in bytes. The members of a group should use the same
settings, and a field's comment states when they must. A process's identity (name, addresses, directory and keys) is
passed to the entry point instead.

docs/reference/options.md is generated from the comments in `Options`. A plain comment there starts a section. New
options go last, because a pickle stores the values by position.
"""

# ruff: noqa: RUF009 (`_default` returns immutable values)

import math
from dataclasses import dataclass, fields, replace
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Literal

from coord._durations import in_seconds
from coord.errors import ConfigurationError

#: Listed because `Options.__module__` is "coord", so tools would no longer find the class here.
__all__ = [
    "COMMAND_MARGIN_BYTES",
    "FRAME_MARGIN_BYTES",
    "GIB",
    "KEY_BYTES_MAX",
    "KIB",
    "MIB",
    "VALUE_BYTES_MAX",
    "ConfigurationError",
    "Options",
    "check_member",
    "for_member",
    "options_or_default",
]

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
#: The maximum size of a config key in UTF-8 bytes. It is not configurable.
KEY_BYTES_MAX = 512
#: The upper limit of `max_value_bytes`.
VALUE_BYTES_MAX = MIB
#: Generous upper bounds on the overhead that a command adds to its keys and values, and a frame adds to its batches.
COMMAND_MARGIN_BYTES = 32 * KIB
FRAME_MARGIN_BYTES = 64 * KIB
_PATTERNS_MAX, _PATTERN_BYTES_MAX = 200, 255
_DURATIONS = (
    "heartbeat",
    "election_timeout",
    "session_ttl",
    "session_grace",
    "transaction_grace",
    "default_timeout",
    "disk_stall_timeout",
)

if TYPE_CHECKING:

    class _Converted[Stored, Passed]:
        """A field that is passed as one type and read as another. Type checkers infer that from a descriptor."""

        def __get__(self, instance: object, owner: object) -> Stored: ...
        def __set__(self, instance: object, value: Passed) -> None: ...

    _Seconds = _Converted[float, float | timedelta]
    _SecondsRange = _Converted[tuple[float, float], tuple[float | timedelta, float | timedelta]]
else:
    _Seconds, _SecondsRange = float, tuple[float, float]


def _default(value: object) -> Any:
    """Return `value`, in a form that type checkers accept as the default of a `_Converted` field."""
    return value


@dataclass(slots=True, frozen=True, kw_only=True)
class Options:
    """The settings of a node or client. The defaults suit members on one network with fsync times of up to 100 ms.

    The constructor raises ConfigurationError for an invalid type, range or combination. The message names the fields
    and suggests a valid value.
    """

    # Timing.

    #: Seconds between the leader's heartbeats. Default: 0.15. A lower value sends more messages, but does not detect
    #: failures sooner, because that depends on `election_timeout`.
    heartbeat: _Seconds = _default(0.15)
    #: The range of seconds that a follower waits for the Raft leader before it campaigns. Default: (1.5, 3.0). Each
    #: timeout is random, and must be at least 5 heartbeats. Lower values replace a Raft leader sooner, but may depose a
    #: busy one. A paused one is replaced after a third of the minimum. Use the same value on all members. To fail over
    #: locks and elections sooner, lower `session_ttl`.
    election_timeout: _SecondsRange = _default((1.5, 3.0))
    #: Seconds after which an unresponsive process loses its locks, leaderships and ephemeral keys. Default: 10.
    #: Maximum: 300. At twice the maximum `election_timeout` or more, a leader change alone does not suspend sessions.
    #: Add 2 s to allow for a pause. A shorter TTL gives faster failover, but a `Node` on a thread rejects it.
    session_ttl: _Seconds = _default(10.0)
    #: Seconds for which a suspended session waits for an unresponsive group before it is abandoned. Default: 45. Its
    #: locks do not count as held during this time. 0 abandons the session as soon as the lease expires.
    session_grace: _Seconds = _default(45.0)
    #: Seconds that recovery waits before it takes over a two-phase commit whose transaction coordinator still has a
    #: session. Default: 30. A lower value is equally safe, but aborts more slow transactions.
    transaction_grace: _Seconds = _default(30.0)
    #: Seconds that a call waits when its `timeout` is None. Default: 10.
    default_timeout: _Seconds = _default(10.0)
    #: Whether the leader may serve linearizable reads from its lease, without contacting a quorum. Default: False. True
    #: relies on `clock_drift` being accurate. Use the same value on all members.
    lease_reads: bool = False
    #: The maximum fraction by which the clock rates of two members may differ. Default: 0.01. Only the rates matter, so
    #: clocks need not be synchronized.
    clock_drift: float = 0.01
    #: Seconds of disk stall after which a leader transfers leadership and a follower stops campaigning. Default: 1.5.
    disk_stall_timeout: _Seconds = _default(1.5)

    # Leader preference.

    #: Members with a higher priority are preferred as Raft leader. Default: 0. A member with a negative priority votes,
    #: but leads only while it has entries that the others lack. For your elections, use `election(priority=)`.
    priority: int = 0

    # Replicated state. The leader's limits apply to the whole group. The exceptions are `max_registers`,
    # `history_revisions` and `history_bytes`, which each member applies itself.

    #: The maximum size of an encoded config value, in bytes. Default: 64 KiB. At most 1 MiB.
    max_value_bytes: int = 64 * KIB
    #: The maximum total size of the keys and values in one transaction, in bytes. Default: 256 KiB.
    max_transaction_bytes: int = 256 * KIB
    #: The maximum total size of all keys and values, including overhead, in bytes. Default: 64 MiB. At the limit, only
    #: writes that free space are accepted. Every member keeps the state in memory.
    max_state_bytes: int = 64 * MIB
    #: The maximum number of keys in the config map. Default: 100,000. Job records have a separate quota of twice this
    #: many keys, and twice `max_state_bytes`.
    max_keys: int = 100_000
    #: The maximum number of registers and decisions combined. Default: 100,000. They may use `max_state_bytes` in
    #: addition to the config map.
    max_registers: int = 100_000
    #: The maximum number of open sessions. Default: 10,000. Only clients are rejected at the limit.
    max_sessions: int = 10_000
    #: The maximum number of granted and waiting requests across all locks and elections. Default: 100,000. At the
    #: limit, only commands that end requests are accepted.
    max_lock_requests: int = 100_000
    #: The maximum number of waiters per lock. Default: 1,000. Further requests raise QueueFull. 0 disables waiting.
    max_waiters: int = 1000
    #: The number of changes kept for resuming watches. Default: 10,000. With 0, a watch can start only from the current
    #: revision.
    history_revisions: int = 10_000
    #: The maximum size of the changes kept for resuming watches, in bytes. Default: 16 MiB. Whichever of the two
    #: history limits is reached first applies.
    history_bytes: int = 16 * MIB

    # Flow control. These limits bound memory use, and callers see them as QueueFull.

    #: The maximum number of pending requests in this process. Default: 65,536.
    max_pending: int = 65_536
    #: The maximum size of one batch of log entries, in bytes. Default: 1 MiB. This also limits the size of a single
    #: command or transaction.
    max_batch_bytes: int = MIB
    #: The maximum size of the batches combined in one message to a follower, in bytes. Default: 1 MiB. A larger batch
    #: is sent in its own message.
    max_append_bytes: int = MIB
    #: The maximum number of unacknowledged append messages per follower. Default: 64. 1 disables pipelining.
    max_inflight_messages: int = 64
    #: The maximum size of the unacknowledged entries per follower, in bytes. Default: 8 MiB.
    max_inflight_bytes: int = 8 * MIB
    #: The maximum size of the uncommitted entries in the leader's log, in bytes. Default: 64 MiB. At the limit, the
    #: leader accepts no more entries.
    max_uncommitted_bytes: int = 64 * MIB
    #: The size of the largest frame accepted from the network, in bytes. Default: 4 MiB. It must fit a whole batch. Use
    #: the same value on all members.
    max_frame_bytes: int = 4 * MIB

    # Clients. Each member applies these limits to its attached clients.

    #: The maximum number of clients attached to this member. Default: 900. Further clients are asked to try another
    #: member, and 0 rejects all clients. Each client uses a file descriptor, and most systems allow 1,024 per process.
    max_clients: int = 900
    #: The per-client limit on in-flight writes and on unacknowledged watch events, in bytes. Default: 4 MiB. A single
    #: write or event may be larger.
    max_client_bytes: int = 4 * MIB
    #: The limit on the in-flight writes of all clients of this member, in bytes. Default: 64 MiB. At the limit, clients
    #: retry their writes.
    max_clients_bytes: int = 64 * MIB
    #: The maximum number of pending queries per client. Default: 256. The client retries further queries.
    max_client_questions: int = 256

    # Disk.

    #: The number of log entries between snapshots. Default: 10,000. A lower value gives faster startup and a shorter
    #: log, but more disk writes.
    snapshot_entries: int = 10_000
    #: Bytes of log entries that trigger a snapshot before `snapshot_entries` does. Default: 16 MiB. If the config map
    #: is larger, its size applies instead, so that these snapshots never write more than the log does.
    snapshot_bytes: int = 16 * MIB
    #: The maximum size of one snapshot chunk sent over the network, in bytes. Default: 256 KiB.
    snapshot_chunk_bytes: int = 256 * KIB
    #: The maximum rate at which this member downloads a snapshot after falling far behind, in bytes per second.
    #: Default: 0, which means unlimited.
    snapshot_bytes_per_second: int = 0
    #: The full size of a preallocated log segment, in bytes. Default: 16 MiB. Segments double from 512 KiB up to it.
    wal_segment_bytes: int = 16 * MIB
    #: Where the log is synced to disk. Default: "auto". "inline" syncs on the background thread, and "thread" on a
    #: dedicated thread. "auto" syncs inline while syncs average under 5 ms and either the fastest take under 1 ms or
    #: the write follows an idle period. Otherwise it uses the dedicated thread.
    fsync: Literal["auto", "thread", "inline"] = "auto"

    # Metrics.

    #: Patterns that group the names of locks, jobs and elections in the metrics, such as "customer/*". Default: none.
    #: `*` matches any text. A name is shown as the first pattern that matches it. Use the same patterns in all
    #: processes. There can be up to 200.
    metric_patterns: tuple[str, ...] = ()

    # Locks.

    #: Whether every lock command waits for the disk, even on a single member without a network address. Default: False.
    #: With it, a power failure delays only the locks that were held, instead of all locks. Use the same value in
    #: all processes, because any of them may run the member.
    sync_locks: bool = False

    def __post_init__(self) -> None:
        for field in fields(self):
            value = _checked(field.name, getattr(self, field.name), field.default)
            object.__setattr__(self, field.name, value)
        _check_times(self)
        _check_sizes(self)

    @property
    def keepalive(self) -> float:
        """The interval between session renewals in seconds, which is a tenth of `session_ttl`."""
        return self.session_ttl / 10

    @property
    def jeopardy(self) -> float:
        """The number of seconds without an acknowledged renewal after which a session enters the JEOPARDY state.

        This is 0.6 times `session_ttl`, which is at least `keepalive` plus the maximum `election_timeout`.
        """
        return self.session_ttl * 0.6

    @property
    def lease(self) -> float:
        """The lease duration in seconds, during which a process may rely on its locks.

        The lease starts when a renewal is sent, and counts only if the group acknowledges that renewal.
        The duration is `session_ttl` minus the drift of both clocks and a margin of 250 ms. If `session_ttl` is below
        10 s, the margin is `session_ttl / 40` instead.
        """
        return self.session_ttl * (1 - 2 * self.clock_drift) - min(0.25, self.session_ttl / 40)


#: The inclusive range of each numeric option.
_RANGES: dict[str, tuple[float, float]] = {
    "heartbeat": (0.005, 10.0),
    "election_timeout": (0.025, 120.0),
    "session_ttl": (0.1, 300.0),
    "session_grace": (0.0, 86_400.0),
    "transaction_grace": (0.1, 86_400.0),
    "default_timeout": (0.001, 86_400.0),
    "clock_drift": (0.0, 0.1),
    "disk_stall_timeout": (0.01, 300.0),
    "priority": (-1000, 1000),
    "max_value_bytes": (1, VALUE_BYTES_MAX),
    "max_transaction_bytes": (1, 2 * MIB),
    "max_state_bytes": (64 * KIB, 16 * GIB),
    "max_keys": (1, 10_000_000),
    "max_registers": (1, 10_000_000),
    "max_sessions": (16, 100_000),
    "max_lock_requests": (1, 1_000_000),
    "max_waiters": (0, 100_000),
    "history_revisions": (0, 10_000_000),
    "history_bytes": (0, 4 * GIB),
    "max_pending": (1, 1 << 20),
    "max_batch_bytes": (KIB, 32 * MIB),
    "max_append_bytes": (KIB, 32 * MIB),
    "max_inflight_messages": (1, 4096),
    "max_inflight_bytes": (KIB, GIB),
    "max_uncommitted_bytes": (KIB, 4 * GIB),
    "max_frame_bytes": (KIB, 64 * MIB),
    "max_clients": (0, 100_000),
    "max_client_bytes": (KIB, GIB),
    "max_clients_bytes": (KIB, 4 * GIB),
    "max_client_questions": (1, 65_536),
    "snapshot_entries": (1, 1 << 30),
    "snapshot_bytes": (KIB, 1 << 40),
    "snapshot_chunk_bytes": (KIB, 16 * MIB),
    "snapshot_bytes_per_second": (0, 1 << 40),
    "wal_segment_bytes": (64 * KIB, GIB),
}


#: A tolerance for floating-point rounding: 5 * 0.14 is slightly more than 0.7.
_EXACTLY = 1 - 1e-9


def _down(seconds: float) -> float:
    return math.floor(seconds * 10_000) / 10_000


def _checked(name: str, value: object, default: object) -> object:
    """Validate `value` and convert it to the type of the field's default."""
    if name == "metric_patterns":
        return _patterns(value)
    if isinstance(default, tuple):
        if not isinstance(value, (tuple, list)) or len(value) != 2:
            raise ConfigurationError(f"{name}={value!r}: expected two numbers (minimum, maximum), such as {default!r}")
        return tuple(_number(name, part, 0.0, f"{name}={value!r}") for part in value)
    if isinstance(default, bool):
        if not isinstance(value, bool):
            raise ConfigurationError(f"{name}={value!r}: expected True or False")
        return value
    if isinstance(default, str):
        if value not in ("auto", "thread", "inline"):
            raise ConfigurationError(f'{name}={value!r}: expected "auto", "thread" or "inline"')
        return value
    return _number(name, value, default, f"{name}={value!r}")


def _patterns(value: object) -> tuple[str, ...]:
    if not isinstance(value, tuple | list) or len(value) > _PATTERNS_MAX:
        raise ConfigurationError(
            f'metric_patterns={value!r:.100}: expected a list of up to {_PATTERNS_MAX} patterns, such as ["customer/*"]'
        )
    for pattern in value:
        # The two encodings differ if the pattern contains a lone surrogate.
        encoded = pattern.encode(errors="replace") if isinstance(pattern, str) else b""
        if not 0 < len(encoded) <= _PATTERN_BYTES_MAX or encoded != pattern.encode(errors="ignore"):
            raise ConfigurationError(
                f"metric_patterns: {pattern!r:.100} is not a pattern. Pass a UTF-8 string of 1 to "
                f'{_PATTERN_BYTES_MAX} bytes, such as "customer/*".'
            )
    return tuple(map(str.__str__, value))


def _number(name: str, value: object, like: object, shown: str) -> float:
    low, high = _RANGES[name]
    if name in _DURATIONS:
        value = in_seconds(value, name)
    if isinstance(like, int):
        if not isinstance(value, int) or isinstance(value, bool):
            raise ConfigurationError(f"{shown}: expected a whole number from {low} to {high}, got {_kind(value)}")
    elif not isinstance(value, (int, float)) or isinstance(value, bool) or not math.isfinite(value):
        raise ConfigurationError(f"{shown}: expected a finite number from {low} to {high}, got {_kind(value)}")
    if not low <= value <= high:
        raise ConfigurationError(
            f"{shown}: expected a value from {low} to {high}. Try {name}={min(max(value, low), high)}"
        )
    return value if isinstance(like, int) else float(value)


def _kind(value: object) -> str:
    return repr(value) if isinstance(value, float) else type(value).__name__


def _check_times(options: Options) -> None:
    shortest, longest = options.election_timeout
    if longest < shortest:
        raise ConfigurationError(
            f"election_timeout={options.election_timeout} is in the wrong order; use election_timeout="
            f"({longest}, {shortest})"
        )
    if shortest < 5 * options.heartbeat * _EXACTLY:
        fits = max(_down(shortest / 5), _RANGES["heartbeat"][0])
        raise ConfigurationError(
            f"election_timeout={options.election_timeout} is less than 5 times heartbeat={options.heartbeat}: one late "
            f"heartbeat would depose a Raft leader; use heartbeat={fits} or election_timeout="
            f"({5 * options.heartbeat:.6g}, {10 * options.heartbeat:.6g})"
        )
    if longest < (shortest + options.heartbeat) * _EXACTLY:
        base = min(shortest, _RANGES["election_timeout"][1] / 2)
        raise ConfigurationError(
            f"election_timeout={options.election_timeout} spans less than one heartbeat={options.heartbeat}, so "
            f"members would campaign simultaneously and split the vote; use election_timeout=({base}, {2 * base})"
        )
    if options.disk_stall_timeout < options.heartbeat:
        raise ConfigurationError(
            f"disk_stall_timeout={options.disk_stall_timeout} is less than heartbeat={options.heartbeat}: an ordinary "
            f"fsync would depose a Raft leader; use disk_stall_timeout={shortest}"
        )


def options_or_default(options: object) -> Options:
    """Return an `options` argument, or the defaults if it is empty. Raises ConfigurationError for another type."""
    options = options or Options()
    if not isinstance(options, Options):
        raise ConfigurationError(
            f"options must be a coord.Options object, got {type(options).__name__}. Pass coord.Options(name=value)."
        )
    return options


def check_member(options: Options) -> Options:
    """Return the options, or raise ConfigurationError if they are valid only for clients.

    A member's session must outlast a leader change.
    """
    if options.session_ttl < _member_ttl(options):
        raise ConfigurationError(
            f"session_ttl={options.session_ttl} is less than twice election_timeout[1]={options.election_timeout[1]}: "
            f"a Raft leader change would suspend this member's locks; use session_ttl={_member_ttl(options)} or more, "
            "a shorter election_timeout, or a client, which allows a shorter session_ttl"
        )
    return options


def for_member(options: Options) -> Options:
    """Derive the options for a machine's shared member from the `options` of its client processes."""
    return replace(options, session_ttl=max(options.session_ttl, _member_ttl(options)))


def _member_ttl(options: Options) -> float:
    return 2 * options.election_timeout[1]


def _check_sizes(options: Options) -> None:
    pair = KEY_BYTES_MAX + options.max_value_bytes
    _at_least(options, "max_transaction_bytes", pair, "max_value_bytes", "one value must fit in a transaction")
    command = options.max_transaction_bytes + COMMAND_MARGIN_BYTES
    _at_least(options, "max_batch_bytes", command, "max_transaction_bytes", "one command must fit in a batch")
    _at_least(options, "max_state_bytes", pair + KIB, "max_value_bytes", "one value must fit in the replicated state")
    for name in ("max_inflight_bytes", "max_uncommitted_bytes"):
        _at_least(options, name, options.max_batch_bytes, "max_batch_bytes", "one batch must fit within the limit")
    for name in ("max_batch_bytes", "max_append_bytes", "snapshot_chunk_bytes"):
        needed = getattr(options, name) + FRAME_MARGIN_BYTES
        _at_least(options, "max_frame_bytes", needed, name, "other members must accept this member's messages")


def _at_least(options: Options, name: str, needed: int, because_of: str, reason: str) -> None:
    value = getattr(options, name)
    if value < needed:
        raise ConfigurationError(
            f"{name}={value} is too small for {because_of}={getattr(options, because_of)}: {reason}; "
            f"use {name}={needed} or more, or a smaller {because_of}"
        )
