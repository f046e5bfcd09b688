"""How handles read the replicated state: one small interface, for members and for clients.

A member has the state in its process, and answers in the caller's thread, at once (`coord.api.local_view`). A client
has to ask a member (`coord.api.remote_view`), so any of these calls may block there, for `default_timeout` unless it
says otherwise, and raise Unavailable. Methods that are called on the loop's thread say so, and never block.

What must not live here: the handles that users see (`coord.api.config_map`, `coord.api.lock`, `coord.api.leadership`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from coord.engine.watches import Watch
from coord.errors import CoordError, OutcomeUnknown, TooStale, Unavailable
from coord.machine.cluster_clock import NANOSECONDS
from coord.machine.records import Record
from coord.wire.owner_names import shown

if TYPE_CHECKING:
    from coord.machine.lock_table import Delay, Hold, Waiting
    from coord.machine.transaction_rows import Row


#: The answer to a `coord.paxos.operations.Call`; and what waits for it, until a deadline. None: it has not come.
Answered = tuple[int, int, Any, int]
Later = Callable[[float], Answered | None]
#: The leader of an election, as members send it: (owner, token, encoded value, nanoseconds since it was elected).
LeaderRow = tuple[str, int, bytes, int]


class Reader(Protocol):
    """Reads the config map, from any thread; `ConfigStore` is one."""

    @property
    def revision(self) -> int:
        """The revision of the newest change; 0: there was none."""
        ...

    def __len__(self) -> int: ...

    def get(self, key: str) -> Record | None: ...

    def value(self, key: str) -> bytes | None:
        """The encoded value of `key`, as it is stored."""
        ...

    def range(self, prefix: str = "") -> tuple[int, list[tuple[str, Record]]]:
        """A revision, and all the keys with `prefix` in order, as they are at that one revision."""
        ...

    def keys(self, prefix: str = "") -> list[str]:
        """Those keys alone."""
        ...


class LockFacts(NamedTuple):
    """What the replicated state says of one lock."""

    #: Cluster time of these facts, nanoseconds; `granted_at` and the like count by the same clock.
    time: int
    #: Whether the group can grant anything yet.
    ready: bool
    #: How many may hold the lock at a time; 0: nobody has asked for it.
    permits: int
    #: The one that has held it longest comes first.
    holders: Sequence[Hold]
    #: The next to be served comes first.
    queue: Sequence[Waiting]
    #: By slot; some of these delays may have passed.
    delays: Mapping[int, Delay]
    #: Number of waiters that `queue` omits, because they did not fit into the member's message.
    unlisted: int = 0

    def delays_left(self, shared: bool) -> dict[int, float]:
        """Return the seconds of lock-delay that remain for a shared or exclusive request, for each free slot that is
        still delayed."""
        taken = {hold.slot for hold in self.holders}
        ends = {slot: delay[1] if shared else delay[0] for slot, delay in self.delays.items() if slot not in taken}
        return {slot: (end - self.time) / NANOSECONDS for slot, end in ends.items() if end > self.time}


class Sighting(NamedTuple):
    """The leader of an election, as the replicated state has it."""

    name: str
    token: int
    #: What it published, encoded.
    value: bytes
    #: Seconds since it was elected.
    since: float


def sighting_of(row: LeaderRow | None) -> Sighting | None:
    """Decode a member's answer about the leader of an election."""
    if row is None:
        return None
    owner, token, value, since = row
    return Sighting(shown(owner), token, value, since / NANOSECONDS)


class Following(Protocol):
    """The keys under one prefix, kept up to date. On the loop's thread."""

    @property
    def store(self) -> Reader | None:
        """The copy; None until it is complete."""
        ...

    def includes(self, revision: int) -> bool:
        """Whether `store` includes the change at that revision."""
        ...

    def close(self) -> None:
        """Stop following. Idempotent."""
        ...


