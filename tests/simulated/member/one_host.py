"""One machine in virtual time: a single member that skips syncs, its workers, and a disk whose page cache can fail.

The member, its storage, the restore detection and the clients are production code. `Violation` is raised for two valid
holders, a skipped lock-delay, a token or revision that does not increase, and a lost config write.
"""

import errno
import math
import random
import threading
from collections.abc import Callable
from functools import partial
from typing import Any
from unittest import mock

import coord
from coord._backends.backup import rollback
from coord._client.lock_request import GRANTED, HELD, LockRequest
from coord._client.proposals import Proposal
from coord._client.remote import inline_calls
from coord._client.remote.engine import Remote
from coord._client.remote.member_selector import MemberSelector
from coord._consensus.machine import commands, replies
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.values import encode_value
from coord._consensus.storage.directory import open_directory
from coord._consensus.storage.disk import DiskStorage
from coord._consensus.storage.offline import open_stopped
from coord._consensus.storage.unsynced import MARKER
from coord._consensus.wire.frame import Identity, fingerprint
from coord._features.calls.inline_caller import MAX_WAIT_SECONDS
from coord._member.replica import Replica
from coord._member.seeds import Seeds
from coord._member.unsynced_locks import holder_wait
from coord.testing.memory_disk import MemoryDisk
from coord.testing.timeline import Timeline
from coord.transports.base import DOWN, UP, PeerEvent

TTL = 2.0
OPTIONS = coord.Options(
    heartbeat=0.1, election_timeout=(0.5, 1.0), session_ttl=TTL, snapshot_entries=150, wal_segment_bytes=1 << 16
)
ADDRESSES = {"a": "tcp://a:1", "b": "tcp://b:1"}
LATENCY = 0.001
IDLE_SECONDS = 0.5


class Violation(Exception):
    """A guarantee was broken."""


class Crash(BaseException):
    """Ends the member's process in the middle of a file operation."""


def require(condition: object, message: str) -> None:
    if not condition:
        raise Violation(message)


class PageCache(MemoryDisk):
    """A disk on which writeback can fail. As on Linux, only the next sync of the file reports the error."""

    def __init__(self, capacity: int | None = None) -> None:
        super().__init__(capacity)
        self._unreported: list[object] = []

    def drop_pages(self, prefix: str = "", *, is_reported: bool = True) -> None:
        """Lose the unsynced writes to the files whose names start with `prefix`, so that readers no longer see them."""
        for names in self._names.values():
            for name, file in names.items():
                if name.startswith(prefix):
                    if self._take_pending(file) and is_reported:
                        self._unreported.append(file)
                    file.data[:] = file.durable_data

    def drop_sizes(self) -> None:
        """Lose the unsynced file sizes too, as a file system does that fails and is mounted again."""
        for names in self._names.values():
            for file in names.values():
                file.size = file.durable_size

    def write_back(self) -> None:
        """Store all dirty pages, as the kernel does from time to time."""
        for names in self._names.values():
            for file in names.values():
                for change in self._take_pending(file):
                    change.apply(file)

    def sync(self, handle: int) -> None:
        super().sync(handle)
        self._report(handle)

    def write_synced(self, handle: int, offset: int, buffers: Any) -> None:
        super().write_synced(handle, offset, buffers)
        self._report(handle)

    def _report(self, handle: int) -> None:
        if (file := self._opened(handle)) in self._unreported:
            self._unreported.remove(file)
            raise OSError(errno.EIO, "writeback failed")

    def backup(self) -> Any:
        return self._survivor(self._pending)

    def synced_part(self) -> Any:
        return self._survivor([])


class SteppedStorage(DiskStorage):
    """The real storage. The simulation runs the steps of its sync thread."""

    def _start_thread(self) -> None:
        self._thread = threading.Thread()

    def _idle_timeout(self) -> float:
        return 0.0

    def _should_write_inline(self, group: Any) -> bool:
        return False  # the real choice depends on the real clock

    def sync(self) -> None:
        super().sync()
        self._run_thread()

    def append_unsynced(self, batch: Any, commit: int) -> bool:
        is_written = super().append_unsynced(batch, commit)
        self._run_thread()
        return is_written

    def _run_thread(self) -> None:
        while not self._inbox.empty() and self._work():
            pass

    def time_out(self) -> None:
        if super()._idle_timeout() is not None:
            self._work()

    def close(self) -> None:
        self._thread = None
        super().close()


