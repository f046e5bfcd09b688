"""Records clients' requests and responses with timestamps, so that checkers can verify them after a test.

A history is kept in memory, and can be dumped and reloaded. It can also be streamed to a file, which preserves the
operations that were in flight when a process was killed. Files from several processes on one machine can be loaded as
one history, because the processes share a clock (`coord._platform.clock`).
"""

import io
import json
import os
import threading
from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import IO, Any

#: How an operation ended. CONFLICT: a compare failed, so it had no effect. FAILED: it certainly had no effect. UNKNOWN:
#: it may have happened, or may still happen; also the outcome of an operation that never ended.
OK, CONFLICT, FAILED, UNKNOWN = "ok", "conflict", "failed", "unknown"

#: Reads of the config map. GET is current, as a default read is. LOOK may be stale, as with `max_age` or a cache.
GET, LOOK = "get", "look"
PUT, DELETE, COMPARE_AND_SET, TRANSACTION = "put", "delete", "compare_and_set", "transaction"
#: Lock operations. EXPIRE is not a client call, but marks the time from which an unresponsive holder may lose the lock.
#: HOLDER queries the current holder.
ACQUIRE, TRY_ACQUIRE, RELEASE, EXPIRE, HOLDER = "acquire", "try_acquire", "release", "expire", "holder"

WRITES = frozenset((PUT, DELETE, COMPARE_AND_SET, TRANSACTION))
LOCKS = frozenset((ACQUIRE, TRY_ACQUIRE, RELEASE, EXPIRE, HOLDER))
KINDS = WRITES | LOCKS | {GET, LOOK}

FOREVER = float("inf")


class _Unsaid:
    def __repr__(self) -> str:
        return "UNSAID"


#: A value of `found` for a response that did not include the key's state. None means that the key is absent.
UNSAID = _Unsaid()


@dataclass(slots=True, frozen=True)
class Found:
    """The state of a key, as observed by one operation. Numeric fields that the response did not include are 0."""

    value: Any
    revision: int = 0
    created: int = 0
    version: int = 0

    def __str__(self) -> str:
        return f"{self.value!r} at {self.revision}" if self.revision else repr(self.value)


@dataclass(slots=True, frozen=True)
class Change:
    """A change to a single key, either taken from the log or reported by a watch."""

    revision: int
    key: str
    value: Any = None
    deleted: bool = False

    def __str__(self) -> str:
        return f"{self.key} {'deleted' if self.deleted else f'= {self.value!r}'} at {self.revision}"


@dataclass(slots=True, eq=False)
class Operation:
    """A single operation that a client performed, with its timing and its outcome."""

    number: int
    #: The coordinator whose local copy and session the operation used. Several clients may share one.
    process: str
    client: str
    kind: str
    invoked: float
    #: The key that is read, or the lock; after a conflict, the key that caused it.
    key: str = ""
    #: The requested changes. A delete or a put is recorded as a single-key transaction.
    puts: Mapping[str, Any] = field(default_factory=dict)
    deletes: tuple[str, ...] = ()
    #: The required revision of each key. 0 means that the key must be absent.
    requires: Mapping[str, int] = field(default_factory=dict)
    returned: float = FOREVER
    outcome: str = UNKNOWN
    #: The revision of a completed write, or 0 if unknown.
    revision: int = 0
    #: The state that a read or a conflict returned.
    found: Found | _Unsaid | None = UNSAID
    #: Whether the deleted key or the released hold existed, or None if unknown.
    existed: bool | None = None
    #: The applied index of the local copy at the time of the read, or 0 if unknown.
    at: int = 0
    #: The fencing token that the lock operation refers to, or 0 if there is none or it is unknown.
    token: int = 0

    @property
    def keys(self) -> set[str]:
        keys = {*self.puts, *self.deletes, *self.requires}
        if self.key:
            keys.add(self.key)
        return keys

    def __str__(self) -> str:
        end = "..." if self.returned == FOREVER else _time(self.returned)
        who = self.client if self.process == self.client else f"{self.process}/{self.client}"
        return f"[{_time(self.invoked)}, {end}] {who}: {self._describe_request()} -> {self._describe_response()}"

    def _describe_request(self) -> str:
        if self.kind in LOCKS:
            return f"{self.kind} {self.key}" + (f" token {self.token}" if self.token and self.kind != HOLDER else "")
        if self.kind in (GET, LOOK):
            return f"{self.kind} {self.key}"
        parts = [f"{key} = {value!r}" for key, value in self.puts.items()]
        parts += [f"no {key}" for key in self.deletes]
        required = "".join(f" if {key} at {revision}" for key, revision in self.requires.items())
        return f"{self.kind} {', '.join(parts)}{required}"

    def _describe_response(self) -> str:
        parts = [self.outcome] if self.outcome != OK else []
        if self.revision:
            parts.append(f"revision {self.revision}")
        if not isinstance(self.found, _Unsaid):
            over = f"{self.key}: " if self.outcome == CONFLICT else ""
            parts.append(over + ("absent" if self.found is None else str(self.found)))
        if self.existed is not None:
            parts.append("was there" if self.existed else "was not there")
        if self.kind in (TRY_ACQUIRE, HOLDER) and self.outcome == OK:
            parts.append(f"token {self.token}" if self.token else "held" if self.kind == TRY_ACQUIRE else "nobody")
        return ", ".join(parts) or self.outcome


