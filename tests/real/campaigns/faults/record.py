"""Writes and reads the history of one process's clients, as JSON lines that outlive the process.

Each call has one line from before it starts and one from after it returns, so the file of a killed process shows which
calls were in flight. Times come from `coord._platform.clock`, which all processes of a machine share.
"""

import itertools
import json
import os
import threading
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from coord._platform.clock import clock

#: The outcomes of a call. REFUSED: it had no effect. UNKNOWN: it may have had an effect, or it never returned.
OK, CONFLICT, REFUSED, UNKNOWN = "ok", "conflict", "refused", "unknown"

#: The operations that write.
WRITES = ("put", "cas", "delete", "transaction")


class Recorder:
    """Appends to one file, a whole line at a time. Safe for use by any thread."""

    def __init__(self, path: str, process: str) -> None:
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        self._numbers = itertools.count()
        self._lock = threading.Lock()
        self.acknowledged = 0
        self._line(process=process, at=clock())

    def begin(self, client: str, op: str, **what: Any) -> int:
        number = next(self._numbers)
        self._line(call=number, client=client, op=op, at=clock(), **what)
        return number

    def end(self, number: int, outcome: str, **what: Any) -> None:
        self._line(end=number, outcome=outcome, at=clock(), **what)

    def acknowledge(self, number: int, revision: int) -> None:
        """Record that a write succeeded."""
        self.end(number, OK, revision=revision)
        with self._lock:
            self.acknowledged += 1

    def event(self, watch: str, kind: str, key: str, value: Any, revision: int) -> None:
        self._line(watch=watch, kind=kind, key=key, value=value, revision=revision, at=clock())

    def note(self, **what: Any) -> None:
        self._line(**what)

    def _line(self, **what: Any) -> None:
        # A single append is atomic, so the lines of different threads do not interleave.
        os.write(self._descriptor, json.dumps(what).encode() + b"\n")


@dataclass(slots=True)
class Call:
    """One call of one client."""

    process: str
    client: str
    op: str
    invoked: float
    #: The arguments: key, value and expected revision, or `puts` and `requires` for a transaction.
    asked: dict[str, Any]
    outcome: str = UNKNOWN
    returned: float = float("inf")
    #: The result: a write's revision, a read's revision and value, or the entry that caused a conflict.
    answer: dict[str, Any] = field(default_factory=dict)

    @property
    def writes(self) -> dict[str, Any]:
        """The written values by key. None means a delete."""
        if self.op not in WRITES:
            return {}
        if self.op == "transaction":
            return dict(self.asked["puts"])
        return {self.asked["key"]: self.asked.get("value")}

    @property
    def revision(self) -> int:
        revision = self.answer["revision"]
        assert isinstance(revision, int)
        return revision


@dataclass(slots=True)
class Event:
    """One change that a watch delivered. `value` is None for a delete."""

    key: str
    value: Any
    revision: int
    at: float
    #: Whether the event comes from a snapshot. If so, the revision of a delete is not its true revision.
    resync: bool = False


@dataclass(slots=True)
class Watched:
    """One watch, from its first event on."""

    name: str
    #: The watch must deliver every change from this revision on. 0 means that it started with the current data.
    since: int
    events: list[Event] = field(default_factory=list)


@dataclass(slots=True)
class Role:
    """A member changed its role, its term or the leader it knows."""

    member: str
    at: float
    role: str
    term: int


@dataclass(slots=True)
class Recorded:
    """Everything that was recorded."""

    calls: list[Call] = field(default_factory=list)
    watches: list[Watched] = field(default_factory=list)
    roles: list[Role] = field(default_factory=list)

    def of(self, *ops: str) -> Iterator[Call]:
        return (call for call in self.calls if call.op in ops)

    def acknowledged(self) -> list[Call]:
        """Return the acknowledged writes, in the order in which they returned."""
        return sorted((call for call in self.of(*WRITES) if call.outcome == OK), key=lambda call: call.returned)


def read_lines(path: Path) -> Iterator[dict[str, Any]]:
    """Parse a file of JSON lines, except for an incomplete last line, which a killed process may leave."""
    return map(json.loads, path.read_bytes().split(b"\n")[:-1])


def read_records(paths: Iterable[Path]) -> Recorded:
    recorded = Recorded()
    for path in sorted(paths):
        _read_process(path, recorded)
    _add_revisions(recorded)
    return recorded


def _add_revisions(recorded: Recorded) -> None:
    """Add the revision to each read that returned only a value, which is possible because values are unique."""
    revisions = {event.value: event.revision for watched in recorded.watches for event in watched.events}
    revisions |= {value: call.revision for call in recorded.acknowledged() for value in call.writes.values()}
    revisions[None] = 0
    for call in recorded.of("read", "look"):
        if call.outcome == OK and "revision" not in call.answer:
            value = call.answer["value"]
            assert value in revisions, f"{call.client} found {value!r}, which is not in the history"
            call.answer["revision"] = revisions[value]


def _read_process(path: Path, recorded: Recorded) -> None:
    calls: dict[int, Call] = {}
    watches: dict[str, Watched] = {}
    resyncs: set[tuple[str, int]] = set()
    process = ""
    for line in read_lines(path):
        if "call" in line:
            number, client, op, at = (line.pop(name) for name in ("call", "client", "op", "at"))
            calls[number] = Call(process, f"{process} {client}", op, at, line)
        elif "end" in line:
            call = calls[line.pop("end")]
            call.outcome, call.returned = line.pop("outcome"), line.pop("at")
            call.answer = line
            if call.outcome == UNKNOWN:
                # It may take effect at any later time.
                call.returned = float("inf")
        elif "begin_watch" in line:
            watches[line["begin_watch"]] = Watched(f"{process} {line['begin_watch']}", line["since"])
        elif "watch" in line:
            key, revision = line["key"], line["revision"]
            event = Event(key, line["value"], revision, line["at"], (key, revision) in resyncs)
            watches[line["watch"]].events.append(event)
        elif "resync" in line:
            resyncs.add((line["resync"], line["revision"]))
        elif "role" in line:
            recorded.roles.append(Role(process.split("/")[0], line["at"], line["role"], line["term"]))
        else:
            process = line["process"]
    recorded.calls += calls.values()
    recorded.watches += watches.values()
