"""Runs many seeds, in one or more processes, and sums up their statistics."""

import logging
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field

from simulated.simulation.case import Case
from simulated.simulation.probes import PROBES, watched
from simulated.simulation.simulator import GroupSimulation

#: The number of seeds that a process runs before it reports.
_CHUNK = 25


@dataclass
class Failure:
    seed: int
    kind: str
    message: str


@dataclass
class Totals:
    """Statistics of many simulations. They show what was tested, even if nothing failed."""

    seeds: int = 0
    events: int = 0
    #: Simulated time.
    seconds: float = 0.0
    #: The CPU time of the runs.
    cpu_seconds: float = 0.0
    messages: int = 0
    crashes: int = 0
    committed: int = 0
    operations: int = 0
    #: Counts of faults by kind, of rare events that the checkers saw, and of probe hits.
    faults: dict[str, int] = field(default_factory=dict)
    seen: dict[str, int] = field(default_factory=dict)
    probes: dict[str, int] = field(default_factory=lambda: dict.fromkeys(PROBES, 0))
    failures: list[Failure] = field(default_factory=list)

    def add_simulation(self, sim: GroupSimulation) -> None:
        network = sim.network
        self.seeds += 1
        self.events += sim.timeline.count
        self.seconds += sim.timeline.now
        self.messages += network.sent
        self.crashes += sim.crashes
        self.committed += sim.truth.committed
        self.operations += sim.clients.histories.count
        _add(self.faults, sim.faults.struck)
        links = {"frame lost": network.lost, "frame doubled": network.duplicated, "frame damaged": network.damaged}
        _add(self.faults, links)
        _add(self.seen, sim.truth.happened)

    def add(self, other: Totals) -> None:
        for name in ("seeds", "events", "seconds", "cpu_seconds", "messages", "crashes", "committed", "operations"):
            setattr(self, name, getattr(self, name) + getattr(other, name))
        _add(self.faults, other.faults)
        _add(self.seen, other.seen)
        _add(self.probes, other.probes)
        self.failures += other.failures

    def never_met(self) -> list[str]:
        return [name for name, count in self.probes.items() if not count]

    def describe(self) -> str:
        rate = self.events / self.cpu_seconds if self.cpu_seconds else 0.0
        lines = [
            f"{self.seeds} seeds, {self.events} events, {rate:.0f} per CPU second; {self.seconds / 3600:.2f} "
            f"simulated hours, {self.messages} messages, {self.crashes} crashes, {self.operations} operations of "
            f"clients, {self.committed} entries committed",
            f"  faults: {_listed(self.faults)}",
            f"  seen: {_listed(self.seen)}",
            f"  probes: {len(self.probes) - len(self.never_met())} of {len(self.probes)} reached",
        ]
        return "\n".join(lines)


def _add(mine: dict[str, int], theirs: dict[str, int]) -> None:
    for what, count in theirs.items():
        if count or what in mine:
            mine[what] = mine.get(what, 0) + count


def _listed(counts: dict[str, int]) -> str:
    return ", ".join(f"{what} {count}" for what, count in sorted(counts.items()))


def run_chunk(seeds: Iterable[int]) -> Totals:
    """Run the seeds and collect their failures without raising. This may run in a worker process."""
    logging.disable(logging.CRITICAL)
    totals = Totals()
    began = time.process_time()
    with watched() as passed:
        for seed in seeds:
            case = Case(seed)
            sim: GroupSimulation | None = None
            try:
                sim = case.build()
                sim.run()
            except Exception as error:
                totals.failures.append(Failure(seed, type(error).__name__, str(error)))
            if sim is not None:
                totals.add_simulation(sim)
            else:
                totals.seeds += 1
        totals.probes = dict(passed)
    totals.cpu_seconds = time.process_time() - began
    logging.disable(logging.NOTSET)
    return totals


def run_seeds(first: int, count: int, jobs: int) -> Iterator[Totals]:
    """Yield the totals of each chunk of seeds, in order."""
    chunks = [range(start, min(start + _CHUNK, first + count)) for start in range(first, first + count, _CHUNK)]
    if jobs <= 1:
        yield from map(run_chunk, chunks)
        return
    with ProcessPoolExecutor(jobs) as pool:
        yield from pool.map(run_chunk, chunks)