def _time(seconds: float) -> str:
    """Format a time with microsecond precision, so that the order of operations is visible."""
    return f"{seconds:.6f}".rstrip("0").rstrip(".")


@dataclass(slots=True, eq=False)
class Watched:
    """A watch's parameters, and the changes that it reported, in order."""

    process: str
    name: str
    prefix: str = ""
    from_revision: int | None = None
    initial: bool = True
    conflate: bool = True
    events: list[Change] = field(default_factory=list)

    def __str__(self) -> str:
        return f"watch {self.name} of {self.prefix!r} in {self.process}"


def identity(value: Any) -> Hashable:
    """Return a hashable form of `value` for comparisons and sets. It supports lists, and distinguishes 1, 1.0 and
    True."""
    kind = type(value)
    if kind is str or kind is bytes or value is None:
        return value  # type: ignore[no-any-return]
    if kind is int:
        return (int, value)
    return (dict, json.dumps(_to_json(value), sort_keys=True))


class HistoryViolation(AssertionError):
    """A history violates one of coord's guarantees, or the checker could not decide whether it does."""


class HistoryError(ValueError):
    """A history was recorded incorrectly, or its file cannot be read."""


class History:
    """A thread-safe record of operations. Each client can have one operation in flight at a time.

    An operation with an unknown outcome stays open until the end of the history, so its client must continue under a
    new name. `begin` rejects the old name, and `name_for` returns the new one.
    """

    def __init__(self, *, process: str = "", path: str | os.PathLike[str] | None = None) -> None:
        """Create an empty history.

        process: the default process of operations, usually the coordinator's name and incarnation. If empty, each
            client counts as a separate process.
        path: a file to which every event is also appended.
        """
        self._process = process
        self._lock = threading.Lock()
        self._operations: list[Operation] = []
        self._watches: list[Watched] = []
        self._busy: dict[tuple[str, str], Operation] = {}
        self._retired: set[tuple[str, str]] = set()
        self._generations: dict[str, int] = {}
        # Unbuffered and for appending: written lines survive a kill, and lines of several threads do not mix.
        self._file: IO[bytes] | None = None if path is None else io.open(path, "ab", buffering=0)  # noqa: SIM115

    def close(self) -> None:
        """Close the file. Idempotent."""
        with self._lock:
            if self._file is not None:
                self._file.close()
                self._file = None

    # -- recording

    def name_for(self, client: str, *, process: str = "") -> str:
        """Return the name that `client` must use for its next operation.

        The client gets a new name whenever one of its operations, other than a read, ends with an unknown outcome.
        """
        with self._lock:
            generation = self._generations.get(client, 0)
            while True:
                name = f"{client}'{generation}" if generation else client
                if (process or self._process or name, name) not in self._retired:
                    self._generations[client] = generation
                    return name
                generation += 1

    def begin(
        self,
        now: float,
        client: str,
        kind: str,
        key: str = "",
        *,
        value: Any = UNSAID,
        revision: int | None = None,
        puts: Mapping[str, Any] | None = None,
        deletes: Iterable[str] = (),
        requires: Mapping[str, int] | None = None,
        token: int = 0,
        process: str = "",
    ) -> Operation:
        """Record that a client is about to send an operation.

        For a put, pass `key` and `value`, and `revision` if the put is conditional. For a transaction, pass `puts`,
        `deletes` and `requires`. For a lock operation, `key` is the lock's name and `token` is the token to release.
        """
        puts, requires, deletes = dict(puts or {}), dict(requires or {}), tuple(deletes)
        if kind in (PUT, COMPARE_AND_SET):
            puts[key] = value
        elif kind == DELETE:
            deletes = (key,)
        if revision is not None:
            requires[key] = revision
        _check_request(kind, key, puts, deletes, requires)
        about = "" if kind in WRITES else key
        with self._lock:
            owner = process or self._process or client
            operation = Operation(
                len(self._operations), owner, client, kind, now, about, puts, deletes, requires, token=token
            )
            self._begin(operation)
            self._write(_begin_record(operation))
        return operation

    def ok(
        self,
        now: float,
        operation: Operation,
        *,
        revision: int = 0,
        found: Found | _Unsaid | None = UNSAID,
        existed: bool | None = None,
        at: int = 0,
        token: int = 0,
    ) -> None:
        """Record that the operation succeeded.

        Pass `revision` for a write, `found` for a read, `existed` for a delete or release, and `token` for a lock
        operation. A missing token means that `try_acquire` did not get the lock, or that the lock has no holder.

        Read the clock for `now` after the response has arrived. `ok(clock(), op, revision=config.put(...))` is wrong,
        because Python evaluates `clock()` first, and the write would appear to return before it was made.
        """
        if operation.kind in (GET, LOOK) and isinstance(found, _Unsaid):
            raise HistoryError(f"{operation}: a successful read requires found=, which is None for a missing key.")
        if min(revision, at, token) < 0:
            raise HistoryError(f"{operation}: revisions and tokens must not be negative.")
        if operation.kind == ACQUIRE and not token:
            raise HistoryError(f"{operation}: a successful acquire requires a token.")
        answer = {"revision": revision, "found": found, "existed": existed, "at": at, "token": token}
        self._end(operation, OK, now, answer)

    def conflict(
        self, now: float, operation: Operation, *, key: str = "", found: Found | _Unsaid | None = UNSAID
    ) -> None:
        """Record that the operation had no effect because `key` was not at the required revision. `found` is the key's
        actual state, if the response included it."""
        if not operation.requires:
            raise HistoryError(f"{operation}: an unconditional operation cannot have a conflict.")
        if not key and len(operation.requires) == 1:
            key = next(iter(operation.requires))
        if key not in operation.requires and not (key == "" and isinstance(found, _Unsaid)):
            raise HistoryError(f"{operation}: the conflict is on {key!r}, but there is no condition on that key.")
        self._end(operation, CONFLICT, now, {"found": found, "key": key})

    def failed(self, operation: Operation) -> None:
        """Record that the operation had no effect and never will."""
        self._end(operation, FAILED, FOREVER, {})

    def unknown(self, operation: Operation) -> None:
        """Record that the outcome is unknown. Unless the operation was a read, the client must then continue under a
        new name from `name_for`."""
        self._end(operation, UNKNOWN, FOREVER, {})

    def watch(
        self,
        name: str,
        *,
        prefix: str = "",
        from_revision: int | None = None,
        initial: bool = True,
        conflate: bool = True,
        process: str = "",
    ) -> Watched:
        """Record that a watch is about to start. A resumed watch counts as a new watch."""
        watched = Watched(process or self._process or name, name, prefix, from_revision, initial, conflate)
        with self._lock:
            self._add_watch(watched)
            self._write(_watch_record(watched))
        return watched

    def told(self, watched: Watched, change: Change) -> None:
        """Record a change that the watch reported."""
        with self._lock:
            watched.events.append(change)
            self._write(_event_record(watched, change))

    # -- results

    @property
    def operations(self) -> list[Operation]:
        """All operations, in the order in which they were invoked."""
        with self._lock:
            return sorted(self._operations, key=lambda operation: operation.invoked)

    @property
    def watches(self) -> list[Watched]:
        with self._lock:
            return list(self._watches)

    def dump(self, path: str | os.PathLike[str]) -> None:
        """Write the history to a new file at `path`, which `load` can read."""
        with self._lock, io.open(path, "xb") as file:
            for operation in self._operations:
                file.write(_line(_begin_record(operation)))
                if self._busy.get((operation.process, operation.client)) is not operation:
                    file.write(_line(_end_record(operation)))
            for watched in self._watches:
                file.write(_line(_watch_record(watched)))
                for change in watched.events:
                    file.write(_line(_event_record(watched, change)))

    @classmethod
    def load(cls, *paths: str | os.PathLike[str]) -> History:
        """Load files that were written by `dump` or streamed by one or more processes. An incomplete last line is
        ignored, because it means that the process was killed while writing."""
        history = cls()
        for path in paths:
            with io.open(path, "rb") as file:
                history._load(file.read().split(b"\n")[:-1], path)
        return history

    # -- internals

    def _begin(self, operation: Operation) -> None:
        name = (operation.process, operation.client)
        if name in self._retired:
            raise HistoryError(
                f"{operation.client} has an operation with an unknown outcome. Use `name_for` to rename it."
            )
        if name in self._busy:
            raise HistoryError(f"{operation.client} already has an operation in flight: {self._busy[name]}")
        self._busy[name] = operation
        self._operations.append(operation)

    def _end(self, operation: Operation, outcome: str, now: float, answer: dict[str, Any]) -> None:
        with self._lock:
            name = (operation.process, operation.client)
            if self._busy.get(name) is not operation:
                raise HistoryError(f"{operation} has already ended")
            if now < operation.invoked:
                raise HistoryError(f"{operation} cannot have returned at {now}, which is before it was invoked")
            del self._busy[name]
            if outcome == UNKNOWN and operation.kind not in (GET, LOOK, HOLDER):
                self._retired.add(name)
            operation.outcome, operation.returned = outcome, now
            for field_name, value in answer.items():
                if field_name != "token" or operation.kind not in (RELEASE, EXPIRE):
                    setattr(operation, field_name, value)
            self._write(_end_record(operation))

    def _add_watch(self, watched: Watched) -> None:
        if any((known.process, known.name) == (watched.process, watched.name) for known in self._watches):
            raise HistoryError(f"{watched}: that name is already in use.")
        self._watches.append(watched)

    def _write(self, line: dict[str, Any]) -> None:
        if self._file is not None:
            self._file.write(_line(line))

    def _load(self, lines: Iterable[bytes], path: str | os.PathLike[str]) -> None:
        numbered: dict[int, Operation] = {}
        watches: dict[tuple[str, str], Watched] = {}
        for number, text in enumerate(lines, 1):
            try:
                self._load_line(json.loads(text), numbered, watches)
            except (KeyError, TypeError, ValueError) as error:
                raise HistoryError(f"{os.fspath(path)}, line {number}: {error!r}") from error

    def _load_line(
        self, line: dict[str, Any], numbered: dict[int, Operation], watches: dict[tuple[str, str], Watched]
    ) -> None:
        what = line.pop("line")
        if what == "begin":
            line["puts"] = {key: _from_json(value) for key, value in line["puts"].items()}
            line["deletes"] = tuple(line["deletes"])
            own_number = line.pop("number")
            operation = Operation(number=len(self._operations), **line)
            _check_request(operation.kind, operation.key, operation.puts, operation.deletes, operation.requires)
            self._begin(operation)
            numbered[own_number] = operation
        elif what == "end":
            operation, outcome, now = numbered[line.pop("number")], line.pop("outcome"), line.pop("returned")
            if line.get("found"):
                value, *numbers = line["found"]
                line["found"] = Found(_from_json(value), *numbers)
            self._end(operation, outcome, FOREVER if now is None else now, line)
        elif what == "watch":
            watched = Watched(**line)
            self._add_watch(watched)
            watches[watched.process, watched.name] = watched
        elif what == "told":
            change = Change(line["revision"], line["key"], _from_json(line["value"]), line["deleted"])
            watches[line["process"], line["name"]].events.append(change)
        else:
            raise HistoryError(f"Unknown line type {what!r}.")


