"""The coordinator for asyncio, which creates all other async handles."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from datetime import timedelta, tzinfo
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, NoReturn, Unpack, overload

from coord._concurrency.event_loops import Cancellations, outcome_of, this_task
from coord._consensus.machine.values import Value
from coord._coordinator import coordinator as coordinators
from coord._durations import in_seconds
from coord._extensions.jobs.options import ScheduleOptions
from coord._extensions.jobs.project_zone import DEFAULT_ZONE
from coord._extensions.jobs.records import DEFAULT_KEEP
from coord._extensions.jobs.sets.definition import SetDefinition
from coord._extensions.transactions import three_phase
from coord._features.callables import Name
from coord._features.calls.local_view import LocalView
from coord._features.calls.status import Member, Status
from coord._features.locks import during_stop, open_work
from coord._features.locks.hold import Hold
from coord._features.locks.options import LockOptions
from coord._features.locks.several import Request
from coord._features.signatures import AsyncDecorator, AsyncLeaderDecorator
from coord._features.usage import guesses
from coord._features.usage.callbacks import is_async, name_of
from coord._features.usage.forwarding import options_in
from coord._features.work import Wrapper
from coord._platform.clock import clock
from coord.aio import election as elections
from coord.aio import lock as locks
from coord.aio.bridge import Bridge, spawn
from coord.aio.cluster import Cluster, Health
from coord.aio.config_map import ConfigMap
from coord.aio.election import Election, Hook
from coord.aio.jobs import AsyncJobDecorator, on_behalf_of_task, once
from coord.aio.last_step import check_cancel_after
from coord.aio.lock import Lock
from coord.aio.recipes import Barrier, Counter, DoubleBarrier, Party
from coord.aio.register import Register
from coord.aio.retry import run_transaction
from coord.aio.schedule import schedule
from coord.aio.schedule_set import AsyncItem, ScheduleSet
from coord.aio.session import Session
from coord.aio.several_locks import Locks
from coord.aio.shards import Shards
from coord.aio.transactions import DistributedTransaction, ThreePhaseTransaction, Transactions, wait_for_recovery
from coord.options import Options

_OWN_CANCELLATION = (
    "coord cancelled this task during its call of stop(), because the task was working under a lock or a leadership. "
    "If the task has left an async generator suspended inside such a block, close the generator before the stop, for "
    "example with contextlib.aclosing()."
)


class Coordinator:
    """The asyncio version of `coord.Coordinator`, which documents the arguments and errors. `sync` is the wrapped
    coordinator.

    `async with` starts and stops the coordinator. A coordinator that was already running is left running. Async
    callbacks and leader functions run on the event loop that started the coordinator. After that event loop ends, they
    run on the next event loop that uses the coordinator. If no event loop is open, async leader functions, election
    callbacks and health checks fail, and other async callbacks wait for the next event loop. coord logs a message in
    both cases.

    The constructor wraps a synchronous coordinator, and the plugins accept both kinds. A handle from `from_env` or
    `open` can be restarted on a new event loop, as FastAPI's test client does for each test. Until the first awaited
    call has started a lazy or forked handle, `session.state` is SUSPENDED and `config.age()` is infinite.

    A callback or leader function that is not async runs on a thread. If it returns an awaitable, that awaitable is run
    on the event loop.

    A coroutine function is treated as follows:

    - As `on_revoked` or `on_jeopardy`, it runs to completion before the lock is released.
    - As `healthcheck`, it is awaited for each check, so a blocked event loop also stops the session's renewal. A
      process that uses only `sync` has no event loop, and needs a regular function.
    - As `callback` or `on_end` of a watch, and in `observe`, `party.watch`, `session.on_change` and `on_stuck`, it is
      called for one event at a time and in order. It does not delay other callbacks.
    - It is rejected with TypeError by `hold.on_lost`, as `work` of `transactions.register`, and as a function that
      computes a name.

    Waiting for a write, a lock, a release or a watch event occupies no thread. Neither does a read of the config map,
    a counter or a party, or a `leader_only` call once the group has answered the process's campaign. A read does use a
    thread on etcd, while the coordinator starts, and for a large listing.

    Other short calls run on the coordinator's own threads, and never on the event loop's default executor. At most 32
    calls of the same method run at once. Further calls of that method wait without a thread, and their `timeout`, or
    `default_timeout`, includes that wait. For `call`, `update` and other methods that run your function, the limit
    applies to each function separately. The coordinator keeps up to 32 idle threads, each for about five seconds.
    `lead`, `run`, `wait`, `wait_ready`, barriers, parties and election observers get a dedicated thread. One thread
    waits for all `async def` functions of `on_leader` and `on_elected`, and one for all items of a shard set.
    """

    def __init__(self, sync: coordinators.Coordinator | Coordinator, *, timeout: float | timedelta = 30.0) -> None:
        """Wrap `sync`, whether or not it is running. `timeout` limits the startup in `async with`, in seconds."""
        self.sync: coordinators.Coordinator = sync.sync if isinstance(sync, Coordinator) else sync
        self._bridge = Bridge(self.sync)
        # With `_caller`, the constructors of synchronous handles accept this coordinator.
        self.caller = self._caller = self._bridge.caller
        #: The replicated config map.
        self.config = ConfigMap(self)
        #: The group's membership.
        self.cluster = Cluster(self._bridge)
        #: Inspection and recovery of database transactions.
        self.transactions = Transactions(self._bridge)
        self._session = Session(self._bridge)
        self._start_timeout = in_seconds(timeout)
        #: The number of open `async with` blocks, and whether one of them started the coordinator.
        self._blocks, self._owned = 0, False

    if not TYPE_CHECKING:  # a type checker would accept every name
        __getattr__ = guesses.coordinator_attribute

    @property
    def name(self) -> str:
        return self.sync.name

    @property
    def group(self) -> str:
        return self.sync.group

    @property
    def options(self) -> Options:
        return self.sync.options

    @property
    def default_timeout(self) -> float:
        """The timeout in seconds for calls that do not specify one. This property is writable."""
        return self.sync.default_timeout

    @default_timeout.setter
    def default_timeout(self, seconds: float | timedelta) -> None:
        self.sync.default_timeout = seconds

    @property
    def has_copy(self) -> bool:
        """Whether reads with `max_age` use this process's own copy of the map, as on a member and on PostgreSQL."""
        return isinstance(self._caller.view, LocalView)

    @property
    def session(self) -> Session:
        return self._session

    async def call[T](self, function: Callable[..., T], *arguments: Any, **keywords: Any) -> T:
        """Run a short blocking call, such as `hold.renew`, on one of the coordinator's threads, and return its result.

        Use it for `hold.renew`, `hold.downgrade`, `leadership.update_value` and `RegisterUnknown.resolve`. Instead of
        the blocking `release` of a hold or a leadership, await `Lock.release` or `Election.resign`. The attributes of a
        hold, and its methods `held`, `check` and `remaining`, never block.

        If the task is cancelled, a call that has already started continues. Raises TypeError for a coroutine function.
        """
        if is_async(function):
            raise TypeError(f"{name_of(function)} is a coroutine function. Await it instead of passing it to call().")
        return await self._bridge.call(function, *arguments, **keywords)

    # -- lifecycle

    async def start(self, timeout: float | timedelta = 30.0) -> Coordinator:
        """Start the coordinator, and return it. If the task is cancelled, the coordinator is stopped again."""
        was_running = self._is_running()
        self._bridge.callbacks.bind(replace=not was_running)
        starting = spawn(partial(self.sync.start, timeout))
        try:
            await outcome_of(starting)
        except asyncio.CancelledError:
            if not was_running:
                starting.add_done_callback(lambda starting: spawn(self.sync.stop))
            raise
        return self

    async def stop(self, timeout: float | timedelta | None = None) -> None:
        """Finish the running work, end the session and close all connections. Completes even if the task is cancelled.

        See `coord.Coordinator.stop` for `timeout`.

        A call from an async leader function or callback, or from a task that it has started, does not wait for that
        function. That includes a task from a `signal.signal` handler that has interrupted the function, so let the
        event loop handle signals.

        A lock's block in an async generator stays open while the generator is suspended, and keeps its lock until the
        generator is closed. The stop can wait for such a block until the end of `timeout`, so close the generator with
        `contextlib.aclosing`. That is necessary if the generator enters `Election.lead`, or enters a lock through
        another context manager, because the stop may otherwise cancel the task that calls `stop`.
        """
        started, timeout = clock(), in_seconds(timeout)
        open_work.exempt_enclosing(self._caller)
        elections.skip_own_steps(self._bridge)
        before = Cancellations.of(this_task())
        stop = elections.on_behalf_of_cleanup(on_behalf_of_task(self.sync.stop))
        try:
            await self._bridge.end_work(stop, timeout)
            seconds = coordinators.backend_of(self.sync).stop_seconds if timeout is None else timeout
            await wait_for_recovery(self.transactions, seconds - (clock() - started))
        except asyncio.CancelledError as error:
            if Cancellations.of(this_task()).direct > before.direct:
                error.add_note(_OWN_CANCELLATION)
            raise

    async def __aenter__(self) -> Coordinator:
        self._bridge.callbacks.bind()
        if not self._is_running() or self._caller.serving.awaits_request:
            await self.start(self._start_timeout)
            self._owned = True
        self._blocks += 1
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._blocks -= 1
        if self._owned and not self._blocks:
            self._owned = False
            await self.stop()

    def _is_running(self) -> bool:
        loop = self._caller.loop
        return not self._bridge.caller.is_deferred and loop is not None and loop.running

    def __repr__(self) -> str:
        return f"<coord.aio.Coordinator of {self.sync!r}>"

    async def status(self) -> Status:
        """Return the state of this coordinator and its group."""
        return await self._bridge.query(self.sync.status)

    async def members(self) -> list[Member]:
        """Return all members, like `cluster.members`."""
        return await self.cluster.members()

    def health(self) -> Health:
        """Return the health checks for probes, such as `await health.why_not_ready()`."""
        return Health(self.sync.health())

    async def wait_ready(self, timeout: float | timedelta | None = None) -> bool:
        """Wait until this coordinator can use the group. Returns False after `timeout` seconds."""
        return await self._bridge.wait(partial(self.sync.wait_ready, timeout))

    async def wait(self, timeout: float | timedelta | None = -1) -> bool:
        """Wait until this coordinator has stopped. Returns False after `timeout` seconds; -1 waits forever.

        Without a timeout, a call that has to start the coordinator retries while the group is unavailable.
        """
        waiter = during_stop.stop_waiter(self._caller)
        return await self._bridge.wait(partial(coordinators.wait_for_stop, self._caller, waiter, timeout))

    # -- transactions and registers

    @overload
    def transaction(
        self, *, protocol: Literal["2pc"] = "2pc", timeout: float | timedelta | None = None
    ) -> DistributedTransaction: ...

    @overload
    def transaction(
        self, *, protocol: Literal["3pc"], participants: Sequence[str], timeout: float | timedelta | None = None
    ) -> ThreePhaseTransaction: ...

    def transaction(
        self, *, protocol: Any = "2pc", participants: Sequence[str] = (), timeout: float | timedelta | None = None
    ) -> DistributedTransaction | ThreePhaseTransaction:
        """Change databases and the config map atomically: `async with here.transaction() as tx`."""
        sync: Any = self.sync.transaction(protocol=protocol, participants=participants, timeout=timeout)
        if isinstance(sync, three_phase.ThreePhaseTransaction):
            return ThreePhaseTransaction(self._bridge, sync)
        return DistributedTransaction(self._bridge, sync)

    async def run_transaction[T](
        self,
        fn: Callable[[DistributedTransaction], Awaitable[T]],
        attempts: int = 5,
        *,
        timeout: float | timedelta | None = None,
    ) -> T:
        """Await `fn(tx)` inside a new transaction, commit the transaction, and return the function's result.

        `fn` runs in the caller's task. Transient failures are retried, as in `coord.Coordinator.run_transaction`.
        """
        result: T = await run_transaction(partial(self.transaction, timeout=timeout), fn, attempts)
        return result

    def register(self, name: str) -> Register:
        """Return a handle on the register `name`. A register stores one value, and works even without a leader."""
        return Register(self, self.sync.register(name))

    async def registers(
        self, prefix: str = "", *, decisions: bool = False, timeout: float | timedelta | None = None
    ) -> list[str]:
        """Return the sorted names of the registers that start with `prefix`. Set `decisions` to list decisions
        instead."""
        return await self._bridge.request(partial(self.sync.registers, prefix, decisions=decisions), timeout)

    async def decide(
        self, name: str, value: Value, *, ttl: float | timedelta | None = None, timeout: float | timedelta | None = None
    ) -> Any:
        """Propose `value` for the decision `name`, and return the winning value. The first proposal wins."""
        return await self._bridge.request(partial(self.sync.decide, name, value, ttl=ttl), timeout)

    async def decided(self, name: str, default: Any = None, *, timeout: float | timedelta | None = None) -> Any:
        """Return the value of the decision `name`, or `default` if nothing has been decided."""
        return await self._bridge.request(partial(self.sync.decided, name, default), timeout)

    async def forget(self, name: str, *, timeout: float | timedelta | None = None) -> bool:
        """Remove a decision, and return whether it existed."""
        return await self._bridge.request(partial(self.sync.forget, name), timeout)

    # -- locks, jobs and elections

    def lock(
        self,
        name: str,
        *,
        shared: bool = False,
        permits: int = 1,
        priority: int = 0,
        lock_delay: float | timedelta | None = None,
        fenced: bool = False,
        reclaim: bool = False,
        timeout: float | timedelta | None = -1,
        ttl: float | timedelta | None = None,
        cached: bool = False,
        metric_label: str | None = None,
        until_commit: bool = True,
        reentrant: bool = False,
    ) -> Lock:
        """Return a handle on the lock `name`."""
        lock = self.sync.lock(
            name,
            shared=shared,
            permits=permits,
            priority=priority,
            lock_delay=lock_delay,
            fenced=fenced,
            reclaim=reclaim,
            timeout=timeout,
            ttl=ttl,
            cached=cached,
            metric_label=metric_label,
            until_commit=until_commit,
            reentrant=reentrant,
        )
        return Lock(self, lock)

    def locks(
        self,
        *names: str,
        shared: bool = False,
        permits: int = 1,
        priority: int = 0,
        lock_delay: float | timedelta | None = None,
        fenced: bool = False,
        reclaim: bool = False,
        timeout: float | timedelta | None = -1,
        ttl: float | timedelta | None = None,
        cached: bool = False,
        metric_label: str | None = None,
        until_commit: bool = True,
        reentrant: bool = False,
    ) -> AbstractAsyncContextManager[dict[str, Hold]]:
        """Return a context manager whose `async with` block holds all of the locks `names`.

        When the `stopping` event of any hold is set, the block is cancelled once, and raises LockLost.
        """
        request = Request(self._bridge.caller, names, **options_in(LockOptions, locals()))
        return Locks(self._bridge, request)

    @overload
    def locked(
        self, name: Name, *, on_busy: Literal["wait", "raise"] = "wait", **options: Unpack[LockOptions]
    ) -> AsyncDecorator[NoReturn]: ...

    @overload
    def locked(
        self, name: Name, *, on_busy: Literal["wait", "skip", "raise"], **options: Unpack[LockOptions]
    ) -> AsyncDecorator[None]: ...

    @guesses.usage('@here.locked("name")')
    def locked(
        self,
        name: Name,
        *,
        timeout: float | timedelta | None = -1,
        on_busy: Literal["wait", "skip", "raise"] = "wait",
        shared: bool = False,
        permits: int = 1,
        priority: int = 0,
        lock_delay: float | timedelta | None = None,
        fenced: bool = False,
        reclaim: bool = False,
        ttl: float | timedelta | None = None,
        cached: bool = False,
        metric_label: str | None = None,
        until_commit: bool = True,
        reentrant: bool = False,
    ) -> AsyncDecorator[None]:
        """Decorate a coroutine function so that each call holds the lock. The function runs in the caller's task.

        When `hold.stopping` is set, the function is cancelled and the call raises LockLost.
        """
        return locks.locked(self._bridge, name, on_busy=on_busy, **options_in(LockOptions, locals()))

    @guesses.usage('@here.once("name", key=lambda: str(date.today()))')
    def once(
        self,
        name: str | Callable[..., str],
        *,
        key: str | Callable[[], Any] = "",
        lock_per_key: bool = False,
        on_busy: Literal["skip", "wait"] | None = None,
        timeout: float | timedelta | None = -1,
        attempts: int | None = None,
        retry: float | timedelta = 60.0,
        keep: float | timedelta = DEFAULT_KEEP,
        time_limit: float | timedelta | None = None,
        lock_delay: float | timedelta | None = None,
        fenced: bool = False,
    ) -> AsyncJobDecorator:
        """Decorate a coroutine function as a job that runs once per period, in the caller's task.

        `key` is required without `lock_per_key`, and may be a coroutine function.
        `await job.run(...)` returns the `JobRun`.

        Cancelling a call cancels the function, records the run as failed and releases the lock. When
        `hold.stopping` is set, the function is cancelled and the call raises LockLost.

        If a cancelled function was awaiting tasks that it has created, the job keeps its lock for them, unless the lock
        is lost. coord cancels such a task once if it still runs 5 s after the function has ended.
        """
        return once(
            self._bridge,
            name,
            key=key,
            lock_per_key=lock_per_key,
            on_busy=on_busy,
            timeout=timeout,
            attempts=attempts,
            retry=retry,
            keep=keep,
            time_limit=time_limit,
            lock_delay=lock_delay,
            fenced=fenced,
        )

    @guesses.usage('@here.schedule("name", "0 2 * * *", tz="UTC")')
    def schedule(
        self,
        name: str,
        when: str | float | timedelta,
        *,
        tz: str | tzinfo = DEFAULT_ZONE,
        grace: float | timedelta | None = None,
        attempts: int | None = None,
        retry: float | timedelta | None = None,
        time_limit: float | timedelta | None = None,
        lock_delay: float | timedelta | None = None,
        fenced: bool = False,
        jitter: float | timedelta = 0,
        immediately: bool = False,
        replace: bool = False,
    ) -> AsyncJobDecorator:
        """Decorate a coroutine function to run on a schedule.

        Each run happens in only one of the processes that declare the schedule.

        Each run is a task on the coordinator's event loop, and is cancelled when `hold.stopping` is set. A process
        starts no runs while that loop is not running. `await job(due=...)` runs a due time manually, in the caller's
        task.
        """
        return schedule(self._bridge, name, when, **options_in(ScheduleOptions, locals()))

    @guesses.usage('@here.schedule_set("name")')
    def schedule_set(
        self,
        name: str,
        *,
        max_running: int = 10,
        tz: str | tzinfo = DEFAULT_ZONE,
        grace: float | timedelta | None = None,
        attempts: int | None = None,
        retry: float | timedelta | None = None,
        time_limit: float | timedelta | None = None,
        lock_delay: float | timedelta | None = None,
        fenced: bool = False,
        jitter: float | timedelta = 0,
        immediately: bool = False,
        replace: bool = False,
    ) -> Callable[[Callable[..., object]], ScheduleSet]:
        """Decorate a coroutine function to run for each item of a set. The runs work like those of `schedule`."""
        options = options_in(ScheduleOptions, locals())
        definition = SetDefinition(
            self._caller, name, partial(AsyncItem, self._bridge), max_running=max_running, **options
        )
        return partial(ScheduleSet, self._bridge, definition)

    def unschedule(self, name: str) -> bool:
        """Withdraw this process's schedule `name`, and return whether it existed. Does not block.

        A run in progress finishes. See `coord.Coordinator.unschedule`.
        """
        return self.sync.unschedule(name)

    async def check_sequencer(
        self, text: str, *, linearizable: bool = True, timeout: float | timedelta | None = None
    ) -> bool:
        """Return whether the lock acquisition identified by `text` (see `Hold.sequencer`) is still valid."""
        return await self._bridge.request(partial(self.sync.check_sequencer, text, linearizable=linearizable), timeout)

    def election(
        self,
        name: str,
        *,
        value: Any = None,
        priority: int = 0,
        stop_timeout: float | timedelta = 20.0,
        on_stuck: Literal["log", "abort"] | Callable[..., object] = "log",
        lock_delay: float | timedelta | None = None,
        ttl: float | timedelta | None = None,
        cancel_after: float | timedelta = 0,
    ) -> Election:
        """Return a candidate for the election `name`. `on_stuck` may be a coroutine function.

        cancel_after: the seconds between `leadership.stopping` and the cancellation of the leader function, the
            function of `run` or the block of `lead`. The leadership is kept meanwhile, and the time counts towards
            `stop_timeout` and a stop's grace period. A lost leadership always cancels the work immediately, and so does
            a call of `stop` by the work itself.
        """
        election = self.sync.election(
            name,
            value=value,
            priority=priority,
            stop_timeout=stop_timeout,
            on_stuck=self._bridge.callbacks.queued(on_stuck, "on_stuck") if callable(on_stuck) else on_stuck,
            lock_delay=lock_delay,
            ttl=ttl,
        )
        return Election(self, election, cancel_after=cancel_after)

    @overload
    def leader_only(
        self,
        name: str,
        *,
        otherwise: Literal["raise"],
        lock_delay: float | timedelta | None = None,
        cancel_after: float | timedelta = 0,
    ) -> AsyncLeaderDecorator[NoReturn]: ...

    @overload
    def leader_only(
        self,
        name: str,
        *,
        otherwise: Literal["skip", "raise"] | None = None,
        lock_delay: float | timedelta | None = None,
        cancel_after: float | timedelta = 0,
    ) -> AsyncLeaderDecorator[None]: ...

    @guesses.usage('@here.leader_only("name")')
    def leader_only(
        self,
        name: str,
        *,
        otherwise: Literal["skip", "raise"] | None = None,
        lock_delay: float | timedelta | None = None,
        cancel_after: float | timedelta = 0,
    ) -> AsyncLeaderDecorator[None]:
        """Decorate a coroutine function so that it runs only in the process that leads the election `name`.

        The function runs in the caller's task. If leadership ends, it is cancelled and the call raises LeadershipLost.
        See `election` for `cancel_after`.
        """
        return elections.leader_only(
            self._bridge, name, otherwise=otherwise, lock_delay=lock_delay, cancel_after=cancel_after
        )

    @overload
    def on_leader(self, fn: Hook, *, cancel_after: float | timedelta = 0) -> Hook: ...

    @overload
    def on_leader(self, *, cancel_after: float | timedelta) -> Callable[[Hook], Hook]: ...

    @guesses.usage("@here.on_leader", takes_function=True)
    def on_leader(self, fn: Hook | None = None, *, cancel_after: float | timedelta | None = None) -> Any:
        """Campaign in the election named "leader", and call `fn(leadership)` each time this process is elected.

        Use it as `@here.on_leader` or `@here.on_leader(cancel_after=5)`. A coroutine function is cancelled that many
        seconds after `leadership.stopping` is set. See `election`.
        """
        if fn is None and cancel_after is None:
            raise TypeError("on_leader needs a function. Use it as in `@here.on_leader`.")
        seconds = check_cancel_after(0 if cancel_after is None else cancel_after)
        if fn is None:
            return partial(self.on_leader, cancel_after=seconds)
        self.sync.on_leader(elections.elected_hook(self._bridge, fn, "on_leader", seconds))
        return fn

    def wrap_work(self, wrapper: Wrapper) -> Wrapper:
        """Run all background work inside the context manager that `wrapper(work)` returns. Returns `wrapper`.

        The context manager is synchronous. For a coroutine function, it is entered in the function's task, so it must
        not block.
        """
        return self.sync.wrap_work(wrapper)

    # -- recipes

    def shards(
        self,
        name: str,
        *,
        count: int | None = None,
        prefix: str | None = None,
        stop_timeout: float | timedelta = 20.0,
        on_stuck: Literal["log", "abort"] | Callable[..., object] = "log",
        lock_delay: float | timedelta | None = None,
        cancel_after: float | timedelta = 0,
    ) -> Shards:
        """Return a handle that distributes items among the live workers. `on_stuck` may be a coroutine function.

        cancel_after: the same as for `election`, applied to each item.
        """
        shards = self.sync.shards(
            name,
            count=count,
            prefix=prefix,
            stop_timeout=stop_timeout,
            on_stuck=self._bridge.callbacks.queued(on_stuck, "on_stuck") if callable(on_stuck) else on_stuck,
            lock_delay=lock_delay,
        )
        return Shards(self._bridge, shards, cancel_after=cancel_after)

    def party(self, name: str, value: Any = None, *, member: str | None = None) -> Party:
        """Return a handle on a named set of live processes."""
        return Party(self._bridge, self.sync.party(name, value, member=member))

    def barrier(self, name: str) -> Barrier:
        """Return a barrier that blocks processes until it is removed."""
        return Barrier(self._bridge, self.sync.barrier(name))

    def double_barrier(self, name: str, count: int) -> DoubleBarrier:
        """Return a handle on a barrier that makes `count` participants start and finish together."""
        return DoubleBarrier(self._bridge, self.sync.double_barrier(name, count))

    def counter(self, name: str, default: int = 0) -> Counter:
        """Return a handle on a shared counter that any process can increment."""
        return Counter(self._bridge, self.sync.counter(name, default))
