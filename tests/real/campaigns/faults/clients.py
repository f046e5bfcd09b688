"""Client threads in a member's process that write, read and watch a few keys, and record every call.

Every value is written once. All processes share a clock and switch to new keys every few seconds, so that each key's
history is short enough to search.
"""

import math
import random
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import coord
from coord._platform.clock import clock
from real.campaigns.faults.record import CONFLICT, OK, REFUSED, UNKNOWN, Recorder

PREFIX = "k/"
#: The number of keys in use at a time, and the seconds until they change.
KEYS = 6
KEY_SECONDS = 1.5
#: The range of call timeouts: short enough that faults cause timeouts, but long enough that some calls succeed.
TIMEOUTS = (0.4, 2.5)
#: Seconds to wait after a rejection, so that the clients of a partitioned member do not spin.
PAUSE_AFTER_REFUSAL = 0.02
ROLE_SECONDS = 0.02
DEFAULT_READER = "default reader"
_ROLE = re.compile(r"(\S+) in term (\d+), Raft leader (\S+):")


class Clients:
    """The client threads of one member. They run until `stop` is called.

    is_cached: the coordinator has a `cache=` of the keys, so its default reads are checked as local reads.
    """

    def __init__(
        self,
        node: coord.Node,
        recorder: Recorder,
        *,
        seed: str,
        pace: float,
        value_bytes: int,
        writers: int,
        readers: int,
        watch_from: int = 1,
        is_cached: bool = False,
    ) -> None:
        self._node = node
        self._recorder = recorder
        self._seed = seed
        self._pace = pace
        self._is_cached = is_cached
        self._padding = "." * value_bytes
        self._ending = threading.Event()
        #: The latest revision that the watch has delivered.
        self.told = 0
        self._note_resyncs()
        self._threads = [self._thread(self._write, f"writer {number}") for number in range(writers)]
        self._threads += [self._thread(self._read, f"reader {number}") for number in range(readers)]
        self._threads.append(self._thread(self._read_by_default, DEFAULT_READER))
        self._threads.append(self._thread(self._look, "looker"))
        self._watching = [threading.Thread(target=self._watch, args=("watch", watch_from), daemon=True)]
        self._watching.append(threading.Thread(target=self._tell_roles, daemon=True))
        for thread in (*self._threads, *self._watching):
            thread.start()

    def stop(self, timeout: float) -> None:
        """Stop the readers and writers. The watch continues, to record late events."""
        self._ending.set()
        for thread in self._threads:
            thread.join(timeout)
            assert not thread.is_alive(), f"a call of {thread.name} hangs"

    def write_once(self, timeout: float) -> int:
        """Make one extra write. Returns its revision, or 0 if it was not acknowledged."""
        value = f"{self._seed} {clock():.6f} once"
        return self._call("asked", "put", key=f"{PREFIX}once", value=value, timeout=timeout)

    def mark(self) -> int:
        """Retry a final write until it is acknowledged, and return its revision."""
        while not (revision := self.write_once(TIMEOUTS[1])):
            pass
        return revision

    def _thread(self, target: Callable[[str, random.Random], None], name: str) -> threading.Thread:
        rng = random.Random(f"{self._seed} {name}")

        def run() -> None:
            while not self._ending.is_set():
                try:
                    target(name, rng)
                except coord.StorageError, coord.ClosedError, coord.IdentityError:
                    # The member has stopped. The scenario may repair it, so retry as an application would.
                    self._ending.wait(0.25)

        return threading.Thread(target=run, name=name, daemon=True)

    def _key(self, rng: random.Random) -> str:
        return f"{PREFIX}{int(clock() / KEY_SECONDS)}/{rng.randrange(KEYS)}"

    # -- Writing

    def _write(self, client: str, rng: random.Random) -> None:
        """Write in a loop, choosing randomly among all kinds of writes."""
        number = 0
        while not self._ending.wait(rng.uniform(0, 2 * self._pace)):
            number += 1
            key, timeout = self._key(rng), rng.uniform(*TIMEOUTS)
            value = f"{self._seed} {client} {clock():.6f} {number}{self._padding}"
            kind = rng.random()
            if kind < 0.5:
                self._call(client, "put", key=key, value=value, timeout=timeout)
            elif kind < 0.8:
                expected = self._local(client, key)[1]
                if rng.random() < 0.1:
                    expected = max(0, expected - 1)
                self._call(client, "cas", key=key, value=value, expected=expected, timeout=timeout)
            elif kind < 0.95:
                other = self._key(rng)
                puts = {key: value, other: value + " too"} if other != key else {key: value}
                requires = {key: self._local(client, key)[1]} if rng.random() < 0.5 else {}
                self._call(client, "transaction", puts=puts, requires=requires, timeout=timeout)
            else:
                self._call(client, "delete", key=key, timeout=timeout)

    def _call(self, client: str, op: str, **asked: Any) -> int:
        """Make and record a write. Returns its revision, or 0 if it was not acknowledged."""
        number = self._recorder.begin(client, op, **asked)
        try:
            revision = getattr(self, f"_do_{op}")(**asked)
        except coord.Conflict as conflict:
            entry = conflict.entry
            self._recorder.end(
                number,
                CONFLICT,
                key=None if entry is None else entry.key,
                revision=0 if entry is None else entry.revision,
                value=None if entry is None else entry.value,
            )
        except coord.Unavailable, coord.QueueFull, coord.QuotaExceeded, coord.IdentityError:
            self._recorder.end(number, REFUSED)
            self._ending.wait(PAUSE_AFTER_REFUSAL)
        except coord.OutcomeUnknown:
            self._recorder.end(number, UNKNOWN)
        except coord.CoordError:
            # The member stopped while the write was in flight.
            self._recorder.end(number, UNKNOWN)
            raise
        else:
            self._recorder.acknowledge(number, revision)
            return int(revision)
        return 0

    def _do_put(self, key: str, value: str, timeout: float) -> int:
        return self._node.config.put(key, value, timeout=timeout)

    def _do_cas(self, key: str, value: str, expected: int, timeout: float) -> int:
        return self._node.config.compare_and_set(key, value, revision=expected, timeout=timeout)

    def _do_transaction(self, puts: dict[str, str], requires: dict[str, int], timeout: float) -> int:
        change = self._node.config.transaction(timeout=timeout)
        for key, revision in requires.items():
            change.require_revision(key, revision)
        for key, value in puts.items():
            change.put(key, value)
        return change.commit()

    def _do_delete(self, key: str, timeout: float) -> int:
        # Use a transaction, because it returns the revision.
        change = self._node.config.transaction(timeout=timeout)
        change.delete(key)
        return change.commit()

    # -- Reading

    def _read(self, client: str, rng: random.Random) -> None:
        """Make linearizable reads in a loop."""
        while not self._ending.wait(rng.uniform(0, self._pace)):
            key = self._key(rng)
            with self._reading(client, "read", key) as number:
                self._answer(number, self._node.config.entry(key, linearizable=True, timeout=rng.uniform(*TIMEOUTS)))

    def _read_by_default(self, client: str, rng: random.Random) -> None:
        """Make reads without any option in a loop. They must be linearizable too."""
        while not self._ending.wait(rng.uniform(0, self._pace)):
            key = self._key(rng)
            with self._reading(client, "look" if self._is_cached else "read", key, is_default=True) as number:
                if rng.random() < 0.75:
                    self._recorder.end(number, OK, value=self._node.config.get(key))
                else:
                    self._answer(number, self._node.config.entry(key))

    @contextmanager
    def _reading(self, client: str, op: str, key: str, **asked: Any) -> Iterator[int]:
        """Record the start of a read, and its failure if the block raises. The block records the result."""
        number = self._recorder.begin(client, op, key=key, **asked)
        try:
            yield number
        except coord.Unavailable, coord.TooStale, coord.IdentityError:
            self._recorder.end(number, REFUSED)
            self._ending.wait(PAUSE_AFTER_REFUSAL)
        except coord.CoordError:
            self._recorder.end(number, REFUSED)
            raise

    def _look(self, client: str, rng: random.Random) -> None:
        """Read the local replica in a loop."""
        while not self._ending.wait(rng.uniform(0, 2 * self._pace)):
            self._local(client, self._key(rng))

    def _local(self, client: str, key: str) -> tuple[Any, int]:
        with self._reading(client, "look", key) as number:
            return self._answer(number, self._node.config.entry(key, max_age=math.inf))
        return None, 0  # a client has no member, or a new member has no data yet

    def _answer(self, number: int, entry: coord.Entry | None) -> tuple[Any, int]:
        value, revision = (None, 0) if entry is None else (entry.value, entry.revision)
        self._recorder.end(number, OK, value=value, revision=revision)
        return value, revision

    # -- Watching

    def _note_resyncs(self) -> None:
        """Record which watch events come from installing a snapshot.

        Such events omit intermediate changes and the true revision of a delete. The public API does not mark them, but
        the checker must recognize them.
        """
        watches = self._node._caller.running_loop().engine.watches
        publish = watches.publish

        def note(changes: list[Any]) -> None:
            for change in changes:
                if change.resync:
                    self._recorder.note(resync=change.key, revision=change.revision)
            publish(changes)

        vars(watches)["publish"] = note

    def _watch(self, name: str, since: int) -> None:
        """Record every change from revision `since` that is still available, until the member stops."""
        number = 0
        while True:
            try:
                watch = self._node.config.watch(PREFIX, from_revision=since, conflate=False)
                number += 1
                self._recorder.note(begin_watch=f"{name} {number}", since=since)
                for event in watch:
                    self._recorder.event(f"{name} {number}", event.kind, event.key, event.value, event.revision)
                    self.told = event.revision
            except coord.Compacted as error:
                # The watch fell behind, or a snapshot replaced its events. Resume after the gap.
                since = error.revision + 1
            except coord.Unavailable:
                continue
            except coord.CoordError:
                # The member has stopped. The events recorded so far are still checked.
                return

    def _tell_roles(self) -> None:
        """Record each of the member's role changes, with its time."""
        told: Any = None
        pause = threading.Event()
        while not pause.wait(ROLE_SECONDS):
            recent = self._node._caller.running_loop().engine.counters.recent
            known = next((number for number, note in enumerate(recent) if note is told), -1)
            for note in recent[known + 1 :]:
                found = _ROLE.match(note.text) if note.kind == "role" else None
                if found is not None:
                    self._recorder.note(role=found[1], term=int(found[2]), at=note.at)
            told = recent[-1] if recent else None
