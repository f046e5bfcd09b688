"""Random faults for an elastic group."""

from collections.abc import Callable

from coord.testing.network import between
from coord.testing.random_streams import stream
from simulated.elastic.simulation import ElasticSimulation, Pod


class Faults:
    """Transient faults, which never destroy a disk. After `stop` the group must settle again."""

    def __init__(self, sim: ElasticSimulation, interval: float) -> None:
        """`interval`: the mean seconds between two faults."""
        self._sim, self._rng, self._interval = sim, stream(sim.seed, "faults"), interval
        self._running = True
        self._kinds: list[Callable[[Pod], None]] = [
            self._restart,
            self._pause,
            self._isolate,
            self._split,
            self._cut_one_way,
            self._fail_dns,
        ]
        sim.timeline.after(self._rng.expovariate(1 / interval), self._inject)

    def stop(self) -> None:
        sim, self._running = self._sim, False
        sim.network.calm, sim.zone.error = True, ""
        sim.heal()
        for pod in sim.running():
            sim.resume(pod.name)

    def _inject(self) -> None:
        sim, rng = self._sim, self._rng
        if not self._running:
            return
        if pods := sim.running():
            leader = sim.leader()
            rng.choice(self._kinds)(leader if leader is not None and rng.random() < 0.4 else rng.choice(pods))
        sim.timeline.after(rng.expovariate(1 / self._interval), self._inject)

    def _duration(self) -> float:
        """Return seconds below or above the election timeout, the voter timeout or the learner timeout."""
        return self._rng.uniform(0.1, self._rng.choice((2.0, 5.0, 10.0, 10.0, 40.0)))

    def _restart(self, pod: Pod) -> None:
        self._sim.restart(pod, self._duration())

    def _pause(self, pod: Pod) -> None:
        self._sim.pause(pod.name, self._duration(), busy=self._rng.random() < 0.5)

    def _isolate(self, pod: Pod) -> None:
        self._cut(between([pod.name], [other.name for other in self._sim.running()]))

    def _split(self, pod: Pod) -> None:
        names = [other.name for other in self._sim.running()]
        side = [name for name in names if name == pod.name or self._rng.random() < 0.4]
        self._cut(between(side, [name for name in names if name not in side]))

    def _cut_one_way(self, pod: Pod) -> None:
        outgoing = [(pod.name, other.name) for other in self._sim.running() if other is not pod]
        self._cut(outgoing if self._rng.random() < 0.5 else [link[::-1] for link in outgoing])

    def _cut(self, links: list[tuple[str, str]]) -> None:
        sim, seconds = self._sim, self._duration()
        sim.trace_event("net", f"cuts {links} for {seconds:.1f} s")
        sim.cut(links)
        sim.timeline.after(seconds, sim.network.restore, links)

    def _fail_dns(self, pod: Pod) -> None:
        sim, seconds = self._sim, self._duration()
        sim.trace_event("dns", f"fails for {seconds:.1f} s")
        sim.zone.error = "Temporary failure in name resolution"
        sim.timeline.after(seconds, setattr, sim.zone, "error", "")
