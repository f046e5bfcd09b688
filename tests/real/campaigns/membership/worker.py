"""A process with many clients, each with its own session. It takes commands like a member process."""

import os
import resource
import threading
from collections import Counter as Tally
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import coord
from coord._platform.clock import clock
from real.campaigns.child import run_child
from real.campaigns.faults.record import Recorder
from real.campaigns.membership.load import ClientLoad
from support.member_program import Served

#: The prefix that every client of a crowd watches. Its values are consecutive numbers.
FEED = "feed/"
#: The number of clients that start concurrently.
STARTERS = 8
COUNTER = "crowd"


class Guest:
    """One client of a crowd: a session, a lock, a watch, and perhaps a counter that it adds to."""

    def __init__(self, client: coord.Client, lock: str) -> None:
        self.client = client
        self.lock = lock
        #: The session's state changes, and the reasons that `on_lost` reported for the lock.
        self.states: Tally[str] = Tally()
        self.changes: list[tuple[str, float]] = []
        self.lost: list[str] = []
        #: The feed's first and latest value, the number of events, and each pair of values that was not consecutive.
        self.first = self.newest = self.events = 0
        self.gaps: list[list[int]] = []
        self.added: Tally[str] = Tally()
        client.session.on_change(self._state)
        self.session = client.session.id
        hold = client.lock(lock).acquire(timeout=60)
        assert hold is not None, f"could not acquire {lock}"
        self.hold, self.token = hold, hold.token
        hold.on_lost(self.lost.append)
        self.watch = client.config.watch(FEED, conflate=False, callback=self._told)

    def _state(self, state: str) -> None:
        self.states[state] += 1
        self.changes.append((state, clock()))

    def _told(self, event: coord.Event) -> None:
        self.events += 1
        if self.first and event.value != self.newest + 1 and len(self.gaps) < 10:
            self.gaps.append([self.newest, event.value])
        self.first = self.first or event.value
        self.newest = event.value

    def report(self) -> dict[str, Any]:
        return {
            "name": self.client.name,
            "home": self.client.home,
            "lock": self.lock,
            "token": self.token,
            "held": self.hold.held(),
            "same session": self.client.session.id == self.session,
            "state": self.client.session.state,
            "states": dict(self.states),
            "changes": self.changes,
            "lost": self.lost,
            "first": self.first,
            "newest": self.newest,
            "events": self.events,
            "gaps": self.gaps,
            "watching": not self.watch.closed,
            "added": dict(self.added),
        }


