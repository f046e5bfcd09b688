"""Pods that run real `Replica`s of an elastic group in virtual time.

A pod has one address, one clock, one resolver and one disposable disk. The simulation also acts as the host process:
it runs the leave protocol at a clean stop, and gives a removed member an empty disk.

    sim = ElasticSimulation(seed)
    pods = sim.deploy(3)
    sim.wait_until_settled()
    sim.kill_pod(pods[0])
    sim.add_pod()
    sim.wait_until_settled()
    sim.finish()
"""

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from itertools import count

from coord._consensus.storage.directory import open_directory
from coord._consensus.storage.seen_group import record_seen_group
from coord._consensus.wire.frame import fingerprint
from coord._member.replica import Replica
from coord._member.seeds import Seeds
from coord.errors import ClosedError, Unavailable
from coord.options import Options
from coord.testing.disk import DATA, SimDisk
from coord.testing.hardware import Hardware, StartArguments
from coord.testing.network import NetworkConditions, between
from coord.testing.process import SimProcess
from coord.testing.random_streams import stream
from coord.testing.simulation import Simulation
from simulated.elastic.checkers import LEARNERS, Checkers
from simulated.elastic.client import Client
from simulated.elastic.dns import Resolver, Zone
from simulated.elastic.workload import Workload

#: The defaults, except for fewer heartbeats, which are most of the simulation's work.
OPTIONS = Options(heartbeat=0.3)
#: Seconds that a clean stop may take in all, and the part of them for the leave protocol.
STOP_SECONDS, _LEAVE_SECONDS = 20.0, 18.0
#: Epochs count minutes from 2025-01-01, and the simulation runs a year later.
EPOCH_START, _WALL_START = 1_735_689_600, 1_767_225_600
_POLL_SECONDS = 0.1
#: More events than this in one poll interval are a busy loop.
_EVENTS_MAX = 20_000


class Stuck(AssertionError):
    """The group did not reach an expected state in time."""


@dataclass(eq=False, repr=False)
class Pod:
    """One host. `name` is its place in the simulation; its member's name has a random prefix."""

    sim: ElasticSimulation
    name: str
    address: str
    resolver: Resolver
    seeds: Seeds
    #: Seconds by which its wall clock is ahead.
    skew: float = 0.0
    terminating: bool = False
    #: Its member was removed, and it has started another one.
    rejoining: bool = False
    #: When it was deleted.
    ended_at: float | None = None

    def __repr__(self) -> str:
        return self.name

    @property
    def process(self) -> SimProcess | None:
        return self.sim.live_process(self.name)

    @property
    def replica(self) -> Replica:
        """The newest replica, even if its process has ended."""
        return self.sim.processes[self.name].replica

    @property
    def member(self) -> str:
        return self.sim.members[self.name]

    @property
    def ready(self) -> bool:
        """Whether it is a member that has caught up and is not stopping."""
        if self.process is None or self.terminating:
            return False
        return self.replica.status.quorum_ok() and not self.replica.elastic.why()


