"""The interface through which handles read the replicated state, on both members and clients.

A member has the state in memory, and answers immediately on the caller's thread (`coord._features.calls.local_view`). A
client must query a member (`coord._features.calls.remote_view`), so any call may block and raise Unavailable. The
timeout is `default_timeout` unless stated otherwise. Methods that are documented as running on the loop thread never
block.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from coord._client.watches import Watch
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.config_store import ConfigStore
from coord._consensus.machine.records import KeyRecord
from coord._consensus.wire.owner_names import shown
from coord._durations import whole_wait
from coord.errors import CoordError, ErrorKind, OutcomeUnknown, TooStale, Unavailable, with_kind

if TYPE_CHECKING:
    from coord._consensus.machine.lock_table import Delay, HoldRecord, Waiting
    from coord._consensus.machine.transaction_rows import Row


#: The answer to a `coord._consensus.paxos.operations.RegisterCall`, and a function that waits for it and returns None
#: on timeout.
type Answered = tuple[int, int, Any, int]
type Later = Callable[[float], Answered | None]
#: The leader of an election, as members send it: (owner, token, encoded value, nanoseconds since it was elected).
type LeaderRow = tuple[str, int, bytes, int]
#: The result of `GroupView.value_from_memory` if the value cannot be read from memory. An encoded value is never empty.
UNKNOWN = b""


class ConfigReader(Protocol):
    """Thread-safe read access to the config map. `ConfigStore` implements it."""

    @property
    def revision(self) -> int:
        """The revision of the latest change, or 0 if there has been no change."""
        ...

    def __len__(self) -> int: ...

    def count_except(self, prefix: str) -> int:
        """Return the number of keys that do not start with `prefix`, at a single revision."""
        ...

    def get(self, key: str) -> KeyRecord | None: ...

    def value(self, key: str) -> bytes | None:
        """Return the encoded value of `key`, as it is stored."""
        ...

    def range(self, prefix: str = "") -> tuple[int, list[tuple[str, KeyRecord]]]:
        """Return (revision, items) for the keys that start with `prefix`.

        The items are sorted, and form a consistent snapshot at that revision.
        """
        ...

    def keys(self, prefix: str = "") -> list[str]:
        """Return the keys with `prefix`, without their records."""
        ...


class LockFacts(NamedTuple):
    """The replicated state of one lock."""

    #: The cluster time of this state, in nanoseconds. Fields such as `granted_at` use the same clock.
    time: int
    #: Whether the group can grant anything yet.
    ready: bool
    #: The maximum number of concurrent holders, or 0 if the lock has not been requested.
    permits: int
    #: The holders, oldest first.
    holders: Sequence[HoldRecord]
    #: The waiting requests, in the order in which they will be served.
    queue: Sequence[Waiting]
    #: Lock-delays by slot. Some may have expired.
    delays: Mapping[int, Delay]
    #: Number of waiters that `queue` omits, because they did not fit into the member's message.
    unlisted: int = 0
    #: The (session, request) of each holder that caches the lock, and so may be idle.
    cached: Sequence[tuple[int, int]] = ()
    #: The result of `GroupView.pins`.
    pins: Sequence[tuple[str, int, bool]] = ()

    def delays_left(self, shared: bool) -> dict[int, float]:
        """Return the remaining lock-delay in seconds for each free slot that is still delayed.

        `shared` selects the delay that applies to shared requests instead of exclusive requests.
        """
        taken = {hold.slot for hold in self.holders}
        ends = {slot: delay[1] if shared else delay[0] for slot, delay in self.delays.items() if slot not in taken}
        return {slot: (end - self.time) / NANOSECONDS for slot, end in ends.items() if end > self.time}


class SessionRow(NamedTuple):
    """An open session."""

    id: int
    owner: str
    #: Seconds.
    ttl: float
    #: Names of the locks that it holds, sorted.
    locks: list[str]
    #: Number of its lock requests that wait, without those for elections.
    waiting: int
    #: Number of its ephemeral keys.
    keys: int
    #: The background work that it takes, such as "schedules", "election leader" or "shards mail".
    serves: list[str]


class LeaderInfo(NamedTuple):
    """The leader of an election, according to the replicated state."""

    name: str
    token: int
    #: The encoded value that the leader published.
    value: bytes
    #: Seconds since it was elected.
    since: float


def leader_info_of(row: LeaderRow | None) -> LeaderInfo | None:
    """Convert a member's response to an election query into a `LeaderInfo`. Return None if the election has no
    leader."""
    if row is None:
        return None
    owner, token, value, since = row
    return LeaderInfo(shown(owner), token, value, since / NANOSECONDS)


class PrefixCopy(Protocol):
    """A continuously updated copy of the keys under one prefix. Use it only on the loop thread."""

    @property
    def store(self) -> ConfigStore | None:
        """The local copy of the keys, or None until the initial load is complete."""
        ...

    def includes(self, revision: int) -> bool:
        """Return whether the local copy includes the change at `revision`."""
        ...

    def close(self) -> None:
        """Stop updating the local copy. This method is idempotent."""
        ...


class GroupView(Protocol):
    """A coordinator's view of its group."""

    @property
    def config(self) -> ConfigReader:
        """The reader for plain reads, which are monotonic and include this coordinator's own writes."""
        ...

    def config_as_of(
        self, linearizable: bool, timeout: float | None, max_age: float | None, min_revision: int | None
    ) -> ConfigReader:
        """Return a reader with the consistency level requested in a `ConfigMap.get` call.

        The arguments must already be validated.
        """
        ...

    @property
    def is_sole_copy(self) -> bool:
        """Whether `config` has every finished write, because the group has no other member and has not moved."""
        ...

    def copy_in_memory(self, max_age: float | None) -> ConfigReader | None:
        """Return this process's copy of the whole map, if it has one that meets `max_age`. None asks for a current one.

        Neither this method nor the reader blocks. Raises the error of a coordinator that has stopped.
        """
        ...

    def value_from_memory(self, key: str, max_age: float | None = None) -> bytes | None:
        """Return the encoded value of `key` for a read with `max_age`, or UNKNOWN if that needs a request."""
        ...

    def has_data(self) -> bool:
        """Return whether `config` reads a copy that has had the group's data, however long ago. Never blocks."""
        ...

    def await_data(self, timeout: float | None) -> None:
        """Wait while the copy is loading its first data. Return without data if the group is known to be away."""
        ...

    def is_cached(self, text: str) -> bool:
        """Return whether `Client(cache=...)` covers the key or prefix `text`."""
        ...

    def is_down(self, needs_quorum: bool) -> bool:
        """Return whether a read cannot be answered right now, as is also the case in an election. Never blocks."""
        ...

    @property
    def awaits_group(self) -> bool:
        """Whether this is a worker of an elastic group that may not exist yet."""
        ...

    @property
    def has_moved(self) -> bool:
        """Whether a `coord move` was complete at the time of the last read. Never blocks."""
        ...

    def destination(self) -> str:
        """Return the new address of a group that has moved, or "" if the move has been undone."""
        ...

    def is_ready(self) -> bool:
        """Return whether a leader is known and `config` has caught up at least once. Any thread may call this."""
        ...

    def lacks_majority(self) -> bool:
        """Return whether the group is known to have no quorum. Any thread may call this, and it never blocks."""
        ...

    def age(self) -> float:
        """Return the maximum staleness, in seconds, of a config read that starts now."""
        ...

    def group_time(self) -> int:
        """Return the last known cluster time in nanoseconds, or 0 if unknown. It may lag by one renewal interval."""
        ...

    def local_member(self) -> str | None:
        """Return the name of the member that serves this process. Return None unless that member is on this machine."""
        ...

    def watch(self, watch: Watch, from_revision: int | None, initial: bool) -> None:
        """Start sending changes to `watch`, as described in `ConfigMap.watch`. Raise Compacted if some of the requested
        changes are no longer available."""
        ...

    def unwatch(self, watch: Watch) -> None:
        """Stop sending changes to `watch`. This is idempotent and never blocks."""
        ...

    def follow(self, prefix: str, changed: Callable[[], None], ended: Callable[[CoordError], None]) -> PrefixCopy:
        """Maintain a local copy of the keys with `prefix`. This method and its callbacks run on the loop thread.

        `changed` is called when the copy is complete and after each change, but never while a state update is partly
        applied. `ended` is called with the reason when this coordinator stops.
        """
        ...

    def peek(self, keys: Sequence[str], done: Callable[[dict[str, KeyRecord | None]], None]) -> None:
        """Read keys without blocking. This method runs on the loop thread, and `done` is called there later.

        `done` gets each key once, in one or several calls. A record may be stale, and is None if the key is absent or
        cannot be read in this way.
        """
        ...

    def lock(self, name: str, timeout: float | None = None) -> LockFacts: ...

    def sessions(self, timeout: float) -> list[SessionRow]: ...

    def lock_names(self, prefix: str) -> list[str]:
        """Return the sorted names of the locks that are in use and start with `prefix`."""
        ...

    def locks(self, names: Sequence[str], timeout: float | None = None) -> list[tuple[str, LockFacts]]:
        """Return the name and state of each lock in `names`. `timeout` applies to the whole call."""
        ...

    def leader_info(self, name: str) -> LeaderInfo | None:
        """Return the leader of the election whose lock is `name`, or None."""
        ...

    def observe(
        self, name: str, on_change: Callable[[LeaderInfo | None], None], ended: Callable[[CoordError], None]
    ) -> Callable[[], None]:
        """Observe an election, and return an idempotent function that cancels the observation.

        `on_change` is called with the current leader, and again whenever the leader may have changed. `ended` is called
        with the reason when this coordinator stops. This method, the callbacks and the returned function all run on the
        loop thread.
        """
        ...

    def is_held(self, hold: HoldName, linearizable: bool, timeout: float | None) -> bool:
        """Return whether the lock grant identified by `hold` is still valid in the group."""
        ...

    def pins(self, name: str) -> Sequence[tuple[str, int, bool]]:
        """Return a (transaction, slot, shared) tuple for each pinned slot of the lock `name`.

        Slots are pinned by unfinished transactions.
        """
        ...

    def saw(self, revision: int) -> None:
        """Record that a caller has seen the change at `revision`, so that later reads include that change."""
        ...

    def leader(self) -> str | None:
        """Return the name of the group's last known leader. Never blocks."""
        ...

    def why_no_answer(self) -> str:
        """Return the likely reason why the group does not respond. Never blocks."""
        ...

    def no_answer(self, unsent: bool, seconds: float) -> CoordError:
        """Return the error for a call that timed out after `seconds`. Set `unsent` if the call definitely had no
        effect."""
        ...


