"""`coord.aio`: the same interface for asyncio. Calls that wait are awaited; a cancelled one leaves nothing behind.

    async with coord.aio.Node() as node:
        await node.config.put("k", 1)
        async with node.lock("only-one") as hold: ...
        async for event in node.config.watch("db/"): ...

Nothing polls, and no thread waits for a write, a lock or an event: the coordinator's background thread hands each
result to the event loop. Calls that are rare and short (start and stop, a client's reads, changes of the members) run
on threads of the coordinator, never on the event loop's default threads, which belong to the host.

A block is cancelled at the moment it loses its lock or leadership, and raises `LockLost` or `LeadershipLost`. (A thread
cannot be cancelled.)

What must not live here: anything that is not about waiting; that is in the modules that this one wraps.
"""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from functools import partial
from types import TracebackType
from typing import Any, TypeVar

import coord.node as members
from coord.aio.jobs import AsyncJob, async_job
from coord.aio.transactions import AsyncTransaction, AsyncTransactions
from coord.aio.watch import Watch as Watch
from coord.api import config_writes as writes
from coord.api import coordinator as coordinators
from coord.api import election as elections
from coord.api import lock as locks
from coord.api import register as registers
from coord.api.caller import Caller, caller_of
from coord.api.config_map import Transaction, changes_of, open_watch
from coord.api.config_writes import Entry
from coord.api.hold import Hold, end_of, leave
from coord.api.leadership import Leader, Leadership
from coord.api.local_view import LocalView
from coord.api.lock import LockInfo
from coord.api.session import Session
from coord.api.status import Member, Status
from coord.client import Client
from coord.engine.proposals import Maker
from coord.engine.reads import Read
from coord.errors import CoordError, LeadershipLost, LockTimeout
from coord.errors import QueueFull as QueueFull  # released programs may import it from here
from coord.machine import commands
from coord.machine.replies import intent_in
from coord.machine.values import Value
from coord.member.replica import member_of
from coord.opening import Opened
from coord.system.event_loops import Interruption, Landing, this_task
from coord.system.threads import fresh

T = TypeVar("T")

#: Threads for calls that block; further calls queue.
_THREADS = 32

# Programs know it by this name, and tools that list what a module offers go by `__module__`.
Watch.__module__ = __name__


def Node(*arguments: Any, **settings: Any) -> Coordinator:
    """A member of a group; takes the arguments of `coord.Node`. `async with`, or `start`, starts it."""
    return Coordinator(members.Node(*arguments, **settings))


def connect(*arguments: Any, **settings: Any) -> Coordinator:
    """A client of a group; takes the arguments of `coord.Client`. `async with`, or `start`, starts it."""
    return Coordinator(Client(*arguments, **settings))


def open(*arguments: Any, **settings: Any) -> Coordinator:
    """One of the processes of a host that share a member; takes the arguments of `coord.open`, except `timeout` and
    `lazy`. `async with`, or `start`, starts it."""
    return Coordinator(Opened(*arguments, **settings))


