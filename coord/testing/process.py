"""One process of a simulated member. It has its own clock, and runs the real `Replica` one loop iteration at a time.

The process can crash before any command of the Raft core and before any file operation.
"""

from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, Protocol

from coord._backends.backup.automatic import finish_recovery
from coord._client.proposals import Maker, Proposal
from coord._client.reads import Read
from coord._consensus.raft.batch import Batch
from coord._consensus.raft.messages import Command, InstallSnapshot
from coord._consensus.storage.directory import open_directory
from coord._consensus.wire.frame import Identity, fingerprint
from coord._consensus.wire.peer_messages import AnyMessage
from coord._member.applier import Applier
from coord._member.inbox import Inbox
from coord._member.replica import Replica
from coord.errors import ClosedError, CoordError
from coord.options import Options
from coord.testing.disk import DATA, SimDisk, SimStorage
from coord.testing.hardware import Hardware, StartArguments
from coord.testing.network import Network
from coord.testing.random_streams import stream
from coord.testing.timeline import Timeline
from coord.transports.base import Arrival, PeerEvent

#: Maximum seconds between loop iterations while the process is stopping.
_LEAVING_SECONDS = 0.05


class Crash(BaseException):
    """Simulates a crash of the process at this point."""


class Watcher:
    """Receives a callback for every action of a member, as it happens. The methods of this base class do nothing."""

    def started(self, process: SimProcess) -> None:
        """Called after the process has recovered."""

    def before_step(self, process: SimProcess, sender: str, message: AnyMessage) -> None:
        """Called before the process handles a message."""

    def after_step(self, process: SimProcess, sender: str, message: AnyMessage) -> None:
        """Called after the process has handled a message."""

    def before_command(self, process: SimProcess, command: Command) -> None:
        """Called before the process executes a command from its Raft core.

        All earlier input has been handled by then.
        """

    def sending(self, process: SimProcess, to: str, message: AnyMessage) -> None:
        """Called when the process sends a message."""

    def after_disk(self, process: SimProcess) -> None:
        """Called after the process has checked the progress of its disk."""

    def applied(self, process: SimProcess, batch: Batch) -> None:
        """Called after the process has applied `batch`."""

    def installed(self, process: SimProcess, command: InstallSnapshot) -> None:
        """Called after the process has installed a snapshot."""

    def settling(self, process: SimProcess, sequence: int, reply: Any) -> None:
        """Called when the process receives the reply to a command from its own session."""

    def after_iteration(self, process: SimProcess) -> None:
        """Called at the end of each loop iteration."""


class WatchedApplier(Applier):
    """The real applier, which also reports to the watcher."""

    _replica: WatchedReplica

    def _apply(self, batch: Batch) -> None:
        super()._apply(batch)
        process = self._replica.process
        process.watcher.applied(process, batch)

    def settle(self, sequence: int, reply: Any) -> None:
        process = self._replica.process
        process.watcher.settling(process, sequence, reply)
        super().settle(sequence, reply)


class WatchedInbox(Inbox):
    """The real inbox, which also reports to the watcher."""

    _replica: WatchedReplica

    def _step(self, sender: Identity, message: AnyMessage) -> None:
        self._watched(super()._step, sender, message)

    def _step_known(self, sender: Identity, message: Any) -> None:
        self._watched(super()._step_known, sender, message)

    def _watched(self, step: Callable[[Identity, Any], None], sender: Identity, message: AnyMessage) -> None:
        process = self._replica.process
        process.current_sender = sender
        process.watcher.before_step(process, sender.name, message)
        step(sender, message)
        process.watcher.after_step(process, sender.name, message)


class WatchedReplica(Replica):
    """The real replica, which also reports to the watcher."""

    applier_class = WatchedApplier
    inbox_class = WatchedInbox
    process: SimProcess

    def _check_disk(self) -> None:
        super()._check_disk()
        self.process.watcher.after_disk(self.process)

    def _perform(self, command: Command) -> None:
        process = self.process
        process.count_down()
        process.trace_command(command)
        process.watcher.before_command(process, command)
        super()._perform(command)
        if type(command) is InstallSnapshot:
            process.watcher.installed(process, command)

    def send(self, to: str, message: AnyMessage) -> None:
        self.process.check_alive()
        self.process.watcher.sending(self.process, to, message)
        super().send(to, message)


class ProcessEnvironment(Protocol):
    """The interface that a process needs from its simulation."""

    seed: int
    group: str
    epoch: int
    members: dict[str, str]
    starts: dict[str, StartArguments]
    disks: dict[str, SimDisk]
    hardware: Hardware
    timeline: Timeline
    network: Network
    watcher: Watcher
    trace: Callable[[str], None] | None

    @property
    def options(self) -> Mapping[str, Options]: ...

    def place_at(self, address: str) -> str | None: ...

    def local_time(self, name: str) -> float: ...

    def wall_time(self, name: str) -> float: ...

    def time_of(self, name: str, local: float) -> float: ...

    def schedule_iteration(self, process: SimProcess, at: float) -> None: ...

    def plan_sync(self, process: SimProcess) -> None: ...

    def probe(self, process: SimProcess, place: str, timeout: float) -> None: ...

    def background(self, process: SimProcess, task: Callable[[], Callable[[], None]]) -> None: ...

    def trace_command(self, process: SimProcess, command: Command) -> None: ...


