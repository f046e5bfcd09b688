"""The tree of exceptions: everything `coord` raises on purpose.

Every message says what happened, what is known, and what to do next. What must not live here: anything but exceptions;
this module imports nothing of `coord`, so that every other module may import it.

An argument of a wrong kind raises the `TypeError` or `ValueError` a plain `dict` or function would raise; programmer
errors inside `coord` are assertions. Neither is in this tree.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any


class CoordError(Exception):
    """The root: `except coord.CoordError` catches every operating error of this package."""


class Unavailable(CoordError, TimeoutError):
    """No answer came in time, and the request certainly had no effect.

    There is no leader or no quorum, or this process cannot reach them. Repeating the call is safe.
    """

    def __init__(self, *args: object, leader: str | None = None) -> None:
        super().__init__(*args)
        #: Name of the last leader heard of, or None.
        self.leader = leader


class OutcomeUnknown(CoordError, TimeoutError):
    """No answer came in time: the request may have happened, may happen yet, or may never happen.

    Read the state before you repeat the request, unless doing it twice does no harm.
    """

    def __init__(self, *args: object, leader: str | None = None) -> None:
        super().__init__(*args)
        #: Name of the last leader heard of, or None.
        self.leader = leader


class Conflict(CoordError):
    """A compare failed: the key is not at the revision asked for, and nothing was changed.

    Look at `entry`, decide again and repeat the write; `ConfigMap.update` does that for you.
    """

    def __init__(self, *args: object, entry: Any = None, key: str = "") -> None:
        super().__init__(*args)
        #: The `coord.Entry` found in place of the expected one; None when the key is absent.
        self.entry = entry
        #: The key; "" if the conflict is not about one.
        self.key = key


class MembershipError(Conflict):
    """The change does not fit the present members, or would leave too few voters; nothing was changed.

    `cluster.members()` tells who the members are.
    """


class LockTimeout(CoordError, TimeoutError):
    """The lock was not granted in time, and the place in its queue was given up.

    Nothing is held. Try later, wait longer, or ask `lock.describe()` who holds it.
    """


class LockLost(CoordError):
    """The lock was lost before it was released: its session ended, or its lease ran out without a renewal.

    Somebody else may hold it now, so stop the protected work. A resource that compares fencing tokens refuses its
    writes as soon as it has seen the next holder's token.
    """


class LeadershipLost(CoordError):
    """The leadership was lost before it was resigned: its session ended, or its lease ran out without a renewal.

    Somebody else may lead now. Stop the leader's work, and volunteer again when ready.
    """


class StaleToken(CoordError):
    """The resource has accepted a newer fencing token than this one, and nothing was written.

    Somebody else has got the lock since. Stop the protected work; repeating the write cannot succeed.
    """

    def __init__(self, *args: object, resource: str = "", token: int = 0, newest: int = 0) -> None:
        super().__init__(*args)
        #: Name of the resource that refused the write.
        self.resource = resource
        #: The token that was refused.
        self.token = token
        #: The newest token known to have been accepted; more than `token`.
        self.newest = newest


class NotHeld(CoordError, RuntimeError):
    """This handle does not hold the lock or leadership it was used for. Nothing was changed; the caller has a bug."""


class AlreadyHeld(CoordError, RuntimeError):
    """This handle holds the lock already; locks are not re-entrant. Nothing was changed; use one handle per holder."""


class SessionExpired(CoordError):
    """Nothing raises this: what a session held when it ended raises `LockLost` or `LeadershipLost`. It stays for
    programs that catch it."""


class QuotaExceeded(CoordError):
    """The write would exceed a limit on the replicated state, so it was refused and had no effect.

    The message names the limit. Delete what is not needed, or raise the limit on every member alike. A group with
    `voters=` also refuses sessions and holds whose TTL is longer than its members' `session_ttl`.
    """


class QueueFull(CoordError):
    """Too much is waiting already: a bounded queue refused this, and it had no effect. Slow down, then repeat it."""


class Compacted(CoordError):
    """The history asked for is no longer kept. Read the present state, then watch from its revision."""

    def __init__(self, *args: object, revision: int = 0) -> None:
        super().__init__(*args)
        #: A revision up to which changes may be missing; 0 when not known. It is not the same on every entry point.
        self.revision = revision


class UnstorableValue(CoordError, ValueError):
    """The config map cannot hold this value; nothing was changed. The message begins with the place in the value:
    `config["a"][3]: set ...`.
    """


class TooStale(CoordError):
    """The local copy is older than the read allows. Nothing was read; wait, allow more, or read linearizably."""


class ConfigurationError(CoordError, ValueError):
    """A setting was refused at construction or start; nothing runs. The message names the field and the fix."""


class IdentityError(CoordError):
    """This member is not the one that it claims to be: wrong group, wiped disk, or a name or data directory in use.

    It has not voted, and will not vote. The message says what was expected, what was found, and what to do.
    """


class StorageError(CoordError, OSError):
    """The disk failed, or its data is damaged; the member has stopped itself and acknowledges nothing more.

    Free space on the disk or replace it, then start again; a member that lost its data has to join as a new one.
    """


class AuthenticationError(CoordError):
    """A key is not accepted, here or by the members, or does not allow the call. Nothing was done."""


class ForkedError(CoordError, RuntimeError):
    """A forked child used a node, client or lock of its parent. Nothing was sent; make a new one after the fork."""


class ClosedError(CoordError, RuntimeError):
    """A node or client was used before its start or after its stop. Nothing was sent.

    Calls that were waiting at the stop got their own answer. A stopped node or client cannot start again; make a new
    one.
    """


class Unsupported(CoordError):
    """This kind of coordinator does not support the call, for example because its group is kept in etcd, or the
    system is Windows. Nothing was done. The message says what to use instead."""


class Moved(CoordError):
    """The group was closed by `coord move`, and the call had no effect. Connect to the address `to`."""

    def __init__(self, *args: object, to: str = "") -> None:
        super().__init__(*args)
        #: The group's new address, for `coord.connect`.
        self.to = to


class TransactionAborted(CoordError):
    """Nothing of the transaction happened, or ever will. Run it again if it is `retryable`."""

    def __init__(self, reason: str = "", retryable: bool = False) -> None:
        super().__init__(reason, retryable)
        #: Why. The error behind it, as a `Conflict` or one of a database, is `__cause__`.
        self.reason = reason
        #: Whether the same block may succeed the next time.
        self.retryable = retryable

    def __str__(self) -> str:
        advice = "run it again" if self.retryable else "remove the cause before you run it again"
        return f"{self.reason}; nothing was committed; {advice}"


class TransactionInDoubt(OutcomeUnknown):
    """It is not known here whether the transaction committed. All of it happens or none; recovery sees to that.

    Do not run it again before `transactions.resolve(id)` has told the outcome.
    """

    def __init__(self, id: str = "", *, why: str = "no answer came in time") -> None:
        super().__init__(id)
        self.id = id
        self.why = why

    def __str__(self) -> str:
        return (
            f"transaction {self.id} may have committed, as a whole ({self.why}); "
            f"call transactions.resolve({self.id!r}) before you run it again"
        )


class RegisterUnknown(OutcomeUnknown):
    """A write of a register got no answer. It may have happened or may yet, once at most."""

    def __init__(self, *args: object, resolve: Callable[[float | None], Any] | None = None) -> None:
        super().__init__(*args)
        self._resolve = resolve

    def resolve(self, timeout: float | None = None) -> Any:
        """Wait for the outcome, and return or raise what the call would have. RegisterUnknown: still no answer. A plain
        OutcomeUnknown: nobody knows any more, as after the death of a client's member; read the register."""
        if self._resolve is None:
            raise OutcomeUnknown("only the process that made the call can resolve it; read the register")
        return self._resolve(timeout)

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), self.args