class Coordinator:
    """A `coord.Node` or `coord.Client` for one event loop; `sync` is the original. `async with` starts and stops it; if
    it runs already, it is left running.

    Errors are those of the same calls of `sync`. Cancelling a call that writes does not undo the write.
    """

    def __init__(self, sync: coordinators.Coordinator) -> None:
        self.sync = sync
        self.caller = caller_of(sync)
        self.config = ConfigMap(self)
        self.transactions = AsyncTransactions(sync.transactions, self.call)
        self._threads = ThreadPoolExecutor(_THREADS, "coord-aio")
        self._started = False

    @property
    def name(self) -> str:
        return self.sync.name

    @property
    def has_copy(self) -> bool:
        """Whether this process has its own copy of the state, so that plain reads never wait."""
        return isinstance(self.caller.view, LocalView)

    @property
    def session(self) -> Session:
        """The coordinator's session. Its methods never block."""
        return self.sync.session

    async def call(self, function: Callable[..., T], *arguments: Any, **keywords: Any) -> T:
        """Run `function`, which may block, on a thread of this coordinator, and return its result. For calls without an
        `async` form, such as `call(node.sync.barrier("ready").wait)`. If this is cancelled, the function goes on, and
        its result is dropped."""
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._threads, partial(function, *arguments, **keywords))

    async def start(self, timeout: float = 30.0) -> Coordinator:
        """As `coord.Node.start`."""
        starting = asyncio.ensure_future(self.call(self.sync.start, timeout))
        try:
            await asyncio.shield(starting)
        except asyncio.CancelledError:
            # The start may still succeed, so stop it when it is done.
            starting.add_done_callback(lambda done: self._threads.submit(self.sync.stop))
            raise
        return self

    async def stop(self, timeout: float = 5.0) -> None:
        """As `coord.Node.stop`, which goes on even if this is cancelled."""
        await asyncio.shield(self.call(self.sync.stop, timeout))
        self._threads.shutdown(wait=False)

    async def __aenter__(self) -> Coordinator:
        self._started = self.caller.loop is None
        if self._started:
            await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._started:
            await self.stop()

    def __repr__(self) -> str:
        return f"<coord.aio.Coordinator of {self.sync!r}>"

    async def status(self) -> Status:
        return await self.call(self.sync.status)

    async def members(self) -> list[Member]:
        """As `sync.cluster.members`. Use `call` for the other methods of `sync.cluster`."""
        return await self.call(self.sync.cluster.members)

    def transaction(self, *, timeout: float | None = None) -> AsyncTransaction:
        """As `coord.Coordinator.transaction`: `async with here.transaction() as tx: await tx.enlist(...)`."""
        return AsyncTransaction(self.sync.transaction(timeout=timeout))

    def register(self, name: str) -> Register:
        return Register(self, self.sync.register(name))

    async def decide(self, name: str, value: Value, *, ttl: float | None = None, timeout: float | None = None) -> Any:
        return await self.call(self.sync.decide, name, value, ttl=ttl, timeout=timeout)

    async def decided(self, name: str, default: Any = None, *, timeout: float | None = None) -> Any:
        return await self.call(self.sync.decided, name, default, timeout=timeout)

    async def forget(self, name: str, *, timeout: float | None = None) -> bool:
        return await self.call(self.sync.forget, name, timeout=timeout)

    def lock(self, name: str, **options: Any) -> Lock:
        """As `coord.Coordinator.lock`."""
        return Lock(self, self.sync.lock(name, **options))

    def once(self, name: str, **options: Any) -> Callable[[Callable[..., Awaitable[T]]], AsyncJob[T]]:
        """As `coord.Coordinator.once`, for coroutine functions. The function is cancelled when the job's lock is lost,
        and the call raises `LockLost` then. `await job.run(...)` returns the `JobRun`."""

        def decorate(fn: Callable[..., Awaitable[T]]) -> AsyncJob[T]:
            return async_job(self.sync, self.call, fn, name, options)

        return decorate

    def election(self, name: str, **options: Any) -> Election:
        """As `coord.Coordinator.election`."""
        return Election(self, self.sync.election(name, **options))


class Register:
    """As `coord.Register`; all its methods are awaited, and run on the coordinator's threads."""

    def __init__(self, coordinator: Coordinator, sync: registers.Register) -> None:
        self.sync = sync
        call: Callable[..., Awaitable[Any]] = coordinator.call
        self.get, self.entry, self.set = partial(call, sync.get), partial(call, sync.entry), partial(call, sync.set)
        self.compare_and_set, self.update = partial(call, sync.compare_and_set), partial(call, sync.update)
        self.increment, self.delete = partial(call, sync.increment), partial(call, sync.delete)


# ---------------------------------------------------------------------------------------------------------------------
# The config map.


