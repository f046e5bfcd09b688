"""The product's `ConfigMap` on simulated clients with caches, and a checker for every read that it returns.

The test's own thread is the caller: while a read blocks, the simulation runs. Each read must match a state of the map
that is no older than the state of the client's last read, and no older than `age()` or `max_age` allow. A
read without `max_age` must be current, unless the client caches its keys.
"""

import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any

import coord
from coord._client.loop import Loop
from coord._concurrency.threads import Waiter
from coord._consensus.machine import commands
from coord._consensus.raft.batch import Batch
from coord._features.calls.caller import Caller
from coord._features.calls.config_writes import put_arguments
from coord._features.calls.remote_view import RemoteView
from coord.testing.process import SimProcess
from simulated.client.simulation import NAMES, OPTIONS, ClientSimulation, SimClient

KEYS = ("p/a", "p/b/x", "q/a", "r")
#: Disjoint, nested in either order, empty, repeated, and none.
CACHES = (["p/", "q/"], ["p/b/", "p/"], ["", "p/", "p/b/"], ["q/", "q/"], [""], [])
GOES_BACK, TOO_OLD, BEYOND_MAX_AGE = "a read goes back", "age() is too low", "max_age does not hold"
NOT_CURRENT = "a default read is not current"
#: The revision of each key.
State = dict[str, int]


class _Waiter(Waiter):
    def __init__(self, sim: ClientSimulation) -> None:
        self.answer, self._sim, self._is_done = None, sim, False

    def done(self, answer: Any) -> None:
        self.answer, self._is_done = answer, True

    def wait(self, seconds: float) -> bool:
        return self._sim.run_until(lambda: self._is_done, self._sim.timeline.now + max(0.0, seconds))


class _Loop(Loop):
    """Connects a view to a simulated client."""

    def __init__(self, client: SimClient) -> None:
        super().__init__(client.name, None, None)
        self._client, self._engine = client, client.remote
        self._ready.set()

    def clock(self) -> float:
        return self._client.sim.timeline.now

    def waiter(self) -> Waiter:
        return _Waiter(self._client.sim)

    def wait_for(self, waits: Any, predicate: Callable[[], bool], seconds: float) -> None:
        self._client.sim.run_until(predicate, self.clock() + seconds)

    def post(self, function: Callable[[], None]) -> None:
        self._client.calls.append(function)
        self._client.schedule_iteration()


class Reader:
    """One client's config map."""

    def __init__(self, client: SimClient, caches: Sequence[str]) -> None:
        self.client, self.caches = client, caches
        caller = Caller(client.name, client.sim.group, OPTIONS, None)
        caller.loop = _Loop(client)
        caller.view = view = RemoteView(caller, caller.loop, caches)
        caller.loop.post(view.begin)
        # A map that is made from the `Caller` itself would be one of coord's own, which reads locally.
        self.config = coord.ConfigMap(SimpleNamespace(_caller=caller))
        #: The index in `ReadSimulation.states` of the oldest state that is consistent with this client's reads.
        self.position = 0


class ReadSimulation(ClientSimulation):
    """Clients that only read, while the members write."""

    def __init__(self, seed: int, caches: Sequence[Sequence[str]] = CACHES, *, rough: bool = True) -> None:
        #: Each state of the map, and when the first member applied it.
        self.states: list[State] = [{}]
        self.times = [-math.inf]
        self._revision = 0
        self.outcomes: Counter[str] = Counter()
        #: The number of reads that were checked to be current.
        self.current_reads = 0
        super().__init__(seed, len(caches), rough=rough)
        self.watcher.applied = self._applied
        for client in self.clients.values():
            client.wants = False
        self.readers = [Reader(*pair) for pair in zip(self.clients.values(), caches, strict=True)]

    def _applied(self, process: SimProcess, batch: Batch) -> None:
        for change in process.replica.machine.changes_since(self._revision) or ():
            state = {key: revision for key, revision in self.states[-1].items() if key != change.key}
            self.states.append(state if change.record is None else {**state, change.key: change.revision})
            self.times.append(self.timeline.now)
            self._revision = change.revision

    def run(self, seconds: float) -> None:
        self.run_until(lambda: False, self.timeline.now + seconds)

    def put(self, key: str, value: Any = 0, member: str = "") -> None:
        """Write through a member, and wait for the reply."""
        replies: list[Any] = []
        process = self.processes[member] if member else self.alive()[0]
        process.propose(commands.put, put_arguments(key, value, False, None), replies.append)
        assert self.run_until(lambda: replies, self.timeline.now + 10), f"{key!r} was not written"

    def keep_writing(self) -> None:
        """Write in bursts, with pauses in which clients need no pings."""
        rng = self.rng
        if (process := self.live_process(rng.choice(NAMES))) is not None:
            if rng.random() < 0.3:
                process.propose(commands.delete_prefix, (rng.choice(KEYS),), lambda reply: None)
            else:
                process.propose(commands.put, put_arguments(rng.choice(KEYS), 0, False, None), lambda reply: None)
        self.timeline.after(rng.uniform(0.5, 1.5) if rng.random() < 0.05 else rng.uniform(0, 0.05), self.keep_writing)

    def read(self, reader: Reader, key: str, *, whole_prefix: bool = False, max_age: float | None = math.inf) -> None:
        """Read a key, or all keys that start with it, and check the result."""
        config, started_at, age = reader.config, self.timeline.now, reader.config.age()
        try:
            if whole_prefix:
                entries = config.entries(key, max_age=max_age, timeout=0.1)
            else:
                entries = list(filter(None, [config.entry(key, max_age=max_age, timeout=0.1)]))
        except (coord.TooStale, coord.Unavailable) as error:
            self.outcomes[type(error).__name__] += 1
            return
        self.outcomes["cached" if self.timeline.now == started_at else "asked"] += 1
        found = {entry.key: entry.revision for entry in entries}
        keys = [each for each in KEYS if each.startswith(key)]
        matches = [
            position
            for position in range(reader.position, len(self.states))
            if all(self.states[position].get(each) == found.get(each) for each in keys)
        ]
        what = f"{found} for {key!r} with cache={reader.caches} at {started_at:.3f}, seed {self.seed}"
        assert matches, f"{GOES_BACK}: {what}, after {self.states[reader.position]}"
        reader.position = matches[0]
        is_current = max_age is None and not key.startswith(tuple(reader.caches))
        self.current_reads += is_current
        for bound, failure in ((age, TOO_OLD), (max_age, BEYOND_MAX_AGE), (0.0 if is_current else None, NOT_CURRENT)):
            if bound is not None:
                due = bisect_left(self.times, started_at - bound) - 1
                assert matches[-1] >= due, f"{failure}: {what} is older than {bound:.3f} s"


def read_under_faults(seed: int, seconds: float = 10.0) -> ReadSimulation:
    sim = ReadSimulation(seed)
    rng = sim.rng
    sim.timeline.after(1.0, sim.disturb, seconds)
    sim.keep_writing()
    while sim.timeline.now < seconds:
        sim.run(rng.uniform(0.0, 0.02))
        # The caller's thread may run before the loop's thread, so reads also happen right after a client's pause.
        reader = rng.choice(sim.readers)
        for _ in range(3):
            if rng.random() < 0.2:
                prefix = rng.choice(("", "p/", "p/b/", "q/"))
                sim.read(reader, prefix, whole_prefix=True, max_age=rng.choice((None, math.inf)))
            else:
                sim.read(reader, rng.choice(KEYS), max_age=rng.choice((None, math.inf, math.inf, 0.05, 0.3, 1.0)))
    return sim