class Crowd:
    """The requests that a campaign can send to a process of clients."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self._settings = settings
        self._options = settings["options"]
        self._guests: list[Guest] = []
        self._loads: list[tuple[coord.Client, ClientLoad, Recorder]] = []
        self._ending = threading.Event()
        self._threads: list[threading.Thread] = []
        self._feed: Tally[str] = Tally()
        self._fed: list[float] = []
        self._last = 0

    def _connect(self, name: str) -> coord.Client:
        settings = self._settings
        return coord.connect(
            settings["addresses"], group=settings["group"], name=name, options=self._options, timeout=60
        )

    def connect_elsewhere(self, group: str) -> None:
        """Attach to these addresses as a client of another group."""
        coord.connect(self._settings["addresses"], group=group, options=self._options, timeout=20).stop()

    # -- As in the fault runs

    def begin_loads(self, count: int, **settings: Any) -> None:
        """Start `count` clients that write, read and watch."""
        for number in range(count):
            process = f"{self._settings['name']}.{number}/1"
            record = os.path.join(self._settings["directory"], f"{self._settings['name']}.{number}-001.history")
            client, recorder = self._connect(process.split("/")[0]), Recorder(record, process)
            load = ClientLoad(client, recorder, record + ".errors", seed=process, **settings)
            self._loads.append((client, load, recorder))

    def acknowledged(self) -> int:
        """Return the smallest number of acknowledged writes among the clients."""
        return min(recorder.acknowledged for _, _, recorder in self._loads)

    def homes(self) -> list[str | None]:
        return [client.home for client, _, _ in self._loads] + [guest.client.home for guest in self._guests]

    def everything(self, timeout: float | None = None) -> dict[str, list[Any]]:
        """Every key's value and revision, read through a client."""
        return Served(self._loads[0][0]).everything(timeout)

    def end_loads(self, timeout: float) -> None:
        for _, load, _ in self._loads:
            load.stop(timeout)

    # -- A crowd

    def begin_crowd(self, first: int, count: int) -> None:
        """Start `count` clients, each with its own lock and a watch."""

        def start(number: int) -> Guest:
            return Guest(self._connect(f"guest-{number}"), f"crowd/{number}")

        with ThreadPoolExecutor(STARTERS) as pool:
            self._guests += pool.map(start, range(first, first + count))

    def begin_counting(self, clients: int, every: float) -> None:
        """Make this number of clients increment one counter, until `end_crowd`."""
        for guest in self._guests[:clients]:
            self._run(lambda guest=guest: self._count(guest, every))

    def _count(self, guest: Guest, every: float) -> None:
        counter = guest.client.counter(COUNTER)
        while not self._ending.wait(every):
            try:
                counter.add(timeout=30)
            except coord.CoordError as error:
                guest.added[type(error).__name__] += 1
            else:
                guest.added["ok"] += 1

    def begin_feed(self, every: float, size: int) -> None:
        """Start a client that writes the feed: 1, 2, 3, ..., rotating through `size` keys."""
        client = self._connect("feeder")
        self._run(lambda: self._write_feed(client, every, size))

    def _write_feed(self, client: coord.Client, every: float, size: int) -> None:
        number, due = 0, clock()
        while not self._ending.wait(max(0.0, due - clock())):
            due = max(due + every, clock())
            # A retried put could produce two events, so after an unknown outcome, read the key instead of retrying.
            number += 1
            key = f"{FEED}{number % size}"
            try:
                client.config.put(key, number, timeout=30)
            except coord.Unavailable:
                self._feed["unavailable"] += 1
                number -= 1
            except coord.OutcomeUnknown:
                self._feed["unknown"] += 1
                if client.config.get(key, linearizable=True, timeout=30) != number:
                    number -= 1
            else:
                self._feed["ok"] += 1
                self._fed.append(clock())
            self._last = number

    def fed(self) -> dict[str, Any]:
        """Return the outcomes of the feed's writes, their acknowledgement times, and the last value."""
        return {"outcomes": dict(self._feed), "times": self._fed, "last": self._last}

    def newest(self) -> int:
        """Return the latest value that every client has received."""
        return min(guest.newest for guest in self._guests)

    def events(self) -> int:
        return sum(guest.events for guest in self._guests)

    def _run(self, target: Any) -> None:
        thread = threading.Thread(target=target, daemon=True)
        self._threads.append(thread)
        thread.start()

    def end_crowd(self, timeout: float) -> None:
        """Stop the writers. Sessions, locks and watches remain."""
        self._ending.set()
        for thread in self._threads:
            thread.join(timeout)
            assert not thread.is_alive(), "a call hangs"

    def reports(self) -> list[dict[str, Any]]:
        return [guest.report() for guest in self._guests]

    def write(self, key: str, value: str, timeout: float) -> None:
        """Write through the first client."""
        self._guests[0].client.config.put(key, value, timeout=timeout)

    def counter(self) -> int:
        return self._guests[0].client.counter(COUNTER).get(timeout=30)

    def measurements(self) -> dict[str, Any]:
        clients = [guest.client for guest in self._guests]
        replicas = [client._caller.running_loop().engine for client in clients]
        return {
            "turns": sum(replica.counters.iterations for replica in replicas),
            "threads": threading.active_count(),
            "lag_max": max((replica.counters.loop_lag_max for replica in replicas), default=0.0),
        }

    def close(self, timeout: float) -> None:
        """Stop all clients."""
        with ThreadPoolExecutor(STARTERS) as pool:
            for guest in self._guests:
                pool.submit(guest.client.stop, timeout)


def start(**settings: Any) -> Crowd:
    # Each client needs file descriptors for its own sockets.
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return Crowd(settings)


if __name__ == "__main__":
    run_child(start)
