"""`coordinator.config`: the replicated map, as a user holds it.

Reads look into the coordinator's view of the state, in the caller's thread. Writes become commands, and their values
are encoded once, in that thread, too.

What must not live here: what a command does (`coord.machine`), sending it (`coord.api.caller`), where the state is
(`coord.engine.view`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, MutableMapping
from concurrent.futures import Future
from types import MappingProxyType, TracebackType
from typing import TYPE_CHECKING, Any

from coord.api.caller import Caller, HandleMaker, caller_of
from coord.api.config_writes import (
    Entry,
    check_prefix,
    check_revision,
    delete_arguments,
    entry_of,
    outcome,
    prefix_arguments,
    put_arguments,
    renew_arguments,
)
from coord.api.hold import give_up, requirement
from coord.api.lock import Lock
from coord.api.watching import watch_keys
from coord.engine.watches import Event, Watch
from coord.errors import (
    Conflict,
    CoordError,
    Unavailable,
)
from coord.machine import commands
from coord.machine.config_store import STRIDE, ConfigStore
from coord.machine.replies import OK
from coord.machine.values import Value, decode_value, encode_value
from coord.system.callbacks import check_result, check_sync
from coord.system.interpreter import breathe
from coord.system.logs import blocking_logger

if TYPE_CHECKING:
    from coord.api.hold import Hold

_log = blocking_logger("coord.config")

#: For the `revision` of `compare_and_set` or `require_revision`: the key must be absent.
ABSENT = commands.ABSENT

#: Callers of `update` queue for a lock whose name is this and the last letters of the key, as many as always fit.
_QUEUE, _QUEUE_LETTERS = "update:", 62
#: Seconds after which a caller writes without its turn in that queue: the holder may be dead.
_TURN_SECONDS = 1.0
#: Seconds for which `update` queues at once for a key that others were quicker to change; for so many keys at most.
_MODEST_SECONDS, _MODEST_KEYS = 10.0, 100
#: The least time, in seconds, for reading the entry that was found instead.
_LOOK_SECONDS = 0.1


class ConfigMap(MutableMapping[str, Any]):
    """A replicated dict: str keys; values None, bool, int, float, str, bytes, and lists and dicts of them.

    Plain reads never go back in time, always see what this coordinator wrote, and may lag the group by `age()` seconds.
    On a member they read its own copy, and block only after a start, until it has data. A client asks a member, except
    for keys that it caches. With `linearizable=True` a read first asks a quorum. Writes block until a quorum has them
    on disk.

    Writes raise `Unavailable` (no answer in time, certainly no effect), `OutcomeUnknown` (no answer in time, may have
    happened), `QuotaExceeded`, `QueueFull`; all calls may raise `ClosedError`, `ForkedError`, `StorageError`.
    """

    def __init__(self, coordinator: HandleMaker | Caller) -> None:
        self._caller = caller_of(coordinator)
        #: Keys that others were quicker to update, and until when `update` queues at once for them.
        self._contested: dict[str, float] = {}

    # -- reading

    def __getitem__(self, key: str) -> Any:
        encoded = self._caller.config().value(key)
        if encoded is None:
            raise KeyError(key)
        return decode_value(encoded)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and self._caller.config().value(key) is not None

    def __len__(self) -> int:
        return len(self._caller.config())

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())

    def get(
        self,
        key: str,
        default: Any = None,
        *,
        linearizable: bool = False,
        timeout: float | None = None,
        max_age: float | None = None,
        min_revision: int | None = None,
    ) -> Any:
        """The value of `key`, or `default`.

        A plain read unless told otherwise. `linearizable`: as new as any write that finished before this call began;
        may block, Unavailable without a quorum. `max_age`: include every write that finished more than this many
        seconds before the call. If `age()` is higher, the read waits up to `max_age` seconds for the leader to confirm
        the copy, then raises TooStale. `min_revision`: wait until the local copy includes that revision; Unavailable if
        it does not in time.
        """
        encoded = self._caller.config_as_of(linearizable, timeout, max_age, min_revision).value(key)
        return default if encoded is None else decode_value(encoded)

    def entry(
        self,
        key: str,
        *,
        linearizable: bool = False,
        timeout: float | None = None,
        max_age: float | None = None,
        min_revision: int | None = None,
    ) -> Entry | None:
        """The `Entry` of `key`, with its value and revision; None when absent. Arguments as for `get`."""
        record = self._caller.config_as_of(linearizable, timeout, max_age, min_revision).get(key)
        if record is None:
            return None
        return entry_of(key, record, self._caller.view.group_time() if record.expires_at else 0)

    def entries(self, prefix: str = "", *, linearizable: bool = False, timeout: float | None = None) -> list[Entry]:
        """The `Entry` of each key that starts with `prefix`, in order, all at one revision. `linearizable`, `timeout`:
        as for `get`."""
        records = self._caller.config_as_of(linearizable, timeout).range(check_prefix(prefix))[1]
        now = self._caller.view.group_time()
        found: list[Entry] = []
        for key, record in records:
            found.append(entry_of(key, record, now))
            if len(found) % STRIDE == 0:
                breathe()
        return found

    def keys(  # type: ignore[override]
        self, prefix: str = "", *, linearizable: bool = False, timeout: float | None = None
    ) -> list[str]:
        """The keys that start with `prefix`, in order. `linearizable`, `timeout`: as for `get`."""
        return self._caller.config_as_of(linearizable, timeout).keys(check_prefix(prefix))

    def items(  # type: ignore[override]
        self, prefix: str = "", *, linearizable: bool = False, timeout: float | None = None
    ) -> list[tuple[str, Any]]:
        """The keys that start with `prefix` and their values, in order, all at one revision. `linearizable`, `timeout`:
        as for `get`."""
        found: list[tuple[str, Any]] = []
        for piece in self._pieces(check_prefix(prefix), linearizable, timeout):
            found += piece
        return found

    def values(  # type: ignore[override]
        self, prefix: str = "", *, linearizable: bool = False, timeout: float | None = None
    ) -> list[Any]:
        """The values of the keys that start with `prefix`, in order of the keys. Arguments as for `items`."""
        return [value for _, value in self.items(prefix, linearizable=linearizable, timeout=timeout)]

    def snapshot(self) -> Mapping[str, Any]:
        """The whole map at one revision, as a mapping of its own that never changes."""
        found: dict[str, Any] = {}
        for piece in self._pieces("", False, None):
            found.update(piece)
        return MappingProxyType(found)

    @property
    def revision(self) -> int:
        """The revision of the newest change in the local copy; 0 while there was none. Never falls."""
        return self._caller.config().revision

    def age(self) -> float:
        """Return an upper bound on the staleness of plain reads, in seconds: a read that starts now includes every
        write that finished longer ago than that. Infinite until the copy is first confirmed. Never blocks."""
        self._caller.running_loop().check()
        return self._caller.view.age()

    # -- writing

    def __setitem__(self, key: str, value: Value) -> None:
        self.put(key, value)

    def __delitem__(self, key: str) -> None:
        if not self.delete(key):
            raise KeyError(key)

    def put(
        self, key: str, value: Value, *, ephemeral: bool = False, ttl: float | None = None, timeout: float | None = None
    ) -> int:
        """Set `key`; returns the revision. `ephemeral`: the key is deleted when this coordinator's session ends. `ttl`:
        it is deleted some time after so many seconds, by the group's own clock. A put without `ttl` clears an earlier
        one.

        Conflict if the key is ephemeral and belongs to another live session.
        """
        return self._write(commands.put, prepare_put(self._caller, key, value, ephemeral, ttl), timeout)[1]

    def compare_and_set(
        self,
        key: str,
        value: Value,
        *,
        revision: int,
        ephemeral: bool = False,
        ttl: float | None = None,
        timeout: float | None = None,
    ) -> int:
        """Set `key` if its revision is `revision` (`coord.ABSENT`: if the key is absent); returns the new revision.
        Otherwise Conflict, with the entry found."""
        arguments = (*prepare_put(self._caller, key, value, ephemeral, ttl), check_revision(revision))
        return self._write(commands.put, arguments, timeout)[1]

    def delete(self, key: str, *, revision: int | None = None, timeout: float | None = None) -> bool:
        """Delete `key`; True if it was there. With `revision`, only if the key is at that revision, else Conflict."""
        return bool(self._write(commands.delete, delete_arguments(key, revision), timeout)[2])

    def delete_prefix(self, prefix: str, *, timeout: float | None = None) -> int:
        """Delete all keys that start with `prefix`, at one revision; returns how many. ValueError for an empty prefix.
        QuotaExceeded, and none is deleted, if they are more than 10,000."""
        return self._write(commands.delete_prefix, prefix_arguments(prefix), timeout)[2]

    def renew(self, key: str, ttl: float, *, revision: int | None = None, timeout: float | None = None) -> None:
        """Let `key` live for `ttl` seconds from now, be that longer or shorter than before. Its value and revision
        stay, and watches get no event.

        Conflict if the key is absent, is not at `revision`, or is ephemeral and belongs to another live session.
        """
        self._write(commands.renew_key, renew_arguments(key, ttl, revision), timeout)

    def update(  # type: ignore[override]
        self, key: str, fn: Callable[[Any], Value], *, default: Any = None, timeout: float | None = None
    ) -> Any:
        """Set `key` to `fn(value)`, where `value` is what it holds (`default` if absent); returns the new value.

        `fn` may be called more than once, when somebody else writes in between; it must have no other effect. Callers
        that update the same key queue, so each of them gets its turn. Unavailable if writers that do not queue were
        quicker each time until the timeout.
        """
        commands.check_key(key)
        check_sync(fn, "update")
        self._caller.require_time(timeout)
        loop = self._caller.running_loop()
        deadline = self._caller.deadline(loop, timeout)
        queue = Lock(self._caller, _QUEUE + key[-_QUEUE_LETTERS:], fenced=True)
        turn: Hold | None = None
        try:
            if loop.clock() < self._contested.get(key, 0.0):
                turn = self._wait_for_turn(queue, deadline)
            entry = self.entry(key, linearizable=True, timeout=max(0.0, deadline - loop.clock()))
            while True:
                value = check_result(fn(default if entry is None else entry.value), "update")
                revision = ABSENT if entry is None else entry.revision
                left = deadline - loop.clock()
                if left <= 0:
                    raise Unavailable(f"{key!r} was changed by others each time before it could be updated; try again")
                try:
                    self.compare_and_set(key, value, revision=revision, timeout=left)
                    return value
                except Conflict:
                    # A plain read includes the write that came first, as it never goes back behind an answer.
                    entry = self._entry_by(key, deadline)
                    if entry is not None and entry.revision == revision:
                        raise  # no other write came first: the key belongs to another session
                if len(self._contested) >= _MODEST_KEYS:
                    self._contested.clear()
                self._contested[key] = loop.clock() + _MODEST_SECONDS
                if turn is None:
                    turn = self._wait_for_turn(queue, deadline)
                    entry = self._entry_by(key, deadline)
        finally:
            if turn is not None:
                give_up(turn)

    def transaction(self, *, timeout: float | None = None) -> Transaction:
        """Collect changes that all happen at one revision, or not at all: `with cfg.transaction() as t: ...`."""
        return Transaction(self, timeout)

    def pop(self, key: str, *default: Any) -> Any:
        """Delete `key` and return what it held; `default` if it is absent, or KeyError. Only one caller gets it."""
        if len(default) > 1:
            raise TypeError(f"pop expected at most 2 arguments, got {1 + len(default)}")
        while (entry := self.entry(key) or self.entry(key, linearizable=True)) is not None:
            try:
                self.delete(key, revision=entry.revision)
                return entry.value
            except Conflict:
                continue
        if default:
            return default[0]
        raise KeyError(key)

    def setdefault(self, key: str, default: Any = None) -> Any:
        """Return what `key` holds; if it is absent, set it to `default` and return that."""
        try:
            self.compare_and_set(key, default, revision=ABSENT)
            return default
        except Conflict as conflict:
            return self[key] if conflict.entry is None else conflict.entry.value

    def popitem(self) -> tuple[str, Any]:
        """Delete the first key and return it with what it held; KeyError when there is none."""
        while keys := self.keys() or self.keys(linearizable=True):
            try:
                return keys[0], self.pop(keys[0])
            except KeyError:
                continue
        raise KeyError("the config map is empty")

    def clear(self) -> None:
        """Always raises TypeError, since it would delete the configuration of all processes. Delete keys one by one."""
        raise TypeError("clear() would delete everybody's configuration; delete keys one by one, or in a transaction")

    # -- writing, without waiting

    def put_async(
        self, key: str, value: Value, *, ephemeral: bool = False, ttl: float | None = None, timeout: float | None = None
    ) -> Future[int]:
        """As `put`, but returns at once, with a future of the revision. Calls of one thread take effect in order.
        Blocks only while too many writes are under way. It does not wait for a key that a two-phase commit holds, as
        later writes would overtake it: its future raises Unavailable."""
        return self._caller.propose_async(
            commands.put, prepare_put(self._caller, key, value, ephemeral, ttl), timeout, self._revision_in
        )

    def compare_and_set_async(
        self,
        key: str,
        value: Value,
        *,
        revision: int,
        ephemeral: bool = False,
        ttl: float | None = None,
        timeout: float | None = None,
    ) -> Future[int]:
        """As `compare_and_set`, with a future of the new revision."""
        arguments = (*prepare_put(self._caller, key, value, ephemeral, ttl), check_revision(revision))
        return self._caller.propose_async(commands.put, arguments, timeout, self._revision_in)

    def delete_async(self, key: str, *, revision: int | None = None, timeout: float | None = None) -> Future[bool]:
        """As `delete`, with a future of whether it was there."""
        return self._caller.propose_async(commands.delete, delete_arguments(key, revision), timeout, self._was_there)

    # -- watching

    def watch(
        self,
        prefix: str = "",
        *,
        from_revision: int | None = None,
        initial: bool = True,
        conflate: bool = True,
        timeout: float | None = None,
        callback: Callable[[Event], object] | None = None,
        exact: bool = False,
        on_end: Callable[[CoordError | None], object] | None = None,
    ) -> Watch:
        """Watch the keys that start with `prefix`: an iterator of events in order of revision, without a gap.

        First it reports the present keys, as puts (not with `initial=False`), then every change. `conflate`: a slow
        reader gets only the latest change of each key, and if the member had to catch up from a snapshot, only the
        differences that this made; False: every single change, or `Compacted` if that is not possible. `from_revision`:
        instead of the present keys, the changes since that revision, itself included; `Compacted` if they are no longer
        kept. `timeout`: the iteration ends after so many seconds without an event. `callback`: called with each event,
        on a thread for callbacks, one at a time; an exception is logged and the watch goes on.

        `exact`: only the key `prefix` itself. `on_end`: called once when the watch has ended, on the thread for
        callbacks, after the last `callback`: with None after `close`, or once nobody keeps a watch that has no
        `callback`; else with the reason, such as `Compacted` or `ClosedError`. It is not called if this call raises.
        """
        return watch_keys(
            self._caller,
            prefix,
            from_revision=from_revision,
            initial=initial,
            conflate=conflate,
            timeout=timeout,
            callback=callback,
            exact=exact,
            on_end=on_end,
        )

    # -- within

    def _pieces(self, prefix: str, linearizable: bool, timeout: float | None) -> Iterator[list[tuple[str, Any]]]:
        """The keys with `prefix` and their values, all at one revision, some at a time. A million of them take seconds,
        so this lets other threads go on in between."""
        reader = self._caller.config_as_of(linearizable, timeout)
        if isinstance(reader, ConfigStore):
            encoded = reader.values(prefix)
        else:
            records = reader.range(prefix)[1]
            encoded = (
                [(key, record.value) for key, record in records[start : start + STRIDE]]
                for start in range(0, len(records), STRIDE)
            )
        done = 0
        for piece in encoded:
            yield [(key, decode_value(value)) for key, value in piece]
            done += len(piece)
            if done >= STRIDE:
                done = 0
                breathe()

    def _entry_by(self, key: str, deadline: float) -> Entry | None:
        """The entry of `key` by a plain read, which may take until `deadline`."""
        return self.entry(key, timeout=max(_LOOK_SECONDS, deadline - self._caller.running_loop().clock()))

    def _wait_for_turn(self, queue: Lock, deadline: float) -> Hold | None:
        """Queue behind others that update the same key, for a while. This only spares repeated attempts: revisions
        alone decide who may write. So a caller that gets no turn, because the holder is dead or the queue is full,
        writes all the same."""
        left = deadline - self._caller.running_loop().clock()
        seconds = min(_TURN_SECONDS, left / 2)  # leaves time for the write
        try:
            return queue.acquire(timeout=seconds) if seconds > 0 else None
        except CoordError as error:
            _log.info("no turn in %r: %s", queue.name, error)
            return None

    def _write(
        self, maker: Callable[..., bytes], arguments: tuple[Any, ...], timeout: float | None
    ) -> tuple[int, int, int]:
        """Send a write, and return (OK, revision, keys changed)."""
        reply: tuple[int, int, int] = self._caller.write(maker, arguments, timeout)
        return reply if reply[0] == OK else outcome(reply, self._caller.view.config)

    def _revision_in(self, reply: Any) -> int:
        return outcome(reply, self._caller.view.config)[1]

    def _was_there(self, reply: Any) -> bool:
        return bool(outcome(reply, self._caller.view.config)[2])


def prepare_put(
    caller: Caller, key: str, value: Value, ephemeral: bool, ttl: float | None
) -> tuple[str, bytes, bool, int]:
    """Return the arguments of a put. An ephemeral key keeps the coordinator running, even if it is unreferenced."""
    if ephemeral:
        caller.outlive()
    return put_arguments(key, value, ephemeral, ttl)


class Transaction:
    """Changes that all happen at one revision, or not at all; at most 128, and one for each key.

    In a `with` statement it is committed at the end, unless the block raised. Conflict if something required of a key
    is not so; LockLost or LeadershipLost if a required hold has ended.
    """

    def __init__(self, config: ConfigMap, timeout: float | None) -> None:
        self._config = config
        self._timeout = timeout
        self._compares: list[Any] = []
        self._operations: dict[str, Any] = {}
        #: Once committed, the revision at which everything happened.
        self.revision: int | None = None
        self._done = False

    def require_revision(self, key: str, revision: int) -> None:
        """Require that `key` is at `revision`; `coord.ABSENT`: that it is absent."""
        commands.check_key(key)
        self._require(commands.compare_revision(key, check_revision(revision)))

    def require_exists(self, key: str) -> None:
        """Require that `key` exists, whatever it holds."""
        commands.check_key(key)
        self._require(commands.compare_exists(key))

    def require_value(self, key: str, value: Value) -> None:
        """Require that `key` holds `value`, as it is stored: 1, 1.0 and True differ, and so do dicts whose keys are in
        another order. A value that was read from the key always fits."""
        commands.check_key(key)
        self._require(commands.compare_value(key, encode_value(value, f'config["{key}"]')))

    def require_empty(self, prefix: str) -> None:
        """Require that no key begins with `prefix`."""
        commands.check_key(prefix)
        self._require(commands.compare_empty(prefix))

    def require(self, hold: Hold) -> None:
        """Require that `hold`, of a lock or a leadership, still stands: the group itself checks that at the moment of
        the change. So a holder that was paused or cut off cannot change anything any more. LockLost or LeadershipLost,
        now or at the commit, if the hold has ended."""
        self._require(requirement(hold))

    def put(self, key: str, value: Value, *, ephemeral: bool = False, ttl: float | None = None) -> None:
        """Set `key`, as `ConfigMap.put`."""
        arguments = prepare_put(self._config._caller, key, value, ephemeral, ttl)
        self._add(key, commands.put_operation(*arguments))

    def delete(self, key: str) -> None:
        """Delete `key`, if it is there."""
        commands.check_key(key)
        self._add(key, commands.delete_operation(key))

    def commit(self) -> int:
        """Make the changes; returns the revision. Errors as for `ConfigMap.put`, and Conflict; LockLost or
        LeadershipLost if a required hold has ended."""
        self.revision = self._config._write(commands.transaction, changes_of(self), self._timeout)[1]
        return self.revision

    def __enter__(self) -> Transaction:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is None and not self._done:
            self.commit()

    def _add(self, key: str, operation: Any) -> None:
        self._check_open()
        if key in self._operations:
            raise ValueError(f"transaction changes {key!r} twice; each key at most once")
        if len(self._operations) >= commands.OPERATIONS_MAX:
            raise ValueError(f"a transaction has at most {commands.OPERATIONS_MAX} changes; use several")
        self._operations[key] = operation

    def _require(self, compare: Any) -> None:
        self._check_open()
        if len(self._compares) >= commands.COMPARES_MAX:
            raise ValueError(f"a transaction has at most {commands.COMPARES_MAX} requirements")
        self._compares.append(compare)

    def _check_open(self) -> None:
        if self._done:
            raise RuntimeError("this transaction has been committed or rolled back; begin another")


def changes_of(transaction: Transaction) -> tuple[Any, ...]:
    """The arguments of the transaction's command. After this, nothing can be added to it."""
    transaction._check_open()
    transaction._done = True
    return tuple(transaction._compares), tuple(transaction._operations.values())