class ConsensusView(ABC):
    """The further operations of a view whose group has members. Get it from `Caller.consensus`."""

    @abstractmethod
    def stem(self, session: int, timeout: float) -> str | None:
        """Return the transaction ID prefix of `session`, or None if it is not open."""

    @abstractmethod
    def transaction(self, id: str, timeout: float) -> Row:
        """Return the state of a transaction. The read is linearizable."""

    @abstractmethod
    def transactions(self, after: str, timeout: float) -> Sequence[Row]:
        """Return a page of unfinished transactions. The read is linearizable."""

    @abstractmethod
    def await_decision(self, id: str, deadline: float) -> bool:
        """Block until the transaction is decided and no longer locks any keys. Return False if `deadline` passes."""

    @abstractmethod
    def operate(self, kind: int, key: str, value: bytes, number: int, deadline: float) -> tuple[Answered | None, Later]:
        """Run a register operation. Return its result and a function that waits for a late result.

        The result is None if the operation is a write that may have been sent but got no response.
        """

    @abstractmethod
    def leader(self) -> str | None: ...

    @abstractmethod
    def history(self, timeout: float | None) -> list[tuple[float | None, int, str, str]]:
        """Return the group's leaders, oldest first, as (seconds since the election or None, term, name, reason)."""

    @abstractmethod
    def transfer(self, to: str | None, timeout: float | None) -> None:
        """Transfer leadership to `to`, or to the best follower. Raise Unavailable if the transfer fails."""

    @abstractmethod
    def change(self, kind: str, name: str, address: str, learner: bool, force: bool, timeout: float | None) -> None:
        """Change the membership. Raises the same errors as `Cluster.add`."""


