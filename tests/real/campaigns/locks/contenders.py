"""Threads that contend for one lock, and increment a counter in a shared SQLite file while they hold it.

A holder reads the counter when it acquires the lock, and writes the next value when its work is done. Both accesses
check the fencing token in the same transaction. A contender writes even if it has lost the lock, so that the guard must
reject the write.
"""

import contextlib
import itertools
import random
import sqlite3
import threading
from contextlib import closing
from typing import Any

import coord
from coord._platform.clock import clock
from real.campaigns.faults.record import Recorder

LOCK = "shared/file"
RESOURCE = "counter"
#: Seconds of work per hold. A share of the holds is slow enough for a fault to catch the holder at work.
QUICK_WORK = (0.001, 0.02)
SLOW_WORK = (0.3, 0.6)
SLOW_SHARE = 0.4
#: Seconds between two holds of one contender.
REST = (0.0, 0.1)
#: Seconds between a working holder's calls to `held()`.
LOOK_SECONDS = 0.05
#: The timeouts of `acquire`, where -1 waits forever.
TIMEOUTS = (-1.0, -1.0, -1.0, 2.0, 0.3)
#: On a healthy network, an invalid hold must be reported as lost within this many seconds.
LOST_SECONDS = 40.0


def create(path: str) -> None:
    """Create the shared file. If a process dies during a transaction, the next connection rolls it back."""
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("PRAGMA journal_mode=WAL")
        database.execute("CREATE TABLE counter (value INTEGER NOT NULL)")
        database.execute("INSERT INTO counter VALUES (0)")
        database.execute(
            "CREATE TABLE writes (number INTEGER PRIMARY KEY, token INTEGER, contender TEXT, counter INTEGER, "
            "began REAL, written REAL)"
        )