def _check_request(
    kind: str, key: str, puts: Mapping[str, Any], deletes: tuple[str, ...], requires: Mapping[str, int]
) -> None:
    if kind not in KINDS:
        raise HistoryError(f"Unknown operation kind {kind!r}. Expected one of: {', '.join(sorted(KINDS))}.")
    if kind in WRITES and not (puts or deletes or requires):
        raise HistoryError(f"{kind} requires at least one put, delete or condition.")
    if kind not in WRITES and not key:
        raise HistoryError(f"{kind} requires a key.")
    if any(isinstance(value, _Unsaid) for value in puts.values()):
        raise HistoryError(f"{kind} {key} requires a value.")
    if kind == COMPARE_AND_SET and not requires:
        raise HistoryError(f"{kind} {key} requires a revision.")
    if not puts.keys().isdisjoint(deletes):
        raise HistoryError(f"{kind} cannot both put and delete the same key.")


def _begin_record(operation: Operation) -> dict[str, Any]:
    return {
        "line": "begin",
        "number": operation.number,
        "process": operation.process,
        "client": operation.client,
        "kind": operation.kind,
        "invoked": operation.invoked,
        # After a conflict, `key` is the key that caused it; the line for the end of the operation has it.
        "key": "" if operation.kind in WRITES else operation.key,
        "puts": {key: _to_json(value) for key, value in operation.puts.items()},
        "deletes": list(operation.deletes),
        "requires": dict(operation.requires),
        "token": operation.token if operation.kind in (RELEASE, EXPIRE) else 0,
    }