class SimProcess:
    """A simulated process, from its start until it crashes or stops itself. `Simulation` can then start a new process
    on the same disk."""

    #: Whether a pause simulates an application that holds the GIL instead of a SIGSTOP. libzmq then still handshakes.
    busy = False

    def __init__(self, simulation: ProcessEnvironment, name: str, start_number: int, crash_countdown: int = -1) -> None:
        """Recover the state from disk. Like a real node, this may raise StorageError, IdentityError or
        ConfigurationError. It raises Crash if a simulated crash occurs."""
        self.simulation = simulation
        self.watcher = simulation.watcher
        #: The place where it runs, and which member it is.
        self.name = name
        self.member = simulation.members[name]
        self.start = simulation.starts[name]
        #: The members it is connected to, with their addresses.
        self.peers: dict[str, str] = {}
        self._formatted = False
        #: The sender of the message that is being handled.
        self.current_sender: Identity | None = None
        self.start_number, self.dead = start_number, False
        #: Until when the process is stopped (SIGSTOP), in the simulation's time.
        self.paused_until = 0.0
        #: The number of commands and file operations until a crash. Negative if no crash is scheduled.
        self.crash_countdown = crash_countdown
        self.inbox: deque[Arrival] = deque()
        self.events: list[PeerEvent] = []
        self.reads: list[Read] = []
        self.proposals: list[Proposal] = []
        self.calls: deque[Callable[[], None]] = deque()
        #: Background work that became due while the process was paused.
        self.parked: list[Callable[[], Callable[[], None]]] = []
        #: During a graceful stop (closing the session and transferring leadership), the deadline on the local clock.
        self.leaving_until: float | None = None
        self._handing_over = False
        #: The time of the next loop iteration, on the local clock.
        self.due_local = 0.0
        self.rng = stream(simulation.seed, "process", name, start_number)
        self.disk: SimDisk = simulation.disks[name]
        self.disk.before = self._file_operation
        self.storage = self._open()
        known = self._directory.identity
        identity = Identity(
            self.member,
            known.incarnation,
            known.fingerprint,
            known.group_number,
            slot=0,
        )
        # Set before the constructor runs, which already uses it.
        self.replica = WatchedReplica.__new__(WatchedReplica)
        self.replica.process = self
        WatchedReplica.__init__(
            self.replica,
            identity,
            self.start.peers,
            simulation.options[name],
            self.storage,
            send=self._send,
            set_peers=self._set_peers,
            keep_group_number=self._directory.set_group_number,
            background=self._background,
            rng=self.rng,
            now=self.local(),
            epoch=simulation.epoch,
            # On an empty disk, an earlier process of this member may still be alive elsewhere.
            alone=not self._formatted,
            group=simulation.group,
            expect=self.start.expect,
            join=self.start.join,
            seeds=self.start.seeds and self.start.seeds.stored_in(self._directory),
            wall_clock=lambda: simulation.wall_time(self.name),
        )
        self.replica.reply, self.replica.peer_monitor.check_paused = self._reply, self._probe

    def _open(self) -> SimStorage:
        simulation, hardware = self.simulation, self.simulation.hardware
        mint_from = stream(simulation.seed, "mint", self.name, self.start_number)

        def mint() -> int:
            return mint_from.getrandbits(64) or 1

        def format() -> int:
            self._formatted = True
            return mint()

        if self.start.seeds is not None and self.start.seeds.voters:
            ttl, now = simulation.options[self.name].session_ttl, simulation.wall_time(self.name)
            finish_recovery(self.disk, DATA, ttl, hardware.segment_bytes, mint=mint, wall_clock=lambda: now)
        self._directory = open_directory(
            DATA,
            group=simulation.group,
            name=self.member,
            fingerprint=fingerprint(simulation.group, [] if self.start.seeds else list(self.start.peers)),
            mint=format,
            files=self.disk,
        )
        storage = SimStorage(
            self._directory,
            self.disk,
            mint=mint,
            segment_bytes=hardware.segment_bytes,
            inline=not hardware.sync_time,
            request_sync=lambda: simulation.plan_sync(self),
        )
        storage.on_progress(self._disk_progressed)
        return storage

    # -----------------------------------------------------------------------------------------------------------------
    # The local clock.

    def local(self) -> float:
        return self.simulation.local_time(self.name)

    def due(self) -> float:
        """Return the deadline for the next loop iteration, in simulation time."""
        return self.simulation.time_of(self.name, self.due_local)

    # -----------------------------------------------------------------------------------------------------------------
    # Requests from callers, which the next loop iteration handles.

    def propose(
        self, maker: Maker, arguments: tuple[Any, ...], done: Callable[[Any], None], expires_at: float = float("inf")
    ) -> Proposal | None:
        """Simulate `Loop.propose`, without waiting for queue space. `expires_at` is on this process's clock."""
        options = self.replica.options
        proposal = self.replica.numbering.begin(
            maker,
            arguments,
            done,
            most=options.max_pending,
            max_bytes=options.max_batch_bytes,
            timeout=0.0,
            expires_at=expires_at,
        )
        if proposal is not None:
            self.proposals.append(proposal)
            self.wake()
        return proposal

    def read(self, read: Read) -> None:
        """Queue a read for the next loop iteration, as `Loop.read` does."""
        self.reads.append(read)
        self.wake()

    def wake(self) -> None:
        self.simulation.schedule_iteration(self, self.simulation.timeline.now)

    def _disk_progressed(self) -> None:
        """Wake the process if it needs to handle its disk's progress, as the real loop does."""
        if self.replica.disk_progressed():
            self.wake()

    # -----------------------------------------------------------------------------------------------------------------
    # Incoming frames and events.

    def receive(self, source: str, frame: bytes) -> None:
        self.inbox.append((source.encode(), frame))

    def queue_peer_event(self, kind: str, place: str, why: str = "") -> None:
        """Queue a peer event about the process on the simulated machine `place`."""
        place_at = self.simulation.place_at
        self.events += [
            PeerEvent(kind, name, why) for name, address in self.peers.items() if place_at(address) == place
        ]

    # -----------------------------------------------------------------------------------------------------------------
    # One loop iteration.

    def iterate(self) -> None:
        """Run one loop iteration. Raises Crash when the countdown to a scheduled crash reaches zero."""
        if self.calls:
            self.replica.enqueue(self.proposals)
            self.proposals = []
        calls, self.calls = self.calls, deque()
        for call in calls:
            call()
        frames, self.inbox = list(self.inbox), deque()
        events, self.events = self.events, []
        proposals, self.proposals = self.proposals, []
        reads, self.reads = self.reads, []
        self.due_local = self.replica.iterate(self.local(), frames, events, proposals, reads)
        self.watcher.after_iteration(self)
        if self.leaving_until is not None and self.failure is None and self._has_left(self.leaving_until):
            self.replica.end(ClosedError(f"member {self.name!r} has been stopped"))
            self.storage.close()

    def leave(self, seconds: float) -> None:
        """Simulate `Loop.stop`, which shuts down gracefully within `seconds`."""
        self.leaving_until = self.local() + seconds
        self.wake()

    def _has_left(self, deadline: float) -> bool:
        """Run one step of a graceful shutdown. If more steps remain, schedule the next step and return False."""
        replica = self.replica
        waits = replica.may_decide() and self.local() < deadline
        if not self._handing_over:
            if replica.close_session() and waits:
                self.due_local = min(self.due_local, self.local() + _LEAVING_SECONDS)
                return False
            self._handing_over = replica.hand_over()
            if not self._handing_over:
                return True
        if waits and replica.handed_over() is None:
            self.due_local = min(self.due_local, self.local() + _LEAVING_SECONDS)
            return False
        return True

    @property
    def failure(self) -> CoordError | None:
        """The error with which the replica stopped itself, if any."""
        return self.replica.failure

    def count_down(self) -> None:
        self.check_alive()
        if self.crash_countdown == 0:
            raise Crash
        self.crash_countdown -= self.crash_countdown > 0

    def check_alive(self) -> None:
        """Raise Crash if a watcher has killed the process during this loop iteration."""
        if self.dead:
            raise Crash

    def trace_command(self, command: Command) -> None:
        if self.simulation.trace is not None:
            self.simulation.trace_command(self, command)

    def _file_operation(self, kind: str) -> None:
        self.count_down()

    def _send(self, to: str, frame: bytes) -> bool:
        place = self.simulation.place_at(self.peers.get(to, ""))
        if place is None:
            return False
        self.simulation.network.send(self.name, place, frame)
        return True

    def _reply(self, route: bytes, frame: bytes) -> bool:
        self.simulation.network.send(self.name, route.decode(), frame)
        return True

    def _probe(self, peer: str, timeout: float) -> None:
        place = self.simulation.place_at(self.peers.get(peer, ""))
        if place is not None:
            self.simulation.probe(self, place, timeout)

    def _set_peers(self, addresses: Mapping[str, str]) -> None:
        self.peers = dict(addresses)

    def _background(self, task: Callable[[], Callable[[], None]]) -> None:
        self.simulation.background(self, task)
