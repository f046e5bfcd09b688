"""Simulates a whole group in one thread and in virtual time, including its processes, disks, clocks and network.

A process runs at a *place*, which is a machine with one disk, one clock and one address. Each initial member has a
place of the same name. More places can be added, including a second place for the same member.

A run is fully determined by its seed. The caller supplies the faults, the workload and the checks.
"""

import random
from collections.abc import Callable, Iterable, Mapping, Sequence

from coord._consensus.raft.messages import Command
from coord._consensus.wire.frame import HEADER_BYTES, BadFrame, Identity
from coord._consensus.wire.peer_codec import decode
from coord.errors import CoordError
from coord.options import Options
from coord.testing.describe import describe_command, describe_message
from coord.testing.disk import SimDisk
from coord.testing.hardware import Clock, Hardware, StartArguments, address_of
from coord.testing.network import Link, Network, NetworkConditions
from coord.testing.process import Crash, SimProcess, Watcher
from coord.testing.random_streams import stream
from coord.testing.timeline import Timeline
from coord.transports.base import GONE, PAUSED, PROCESS_PAUSED, UNREACHABLE
from coord.transports.pause_check import UNANSWERED

#: Idle time after which the storage records that its last writes are durable.
_IDLE_SECONDS = 0.5
#: How long the storage waits on a full disk before it tries again.
_RETRY_SECONDS = 0.2
#: The minimum and maximum time until other members' transports detect that a process has died.
_NOTICE_SECONDS = (0.005, 0.05)