class Process:
    """Runs the loop iterations of an engine."""

    engine: Any

    def __init__(self, host: Host, name: str) -> None:
        self.host = host
        self.name = name
        self.is_running = True
        self.frames: list[tuple[bytes, bytes]] = []
        self.events: list[PeerEvent] = []
        self._due = math.inf

    def send(self, to: str, frame: bytes) -> bool:
        if target := self.host.processes.get(to):
            target.frames.append((self.name.encode(), frame))
            target.wake()
        return target is not None

    def wake(self, at: float = 0.0) -> None:
        at = max(at, self.host.now + LATENCY)
        if at < self._due:
            self._due = at
            self.host.timeline.at(at, self._iterate, at)

    def later(self, seconds: float, action: Callable[[], object]) -> None:
        def act() -> None:
            if self.is_running:
                action()
                self.wake()

        self.host.timeline.after(seconds, act)

    def _iterate(self, at: float) -> None:
        if at == self._due and self.is_running:
            self._due = math.inf
            frames = self.frames
            events = self.events
            self.frames = []
            self.events = []
            self.wake(self.engine.iterate(self.host.now, frames, events))


class Member(Process):
    def __init__(self, host: Host, name: str, disk: PageCache, addresses: dict[str, str]) -> None:
        super().__init__(host, ADDRESSES[name])
        directory = open_directory(
            host.path, group="g", name=name, fingerprint=fingerprint("g", []), mint=host.mint, files=disk
        )
        self.storage = SteppedStorage(directory, mint=host.mint, segment_bytes=8192, boot=host.boot)
        known = directory.identity
        peers: dict[str, str] = {}
        self.engine = Replica(
            Identity(name, known.incarnation, known.fingerprint, known.group_number),
            addresses,
            OPTIONS,
            self.storage,
            send=lambda to, frame: self.send(peers.get(to, ""), frame),
            set_peers=peers.update,
            keep_group_number=directory.set_group_number,
            background=lambda task: self.later(LATENCY, lambda: task()()),
            rng=host.rng,
            now=host.now,
            epoch=1,
            alone=False,
            group="g",
            join=name != "a",
            seeds=Seeds((ADDRESSES["a"],)).stored_in(directory) if addresses[name] else None,
            wall_clock=lambda: host.now,
        )
        self.engine.reply = lambda route, frame: self.send(route.decode(), frame)
        self.engine.syncs_locks = False
        self.storage.unlock_later = self._unlock_later
        self.periodic_tasks = [self.storage.time_out]
        self.later(IDLE_SECONDS, self._run_periodic_tasks)
        host.processes[self.name] = self
        self.wake()

    def _unlock_later(self, unlock: Callable[[], None]) -> None:
        self.host.timeline.after(holder_wait(self.engine.machine, OPTIONS) / NANOSECONDS, unlock)

    def _run_periodic_tasks(self) -> None:
        for task in self.periodic_tasks:
            task()
        self.later(IDLE_SECONDS, self._run_periodic_tasks)


