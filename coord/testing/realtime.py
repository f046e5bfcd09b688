"""Runs a test group in real time, with a thread per node and an in-memory network and disks."""

import copy
import random
import threading
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence

from coord._backends.member import MemberBackend
from coord._backends.member_config import MemberConfig
from coord._client.loop import Loop
from coord._consensus.storage.directory import DataDirectory, open_directory
from coord._coordinator.coordinator import set_backend
from coord._entry_points.node import Node
from coord._features.calls.caller import caller_of
from coord._lifecycle.serving import KitMode
from coord._member.replica import Replica
from coord._platform.clock import clock
from coord._platform.own_threads import new_thread
from coord._platform.statements import InterruptSafeCondition
from coord.errors import ClosedError, CoordError
from coord.options import Options
from coord.testing.memory_disk import MemoryDisk
from coord.transports.base import Arrival, PeerEvent
from coord.transports.memory import LinkFaults, MemoryNetwork, MemoryTransport

#: Options for fast elections. The group replaces an unresponsive leader in about half a second. A busy machine causes
#: more elections, but never incorrect results. The in-memory disk is never slow, so the member syncs on its own thread.
QUICK = Options(heartbeat=0.05, election_timeout=(0.3, 0.6), session_ttl=2.0, fsync="inline", wal_segment_bytes=1 << 20)

GROUP = "testing"
_DIRECTORY = "/data"
#: Seconds to wait for a member's thread to respond. A thread that hangs for longer is abandoned.
_THREAD_TIMEOUT = 5.0
#: A condition may become true although no member does anything, so it is checked at least this often.
_POLL_SECONDS = 0.1


def addresses(names: Sequence[str]) -> dict[str, str]:
    """Return placeholder addresses, which nodes require. Nothing listens on them."""
    return {name: f"ipc://{name}" for name in names}