def _end_record(operation: Operation) -> dict[str, Any]:
    line: dict[str, Any] = {
        "line": "end",
        "number": operation.number,
        "outcome": operation.outcome,
        "returned": None if operation.returned == FOREVER else operation.returned,
    }
    for name in ("revision", "existed", "at", "token"):
        if value := getattr(operation, name):
            line[name] = value
    if operation.existed is False:
        line["existed"] = False
    if operation.outcome == CONFLICT:
        line["key"] = operation.key
    if operation.found is None:
        line["found"] = None
    elif isinstance(operation.found, Found):
        found = operation.found
        line["found"] = [_to_json(found.value), found.revision, found.created, found.version]
    return line


def _watch_record(watched: Watched) -> dict[str, Any]:
    names = ("process", "name", "prefix", "from_revision", "initial", "conflate")
    return {"line": "watch", **{name: getattr(watched, name) for name in names}}


def _event_record(watched: Watched, change: Change) -> dict[str, Any]:
    about = {"line": "told", "process": watched.process, "name": watched.name, "revision": change.revision}
    return {**about, "key": change.key, "value": _to_json(change.value), "deleted": change.deleted}


def _line(line: dict[str, Any]) -> bytes:
    return json.dumps(line).encode() + b"\n"


_BYTES = "$bytes"


def _to_json(value: Any) -> Any:
    """Convert `value` to a JSON-compatible form. Bytes become an object with one special key. Other keys that start
    with "$" are escaped with a second "$", so that they cannot be mistaken for that key."""
    if isinstance(value, bytes):
        return {_BYTES: value.hex()}
    if isinstance(value, dict):
        return {f"${key}" if key.startswith("$") else key: _to_json(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [_to_json(item) for item in value]
    return value


def _from_json(value: Any) -> Any:
    if isinstance(value, dict):
        if value.keys() == {_BYTES}:
            return bytes.fromhex(value[_BYTES])
        return {key.removeprefix("$"): _from_json(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_from_json(item) for item in value]
    return value
