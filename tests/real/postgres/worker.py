"""A worker process for the fault tests. It serves the methods of `Worker`, and records its calls for the checkers."""

import itertools
import os
import random
import threading
import time
from contextlib import suppress

import coord
from coord._features.calls.caller import caller_of
from coord._member import epoch
from coord._platform.clock import clock
from coord.testing import history
from real.campaigns.child import run_child
from real.campaigns.faults.record import OK, REFUSED, UNKNOWN, Recorder
from support.waiting import MAX_WAIT

#: Seconds between two checks of a hold.
_POLL_SECONDS = 0.1
#: The load uses a new shared key after this many seconds, which keeps each key's history short.
_KEY_SECONDS = 4


def _shared_key():
    return f"shared/{int(clock() / _KEY_SECONDS)}"


class Worker:
    def __init__(self, name, options, url, directory, short_gate, machine):
        """short_gate: a new epoch waits only for the old leases, and not for clock skew.
        machine: workers notice each other's death only if they have the same number.
        """
        os.environ["TMPDIR"] = f"{directory}/machine-{machine}"
        os.makedirs(os.environ["TMPDIR"], exist_ok=True)
        self._name, self._url, self._options = name, url, options
        self._history = history.History(process=name, path=f"{directory}/{name}.history")
        self._locks = Recorder(f"{directory}/{name}.locks", name)
        self._numbers, self._holds, self._offset = itertools.count(), {}, 0.0
        self._load, self._ending, self._failures = [], threading.Event(), []
        real_time = time.time
        time.time = lambda: real_time() + self._offset
        if short_gate:
            epoch.CLOCK_SKEW = 0.0

    def connect(self):
        self._here = coord.connect(self._url, name=self._name, options=self._options, timeout=MAX_WAIT)

    def stop(self):
        for name in list(self._holds):  # a stop would wait for the pool's threads, which have acquired them
            self.release(name)
        self._here.stop(MAX_WAIT)

    def set_clock(self, offset):
        self._offset = offset

    def problem(self):
        loop = caller_of(self._here).running_loop()
        return loop.call(lambda: loop.engine.problem, MAX_WAIT)  # on the loop, so that the engine has reacted to it

    # -- the config map

    def write(self, timeout=MAX_WAIT):
        """Write a new key, and return it."""
        key = f"own/{self._name}/{next(self._numbers)}"
        operation = self._history.begin(clock(), key, history.PUT, key, value=key)
        self._finish_write(operation, lambda: self._here.config.put(key, key, timeout=timeout))
        return key

    def put(self, key, size=1, ttl=None):
        """Write `size` bytes without recording the call."""
        return self._here.config.put(key, random.randbytes(size), ttl=ttl, timeout=MAX_WAIT)

    def put_all(self, keys, size):
        transaction = self._here.config.transaction(timeout=MAX_WAIT)
        for key in keys:
            transaction.put(key, random.randbytes(size))
        transaction.commit()

    def read(self, key):
        """Make a linearizable read, and return the key's revision."""
        operation = self._begin_read(key)
        entry = self._here.config.entry(key, linearizable=True)
        self._history.ok(clock(), operation, found=entry and history.Found(entry.value, entry.revision))
        return entry.revision if entry else 0

    def get(self, key):
        """Make a default read, which is checked as linearizable too."""
        operation = self._begin_read(key)
        try:
            value = self._here.config.get(key)
        except coord.Unavailable:
            self._history.failed(operation)
            raise
        self._history.ok(clock(), operation, found=value and history.Found(value))
        return value

    def _begin_read(self, key):
        return self._history.begin(clock(), f"reader {next(self._numbers)}", history.GET, key)

    def entries(self):
        """Return the value and revision of each key. A bytes value is replaced by its length."""
        read = self._here.config.entries
        entries = [*read(linearizable=True, timeout=MAX_WAIT), *read("coord/", linearizable=True, timeout=MAX_WAIT)]
        return {one.key: [len(one.value) if type(one.value) is bytes else one.value, one.revision] for one in entries}

    def _update_shared_key(self):
        key, value = _shared_key(), f"{self._name} {next(self._numbers)}"
        revision = self.read(key)
        operation = self._history.begin(clock(), value, history.COMPARE_AND_SET, key, value=value, revision=revision)
        self._finish_write(operation, lambda: self._here.config.compare_and_set(key, value, revision=revision))

    def _finish_write(self, operation, write):
        try:
            revision = write()
        except coord.Conflict:
            self._history.conflict(clock(), operation)
        except coord.Unavailable:
            self._history.failed(operation)
            raise
        else:
            self._history.ok(clock(), operation, revision=revision)

    # -- locks and jobs

    def acquire(self, name, timeout=-1, ttl=None, fenced=True):
        """Return the token, or None. The hold is then checked continually, until it is released or lost.

        Locks are fenced by default, because a lock-delay would hide a lease that lasts too long.
        """
        number = self._locks.begin(f"holder {next(self._numbers)}", "acquire", key=name)
        if (hold := self._here.lock(name, ttl=ttl, fenced=fenced).acquire(timeout=timeout)) is None:
            return None
        try:
            token = hold.token
        except coord.LockLost:
            with suppress(coord.NotHeld, coord.OutcomeUnknown):
                hold.release()
            return self.acquire(name, timeout, ttl, fenced)
        self._locks.end(number, OK, token=token)
        done = threading.Event()
        poller = threading.Thread(target=self._poll, args=(hold, token, done), daemon=True)
        poller.start()
        self._holds[name] = hold, token, done, poller
        return token

    def _poll(self, hold, token, done):
        while not hold.lost.is_set() and not done.wait(_POLL_SECONDS):
            self._record_held(hold, token)

    def _record_held(self, hold, token):
        number = self._locks.begin(f"poll {next(self._numbers)}", "held", key=hold.name, token=token)
        is_held = hold.held()
        self._locks.end(number, OK if is_held else REFUSED)
        return is_held

    def is_held(self, name):
        return self._record_held(*self._holds[name][:2])

    def release(self, name):
        """Return whether the group confirmed the release."""
        hold, token, done, poller = self._holds.pop(name)
        done.set()
        poller.join()
        number = self._locks.begin(f"release {next(self._numbers)}", "release", key=name, token=token)
        try:
            hold.release()
        except coord.NotHeld, coord.OutcomeUnknown:
            self._locks.end(number, UNKNOWN)
            return False
        self._locks.end(number, OK)
        return True

    def run_job(self, key, hang=False):
        """Return the outcome. With `hang`, the job writes the key "running" and never ends."""

        def work():
            if hang:
                self.put("running")
                threading.Event().wait()

        return self._here.once("job", key=key)(work).run().outcome

    def pause_job(self, seconds):
        self._here.once("job", key="any")(lambda: None).pause(seconds)

    # -- the load

    def start_load(self):
        self._ending.clear()
        steps = (
            lambda: self.write(timeout=5),
            self._update_shared_key,
            lambda: self.get(_shared_key()),
            self._hold_briefly,
        )
        self._load = [threading.Thread(target=self._repeat, args=(step,), daemon=True) for step in steps]
        for thread in self._load:
            thread.start()

    def stop_load(self):
        self._ending.set()
        for thread in self._load:
            thread.join()
        assert not self._failures, self._failures

    def _repeat(self, step):
        while not self._ending.wait(random.uniform(0, 2)):
            try:
                step()
            except coord.Unavailable, coord.OutcomeUnknown:
                continue
            except Exception as error:
                self._failures.append(repr(error))
                raise

    def _hold_briefly(self):
        name, ttl = random.choice([("plain", None), ("expiring", 1.0)])
        if self.acquire(name, random.choice([0, 5, 5]), ttl):
            self._ending.wait(random.uniform(0, 1.5))
            self.release(name)


if __name__ == "__main__":
    run_child(Worker)