class Disk:
    """A thread-safe, in-memory implementation of `coord._consensus.storage.files.Files` that outlives the member."""

    def __init__(self, disk: MemoryDisk | None = None) -> None:
        self._disk = disk if disk is not None else MemoryDisk()
        self._lock = threading.Lock()

    def image(self) -> Disk:
        """Return a copy for the next process. Later writes by the current process do not affect it."""
        with self._lock:
            disk = copy.deepcopy(self._disk)
        disk.restart()
        return Disk(disk)

    def make_directory(self, path: str) -> None:
        with self._lock:
            self._disk.make_directory(path)

    def names(self, path: str) -> list[str]:
        with self._lock:
            return self._disk.names(path)

    def size(self, path: str) -> int:
        with self._lock:
            return self._disk.size(path)

    def read(self, path: str, offset: int, size: int) -> bytes:
        with self._lock:
            return self._disk.read(path, offset, size)

    def lock(self, path: str, content: bytes) -> int:
        with self._lock:
            return self._disk.lock(path, content)

    def lost(self, handle: int, path: str) -> bool:
        with self._lock:
            return self._disk.lost(handle, path)

    def create(self, path: str, size: int) -> int:
        with self._lock:
            return self._disk.create(path, size)

    def write(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        with self._lock:
            self._disk.write(handle, offset, buffers)

    def write_synced(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        with self._lock:
            self._disk.write_synced(handle, offset, buffers)

    def sync(self, handle: int) -> None:
        with self._lock:
            self._disk.sync(handle)

    def grow(self, handle: int, size: int) -> None:
        with self._lock:
            self._disk.grow(handle, size)

    def sync_path(self, path: str) -> None:
        with self._lock:
            self._disk.sync_path(path)

    def close(self, handle: int) -> None:
        with self._lock:
            self._disk.close(handle)

    def rename(self, old: str, new: str) -> None:
        with self._lock:
            self._disk.rename(old, new)

    def unlink(self, path: str) -> None:
        with self._lock:
            self._disk.unlink(path)

    def sync_directory(self, path: str) -> None:
        with self._lock:
            self._disk.sync_directory(path)


class GroupTransport(MemoryTransport):
    """A transport that can pause the member's thread.

    The thread calls the transport in every loop iteration. To pause the thread, the transport blocks in that call.

    Frames leave at the end of the iteration, so a leader has applied an entry before a follower learns of its commit.
    """

    def __init__(self, network: MemoryNetwork, name: str, on_iteration: Callable[[], None]) -> None:
        super().__init__(network, name, clock)
        self._on_iteration = on_iteration
        self._gate = InterruptSafeCondition()
        self._paused = self._blocked = self._dead = False
        self._unsent: deque[tuple[str, bytes]] = deque()

    def send(self, peer: str, frame: bytes) -> bool:
        self._unsent.append((peer, frame))
        return True

    def _flush(self) -> None:
        while self._unsent:
            super().send(*self._unsent.popleft())

    def receive(self, limit: int) -> list[Arrival]:
        self._flush()
        with self._gate:
            while self._paused:
                self._blocked = True
                self._gate.notify_all()
                self._gate.wait()
            self._blocked = False
            dead = self._dead
        return [] if dead else super().receive(limit)

    def events(self) -> list[PeerEvent]:
        return [] if self._dead else super().events()

    def poll(self, timeout: float) -> None:
        self._flush()
        self._on_iteration()
        super().poll(timeout)

    def close(self) -> None:
        self._flush()
        super().close()
        self._on_iteration()

    def pause(self) -> bool:
        """Pause the member's thread. Return False if the thread does not respond, because it is hung or has exited."""
        with self._gate:
            self._paused = True
        self.wake()
        with self._gate:
            return self._gate.wait_for(lambda: self._blocked, _THREAD_TIMEOUT)

    def resume(self) -> None:
        with self._gate:
            self._paused = False
            self._gate.notify_all()

    def die(self) -> None:
        """Stop delivering frames and events. The thread continues to run until it exits."""
        self._dead = True
        self.resume()


class RealBackend(MemberBackend):
    """An in-memory member that uses no sockets or files."""

    def __init__(self, node: Node, runtime: RealTimeRuntime) -> None:
        peers = addresses(runtime.names)
        config = MemberConfig(
            name=node.name, bind=peers[node.name], peers=peers, group=GROUP, options=node.options, registry=None
        )
        super().__init__(node, config)
        self._runtime = runtime
        self.network: GroupTransport | None = None

    def _open_directory(self) -> DataDirectory:
        return open_directory(
            _DIRECTORY,
            group=self.group,
            name=self.name,
            fingerprint=self._fingerprint,
            mint=lambda: random.SystemRandom().getrandbits(64) or 1,
            files=self._runtime.disks[self.name],
        )

    def _build(self, loop: Loop, rng: random.Random, directory: DataDirectory | None) -> Replica:
        replica = super()._build(loop, rng, directory)
        replica.core.disable_follower_commit()  # see `Group`
        return replica

    def _transport(self) -> GroupTransport:
        self.network = GroupTransport(self._runtime.network, self.name, self._runtime.on_iteration)
        return self.network


class RealTimeRuntime:
    """Implements `coord.testing.group.GroupRuntime`."""

    virtual = False

    def __init__(self, names: Sequence[str], options: Mapping[str, Options], seed: int) -> None:
        self.names = tuple(names)
        self.options = options
        self.network = MemoryNetwork(seed)
        self.disks = {name: Disk() for name in names}
        self._members: dict[str, RealBackend] = {}
        self._started_at = clock()
        self._changed = InterruptSafeCondition()
        #: The number of loop iterations that members have run while a caller was in `wait`.
        self._iterations = 0
        self._waiting = 0

    def now(self) -> float:
        return clock() - self._started_at

    def start(self, name: str) -> Node:
        node = Node(name, group=GROUP, options=self.options[name])
        caller_of(node).serving.test_kit = KitMode.GROUP
        self._members[name] = backend = RealBackend(node, self)
        set_backend(node, backend)
        return node.start()

    def kill(self, name: str) -> None:
        self._end(name, ClosedError(f"member {name!r} was killed by the test"))

    def _end(self, name: str, error: ClosedError) -> None:
        """Kill the member.

        Its thread may keep running, but can no longer affect other members or the state after a restart.
        """
        member = self._members[name]
        loop, transport = caller_of(member.coordinator).running_loop(), member.network
        assert transport is not None
        with self.network.lock:
            if self.network.attached(name) is transport:
                self.network.kill(clock(), name)

        def end() -> None:
            self.disks[name] = self.disks[name].image()
            loop.engine.end(error)

        transport.die()
        try:
            loop.call(end, _THREAD_TIMEOUT)
        except CoordError:
            # The member has just ended, or its thread hangs: the next process finds what was written so far.
            self.disks[name] = self.disks[name].image()
        member.stop(_THREAD_TIMEOUT)

    def pause(self, name: str) -> bool:
        transport = self._members[name].network
        assert transport is not None
        self.network.stop(name)
        return transport.pause()

    def resume(self, name: str) -> None:
        transport = self._members[name].network
        assert transport is not None
        self.network.resume(name)
        transport.resume()

    def cut(self, links: Collection[tuple[str, str]]) -> None:
        for source, target in sorted(links):
            self.network.cut(source, target)

    def partition(self, sides: Sequence[Collection[str]]) -> None:
        self.network.partition(*sides)

    def heal(self) -> None:
        self.network.heal()

    def set_conditions(self, *, loss: float, delay: float) -> None:
        self.network.set_faults(LinkFaults(delay=delay, loss=loss))

    def on_iteration(self) -> None:
        """Wake the callers of `wait`. A member's thread calls this after each loop iteration."""
        if self._waiting:
            with self._changed:
                self._iterations += 1
                self._changed.notify_all()

    def wait(self, condition: Callable[[], object], seconds: float) -> bool:
        """Wait until `condition()` is true. The condition is called without holding any lock, because it may block on a
        member's thread."""
        deadline = clock() + seconds
        with self._changed:
            self._waiting += 1
        try:
            while True:
                seen = self._iterations
                if condition():
                    return True
                left = deadline - clock()
                if left <= 0:
                    return False
                with self._changed:
                    if self._iterations == seen:
                        self._changed.wait(min(left, _POLL_SECONDS))
        finally:
            with self._changed:
                self._waiting -= 1

    def close(self) -> None:
        """Kill all members concurrently. Leadership is not transferred, because no member remains to take it."""
        threads = []
        for name, node in self._members.items():
            if node.network is not None:
                node.network.resume()
            loop = caller_of(node).loop
            if loop is not None and loop.running:
                closed = ClosedError(f"the group of member {name!r} was closed")
                threads.append(new_thread(self._end, name="end-process", args=(name, closed)))
        for thread in threads:
            thread.start()
        deadline = clock() + 4 * _THREAD_TIMEOUT
        for thread in threads:
            thread.join(max(0.0, deadline - clock()))
