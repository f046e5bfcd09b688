"""The events of `coord watch`, which continue without a gap when the member moves to another worker."""

import math
from collections.abc import Iterator
from operator import attrgetter
from typing import Any

from coord._backends.control.client import ControlClient
from coord._backends.control.errors import FAILED, TIMEOUT, CommandError
from coord._platform.clock import clock
from coord.cli.connection.takeover import MemberConnection, is_shared
from coord.errors import ErrorKind

Event = dict[str, Any]

#: Seconds to wait for the next worker, which may first have to import a large application.
_RESUME_SECONDS = 30.0


def watch_events(
    client: ControlClient, prefix: str, from_revision: int | None, initial: bool, timeout: float | None
) -> Iterator[Event]:
    """Yield the events under `prefix`. Raises CommandError with the code TIMEOUT after `timeout` seconds."""
    if isinstance(client, MemberConnection) and is_shared(client.path):
        return _ResumingWatch(client, prefix, from_revision, initial, timeout).events()
    return client.stream("watch", reply_timeout=timeout, prefix=prefix, from_revision=from_revision, initial=initial)


class _ResumingWatch:
    """A watch that tracks its position. A member's revisions are the indexes of its log."""

    def __init__(
        self, client: MemberConnection, prefix: str, from_revision: int | None, initial: bool, timeout: float | None
    ) -> None:
        self._client = client
        self._prefix = prefix
        self._from_revision = from_revision
        self._initial = initial and from_revision is None
        status = client.call("status")
        self._cluster_id = status["cluster_id"]
        #: The member's revision when the watch started.
        self._start: int = status["applied_index"]
        #: All events before this revision have been yielded, and so have those of this revision in `_yielded`.
        self._revision = from_revision or (0 if initial else self._start + 1)
        self._yielded: set[tuple[str, str]] = set()
        #: The existing keys, from which deletions are derived if the history has been compacted.
        self._keys: set[str] = set() if initial or from_revision else set(client.rows("ls", prefix=prefix))
        self._deadline = math.inf if timeout is None else clock() + timeout

    def events(self) -> Iterator[Event]:
        source = self._stream(self._from_revision)
        while True:
            try:
                yield from filter(self._advance, source)
                return
            except CommandError as error:
                if self._from_revision is None and error.kind == ErrorKind.COMPACTED:
                    source = self._resume_from_state()
                else:
                    self._client.reconnect(error, min(self._deadline, clock() + _RESUME_SECONDS))
                    source = self._resume_from_history()

    def _advance(self, event: Event) -> bool:
        """Move the position past `event`. Return False if the event has already been yielded."""
        change = event["kind"], event["key"]
        if event["revision"] > self._revision:
            self._move_to(event["revision"])
        elif event["revision"] < self._revision or change in self._yielded:
            return False
        self._yielded.add(change)
        if event["kind"] == "delete":
            self._keys.discard(event["key"])
        else:
            self._keys.add(event["key"])
        return True

    def _move_to(self, revision: int) -> None:
        self._revision = revision
        self._yielded.clear()

    def _stream(self, from_revision: int | None) -> Iterator[Event]:
        left = None if self._deadline == math.inf else max(0.0, self._deadline - clock())
        return self._client.stream(
            "watch", reply_timeout=left, prefix=self._prefix, from_revision=from_revision, initial=self._initial
        )

    def _resume_from_history(self) -> Iterator[Event]:
        self._current_revision()
        if self._initial and self._revision <= self._start:
            # The previous member may not have sent all initial keys.
            yield from (put for put in self._current_keys() if put["revision"] <= self._start)
            self._move_to(self._start + 1)
        yield from self._stream(self._revision)

    def _resume_from_state(self) -> Iterator[Event]:
        """Yield the latest change of each key, as a member does after it has installed a snapshot."""
        revision = self._current_revision()
        puts = self._current_keys()
        yield from (put for put in puts if put["revision"] <= revision)
        for key in sorted(self._keys - {put["key"] for put in puts}):
            yield {"kind": "delete", "key": key, "value": None, "revision": revision}
        self._move_to(revision + 1)
        yield from self._stream(self._revision)

    def _current_revision(self) -> int:
        """Return the member's revision. Raises CommandError if its state does not continue that of the watch."""
        try:
            status = self._client.call("status")
            if status["applied_index"] < self._start:
                self._client.call("get", key="coord", linearizable=True)
                status = self._client.call("status")
        except CommandError as error:
            # The caller would mistake TIMEOUT for the regular end of the watch.
            raise CommandError(str(error), FAILED if error.code == TIMEOUT else error.code, error.kind) from error
        if self._start and status["cluster_id"] != self._cluster_id:
            raise CommandError("The watch cannot continue, because the group was restored or replaced. Start it again.")
        return int(status["applied_index"])

    def _current_keys(self) -> list[Event]:
        """Return a put event for each existing key, in revision order."""
        # This imports the job rules, which `coord get` does not need.
        from coord.cli.connection.job_store import ControlStore

        entries = sorted(ControlStore(self._client).entries(self._prefix), key=attrgetter("revision"))
        return [{"kind": "put", "key": one.key, "value": one.value, "revision": one.revision} for one in entries]