class Contenders:
    """The contending threads of one member."""

    def __init__(
        self,
        node: coord.Node,
        recorder: Recorder,
        *,
        seed: str,
        path: str,
        threads: int,
        lock_delay: float | None,
        guarded: bool,
    ) -> None:
        """With `guarded=False`, the threads skip the fencing check, which the checker must detect."""
        self._node = node
        self._recorder = recorder
        self._path = path
        self._lock_delay = lock_delay
        self._guarded = guarded
        self._ending = threading.Event()
        self._numbers = itertools.count()
        #: For each working contender, its token and the time at which its work ends.
        self._busy: dict[str, tuple[int, float]] = {}
        #: The tokens of finished holds.
        self._over: set[int] = set()
        self.holds = 0
        self._note_steps()
        self._threads = []
        for number in range(threads):
            name, rng = f"contender {number}", random.Random(f"{seed} {number}")
            self._threads.append(threading.Thread(target=self._run, args=(name, rng), name=name, daemon=True))
        for thread in self._threads:
            thread.start()

    def busy(self) -> tuple[int, float]:
        """Return a working holder's token and its remaining seconds of work, or zeros if there is none."""
        now = clock()
        found = [(token, until - now) for token, until in list(self._busy.values()) if until > now]
        return max(found, key=lambda one: one[1], default=(0, 0.0))

    def linger(self, token: int, seconds: float) -> bool:
        """Make the holder of `token` work for `seconds` from now. Returns False if it has already finished."""
        for name, (own, until) in list(self._busy.items()):
            if own == token and until > clock():
                self._busy[name] = own, clock() + seconds
                return True
        return False

    def over(self, token: int) -> bool:
        """Return whether the hold with this token has ended and is fully recorded."""
        return token in self._over

    def stop(self, timeout: float) -> None:
        """Wait for each thread to finish its current attempt and exit."""
        self._ending.set()
        for thread in self._threads:
            thread.join(timeout)
            assert not thread.is_alive(), f"{thread.name} hangs"

    def _note_steps(self) -> None:
        """Record when this member applies each entry, before it notifies any waiter."""
        replica = self._node._caller.running_loop().engine
        requests, publish, noted = replica.requests, replica.requests.publish, 0

        def note(events: Any) -> None:
            nonlocal noted
            if replica.machine.applied_index != noted:
                noted = replica.machine.applied_index
                self._recorder.note(applied=noted, at=clock())
            publish(events)

        vars(requests)["publish"] = note

    def _run(self, name: str, rng: random.Random) -> None:
        with closing(sqlite3.connect(self._path, timeout=60.0, isolation_level=None)) as database:
            # Only processes crash here, not the machine, so SQLite need not sync.
            database.execute("PRAGMA synchronous=OFF")
            try:
                while not self._ending.wait(rng.uniform(*REST)):
                    self._contend(name, rng, database)
            except coord.ClosedError:
                return
            except Exception as error:
                self._recorder.note(contender=name, failure=repr(error))
                raise

    def _contend(self, name: str, rng: random.Random, database: sqlite3.Connection) -> None:
        lock = self._node.lock(LOCK, lock_delay=self._lock_delay)
        timeout, asked = rng.choice(TIMEOUTS), clock()
        hold = lock.acquire(timeout=timeout)
        granted = clock()
        if hold is None:
            self._recorder.note(contender=name, gave_up=timeout, took=granted - asked)
            return
        number = next(self._numbers)
        try:
            sequencer = hold.sequencer.split(":")
        except coord.LockLost:
            # The hold was lost before its first use.
            with contextlib.suppress(coord.NotHeld):
                hold.release()
            return
        token, request = int(sequencer[3]), [int(sequencer[4], 16), int(sequencer[5])]
        self._recorder.note(granted=number, contender=name, token=token, request=request, asked=asked, at=granted)
        hold.on_lost(lambda reason: self._recorder.note(hold=number, told=reason, at=clock()))
        self._work(name, rng, database, number, hold, token)
        self._release(number, hold)
        self._over.add(token)
        self.holds += 1

    def _look(self, number: int, hold: coord.Hold) -> None:
        at = clock()
        self._recorder.note(hold=number, held=hold.held(), at=at)

    def _work(
        self, name: str, rng: random.Random, database: sqlite3.Connection, number: int, hold: coord.Hold, token: int
    ) -> None:
        guard = coord.FenceGuard.sqlite(database)
        began = clock()
        seconds = rng.uniform(*(SLOW_WORK if rng.random() < SLOW_SHARE else QUICK_WORK))
        self._look(number, hold)
        outcome, counter, newest = "undone", 0, 0
        try:
            database.execute("BEGIN IMMEDIATE")
            if self._guarded:
                # Check the token before reading. Otherwise, a holder with an older token could still write.
                guard.check(RESOURCE, token)
            (counter,) = database.execute("SELECT value FROM counter").fetchone()
            database.execute("COMMIT")
            self._busy[name] = token, began + seconds
            while (left := self._busy[name][1] - clock()) > 0:
                self._pause(min(left, LOOK_SECONDS))
                self._look(number, hold)
            database.execute("BEGIN IMMEDIATE")
            if self._guarded:
                guard.check(RESOURCE, token)
            counter += 1
            database.execute("UPDATE counter SET value = ?", (counter,))
            database.execute(
                "INSERT INTO writes (token, contender, counter, began, written) VALUES (?, ?, ?, ?, ?)",
                (token, f"{self._node.name} {name}", counter, began, clock()),
            )
            database.execute("COMMIT")
            outcome = "written"
        except coord.StaleToken as refusal:
            outcome, newest = "stale", refusal.newest
        except (coord.Unavailable, sqlite3.OperationalError) as error:
            if "locked" not in str(error):
                raise
            # Another process is paused in the middle of a transaction.
        finally:
            self._busy.pop(name, None)
            if database.in_transaction:
                database.execute("ROLLBACK")
        self._recorder.note(hold=number, write=outcome, counter=counter, newest=newest)
        self._look(number, hold)

    def _pause(self, seconds: float) -> None:
        threading.Event().wait(seconds)

    def _release(self, number: int, hold: coord.Hold) -> None:
        deadline = clock() + LOST_SECONDS
        # The session may still recover, and keep its locks.
        while not hold.held() and not hold.lost.wait(LOOK_SECONDS) and clock() < deadline:
            pass
        if not hold.held():
            self._recorder.note(hold=number, lost=hold.lost.is_set(), at=clock())
        self._recorder.note(hold=number, releasing=True, at=clock())
        try:
            hold.release()
        except (coord.NotHeld, coord.OutcomeUnknown) as error:
            self._recorder.note(hold=number, release=type(error).__name__, at=clock())
        else:
            self._recorder.note(hold=number, release="ok", at=clock())
