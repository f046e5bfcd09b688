"""Announces the schedules that a process serves, and follows the keys and locks that its timer waits for.

All code in this module runs on the loop's thread.
"""

import hashlib
import math
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import count, zip_longest
from typing import Any, NamedTuple

from coord._client.loop import Loop
from coord._client.proposals import Maker
from coord._client.stop_state import StopPhase
from coord._client.view import LeaderInfo
from coord._concurrency.threads import Task
from coord._consensus.machine import commands
from coord._consensus.machine.records import KeyRecord
from coord._consensus.machine.values import encode_value
from coord._consensus.names import job_lock
from coord._consensus.wire.owner_names import shown
from coord._extensions.jobs.definition import Schedule
from coord._extensions.jobs.order import NO_PENALTY, RECYCLING_PENALTY, Place
from coord._features.calls.caller import Caller
from coord._features.calls.config_writes import outcome
from coord._features.config.followed import DENIED_SECONDS, RETRY_SECONDS, Backoff, value_of
from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce
from coord._records.schedule_summary import declared_in
from coord._records.timetable import SERVING, serving_key, serving_owner
from coord.errors import AuthenticationError, CoordError, ErrorKind, QuotaExceeded, kind_of

_log = Log("coord.jobs")

#: The bytes of definitions in one SERVING key. Every worker receives a whole key when one definition in it changes.
_PAGE_BYTES = 8192
#: Bytes that a definition needs besides its text: its encoding, and its items in `declined` and `penalties`.
_OVERHEAD_BYTES = 16
#: Seconds for which workers may declare different timetables without a warning, as in a rolling deployment.
_DIFFERENCE_SECONDS = 45.0
#: Locks that are observed at the same time. They count towards the client's limit on watches.
_OBSERVED_MAX = 128
#: Seconds by which an observer may lag behind the state that a check has read.
_LAG_SECONDS = 0.1
#: A higher penalty is malformed. The next one might not be storable.
_PENALTY_MAX = 2**53
_MASK, _ODD = 2**64 - 1, 0x9E3779B97F4A7C15


class HeldLocks:
    """Observes jobs' locks until they have no holder, and then calls `ended(name, seconds before the next check)`."""

    def __init__(self, caller: Caller, loop: Loop, ended: Callable[[str, float], None]) -> None:
        self._caller, self._loop, self._ended = caller, loop, ended
        #: The functions that close the observations, by job name.
        self._closers: dict[str, Task] = {}
        self._refused_until = -math.inf

    def __contains__(self, name: str) -> bool:
        return name in self._closers

    def observe(self, name: str) -> bool:
        """Observe the lock of the job `name`. Return False if that is not possible."""
        if name in self._closers:
            return True
        if len(self._closers) >= _OBSERVED_MAX or self._loop.clock() < self._refused_until:
            return False
        close: Task | None = None
        was_held = False

        def end(wait: float) -> None:
            if close is not None and self._closers.get(name) is close:
                self.forget(name)
                self._ended(name, wait)

        def on_change(holder: LeaderInfo | None) -> None:
            nonlocal was_held
            if holder is None:
                self._loop.post(partial(end, 0.0 if was_held else _LAG_SECONDS))
            was_held = True

        def on_refusal(error: CoordError) -> None:
            self._refused_until = self._loop.clock() + DENIED_SECONDS
            self._loop.post(partial(end, RETRY_SECONDS))

        close = self._closers[name] = self._caller.view.observe(job_lock(name), on_change, on_refusal)
        return True

    def forget(self, name: str) -> None:
        if (close := self._closers.pop(name, None)) is not None:
            close()