class ConfigMap:
    """As `coord.ConfigMap`. To read a member's own copy without waiting, use `node.sync.config["k"]`."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        self._map = coordinator.sync.config
        self._was_current = False

    async def get(self, key: str, default: Any = None, *, linearizable: bool = False, **options: Any) -> Any:
        entry = await self.entry(key, linearizable=linearizable, **options)
        return default if entry is None else entry.value

    async def entry(
        self, key: str, *, linearizable: bool = False, timeout: float | None = None, **options: Any
    ) -> Entry | None:
        if self._coordinator.has_copy and not options:
            await self._copy(linearizable, timeout)
            return self._map.entry(key)
        return await self._coordinator.call(self._map.entry, key, linearizable=linearizable, timeout=timeout, **options)

    async def items(
        self, prefix: str = "", *, linearizable: bool = False, timeout: float | None = None
    ) -> list[tuple[str, Any]]:
        return await self._range(self._map.items, prefix, linearizable, timeout)

    async def entries(
        self, prefix: str = "", *, linearizable: bool = False, timeout: float | None = None
    ) -> list[Entry]:
        return await self._range(self._map.entries, prefix, linearizable, timeout)

    async def keys(self, prefix: str = "", *, linearizable: bool = False, timeout: float | None = None) -> list[str]:
        return await self._range(self._map.keys, prefix, linearizable, timeout)

    async def _copy(self, linearizable: bool, timeout: float | None) -> None:
        """Wait until this process's own copy is as new as the read wants it."""
        if linearizable:
            await _confirm_reads(self._coordinator.caller, timeout)
        elif not self._was_current:
            # The first plain read may have to wait for the group, which it must not do here.
            caller = self._coordinator.caller
            await self._coordinator.call(caller.config_as_of, False, timeout)
            self._was_current = not member_of(caller.running_loop()).freshness.is_blank

    async def _range(
        self, read: Callable[..., list[T]], prefix: str, linearizable: bool, timeout: float | None
    ) -> list[T]:
        if self._coordinator.has_copy:
            await self._copy(linearizable, timeout)
            return read(prefix)
        return await self._coordinator.call(read, prefix, linearizable=linearizable, timeout=timeout)

    async def put(
        self, key: str, value: Value, *, ephemeral: bool = False, ttl: float | None = None, timeout: float | None = None
    ) -> int:
        arguments = writes.put_arguments(key, value, ephemeral, ttl)
        return int((await self._write(commands.put, arguments, timeout))[1])

    async def compare_and_set(
        self,
        key: str,
        value: Value,
        *,
        revision: int,
        ephemeral: bool = False,
        ttl: float | None = None,
        timeout: float | None = None,
    ) -> int:
        put = writes.put_arguments(key, value, ephemeral, ttl)
        arguments = (*put, writes.check_revision(revision))
        return int((await self._write(commands.put, arguments, timeout))[1])

    async def delete(self, key: str, *, revision: int | None = None, timeout: float | None = None) -> bool:
        arguments = writes.delete_arguments(key, revision)
        return bool((await self._write(commands.delete, arguments, timeout))[2])

    async def delete_prefix(self, prefix: str, *, timeout: float | None = None) -> int:
        return (await self._write(commands.delete_prefix, writes.prefix_arguments(prefix), timeout))[2]

    async def renew(self, key: str, ttl: float, *, revision: int | None = None, timeout: float | None = None) -> None:
        await self._write(commands.renew_key, writes.renew_arguments(key, ttl, revision), timeout)

    async def update(
        self, key: str, fn: Callable[[Any], Value], *, default: Any = None, timeout: float | None = None
    ) -> Any:
        """As `coord.ConfigMap.update`, but calls `fn` on another thread than the event loop's."""
        return await self._coordinator.call(self._map.update, key, fn, default=default, timeout=timeout)

    @asynccontextmanager
    async def transaction(self, *, timeout: float | None = None) -> AsyncIterator[Transaction]:
        """`async with config.transaction() as t: t.put(...)`: commits at the end of the block, unless that raised."""
        transaction = self._map.transaction(timeout=timeout)
        yield transaction
        transaction.revision = (await self._write(commands.transaction, changes_of(transaction), timeout))[1]

    def watch(
        self,
        prefix: str = "",
        *,
        from_revision: int | None = None,
        initial: bool = True,
        conflate: bool = True,
        exact: bool = False,
    ) -> Watch:
        """`async for event in config.watch("db/")`, as `coord.ConfigMap.watch`; `close` ends it. If anything else
        ends it, the `async for` raises the reason."""
        return Watch(
            partial(open_watch, self._coordinator.caller, prefix, from_revision, initial, conflate, None, exact=exact),
            self._coordinator,
        )

    async def _write(self, maker: Maker, arguments: tuple[Any, ...], timeout: float | None) -> tuple[int, int, int]:
        """As `Caller.write`."""
        caller, loop = self._coordinator.caller, self._coordinator.caller.running_loop()
        deadline = caller.deadline(loop, timeout)
        caller.require_time(timeout)
        if not loop.engine.own.is_open:
            await self._coordinator.call(caller.await_session, deadline)
            if (left := deadline - loop.clock()) <= 0:
                raise caller.no_answer(True, timeout)
            timeout = left
        reply = await self._propose(maker, arguments, timeout)
        while id := intent_in(reply):
            decided = await self._coordinator.call(caller.view.await_decision, id, deadline)
            if not decided or (left := deadline - loop.clock()) <= 0:
                break
            reply = await self._propose(maker, arguments, left)
        return writes.outcome(reply, caller.view.config)

    async def _propose(self, maker: Maker, arguments: tuple[Any, ...], timeout: float | None) -> Any:
        caller, landing = self._coordinator.caller, Landing[Any]()
        begin = partial(caller.propose_for, landing, maker, arguments, timeout, lambda reply: reply)
        if not begin(blocking=False) and not await self._coordinator.call(begin, blocking=True):
            raise caller.queue_full()
        return await landing.future