class HeuristicMixed(CoordError):
    """Some participants may have ended otherwise than the rest of the transaction. Nothing repairs that: compare their
    data with the others', and correct it."""

    def __init__(self, id: str = "", participants: tuple[str, ...] = (), why: str = "") -> None:
        super().__init__(id, participants, why)
        self.id = id
        #: Their names.
        self.participants = participants
        self.why = why

    def __str__(self) -> str:
        names = ", ".join(map(repr, self.participants))
        return f"transaction {self.id} may be half done: {self.why}; check the data of {names}, and correct it"


#: The public tree, root first: every class above but those in `KINDS`.
ERRORS: tuple[type[CoordError], ...] = (
    CoordError,
    Unavailable,
    OutcomeUnknown,
    Conflict,
    LockTimeout,
    LockLost,
    LeadershipLost,
    StaleToken,
    NotHeld,
    AlreadyHeld,
    SessionExpired,
    QuotaExceeded,
    QueueFull,
    Compacted,
    UnstorableValue,
    TooStale,
    ConfigurationError,
    IdentityError,
    StorageError,
    AuthenticationError,
    ForkedError,
    ClosedError,
    Unsupported,
    Moved,
    TransactionAborted,
    HeuristicMixed,
)

#: Kinds of these, for whoever wants to tell them from the rest.
KINDS: tuple[type[CoordError], ...] = (MembershipError, TransactionInDoubt, RegisterUnknown)

# Users write coord.Conflict, so tracebacks and pickles use that name, too.
for _error in (*ERRORS, *KINDS):
    _error.__module__ = "coord"
del _error
