"""The program that makes the calls: `python -m real.events.worker ROLE FORM EVENT DEPLOYMENT`.

It exchanges lines with `test_events.py`. Its last line is a JSON object with the outcome of each row, in which "right"
means that the row has followed the event's rule. Without arguments, the program only runs its host's member.
"""

import json
import logging
import signal
import sys
import threading
import time
import traceback
from contextlib import suppress
from functools import partial

import coord
import coord._backends.host_member
import coord.aio
import coord.aio.bridge
from coord._extensions.jobs import triggers
from coord._features.calls.caller import caller_of
from coord._features.elections import decorators
from coord._lifecycle import lifecycle
from coord._records.job_trigger import TRIGGERS, read_trigger
from real.events import table
from real.events.calls import WAITS_IN_VAIN, Call
from real.events.interrupts import CancellingLoop, with_ctrl_c
from real.events.scene import LONG, Scene
from real.events.table import RIGHT
from support.waiting import until

#: A call that polls has no last wait.
_POINTS_MAX = 12
#: Seconds between two calls of a row. Calls that need no response would otherwise keep the GIL from the member.
_PAUSE = 0.05
#: The default timeout that runs out, in seconds.
_BRIEF = 0.5
#: The keys that must not outlast a call.
_TRANSIENT_KEYS = ("coord/party/", "coord/double-barrier/")
_HANGS = "has not returned"


class Refused(Exception):
    """A call has returned a false result."""


class Row:
    def __init__(self, call: Call, scene: Scene):
        self.call = call
        self.scene = scene
        self.outcome = _HANGS

    def prepare(self):
        for step in filter(None, (self.call.given, self.call.after)):
            step(self.scene)

    def run(self, **timeout):
        try:
            result = self.call.run(self.scene, **timeout)
        except coord.CoordError as error:
            if not self.call.rejection or self.call.rejection not in str(error):
                raise
        else:
            if self.call.is_true and not result:
                raise Refused(f"the call returned {result!r}")

    def run_in_full(self):
        try:
            self.prepare()
            self.run()
        finally:
            self.scene.clean_up()