class HoldName(NamedTuple):
    """Identifies one grant of a lock. The identifier is globally unique and is never reused."""

    #: 32 hexadecimal digits.
    cluster: str
    name: str
    session: int
    request: int
    token: int
    shared: bool


_SAFE_TO_RETRY = "; the request had no effect and is safe to retry"
_CHECK_BEFORE_RETRY = "; check whether the request took effect before retrying"


def timeout_error(unsent: bool, seconds: float, why: str, leader: str | None) -> CoordError:
    """Build the error that `GroupView.no_answer` returns when a retry may succeed."""
    # Transactions drop the advice after the first "; ", because it does not apply to them.
    seconds = round(whole_wait(seconds), 3)
    # A call that does not wait fails in a known outage, and "within 0 s" would look like a wrong setting.
    failure = f"no answer within {seconds:g} s" if seconds else "no answer"
    if unsent:
        error = Unavailable(f"{failure}: {why}{_SAFE_TO_RETRY}", leader=leader)
        return with_kind(ErrorKind.NO_ANSWER, error)
    return OutcomeUnknown(f"{failure}: {why}{_CHECK_BEFORE_RETRY}", leader=leader)


def without_retry_advice(error: BaseException) -> str:
    """Return the message of an error for the log, if coord retries the request itself."""
    return str(error).removesuffix(_SAFE_TO_RETRY).removesuffix(_CHECK_BEFORE_RETRY)


def too_stale(age: float, max_age: float) -> TooStale:
    return TooStale(
        f"The local copy may be {age:.3f} s old, more than max_age={max_age:g}, and no Raft leader confirmed in time "
        "that it is current. Nothing was read. Retry, or allow a higher max_age."
    )