class InlineConnection(Process):
    """A worker's second connection, which carries one lock command at a time."""

    def __init__(self, worker: Worker) -> None:
        super().__init__(worker.host, f"{worker.name}-inline")
        self._worker = worker
        self._pending: Proposal | None = None
        self.host.processes[self.name] = self

    def call(self, maker: Any, arguments: tuple[Any, ...], done: Callable[[Any], None]) -> None:
        remote = self._worker.engine
        proposal = remote.numbering.begin(maker, arguments, done, most=9, max_bytes=999, timeout=0, expires_at=math.inf)
        if self._pending is None and inline_calls.address_for(remote, proposal):
            self._pending = proposal
            self.send(ADDRESSES["a"], inline_calls.frame_of(remote, proposal, self.host.now))
            self._worker.later(MAX_WAIT_SECONDS, partial(self._finish, proposal, b""))
        else:
            remote.enqueue([proposal])

    def wake(self, at: float = 0.0) -> None:
        _, frame = self.frames.pop()
        self._worker.later(LATENCY, partial(self._finish, self._pending, frame))

    def _finish(self, proposal: Proposal | None, frame: bytes) -> None:
        if proposal is None or proposal is not self._pending:
            return
        self._pending = None
        remote = self._worker.engine
        remote.now = self.host.now
        if answer := inline_calls.answer_in(remote, proposal, frame):
            remote.numbering.advance()
            remote.settle_inline(proposal, *answer, shared=False)
        elif inline_calls.needs_sending(remote, proposal):
            remote.enqueue([proposal])


class Worker(Process):
    """A client. If `is_running` is cleared, it is paused, and relies on its locks until its lease ends."""

    def __init__(self, host: Host) -> None:
        super().__init__(host, f"w{host.mint():x}")
        self.engine = Remote(
            Identity(f"{self.name}~00000001", host.mint(), 0),
            "g",
            MemberSelector([ADDRESSES["a"]], host.rng),
            OPTIONS,
            send=self.send,
            set_peers=lambda peers: None,
            rng=host.rng,
            now=host.now,
        )
        self.holds: dict[str, LockRequest] = {}
        self.inline = InlineConnection(self)
        self.events.append(PeerEvent(UP, ADDRESSES["a"]))
        host.processes[self.name] = self
        host.workers.append(self)
        self.wake()

    def relies_on(self, name: str) -> bool:
        hold = self.holds.get(name)
        return hold is not None and hold.state == HELD and hold.lease.is_valid(self.host.now)

    def request(self, name: str, delay: float = TTL, then: Callable[[], object] = int) -> None:
        def notify(request: LockRequest) -> None:
            if request.outcome == GRANTED:
                self.host.check_grant(request)
                self.holds[name] = request
            self.later(self.host.rng.uniform(0, 0.01), then)

        request = LockRequest(name, delay=int(delay * NANOSECONDS), notify=notify, lost=lambda request, why: None)
        requests = self.engine.requests
        if self.host.has_inline_calls and self.engine.is_settled:
            requests.begin(request, self.host.now)
            self.inline.call(request.make, (), partial(requests.answered, request))
        else:
            requests.acquire(request)
        self.wake()

    def acquire(self, name: str, delay: float = TTL) -> None:
        self.request(name, delay)
        self.host.run_until(lambda: name in self.holds)

    def release(self, name: str) -> None:
        hold = self.holds.pop(name, None)
        if hold is not None and hold.state == HELD:
            requests = self.engine.requests
            if self.host.has_inline_calls and self.engine.is_settled:
                requests.expect_release(hold, lambda reply: None)
                self.inline.call(hold.make_release, (name, hold.id, hold.token, ""), partial(requests.released, hold))
            else:
                requests.release(hold, lambda reply: None)
        self.wake()

    def put(self) -> None:
        key = f"k{self.host.mint():x}"
        seen = self.host.seen

        def done(reply: Any) -> None:
            if not isinstance(reply, Exception) and reply[0] == replies.OK:
                require(reply[1] > seen, "a revision was reused")
                self.host.keys.add(key)

        self.engine.submit(commands.put, (key, encode_value(1)), done)
        self.wake()

    def work(self) -> None:
        """Take and release locks forever, and write a key now and then."""
        for name in list(self.holds):
            self.release(name)
        if self.host.rng.random() < 0.05:
            self.put()
        request = partial(self.request, self.host.rng.choice("xy"), then=self.work)
        self.later(self.host.rng.choice([0, 4 * LATENCY]), request)  # only a settled client makes inline calls