class Worker:
    def __init__(self, form, event, deployment):
        self.loop = CancellingLoop() if form == "async" else None
        self._coordinators = []
        self.here = self.another()
        self.sync = self._coordinators[0]
        self.rows = self._rows_of(table.rows(event, form, deployment))

    def _rows_of(self, calls):
        # No name is a prefix of another.
        return [Row(call, Scene(self.here, f"row{number:03}", self.another)) for number, call in enumerate(calls)]

    def another(self):
        here = self.loop.call(coord.aio.from_env) if self.loop else coord.from_env()
        self._coordinators.append(here.target.sync if self.loop else here)
        return here

    def start_each(self, work):
        """Call `work(row)` on a thread for each row. Its result or exception becomes the row's outcome."""
        threads = [threading.Thread(target=_record, args=(row, work), daemon=True) for row in self.rows]
        for thread in threads:
            thread.start()
        return threads

    def await_each(self, semaphore):
        """Wait until each row has released `semaphore`. The report names a row that hangs instead."""
        for _ in self.rows:
            if not semaphore.acquire(timeout=LONG):
                return

    def report(self, threads=()):
        _join(threads, 1.5 * LONG)
        _send({row: row.outcome for row in self.rows})

    # -- the roles

    def outlive_owner(self):
        """Repeat all calls from before the owner's exit until after it."""
        self.here.start(LONG)
        busy = threading.Semaphore(0)
        has_exited = threading.Event()

        def repeat(row):
            try:
                row.run_in_full()
            finally:
                busy.release()
            while not has_exited.wait(_PAUSE):
                row.run_in_full()
            row.run_in_full()

        threads = self.start_each(repeat)
        self.await_each(busy)
        _ask("busy")
        has_exited.set()
        self.report(threads)

    def hold_everything(self):
        """Stay inside each block, and keep whatever the other calls have acquired, until this process is killed."""
        self.here.start(LONG)
        arrived = threading.Semaphore(0)

        def stay():
            arrived.release()
            threading.Event().wait()

        def hold(row):
            row.scene.inside = stay
            try:
                row.prepare()
                row.run()
            finally:
                arrived.release()

        self.start_each(hold)
        self.await_each(arrived)
        _ask("holding")

    def succeed(self):
        """Make every call while the coordinator starts, so that each is a first call."""
        threads = self.start_each(Row.run_in_full)
        self.here.start(LONG)  # a trigger needs a process that serves
        self.report(threads)

    def start_in_outage(self, attempt, timeout):
        """Make every call with `timeout`, where an attempt to start gives up after the shorter time `attempt`."""
        attempt = lifecycle._ATTEMPT_SECONDS = float(attempt)
        timeout = float(timeout)

        def waiting(default_timeout):
            here = self.another()
            here.default_timeout = default_timeout
            caller_of(self._coordinators[-1]).lifecycle.make_restartable(lazy=True, attach=True, timeout=attempt)
            return here

        # A short default exposes a call that ignores its argument during the start.
        coordinators = {True: waiting(attempt / 3), False: waiting(timeout)}

        def first_call(row):
            has_timeout = row.call.has_timeout
            row.scene = Scene(coordinators[has_timeout], row.scene.name, partial(waiting, timeout))
            started = time.monotonic()
            try:
                row.run(**{"timeout": timeout} if has_timeout else {})
            except (coord.Unavailable, Refused) as error:
                return RIGHT if time.monotonic() - started > timeout - 0.1 else f"gave up early: {type(error).__name__}"
            return "returned"

        self.report(self.start_each(first_call))

    def be_interrupted(self):
        """Interrupt each call at each of its waits, and then make it once more."""
        self.here.start(LONG)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        interrupt = self.loop.with_cancellation if self.loop else with_ctrl_c

        def interrupt_everywhere(row):
            for number in range(_POINTS_MAX):
                row.prepare()
                was_sent, has_arrived = interrupt(number, row.run)
                if was_sent and not has_arrived:
                    return f"swallowed the interrupt at point {number}"
                if row.scene.store.prepared:
                    return f"left a prepared branch at point {number}"
                row.scene.clean_up()
                if not _soon(lambda: not self._leftovers(row)):
                    return f"left {self._leftovers(row)} at point {number}"
                if not was_sent:
                    return RIGHT
            return row.run_in_full()

        if self.loop:
            self.report(self.start_each(interrupt_everywhere))
            return
        for row in self.rows:  # signal handlers run only on the main thread
            _record(row, interrupt_everywhere)
        self.report()

    def _leftovers(self, row):
        name = row.scene.name
        locks = [lock for session in caller_of(self.sync).view.sessions(LONG) for lock in session.locks]
        keys = [
            key
            for key, value in self.sync.config.items("coord/", linearizable=True)
            # The answer to a trigger has no effect, and expires.
            if key.startswith(_TRANSIENT_KEYS) or (key.startswith(TRIGGERS) and read_trigger(key, value, 0))
        ]
        return [each for each in (*locks, *keys) if name in each]

    def wait_in_vain(self):
        """Like `run_out_of_time`, but for the calls that wait for another process."""
        self.rows = self._rows_of(WAITS_IN_VAIN)
        self.run_out_of_time()

    def run_out_of_time(self):
        """Make every call without a timeout while the group is away. It must raise, or wait for the group."""
        self.here.start(LONG)
        prepared = threading.Semaphore(0)
        is_away = threading.Event()

        def call(row):
            try:
                row.prepare()
            finally:
                prepared.release()
            is_away.wait()
            row.outcome = RIGHT  # for as long as the call waits
            try:
                row.run()
            except Refused:
                return "returned a false result"
            except coord.CoordError:
                return RIGHT
            return "returned without the group"

        threads = self.start_each(call)
        self.await_each(prepared)
        _ask("prepared")
        self.here.default_timeout = _BRIEF
        is_away.set()
        _join(threads, 5 * _BRIEF)  # a slower machine only makes the test more lenient
        until(lambda: all(row.outcome != _HANGS for row in self.rows), "every row has made its call")
        _send({row: row.outcome for row in self.rows})


def _send(outcomes):
    print(json.dumps({row.call.label: outcome for row, outcome in outcomes.items()}), flush=True)


def _record(row, work):
    try:
        row.outcome = work(row) or RIGHT
    except BaseException as error:
        traceback.print_exc()
        row.outcome = f"raised {error!r}"


def _soon(condition):
    """Return whether `condition` becomes true. Cleanups and log records may lag behind a call."""
    with suppress(AssertionError):
        return until(condition, seconds=LONG)
    return False


def _join(threads, seconds):
    deadline = time.monotonic() + seconds
    for thread in threads:
        thread.join(deadline - time.monotonic())


def _ask(line):
    print(line, flush=True)
    sys.stdin.readline()


def own_member():
    """Run this host's member until the input ends."""
    with coord.from_env() as here:
        print("started", flush=True)
        for _ in sys.stdin:
            print(here.wait_ready(LONG), flush=True)


def raise_limits():
    """Raise the fixed limits that a hundred calls at once could reach on a busy machine."""
    for module, name, value in (
        (coord._concurrency.call_queues, "THREADS", 1000),
        (coord.aio.bridge, "THREADS", 1000),
        (decorators, "_FIRST_SECONDS", LONG),
        (coord._backends.host_member, "_CLIENTS_SECONDS", LONG),
        (triggers, "_ANNOUNCE_SECONDS", LONG),
        (triggers, "_START_SECONDS", LONG),
    ):
        assert hasattr(module, name), name
        setattr(module, name, value)


if __name__ == "__main__":
    raise_limits()
    logging.basicConfig(level=logging.WARNING)
    if sys.argv[1:]:
        role, form, event, deployment, *arguments = sys.argv[1:]
        getattr(Worker(form, event, deployment), role)(*arguments)
        sys.stdin.read()
    else:
        own_member()