async def _confirm_reads(caller: Caller, timeout: float | None) -> None:
    """Wait until this member's copy of the state is as new as the group's was when this was called."""
    loop = caller.running_loop()
    loop.check()
    if loop.clock() < loop.engine.reads_until:
        return
    landing = Landing[CoordError | None]()
    read = Read(landing.set_result)
    try:
        loop.read(read)
        error = await asyncio.wait_for(landing.future, caller.read_deadline(loop, timeout) - loop.clock())
    except asyncio.TimeoutError:
        raise caller.no_answer(True, timeout) from None
    finally:
        read.abandoned = True
    if error is not None:
        raise fresh(error)


# ---------------------------------------------------------------------------------------------------------------------
# Locks and elections.


class Lock:
    """As `coord.Lock`. `async with lock as hold:` is cancelled, and raises `LockLost`, when the lock is lost.

    Of a hold's methods only `release`, `renew` and `downgrade` block: await `Lock.release` instead, and use
    `Coordinator.call` for the others.
    """

    def __init__(self, coordinator: Coordinator, lock: locks.Lock) -> None:
        self._coordinator = coordinator
        self._lock = lock
        #: The `async with` statements that tasks are in, with what each holds.
        self._entered: list[tuple[Hold, Interruption]] = []

    @property
    def name(self) -> str:
        return self._lock.name

    async def acquire(self, blocking: bool = True, timeout: float | None = -1) -> Hold | None:
        """As `coord.Lock.acquire`: None if the lock was not granted in time."""
        return await self._acquire(blocking, timeout, in_block=False)

    async def _acquire(self, blocking: bool, timeout: float | None, in_block: bool) -> Hold | None:
        user = weakref.ref(this_task())
        acquisition = locks.Acquisition(self._lock, blocking, timeout, user, in_block=in_block)
        try:
            steps = acquisition.steps(lambda loop: Landing[object]())
            with suppress(StopIteration):
                step = next(steps)
                while True:
                    if isinstance(step, locks.Step):
                        seconds = None if step.seconds == float("inf") else step.seconds
                        await asyncio.wait([step.told.future], timeout=seconds)
                        step = steps.send(step.told.future.done())
                    else:
                        step = steps.send(await self._coordinator.call(step))
            return acquisition.hold
        except BaseException:
            acquisition.give_up()
            raise

    async def release(self) -> None:
        """As `coord.Lock.release`, which goes on even if this is cancelled."""
        here = self._innermost()
        release = self._lock.release if here is None or end_of(here[0]) else here[0].release
        await asyncio.shield(self._coordinator.call(release))

    async def describe(self) -> LockInfo:
        return await self._coordinator.call(self._lock.describe)

    async def locked(self) -> bool:
        return await self._coordinator.call(self._lock.locked)

    async def __aenter__(self) -> Hold:
        hold = await self._acquire(True, self._lock.timeout, in_block=True)
        if hold is None:
            raise LockTimeout(f"lock {self.name!r} was not granted in time")
        interruption = Interruption()
        self._entered.append((hold, interruption))
        hold.on_lost(lambda reason: interruption.interrupt())
        return hold

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # Without a block of its own, this task leaves one that another task has entered.
        entry = self._innermost() or self._entered[-1]
        self._entered.remove(entry)
        hold, interruption = entry
        ours = interruption.end(error)
        # Raises LockLost if the lock was lost, unless the block ended with an error of its own.
        await asyncio.shield(self._coordinator.call(leave, hold, self._lock, None if ours else error))

    def _innermost(self) -> tuple[Hold, Interruption] | None:
        """The innermost `async with` statement of this handle that the present task is in."""
        task = this_task()
        return next((entry for entry in reversed(self._entered) if entry[1].task is task), None)

    def __repr__(self) -> str:
        return f"<coord.aio.Lock of {self._lock!r}>"