class View(Protocol):
    """What one coordinator sees of its group."""

    @property
    def config(self) -> Reader:
        """For plain reads: they never go back to an older state, and include what this coordinator wrote."""
        ...

    def config_as_of(
        self, linearizable: bool, timeout: float | None, max_age: float | None, min_revision: int | None
    ) -> Reader:
        """For reads of `ConfigMap.get` with these arguments, which are checked already."""
        ...

    def is_ready(self) -> bool:
        """On the loop's thread: whether a leader is known, and `config` was up to date once since the start."""
        ...

    def lacks_majority(self) -> bool:
        """Whether it is known that nothing can be decided now. From any thread; never blocks."""
        ...

    def age(self) -> float:
        """Return an upper bound on the staleness of reads of `config` that start now, in seconds."""
        ...

    def group_time(self) -> int:
        """Cluster time as it is known here, nanoseconds; it may be a renewal behind. 0: not known yet."""
        ...

    def local_member(self) -> str | None:
        """Return the name of the member that serves this process if it is on the same machine, else None."""
        ...

    def watch(self, watch: Watch, from_revision: int | None, initial: bool) -> None:
        """Give `watch` the changes from now on, as `ConfigMap.watch` says. Compacted if some are not known any more."""
        ...

    def unwatch(self, watch: Watch) -> None:
        """Give `watch` no more changes. Never blocks; harmless to repeat."""
        ...

    def follow(self, prefix: str, changed: Callable[[], None], ended: Callable[[CoordError], None]) -> Following:
        """On the loop's thread: follow the keys with `prefix`. `changed` is called there when the copy is complete and
        after each change, never in the middle of a step of the state. `ended` is called with the reason when this
        coordinator has stopped."""
        ...

    def lock(self, name: str, timeout: float | None = None) -> LockFacts: ...

    def lock_names(self, prefix: str) -> list[str]:
        """The names of the locks in use that start with `prefix`, in order."""
        ...

    def locks(self, names: Sequence[str], timeout: float | None = None) -> list[tuple[str, LockFacts]]:
        """Return the name and the state of each of these locks. `timeout` covers all of them."""
        ...

    def sighting(self, name: str) -> Sighting | None:
        """Who leads the election whose lock is `name`."""
        ...

    def observe(
        self, name: str, news: Callable[[Sighting | None], None], ended: Callable[[CoordError], None]
    ) -> Callable[[], None]:
        """On the loop's thread: call `news` there with the present leader, and again whenever that may have changed;
        call `ended` with the reason when this coordinator has stopped. Returns a function that ends this, also for the
        loop's thread, and harmless to repeat."""
        ...

    def stands(self, hold: HoldName, linearizable: bool, timeout: float | None) -> bool:
        """Whether exactly this hold exists in the group."""
        ...

    def pins(self, name: str) -> Sequence[tuple[str, int, bool]]:
        """(transaction, slot, shared) for each hold of the lock `name` that an unfinished transaction has required."""
        ...

    def stem(self, session: int, timeout: float) -> tuple[str | None, int]:
        """What the ids of the transactions of `session` begin with, None if it is not open; and the version in
        force."""
        ...

    def transaction(self, id: str, timeout: float) -> Row:
        """What the group knows of a transaction; linearizable."""
        ...

    def transactions(self, after: str, timeout: float) -> Sequence[Row]:
        """A page of the unfinished transactions; linearizable."""
        ...

    def await_decision(self, id: str, deadline: float) -> bool:
        """Wait until this transaction is no intent any more, and so holds no key. False: not by `deadline`."""
        ...

    def operate(self, kind: int, key: str, value: bytes, number: int, deadline: float) -> tuple[Answered | None, Later]:
        """Make a call on a register. No answer: it is a write that may have been sent."""
        ...

    def saw(self, revision: int) -> None:
        """Record that a caller was shown a change at `revision`, which later plain reads must include."""
        ...

    def leader(self) -> str | None:
        """Name of the group's leader, as far as is known here. Never blocks."""
        ...

    def history(self, timeout: float | None) -> list[tuple[float | None, int, str, str]]:
        """The group's leaders, oldest first: (seconds since it began to lead, or None; term; name; reason)."""
        ...

    def transfer(self, to: str | None, timeout: float | None) -> None:
        """Have the leader hand over to `to`, or to the best follower; Unavailable if it did not."""
        ...

    def change(self, kind: str, name: str, address: str, learner: bool, force: bool, timeout: float | None) -> None:
        """Have the membership changed; errors as for `Cluster.add`."""
        ...

    def no_answer(self, unsent: bool, seconds: float) -> CoordError:
        """Why a call had no answer within `seconds`, as far as is known here. unsent: it certainly had no effect."""
        ...


class HoldName(NamedTuple):
    """Identifies one hold, worldwide and for ever."""

    #: 32 hexadecimal digits.
    cluster: str
    name: str
    session: int
    request: int
    token: int
    shared: bool


def late(unsent: bool, seconds: float, why: str, leader: str | None) -> CoordError:
    """The error for `View.no_answer`, unless it is known that no answer can ever come."""
    if unsent:
        return Unavailable(
            f"no answer within {seconds:g} s: {why}; it had no effect, and may be repeated", leader=leader
        )
    return OutcomeUnknown(
        f"no answer within {seconds:g} s: {why}; it may have happened or may not, so read before repeating it",
        leader=leader,
    )


def too_stale(age: float, max_age: float) -> TooStale:
    return TooStale(
        f"The local copy may be {age:.3f} s old, more than max_age={max_age:g}, and no leader confirmed it in time. "
        "Nothing was read. Retry, or allow a higher max_age."
    )
