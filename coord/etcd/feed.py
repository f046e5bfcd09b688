"""Follows some keys of etcd without a gap, from server to server, on a thread and a connection of its own.

What must not live here: what the keys mean, and who is told (`coord.etcd.view`, `coord.etcd.engine`).
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import closing, suppress

from coord.engine.loop import Loop
from coord.errors import Compacted, CoordError, OutcomeUnknown, Unavailable
from coord.etcd import kv
from coord.etcd.gateway import FutureRevision, Gateway, Json
from coord.system.clock import clock
from coord.system.threads import awaited, start_thread

#: A feed that may jump makes a new watch after so many silent seconds: a proxy may have kept a dead one open.
SILENCE = 30.0
_READ_SECONDS = 60.0

#: Called with changes, oldest first, and the revision up to which all is told. The first call has what was there.
Changed = Callable[[list[kv.Pair], int], None]


class Feed:
    """Its callbacks run on the loop's thread, and not after `close`. It ends only by `close`, or by calling `ended`."""

    def __init__(
        self,
        gateway: Gateway,
        loop: Loop,
        span: Json,
        changed: Changed,
        ended: Callable[[CoordError], None],
        *,
        first: int | None = None,
        jumps: bool = True,
    ) -> None:
        """first: begin with the changes of this revision, not with what is there. jumps: if etcd has compacted changes
        that were not told, tell the difference that they made, instead of ending with Compacted."""
        self._gateway, self._loop, self._span = gateway, loop, span
        self._changed, self._ended = changed, ended
        self._first, self._jumps = first, jumps and first is None
        #: All up to this revision was told; -1: nothing yet.
        self._told = -1
        #: The revision of each key, if it jumps.
        self._known: dict[bytes, int] = {}
        self._interrupt: Callable[[], None] = lambda: None
        self.closed = False
        self.thread = threading.Thread(target=self._run, name=f"coord-etcd-watch-{loop.name}", daemon=True)

    def start(self) -> None:
        try:
            start_thread(self.thread, clock())
        except Unavailable as error:
            self._end_soon(error)

    def close(self) -> None:
        """From any thread. Idempotent; never blocks."""
        self.closed = True
        self._interrupt()

    def end(self, error: CoordError) -> None:
        if not self.closed:
            self.close()
            self._ended(error)

    def _end_soon(self, error: CoordError) -> None:
        self._loop.post(lambda: self.end(error))

    def _run(self) -> None:
        try:
            with awaited():
                while not self.closed:
                    with suppress(Unavailable, OutcomeUnknown):
                        if self._told < 0:
                            self._begin()
                        self._follow()
                    if not self.closed:
                        self._gateway.pause()
        except Exception as error:
            self._end_soon(error if isinstance(error, CoordError) else CoordError(f"a watch of etcd failed: {error!r}"))

    def _begin(self) -> None:
        if self._first is None:
            self._list()
            return
        try:
            with suppress(FutureRevision):
                self._probe(max(1, self._first - 1))
        except Compacted:
            self._told = self._first - 1  # only a watch tells which revision is the oldest
        else:
            self._tell([], self._first - 1)

    def _probe(self, revision: int) -> None:
        request = {**self._span, "count_only": True, "revision": str(revision)}
        self._gateway.ask("kv/range", request, clock() + _READ_SECONDS)

    def _list(self) -> None:
        revision, pairs = kv.scan(self._gateway, self._span, clock() + _READ_SECONDS)
        gone = sorted(self._known.keys() - {pair.key for pair in pairs})
        changes = [pair for pair in pairs if self._known.get(pair.key) != pair.revision]
        changes.sort(key=lambda pair: pair.revision)
        self._tell(changes + [kv.Pair(key, b"", revision, 0, 0, 0) for key in gone], revision)

    def _follow(self) -> None:
        # One revision early: a compaction at exactly the first one drops its deletes, and etcd would not say so.
        request = {"create_request": {**self._span, "start_revision": str(max(1, self._told)), "fragment": True}}
        events: list[kv.Pair] = []
        with closing(self._gateway.stream(request, SILENCE if self._jumps else None, self._opened)) as answers:
            for answer in answers:
                if answer.get("canceled") or int(answer.get("compact_revision", 0)):
                    self._cancelled(int(answer.get("compact_revision", 0)))
                    return
                events += [kv.pair_of(event["kv"]) for event in answer.get("events", ())]
                if not answer.get("fragment"):
                    if changes := [pair for pair in events if pair.revision > self._told]:
                        self._tell(changes, changes[-1].revision)
                    events = []

    def _cancelled(self, compacted: int) -> None:
        if not compacted:
            # etcd has the same words for an expired login as for a lost permission. A read mends the one, and raises
            # the other.
            self._probe(0)
        elif self._jumps:
            self._list()
        else:
            raise Compacted(
                f"etcd has compacted its history up to revision {compacted}, and this watch is at {self._told}; read "
                "the present state, then watch from its revision",
                revision=compacted + 1,
            )

    def _opened(self, interrupt: Callable[[], None]) -> None:
        self._interrupt = interrupt
        if self.closed:
            interrupt()

    def _tell(self, changes: list[kv.Pair], revision: int) -> None:
        self._told = revision
        for pair in changes if self._jumps else ():
            if pair.version:
                self._known[pair.key] = pair.revision
            else:
                self._known.pop(pair.key, None)
        self._loop.post(lambda: None if self.closed else self._changed(changes, revision))
