"""Random faults for an elastic group."""

from __future__ import annotations

from collections.abc import Callable

from coord.testing.network import between
from coord.testing.random_streams import stream
from elastic.simulation import Pod, World


class Faults:
    """Transient faults, which never destroy a disk. After `stop` the group must settle again."""

    def __init__(self, world: World, interval: float) -> None:
        """`interval`: the mean seconds between two faults."""
        self._world, self._rng, self._interval = world, stream(world.seed, "faults"), interval
        self._running = True
        self._kinds: list[Callable[[Pod], None]] = [
            self._restart,
            self._pause,
            self._isolate,
            self._split,
            self._cut_one_way,
            self._fail_dns,
        ]
        world.timeline.after(self._rng.expovariate(1 / interval), self._inject)

    def stop(self) -> None:
        world, self._running = self._world, False
        world.network.calm, world.zone.error = True, ""
        world.heal()
        for pod in world.running():
            world.resume(pod.name)

    def _inject(self) -> None:
        world, rng = self._world, self._rng
        if not self._running:
            return
        if pods := world.running():
            leader = world.leader()
            rng.choice(self._kinds)(leader if leader is not None and rng.random() < 0.4 else rng.choice(pods))
        world.timeline.after(rng.expovariate(1 / self._interval), self._inject)

    def _duration(self) -> float:
        """Return seconds below or above the election timeout, the voter timeout or the learner timeout."""
        return self._rng.uniform(0.1, self._rng.choice((2.0, 5.0, 10.0, 10.0, 40.0)))

    def _restart(self, pod: Pod) -> None:
        self._world.restart(pod, self._duration())

    def _pause(self, pod: Pod) -> None:
        self._world.pause(pod.name, self._duration(), busy=self._rng.random() < 0.5)

    def _isolate(self, pod: Pod) -> None:
        self._cut(between([pod.name], [other.name for other in self._world.running()]))

    def _split(self, pod: Pod) -> None:
        names = [other.name for other in self._world.running()]
        side = [name for name in names if name == pod.name or self._rng.random() < 0.4]
        self._cut(between(side, [name for name in names if name not in side]))

    def _cut_one_way(self, pod: Pod) -> None:
        outgoing = [(pod.name, other.name) for other in self._world.running() if other is not pod]
        self._cut(outgoing if self._rng.random() < 0.5 else [link[::-1] for link in outgoing])

    def _cut(self, links: list[tuple[str, str]]) -> None:
        world, seconds = self._world, self._duration()
        world.trace_event("net", f"cuts {links} for {seconds:.1f} s")
        world.cut(links)
        world.timeline.after(seconds, world.network.restore, links)

    def _fail_dns(self, pod: Pod) -> None:
        world, seconds = self._world, self._duration()
        world.trace_event("dns", f"fails for {seconds:.1f} s")
        world.zone.error = "Temporary failure in name resolution"
        world.timeline.after(seconds, setattr, world.zone, "error", "")