class Simulation:
    """A simulated group whose members are listed in `names`. Time advances only through `run_until` and `timeline`."""

    def __init__(
        self,
        seed: int,
        names: Sequence[str],
        options: Mapping[str, Options],
        *,
        conditions: NetworkConditions | None = None,
        hardware: Hardware | None = None,
        rates: Mapping[str, float] | None = None,
        notice: float = 1.0,
        watcher: Watcher | None = None,
        trace: Callable[[str], None] | None = None,
    ) -> None:
        """Create the simulation.

        When a process dies, each connected member detects this immediately with the probability given by `notice`.
        """
        self.seed = seed
        #: The names of all places.
        self.names = tuple(names)
        self.options = options
        self.hardware = hardware if hardware is not None else Hardware()
        self.watcher = watcher if watcher is not None else Watcher()
        self.trace = trace
        self.group = "simulation"
        #: The group's epoch after bootstrap.
        self.epoch = 1_000_000
        #: The addresses of the initial members.
        self.addresses = {name: address_of(name) for name in self.names}
        #: Which member's processes run at each place, and what they are started with.
        self.members = {name: name for name in self.names}
        self.starts = {name: StartArguments(self.addresses) for name in self.names}
        self.timeline = Timeline()
        conditions = conditions if conditions is not None else NetworkConditions()
        self.network = Network(seed, conditions, self.timeline, self._arrived)
        self.disks: dict[str, SimDisk] = {}
        self.clocks: dict[str, Clock] = {}
        #: The newest process at each place, dead or alive.
        self.processes: dict[str, SimProcess] = {}
        self.start_counts: dict[str, int] = {}
        self.crashes = 0
        self._notice = notice
        self._stalled_until: dict[str, float] = {}
        #: The time of the next scheduled loop iteration at each place.
        self._next_iteration_at: dict[str, float] = {}
        self._disk_rngs: dict[str, random.Random] = {}
        self._iteration_rngs: dict[str, random.Random] = {}
        self._crash_rng = stream(seed, "crash leaves")
        for name in self.names:
            self._init_place(name, (rates or {}).get(name, 1.0))

    def add_place(self, place: str, member: str, options: Options, start: StartArguments, rate: float = 1.0) -> None:
        """Add a simulated machine (a place) with an empty disk for `member`, without starting its process."""
        assert place not in self.members, place
        self.names = (*self.names, place)
        self.members[place], self.starts[place] = member, start
        self.options = {**self.options, place: options}
        self._init_place(place, rate)

    def _init_place(self, place: str, rate: float) -> None:
        seed = self.seed
        self.disks[place] = SimDisk()
        self.clocks[place] = Clock(rate, stream(seed, "clock", place).uniform(0, 1000))
        self.start_counts[place], self._stalled_until[place] = 0, 0.0
        self._disk_rngs[place], self._iteration_rngs[place] = stream(seed, "sync", place), stream(seed, "turn", place)

    def place_at(self, address: str) -> str | None:
        """Return the name of the simulated machine that has this address, or None."""
        place = address.removeprefix("ipc://")
        return place if place in self.members else None

    # -----------------------------------------------------------------------------------------------------------------
    # Time.

    def local_time(self, name: str) -> float:
        return self.clocks[name].at(self.timeline.now)

    def wall_time(self, name: str) -> float:
        """Return the Unix time on the wall clock of the simulated machine `name`."""
        return 1_800_000_000 + self.timeline.now

    def time_of(self, name: str, local: float) -> float:
        """Convert `local`, a time on the clock of the machine `name`, to simulation time.

        A microsecond is added to the result. Otherwise, a rounding error could wake the process repeatedly just before
        its deadline.
        """
        clock = self.clocks[name]
        return (local - clock.offset) / clock.rate + 1e-6

    def run_until(self, condition: Callable[[], object], deadline: float) -> bool:
        """Run events in order until `condition()` is true. Return False if it is still false at `deadline`."""
        while not condition():
            if not self.timeline.step(deadline):
                return bool(condition())
        return True

    def jump(self, name: str, seconds: float) -> None:
        """Make the clock of the machine `name` jump ahead by `seconds`.

        This simulates an undetected suspend and resume.
        """
        self.trace_event(name, f"its clock jumps {seconds:.2f} seconds ahead")
        self.clocks[name].offset += seconds
        process = self.live_process(name)
        if process is not None:
            self.schedule_iteration(process, self.timeline.now)

    # -----------------------------------------------------------------------------------------------------------------
    # Members.

    def alive(self) -> list[SimProcess]:
        return [process for process in self.processes.values() if not process.dead]

    def live_process(self, name: str) -> SimProcess | None:
        process = self.processes.get(name)
        return process if process is not None and not process.dead else None

    def start(self, name: str, *, crash_countdown: int = -1) -> CoordError | None:
        """Start a process on the simulated machine `name`, using its existing disk. Return the error if the process
        could not start. `crash_countdown` schedules a crash, as described for `SimProcess.crash_countdown`."""
        assert self.live_process(name) is None, f"{name} is already running"
        self.start_counts[name] += 1
        self.trace_event(name, f"starts (process {self.start_counts[name]})")
        self._next_iteration_at.pop(name, None)
        try:
            process = SimProcess(self, name, self.start_counts[name], crash_countdown)
        except CoordError as error:
            self.trace_event(name, f"cannot start: {error}")
            self.disks[name].restart()
            return error
        except Crash:
            self.trace_event(name, "crashes during startup")
            self.crashes += 1
            self.disks[name] = self.disks[name].lose(self._crash_rng, power=True)
            return None
        self.processes[name] = process
        self.watcher.started(process)
        self.schedule_iteration(process, self.timeline.now)
        return None

    def kill(self, name: str, *, power: bool | None = None) -> None:
        """Kill the process. If `power` is true, its machine loses power and unsynced data may be lost. If `power` is
        None, the choice is random."""
        process = self.live_process(name)
        if process is None:
            return
        if power is None:
            power = self._crash_rng.random() < 0.7
        self.trace_event(name, "its machine loses power" if power else "is killed")
        self.crashes += 1
        self.process_ended(process, power=power)

    def process_ended(self, process: SimProcess, *, power: bool) -> None:
        """Handle the end of a process. Keep its disk for the next process, and notify the connected members."""
        name = process.name
        process.dead = True
        self._next_iteration_at.pop(name, None)
        self.disks[name] = self.disks[name].lose(self._crash_rng, power=power)
        for other in self.alive():
            noticed = self._crash_rng.random() < self._notice
            when = self._crash_rng.uniform(*_NOTICE_SECONDS)
            if noticed and self.network.is_connected(name, other.name):
                self.timeline.after(when, self._noticed, other.name, name)

    def _noticed(self, name: str, peer: str) -> None:
        if self.live_process(peer) is None:
            self.notify_gone(name, peer)

    def notify_gone(self, name: str, peer: str) -> None:
        """Notify `name` that the process of `peer` has died, whether or not that is true."""
        process = self.live_process(name)
        if process is not None:
            self.trace_event(name, f"is notified that the process of {peer} has died")
            process.queue_peer_event(GONE, peer)
            self.schedule_iteration(process, self.timeline.now)

    def pause(self, name: str, seconds: float, *, busy: bool = False) -> None:
        """Pause the process, as SIGSTOP does. With `busy`, simulate an application that holds the GIL instead."""
        process = self.live_process(name)
        if process is not None:
            self.trace_event(name, f"{'is kept busy' if busy else 'is paused'} for {seconds:.2f} seconds")
            process.busy = busy
            process.paused_until = max(process.paused_until, self.timeline.now + seconds)

    def resume(self, name: str) -> None:
        process = self.live_process(name)
        if process is not None:
            process.paused_until = self.timeline.now
            self.schedule_iteration(process, self.timeline.now)

    def probe(self, process: SimProcess, place: str, timeout: float) -> None:
        """Simulate a liveness probe from `process` to the process on the simulated machine `place`."""
        why = self._probe_result(process, place)
        self.trace_event(process.name, f"probes the process of {place}")
        if why:
            wait = timeout if why == PROCESS_PAUSED else UNANSWERED * timeout
            self.timeline.after(wait / self.clocks[process.name].rate, self._notify_unresponsive, process, place, why)

    def _notify_unresponsive(self, process: SimProcess, place: str, why: str) -> None:
        # A process that was paused itself cannot conclude anything from a missing response.
        if not process.dead and process.paused_until <= self.timeline.now and self._probe_result(process, place) == why:
            self.trace_event(process.name, f"is notified that the process of {place} {why}")
            process.queue_peer_event(PAUSED, place, why)
            self.schedule_iteration(process, self.timeline.now)

    def _probe_result(self, process: SimProcess, place: str) -> str:
        """Return the result of a liveness probe that `process` sends to the simulated machine `place`.

        The result is "" if the peer is neither unreachable nor paused, whether it accepts or refuses the connection.
        """
        if not self.network.is_connected(process.name, place):
            return UNREACHABLE
        other = self.live_process(place)
        stopped = other is not None and other.paused_until > self.timeline.now and not other.busy
        return PROCESS_PAUSED if stopped else ""

    # -----------------------------------------------------------------------------------------------------------------
    # Loop iterations.

    def _arrived(self, target: str, source: str, frame: bytes) -> None:
        process = self.live_process(target)
        if self.trace is not None:
            self._trace_frame(target, source, frame, no_process=process is None)
        if process is not None:
            process.receive(source, frame)
            delay = self.hardware.iteration_delay
            self.schedule_iteration(
                process, self.timeline.now + (delay * self._iteration_rngs[target].random() if delay else 0)
            )

    def schedule_iteration(self, process: SimProcess, at: float) -> None:
        """Schedule a loop iteration of `process` at the time `at`, or as soon as it is no longer paused."""
        at = max(at, process.paused_until, self.timeline.now)
        planned = self._next_iteration_at.get(process.name)
        if not process.dead and (planned is None or at < planned):
            self._next_iteration_at[process.name] = at
            self.timeline.at(at, self._run_iteration, process, at)

    def _run_iteration(self, process: SimProcess, at: float) -> None:
        if process.dead or self._next_iteration_at.get(process.name) != at:
            return
        del self._next_iteration_at[process.name]
        if process.paused_until > self.timeline.now:
            self.schedule_iteration(process, process.paused_until)
            return
        for task in process.parked:
            self.timeline.at(self.timeline.now, self._background, process, task)
        process.parked.clear()
        try:
            process.iterate()
        except Crash:
            self.kill(process.name)
            return
        if process.failure is not None:
            self.stopped(process)
            return
        late = self.hardware.timer_delay
        self.schedule_iteration(
            process, process.due() + (late * self._iteration_rngs[process.name].random() if late else 0)
        )

    def stopped(self, process: SimProcess) -> None:
        """Handle a process that has stopped itself while its machine keeps running."""
        self.trace_event(process.name, f"has stopped itself: {process.failure}")
        self.process_ended(process, power=False)

    def background(self, process: SimProcess, task: Callable[[], Callable[[], None]]) -> None:
        """Run `task` later, as a background thread of the process would, unless the process dies first."""
        delay = self.hardware.snapshot_time * self._disk_rngs[process.name].random()
        self.timeline.after(delay, self._background, process, task)

    def _background(self, process: SimProcess, task: Callable[[], Callable[[], None]]) -> None:
        if process.dead:
            return
        if process.paused_until > self.timeline.now:
            process.parked.append(task)
            return
        try:
            process.calls.append(task())
        except Crash:
            self.kill(process.name)
            return
        self.schedule_iteration(process, self.timeline.now)

    # -----------------------------------------------------------------------------------------------------------------
    # Disks.

    def stall(self, name: str, seconds: float) -> None:
        self.trace_event(name, f"waits for its disk for {seconds:.2f} seconds")
        self._stalled_until[name] = max(self._stalled_until[name], self.timeline.now + seconds)

    def unstall(self, name: str) -> None:
        self._stalled_until[name] = self.timeline.now

    def plan_sync(self, process: SimProcess) -> None:
        """Schedule the completion of the next sync, which may cover several writes."""
        time = self.hardware.sync_time * (1 + self._disk_rngs[process.name].random())
        self.timeline.at(max(self.timeline.now + time, self._stalled_until[process.name]), self._sync, process)

    def _sync(self, process: SimProcess) -> None:
        name = process.name
        if process.dead:
            return
        if self._stalled_until[name] > self.timeline.now:
            self.timeline.at(self._stalled_until[name], self._sync, process)
            return
        try:
            process.storage.work()
        except Crash:
            self.kill(name)
            return
        if process.storage.full:
            self.timeline.after(_RETRY_SECONDS, self._sync, process)
        else:
            self.timeline.after(_IDLE_SECONDS, self._idle, process, process.storage.durable())

    def _idle(self, process: SimProcess, durable: int) -> None:
        if not process.dead and process.storage.durable() == durable:
            try:
                process.storage.idle()
            except Crash:
                self.kill(process.name)

    # -----------------------------------------------------------------------------------------------------------------
    # Links.

    def cut(self, links: Iterable[Link]) -> None:
        self.network.cut(links)

    def heal(self) -> None:
        if not self.network.is_intact:
            self.trace_event("heal", "all links are restored")
            self.network.heal()

    # -----------------------------------------------------------------------------------------------------------------
    # The trace.

    def trace_event(self, who: str, what: str) -> None:
        if self.trace is not None:
            self.trace(f"{self.timeline.now:9.4f} {who:<5} {what}")

    def trace_command(self, process: SimProcess, command: Command) -> None:
        self.trace_event(process.name, f"   {describe_command(command)}")

    def _trace_frame(self, target: str, source: str, frame: bytes, *, no_process: bool) -> None:
        """Trace a frame as its recipient would decode it. If decoding fails, trace its size and the error."""
        reader = Identity(self.members[target], _header_number(frame, -16), _header_number(frame, -40))
        try:
            description = describe_message(decode(frame, reader).message)
        except BadFrame as error:
            description = f"{len(frame)} bytes ({error})"
        self.trace_event(target, f"<- {source} {description}{' (no process)' if no_process else ''}")


def _header_number(frame: bytes, place: int) -> int:
    """Read the recipient's incarnation or the group's fingerprint from the frame's header. This lets a trace show
    frames that the real recipient would reject."""
    return int.from_bytes(frame[HEADER_BYTES + place : HEADER_BYTES + place + 8], "little")
