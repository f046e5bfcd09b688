"""The journal in which a worker of `coord demo` records what it does, as one line of JSON for each entry."""

import json
import threading
from pathlib import Path
from typing import Any, Literal, NamedTuple

from coord._platform.clock import clock

type Kind = Literal["started", "elected", "flag", "holding", "invoice", "stalled", "paused", "replica", "failed"]


class Entry(NamedTuple):
    worker: str
    kind: Kind
    #: A reading of the clock that all processes of this machine share.
    at: float
    #: The fencing token of the leadership ("elected") or of the lock ("holding", "invoice" and "stalled").
    token: int = 0
    #: The number of an "invoice", or the last number that a "replica" has stored.
    number: int = 0
    #: The log index that a "replica" has applied.
    applied: int = 0
    #: The HTTP address ("started"), the currency ("flag" and "invoice"), the state hash ("replica") or the error.
    text: str = ""


class Writer:
    """Appends entries without buffering, so that they survive a kill. Any thread may write."""

    def __init__(self, path: Path, worker: str) -> None:
        self._file = path.open("ab", buffering=0)
        self._worker = worker
        self._lock = threading.Lock()

    def write(self, kind: Kind, *, at: float | None = None, **fields: Any) -> None:
        entry = Entry(self._worker, kind, clock() if at is None else at, **fields)
        line = json.dumps({name: value for name, value in entry._asdict().items() if value})
        with self._lock:
            self._file.write(f"{line}\n".encode())

    def close(self) -> None:
        self._file.close()


class Reader:
    """Follows the journal of one process."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._offset = 0

    def read(self) -> list[Entry]:
        """Return the new entries. A line that is still being written, or that a kill has cut short, is left unread."""
        with self.path.open("rb") as file:
            file.seek(self._offset)
            complete, newline, _ = file.read().rpartition(b"\n")
        self._offset += len(complete + newline)
        return [Entry(**json.loads(line)) for line in complete.splitlines()]