class ElasticSimulation(Simulation):
    """A Deployment behind a headless Service. Nothing runs before `add_pod` or `deploy`."""

    def __init__(
        self,
        seed: int,
        *,
        voters: int = 3,
        expect: int | None = None,
        recover: bool = False,
        options: Options = OPTIONS,
        conditions: NetworkConditions | None = None,
        hardware: Hardware | None = None,
        notice: float = 1.0,
        trace: Callable[[str], None] | None = None,
    ) -> None:
        self.checkers = Checkers(self)
        super().__init__(
            seed,
            (),
            {},
            conditions=conditions or NetworkConditions(delay=0.001, jitter=0.002),
            hardware=hardware or Hardware(iteration_delay=0.004, segment_bytes=1 << 16),
            notice=notice,
            watcher=self.checkers,
            trace=None,
        )
        self._log = trace
        self.rng = stream(seed, "world")
        self.voters, self.pod_options = voters, options
        self.seeds = Seeds(expect=voters if expect is None else expect, voters=voters, recover=recover)
        self.zone = Zone(self.timeline)
        self.workload = Workload(self)
        #: Every pod that was ever created, by name.
        self.pods: dict[str, Pod] = {}
        self.clients: dict[str, Client] = {}
        #: The Unix time at virtual time 0.
        self.wall_start = _WALL_START - 9.0
        #: Whether a new pod gets the lowest free address, instead of one that was never used.
        self.reuse_addresses = False
        #: The names of members that began a clean stop.
        self.left_cleanly: set[str] = set()
        self._pod_at: dict[str, Pod] = {}

    @property
    def now(self) -> float:
        return self.timeline.now

    # Pods.

    def create_pod(self, *, listed_after: float = 0.0, skew: float = 0.0, **seeds: object) -> Pod:
        """Create a pod whose process has not started. DNS lists it after `listed_after` seconds; never if that is
        infinite. `seeds` overrides fields of `Seeds`."""
        name = f"pod{len(self.pods)}"
        numbers = count(1 if self.reuse_addresses else len(self.pods) + 1)
        addresses = (f"tcp://10.0.{number // 250}.{number % 250 + 1}:7400" for number in numbers)
        address = next(address for address in addresses if address not in self._pod_at)
        resolver = Resolver(self.zone, self.timeline, partial(self.local_time, name))
        pod = Pod(self, name, address, resolver, self.seeds._replace(**{"dns": resolver, **seeds}), skew)
        self.pods[name] = self._pod_at[address] = pod
        # The random prefix makes the order of names independent of the order of starts.
        member = f"{self.rng.getrandbits(12):03x}-{name}"
        start = StartArguments({member: address}, seeds=pod.seeds)
        self.add_place(name, member, self.pod_options, start, self.rng.uniform(0.995, 1.005))
        if listed_after < math.inf:
            self.timeline.after(listed_after, self._list, pod)
        return pod

    def start_pod(self, pod: Pod) -> None:
        """Start the pod's process on the disk that it has, unless it runs or the pod was deleted."""
        if pod.ended_at is None and pod.process is None:
            pod.resolver.reset()
            # As on a real host. Only a group without `voters` may use this epoch.
            self.epoch = int(self.wall_time(pod.name) - EPOCH_START) // 60
            error = self.start(pod.name)
            self.checkers.require(error is None, f"{pod} cannot start: {error}")

    def add_pod(self, **arguments: object) -> Pod:
        """Create and start a pod, with the arguments of `create_pod`."""
        pod = self.create_pod(**arguments)
        self.start_pod(pod)
        return pod

    def deploy(self, replicas: int, **arguments: object) -> list[Pod]:
        return [self.add_pod(**arguments) for _ in range(replicas)]

    def terminate(self, pod: Pod) -> None:
        """Begin a clean stop, as on SIGTERM. The pod is deleted when its process has ended."""
        process, pod.terminating = pod.process, True
        if process is None:
            self._delete(pod)
            return
        self.trace_event(pod.name, "gets SIGTERM")
        self.left_cleanly.add(pod.member)
        self.call(process, partial(process.replica.elastic.leave, _LEAVE_SECONDS))
        self.timeline.after(_POLL_SECONDS, self._continue_stop, process, self.now + _LEAVE_SECONDS)

    def kill_pod(self, pod: Pod, *, unlisted_after: float = 0.0) -> None:
        """Delete a pod without warning. DNS lists it for `unlisted_after` more seconds."""
        self.kill(pod.name, power=False)
        self._delete(pod, unlisted_after)

    def restart(self, pod: Pod, after: float = 1.0) -> None:
        """Kill the pod's container, and start it again on the same disk."""
        if pod.process is None:
            return
        self.kill(pod.name)
        pod.rejoining = False
        self.timeline.after(after, self._delete if pod.terminating else self.start_pod, pod)

    def power_off(self, pods: Iterable[Pod]) -> None:
        """Cut the power of hosts that keep their disks and addresses. DNS omits them until `boot`."""
        for pod in pods:
            self.kill(pod.name, power=True)
            self.zone.remove(pod.address)
            pod.rejoining = False

    def boot(self, pod: Pod, listed_after: float = 0.0) -> None:
        """Start a host after `power_off`. DNS lists it after `listed_after` seconds."""
        self.timeline.after(listed_after, self._list, pod)
        self.start_pod(pod)

    def partition(self, some: Iterable[Pod], others: Iterable[Pod] | None = None) -> None:
        """Cut the links between `some` and `others`, by default all other existing pods. `heal` restores them."""
        names = [pod.name for pod in some]
        rest = [pod.name for pod in (self._pod_at.values() if others is None else others) if pod.name not in names]
        self.trace_event("net", f"partition between {names} and {rest}")
        self.cut(between(names, rest))

    def call(self, process: SimProcess, function: Callable[[], object]) -> None:
        """Run `function` in the next loop iteration of `process`."""

        def run() -> None:
            process.replica.now = process.local()
            function()

        process.calls.append(run)
        process.wake()

    # Observations.

    def running(self) -> list[Pod]:
        """Return the pods that have a process, oldest first."""
        return [pod for pod in self._pod_at.values() if pod.process is not None]

    def leader(self) -> Pod | None:
        """Return the pod that leads the newest term and is followed by a quorum."""
        leaders = [
            pod for pod in self.running() if pod.replica.core.is_established_leader and pod.replica.status.quorum_ok()
        ]
        return max(leaders, key=lambda pod: pod.replica.core.term, default=None)

    def voter_pods(self) -> list[Pod]:
        """Return the running pods that vote in the newest committed membership of their group."""
        groups = {pod: self.checkers.group_of(pod.process) for pod in self.running()}
        return [pod for pod, group in groups.items() if group is not None and pod.member in group.voters]

    def is_settled(self) -> bool:
        """Return whether the group has only running members, and as many voters and ready members as it can have."""
        leader, pods = self.leader(), self.running()
        if leader is None or any(pod.terminating for pod in pods):
            return False
        core = leader.replica.core
        membership, ready = core.membership, {pod.member for pod in pods if pod.ready}
        return (
            core.history.latest_index <= core.commit
            and not membership.outgoing
            and len(membership.voters) == min(self.voters, len(pods))
            and len(membership.members) == min(self.voters + LEARNERS, len(pods))
            and ready == membership.members.keys()
        )

    def describe(self) -> str:
        """Return the state of every running pod, for a failure message."""
        lines = [f"seed {self.seed} at {self.now:.2f} s; DNS lists {sorted(self.zone.addresses)}"]
        for pod in self.running():
            replica, core = pod.replica, pod.replica.core
            members = " ".join(name + "*" * record.voter for name, record in core.membership.members.items())
            lines.append(
                f"  {pod.member} at {pod.address}{', terminating' * pod.terminating}: {core.role} in term {core.term} "
                f"of group {replica.identity.group_number % 10_000}, commit {core.commit}/{core.log.last_index}, "
                f"[{members}] {replica.elastic.why()}"
            )
        return "\n".join(lines)

    # Time.

    def run(self, seconds: float) -> None:
        """Let `seconds` pass."""
        end = self.now + seconds
        while self.now < end:
            if not self.timeline.run(min(end, self.now + _POLL_SECONDS), self.timeline.count + _EVENTS_MAX):
                raise Stuck(f"busy loop\n{self.describe()}")

    def wait_for(self, condition: Callable[[], object], what: str, timeout: float = 120.0) -> float:
        """Run until `condition()` is true, and return the seconds that took. Raises Stuck after `timeout` seconds."""
        start = self.now
        while not condition():
            if self.now > start + timeout:
                raise Stuck(f"timed out after {timeout:g} s waiting for {what}\n{self.describe()}")
            self.run(_POLL_SECONDS)
        return self.now - start

    def wait_until_settled(self, timeout: float = 120.0) -> float:
        return self.wait_for(self.is_settled, "the group to settle", timeout)

    def wait_for_grant(self, timeout: float = 120.0) -> float:
        """Run until the workload is granted the lock once more."""
        before = len(self.checkers.tokens)
        return self.wait_for(lambda: len(self.checkers.tokens) > before, "a lock", timeout)

    def finish(self) -> None:
        """Stop the workload, and require that the group accepts a write and has all acknowledged ones."""
        self.workload.stop()
        self.wait_for(self.leader, "a leader")
        leader = self.leader()
        key = self.workload.write(leader.process)
        self.wait_for(lambda: leader.replica.machine.store.row(key), "the last write")
        self.checkers.check_writes(leader.process)

    # The hooks of `Simulation`.

    def place_at(self, address: str) -> str | None:
        pod = self._pod_at.get(address)
        return None if pod is None else pod.name

    def wall_time(self, name: str) -> float:
        return self.wall_start + self.now + self.pods[name].skew

    def trace_event(self, who: str, what: str) -> None:
        if self._log is not None:
            self._log(f"{self.now:9.3f} {who:<6} {what}")

    def _arrived(self, target: str, source: str, frame: bytes) -> None:
        if target in self.clients:
            self.clients[target].receive(source, frame)
        else:
            super()._arrived(target, source, frame)

    def stopped(self, process: SimProcess) -> None:
        pod, failure = self.pods[process.name], process.failure
        super().stopped(process)
        for client in self.clients.values():
            self.timeline.after(_POLL_SECONDS, client.disconnected, pod.address)
        if pod.terminating and (isinstance(failure, ClosedError) or process.replica.core.removed):
            self.timeline.after(_POLL_SECONDS, self._delete, pod)
        elif process.replica.core.removed:
            self._rejoin(pod)
        elif isinstance(failure, Unavailable) and process.replica.core.withdrawn:
            self.timeline.after(1.0, self._delete if pod.terminating else self.start_pod, pod)  # it recovers the group
        else:
            self.checkers.require(False, f"{pod} stopped itself: {failure}")

    # The host's part.

    def _rejoin(self, pod: Pod) -> None:
        disk = self.disks[pod.name] = SimDisk()
        mint, known = partial(self.rng.randrange, 1, 1 << 64), fingerprint(self.group, [])
        open_directory(DATA, group=self.group, name=pod.member, fingerprint=known, mint=mint, files=disk).close()
        record_seen_group(disk, DATA)
        pod.rejoining = True
        self.start_pod(pod)

    def _continue_stop(self, process: SimProcess, deadline: float) -> None:
        if process.dead:
            return
        if process.replica.elastic.has_left or self.now >= deadline:
            process.leave(STOP_SECONDS - _LEAVE_SECONDS)
        else:
            self.timeline.after(_POLL_SECONDS, self._continue_stop, process, deadline)

    def _list(self, pod: Pod) -> None:
        if pod.ended_at is None:
            self.zone.add(pod.address)

    def _delete(self, pod: Pod, unlisted_after: float = 0.0) -> None:
        if pod.ended_at is None:
            pod.ended_at = self.now
            # Later, so that connected members can still map the address to this pod when they notice its end.
            self.timeline.after(max(unlisted_after, _POLL_SECONDS), self._release_address, pod)

    def _release_address(self, pod: Pod) -> None:
        del self._pod_at[pod.address]
        self.zone.remove(pod.address)