class Host:
    """The machine. As in `coord.open`, a member that ends is started again as soon as the directory is unlocked."""

    def __init__(self, path: str, seed: int = 0) -> None:
        """`path` is a real, empty directory for the record of a restore."""
        self.path = path
        #: Whether workers send lock commands inline, which lets the member take its shortcut.
        self.has_inline_calls = True
        self.rng = random.Random(seed)
        self.timeline = Timeline()
        self.disk = PageCache()
        self.boot = b"first"
        self.addresses = {"a": ""}
        self.processes: dict[str, Process] = {}
        self.workers: list[Worker] = []
        self.member: Member | None = None
        self.grants = 0
        self.keys: set[str] = set()
        #: The highest log index that a worker had seen before the last power failure.
        self.seen = 0
        self._tokens: dict[str, int] = {}
        self._delayed_until: dict[str, float] = {}
        self._fault: Callable[[], None] = self.kill
        self.timeline.after(0.0, self._supervise)

    @property
    def now(self) -> float:
        return self.timeline.now

    @property
    def has_marker(self) -> bool:
        return MARKER in self.disk._names.get(self.path, ())

    def mint(self) -> int:
        return self.rng.getrandbits(63) | 1

    def run_until(self, condition: Callable[[], object]) -> None:
        deadline = self.now + 120
        while not condition():
            try:
                assert self.timeline.step(deadline), "the group makes no progress"
            except Crash:
                self._fault()

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        self.timeline.at(end, int)
        self.run_until(lambda: self.now >= end)

    def _supervise(self) -> None:
        self.timeline.after(0.05, self._supervise)
        if self.member is not None and self.member.engine.failure is not None:
            self.stop()
        elif self.member is None and not self.disk._locks:
            self._start()

    def _start(self) -> None:
        with mock.patch.object(rollback, "open_stopped", partial(open_stopped, files=self.disk)):
            rollback.recover_if_restored(self.path, OPTIONS)
        self.member = Member(self, "a", self.disk, self.addresses)
        require(self.member.storage.failure is None, "the log is damaged")
        detector = rollback.RollbackDetector(self.member.engine, self.path, lambda route: True)
        self.member.periodic_tasks.append(detector.check)
        self._notify(UP)

    def _notify(self, kind: str) -> None:
        for worker in self.workers:
            worker.events.append(PeerEvent(kind, ADDRESSES["a"]))
            worker.wake()

    def check_grant(self, request: LockRequest) -> None:
        name = request.name
        require(not any(worker.relies_on(name) for worker in self.workers), "two holders")
        require(request.token > self._tokens.get(name, 0), "a token did not increase")
        require(self.now >= self._delayed_until.get(name, 0), "a lock-delay was skipped")
        self._tokens[name] = request.token
        self.grants += 1

    def check_keys(self) -> None:
        self.run_until(lambda: self.member and self.member.engine.session_open)
        require(all(map(self.member.engine.machine.store.row, self.keys)), "a config write was lost")

    # -- Faults

    def stop(self) -> None:
        self.member.engine.close()
        self._end_member()

    def kill(self) -> None:
        self._end_member()
        self.disk.restart()

    def _end_member(self) -> None:
        if self.member is not None:
            self.member.is_running = False
            del self.processes[self.member.name]
            self.member = None
            self._notify(DOWN)

    def lose_power(self, *, keeps_some: bool = False) -> None:
        """End all processes and reboot. With `keeps_some`, a random part of the unsynced writes survives."""
        self.kill()
        for worker in self.workers:
            worker.is_running = False
            self.seen = max(self.seen, worker.engine.seen.value)
            for name in filter(worker.relies_on, worker.holds):
                self._delayed_until[name] = self.now + TTL + worker.holds[name].delay / NANOSECONDS
        self.workers = []
        self.boot = b"%x" % self.mint()
        self.disk = self.disk.crash(self.rng, subset=self.rng.random() < 0.5) if keeps_some else self.disk.synced_part()

    def crash_at(self, operation: int, fault: Callable[[], None]) -> None:
        """Call `fault` instead of a future file operation. 0 is the next one."""
        disk = self.disk
        count = sum(disk.calls.values()) + operation

        def before(kind: str) -> None:
            if sum(disk.calls.values()) >= count:
                raise Crash

        self._fault = fault
        disk.before = before