class Election:
    """As `coord.Election`. For hooks and `volunteer`, use `sync`."""

    def __init__(self, coordinator: Coordinator, election: elections.Election) -> None:
        self.sync = election
        self._coordinator = coordinator

    @property
    def is_leader(self) -> bool:
        return self.sync.is_leader

    async def leader(self) -> Leader | None:
        return await self._coordinator.call(self.sync.leader)

    def lead(self, timeout: float | None = -1) -> Lead:
        """`async with election.lead() as leadership`: enters when elected, resigns at the end. The block is cancelled
        when the leadership ends, and raises `LeadershipLost`."""
        return Lead(self._coordinator, self.sync, timeout)

    async def run(self, fn: Callable[..., Awaitable[T]], *arguments: Any, **keywords: Any) -> T:
        """Stand for election, and await `fn(leadership, ...)` when elected. If the leadership ends meanwhile, cancel
        `fn` and stand again. Otherwise resign when `fn` ends, and return its result or raise its error."""
        while True:
            try:
                async with self.lead() as leadership:
                    return await fn(leadership, *arguments, **keywords)
            except LeadershipLost:
                self._coordinator.caller.running_loop().check()

    def __repr__(self) -> str:
        return f"<coord.aio.Election of {self.sync!r}>"


class Lead:
    """One candidacy, and the leadership that follows. A thread of its own keeps them up until the block ends."""

    def __init__(self, coordinator: Coordinator, election: elections.Election, timeout: float | None) -> None:
        self._coordinator = coordinator
        self._election = election
        self._timeout = timeout
        self._interruption: Interruption | None = None
        #: Set once the block has begun, or never will begin; and set once it has ended.
        self._entered, self._left = threading.Event(), threading.Event()

    async def __aenter__(self) -> Leadership:
        self._elected, self._ended, self._served = Landing[Leadership](), Landing[None](), False
        # A cancelled task never asks for this exception, and asyncio would log that.
        self._ended.future.add_done_callback(lambda ended: ended.exception())
        threading.Thread(target=self._serve, name=f"coord-lead-{self._election.name}", daemon=True).start()
        try:
            self._leadership = await self._elected.future
            self._interruption = Interruption()
        except asyncio.CancelledError:
            self._left.set()
            self._coordinator._threads.submit(self._election.resign)
            raise
        finally:
            self._entered.set()
        return self._leadership

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._interruption is not None, "left without having been entered"
        ours = self._interruption.end(error)
        self._left.set()
        self._leadership.stopping.set()
        try:
            await asyncio.shield(self._ended.future)
        except LeadershipLost:
            if error is None or ours:
                raise
        if ours:
            raise LeadershipLost(f"election {self._election.name!r} was resigned while its work ran")

    def _serve(self) -> None:
        try:
            with self._election.lead(self._timeout) as leadership:
                self._served = True
                self._elected.set_result(leadership)
                if not self._left.is_set():  # or its task was cancelled, and may have resigned before this one stood
                    leadership.stopping.wait()
                self._entered.wait()
                if self._interruption is not None:
                    self._interruption.interrupt()
                self._left.wait()
        except BaseException as error:
            (self._ended if self._served else self._elected).set_exception(error)
        else:
            self._ended.set_result(None)