class Announcer:
    """Keeps this process's SERVING or UNSERVED keys up to date, with one write in flight at a time.

    A definition stays in the key to which it was first added, so readers never miss it while other keys change.
    """

    def __init__(
        self,
        caller: Caller,
        loop: Loop,
        wanted: Callable[[], Mapping[str, int | None]],
        settled: Callable[[], None] = lambda: None,
        prefix: str = SERVING,
    ) -> None:
        """Create the announcer.

        wanted: returns the definitions to announce, each with this process's penalty, or None if it cannot run.
        settled: called when the keys have become up to date.
        """
        self._caller, self._loop, self._wanted, self._settled = caller, loop, wanted, settled
        self._prefix = prefix
        self._page_bytes = min(_PAGE_BYTES, caller.options.max_value_bytes // 2)
        #: The definitions in each key, by the key's number.
        self._pages: list[list[str]] = []
        #: The value that each key should have, and the one that it has, which is None if it is unknown.
        self._values: dict[int, list[Any]] = {}
        self._written: dict[int, list[Any] | None] = {}
        self._session = 0
        self._backoff = Backoff()
        self._is_stale = self._in_flight = self._is_denied = False
        self._warning = WarnOnce()

    @property
    def is_settled(self) -> bool:
        """Whether the keys are up to date, or may not be written."""
        return self._is_denied or (not self._is_stale and self._values == self._written)

    def invalidate(self) -> None:
        """Record that the result of `wanted` has changed."""
        self._is_stale = True

    def update(self) -> None:
        """Send the next write, if one is needed. Call this periodically, because a new session has no keys."""
        if self._in_flight or self._loop.clock() < self._backoff.until:
            return
        if (session := self._loop.engine.numbering.session) != self._session:
            self._session, self._written = session, dict.fromkeys(self._written)
        if self._is_stale:
            self._is_stale, self._values = False, dict(self._paginate(self._wanted()))
        elif self._values == self._written:
            return
        for number in self._values | self._written:
            if self._values.get(number, []) != self._written.get(number, []):
                self._write(number, self._values.get(number))
                return
        self._settled()

    def _paginate(self, wanted: Mapping[str, int | None]) -> Iterator[tuple[int, list[Any]]]:
        pages = self._pages = [[one for one in page if one in wanted] for page in self._pages]
        placed = {one for page in pages for one in page}
        unplaced = [one for one in reversed(list(wanted)) if one not in placed]
        for number in count():
            if number == len(pages):
                if not unplaced:
                    return
                pages.append([])
            page = pages[number]
            room = self._page_bytes - sum(map(_size, page)) if unplaced else 0
            while unplaced and ((room := room - _size(unplaced[-1])) >= 0 or not page):
                page.append(unplaced.pop())
            if page:
                yield number, _page_value(page, wanted)

    def _write(self, number: int, value: list[Any] | None) -> None:
        loop, key = self._loop, serving_key(self._caller.owner, number, self._prefix)

        def done(reply: Any) -> None:
            self._in_flight = self._is_denied = False
            try:
                if isinstance(reply, CoordError):
                    raise reply
                outcome(reply, self._caller.view.config)
            except CoordError as error:
                self._on_error(error, number)
                return
            self._written[number], self._backoff = value, Backoff()
            if value is None:
                del self._written[number]
            loop.post(self._settled if self.is_settled else self.update)

        self._written[number] = None
        maker: Maker = commands.delete if value is None else commands.put
        try:
            self._in_flight = True
            if not loop.engine.submit(maker, (key,) if value is None else (key, encode_value(value), True), done):
                self._in_flight = False
        except CoordError as error:
            done(error)

    def _on_error(self, error: CoordError, number: int) -> None:
        if kind_of(error) == ErrorKind.VALUE_TOO_LARGE and len(self._pages[number]) > 1:
            # The leader's limit applies, and may be lower than this process's option.
            self._page_bytes, self._pages, self._is_stale = self._page_bytes // 2, [], True
            self._loop.post(self.update)
            return
        self._backoff.failed(error, self._loop.clock())
        self._is_denied = isinstance(error, AuthenticationError)
        if self._prefix != SERVING:
            return  # the log already has a warning about the unserved schedules
        is_lasting = self._is_denied or isinstance(error, QuotaExceeded)
        if is_lasting and self._caller.stop_phase is StopPhase.RUNNING and self._warning.is_first():
            _log.warning("Other processes cannot see that %s runs schedules: %s", self._loop.name, error)


def _size(definition: str) -> int:
    return len(definition.encode()) + _OVERHEAD_BYTES


class Roster:
    """The other live workers and their schedules. A definition is a timetable's key without the prefix SCHEDULES."""

    def __init__(self, owner: str) -> None:
        self._owner, self._seed = owner, _hash(owner)
        #: By encoded value, because the workers of one release mostly have equal values.
        self._decoded: dict[bytes, _Page] = {}
        #: The hashes of the owners that have each value, by owner.
        self._owners: dict[bytes, dict[str, int]] = {}
        #: By definition: this worker's penalty, and its place with that penalty.
        self._ranks: dict[str, tuple[int, Place]] = {}
        self._items: list[tuple[str, KeyRecord]] = []

    def load(self, items: list[tuple[str, KeyRecord]]) -> None:
        """Replace the roster with the SERVING keys `items`."""
        if items == self._items:
            return  # a subscription also reports progress without a change, and ranking again is expensive
        self._items = items
        known, self._decoded, self._owners, self._ranks = self._decoded, {}, {}, {}
        for key, record in items:
            if (owner := serving_owner(key)) != self._owner:
                if record.value not in self._decoded:
                    self._decoded[record.value] = known.get(record.value) or _read_page(value_of(record))
                self._owners.setdefault(record.value, {})[owner] = _hash(owner)

    def is_first(self) -> bool:
        """Return whether this worker is the one of all live workers that does their common housekeeping."""
        return all(self._owner < owner for owners in self._owners.values() for owner in owners)

    def rank(self, definition: str, penalty: int = NO_PENALTY) -> Place:
        """Return this worker's place in the order of a schedule, given its own penalty.

        This is rendezvous hashing: a worker that joins or leaves does not change the order of the others.
        """
        if (found := self._ranks.get(definition)) is None or found[0] != penalty:
            found = self._ranks[definition] = penalty, self.rank_item(definition, penalty, definition)
        return found[1]

    def rank_item(self, definition: str, penalty: int, name: str) -> Place:
        """Like `rank`, for the job `name` in a set. Each item has its own order, which is not cached."""
        key = _hash(name)
        penalties = self._penalties(definition) | {self._seed: penalty}
        order = sorted(penalties, key=lambda seed: (penalties[seed], -_score(key, seed)))
        return Place(order.index(self._seed), len(order), list(penalties.values()).count(NO_PENALTY))

    def failure_penalty(self, definition: str) -> int:
        """Return a penalty that puts this worker after all others."""
        return max([RECYCLING_PENALTY, *self._penalties(definition).values()]) + 1

    def _penalties(self, definition: str) -> dict[int, int]:
        """Return the penalties of the other workers that can run a schedule, by the hash of their owner."""
        return {
            seed: page.penalties[definition]
            for value, page in self._decoded.items()
            if definition in page.penalties
            for seed in self._owners[value].values()
        }

    def forget(self, definition: str) -> None:
        self._ranks.pop(definition, None)

    def differing(self, own: Mapping[str, Schedule]) -> dict[str, set[str]]:
        """Return the workers that declare another timetable, by job name. `own` has this worker's schedules."""
        found: dict[str, set[str]] = {}
        same = {schedule.definition for schedule in own.values()}
        for value, (declared, _) in self._decoded.items():
            for definition in declared - same:
                if (name := definition.rpartition("/")[0]) in own:
                    found.setdefault(name, set()).update(map(shown, self._owners[value]))
        return found


class Differences:
    """Warns when other workers keep declaring another timetable for one of the schedules that `own` returns."""

    def __init__(self, roster: Roster, own: Callable[[], Mapping[str, Schedule]]) -> None:
        self._roster, self._own = roster, own
        #: Since when each job's timetables have differed; infinity once that has been logged.
        self._since: dict[str, float] = {}

    def update(self, now: float) -> None:
        self._since = {name: self._since.get(name, now) for name in self._roster.differing(self._own())}

    def report(self, now: float) -> None:
        if not (names := [name for name, since in self._since.items() if since <= now - _DIFFERENCE_SECONDS]):
            return
        self._since |= dict.fromkeys(names, math.inf)
        differing = self._roster.differing(own := self._own())
        if names := sorted(name for name in names if name in differing):
            timetable, workers = own[names[0]].timetable, sorted(differing[names[0]])
            _log.warning(
                "Schedule %r has had different timetables in live workers for %g s, so it runs at the due times of all "
                "of them. This process has when=%r and tz=%r, unlike %s.%s Unless a deployment is in progress, declare "
                "the same timetable in every worker. To spread the starts, pass jitter=.",
                *(names[0], _DIFFERENCE_SECONDS, timetable.when, timetable.tz),
                ", ".join(workers[:3]) + (f" and {len(workers) - 3} more" if len(workers) > 3 else ""),
                f" The same applies to {len(names) - 1} more of its schedules." if len(names) > 1 else "",
            )


class _Page(NamedTuple):
    """The content of a SERVING key."""

    declared: frozenset[str]
    #: The definitions that the worker can run, each with its penalty.
    penalties: dict[str, int]


def _page_value(page: list[str], penalties: Mapping[str, int | None]) -> list[Any]:
    # Readers take the places from `declined`, and match `penalties` to them.
    declined = {place: penalties[one] for place, one in enumerate(page) if penalties[one] != NO_PENALTY}
    details: dict[str, object] = {"declined": list(declined)}
    if any(declined.values()):
        details["penalties"] = list(declined.values())
    return [*page, details] if declined else [*page]


def _read_page(value: object) -> _Page:
    declared = declared_in(value)
    penalties = dict.fromkeys(declared, NO_PENALTY)
    details = value[-1] if isinstance(value, list) and value else None
    for place, penalty in zip_longest(_list_in(details, "declined"), _list_in(details, "penalties")):
        if isinstance(place, int) and 0 <= place < len(declared):
            penalties.pop(declared[place], None)
            if isinstance(penalty, int) and NO_PENALTY < penalty < _PENALTY_MAX:
                penalties[declared[place]] = penalty
    return _Page(frozenset(declared), penalties)


def _list_in(details: object, field: str) -> list[object]:
    found = details.get(field) if isinstance(details, dict) else None
    return found if isinstance(found, list) else []


def _hash(text: str) -> int:
    """Return a hash that is the same in every process."""
    return int.from_bytes(hashlib.blake2b(text.encode(errors="replace"), digest_size=8).digest(), "big")


def _score(key: int, seed: int) -> int:
    mixed = (key ^ seed) * _ODD & _MASK
    return (mixed ^ mixed >> 32) * _ODD & _MASK
