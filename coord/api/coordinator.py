"""The coordinator: a user's handle on a group, which makes all other handles."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Any, Literal, TypeVar, overload

from coord.api import election as elections
from coord.api import lock as locks
from coord.api import once as jobs
from coord.api import register as registers
from coord.api import schedule as schedules
from coord.api.backend import Backend
from coord.api.caller import Caller
from coord.api.checks import patience
from coord.api.cluster import Cluster
from coord.api.config_map import ConfigMap
from coord.api.election import Election
from coord.api.lock import Lock
from coord.api.once import Job
from coord.api.recipes.barrier import Barrier, DoubleBarrier
from coord.api.recipes.counter import Counter
from coord.api.recipes.party import Party
from coord.api.recipes.shards.handle import Shards
from coord.api.register import Decisions, Register
from coord.api.session import Session
from coord.api.status import Status
from coord.errors import ClosedError, ConfigurationError
from coord.health import Health
from coord.options import Options
from coord.system import forks
from coord.transactions.registry import Transactions
from coord.transactions.retry import run_transaction
from coord.transactions.three_phase import ThreePhaseTransaction
from coord.transactions.transaction import DistributedTransaction

T = TypeVar("T")
CoordinatorT = TypeVar("CoordinatorT", bound="Coordinator")


class Coordinator:
    """A handle on a group: `config`, `lock()`, `election()`, `session`, `cluster`, `status()` and the recipes. It is
    either a `coord.Node` or a `coord.Client`. Safe for use by any thread.

    Not to be used after a fork: the child has no background thread, so every call raises `ForkedError` there.
    """

    def __init__(self, caller: Caller | None = None) -> None:
        """A `Node` or a `Client` gives its caller. Without one, this is a coordinator that is never started."""
        forks.set_hooks()
        if caller is None:
            caller = Caller("", "coord", Options(), self.status)
        self._caller = caller
        self._backend: Backend | None = None
        self.config = ConfigMap(caller)
        self.cluster = Cluster(caller)
        self.session = Session(caller)
        self.transactions = Transactions(caller)
        self._decisions = Decisions(caller)

    @property
    def name(self) -> str:
        """The name by which others see it."""
        return self._caller.name

    @property
    def group(self) -> str:
        return self._caller.group

    @property
    def options(self) -> Options:
        return self._caller.options

    @property
    def default_timeout(self) -> float:
        """Seconds that a call waits if it is given no other timeout. May be set."""
        return self._caller.default_timeout

    @default_timeout.setter
    def default_timeout(self, seconds: float) -> None:
        if not _is_number(seconds) or seconds < 0:
            raise ValueError(f"default_timeout={seconds!r}: expected seconds, 0 or more")
        self._caller.default_timeout = seconds

    def start(self: CoordinatorT, timeout: float = 30.0) -> CoordinatorT:
        """Start the background thread and return this coordinator. Raises Unavailable after `timeout` seconds.

        A `Node` opens its data directory, recovers and listens. It does not wait for other members: each later call
        does, within its own timeout. A group of one is ready on return. Raises ConfigurationError, IdentityError or
        StorageError.

        A `Client` attaches to a member. Its Unavailable lists the addresses tried and why each one failed. Raises
        IdentityError if the members belong to another group, and AuthenticationError if either side rejects the other's
        key. The client of `coord.open` also raises the errors of a `Node`. Only that client can be started again after
        `stop`, and ignores this call while it is running.
        """
        backend_of(self).start(_bounded(timeout))
        return self

    def stop(self, timeout: float | None = None) -> None:
        """Resign from elections, end the session and close all connections. A member that runs in this process hands
        over its leadership and stops; with `coord.open`, another process of the host takes the member over.

        Idempotent. Returns within about `timeout` seconds. Waiting calls raise an error, and later calls raise
        `ClosedError`. Locks that are still held are released, so first stop the work that they protect.

        With `voters=`, the last process of a host also makes the member leave the group. The default timeout is 20 s
        then, and otherwise 5 s.
        """
        backend = backend_of(self)
        backend.stop(backend.stop_seconds if timeout is None else _bounded(timeout))

    def __enter__(self: CoordinatorT) -> CoordinatorT:
        if self._caller.loop is None or self._caller.starter is not None:
            self.start()
        self._caller.running_loop().check()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def status(self) -> Status:
        """Return the state of this coordinator and its group. Raises Unavailable after `default_timeout`.

        A member reports its own state. A client reports the state of the member that it is attached to, with its own
        `name`, `loop_lag` and `started_at` and the role "client". With `coord.open`, the process that runs the member
        reports the member's role. On etcd, the indexes are etcd's revision, and there is no leader or member list.
        """
        return backend_of(self).status()

    def health(self) -> Health:
        """Checks for probes: `alive()`, `ready()` and `leads()` return "" or why not, within about a second."""
        return backend_of(self).health()

    def wait_ready(self, timeout: float | None = None) -> bool:
        """Wait until this coordinator can use the group: a leader is known, plain reads are up to date, and the group
        has not refused its session (`max_sessions`). Return False if that takes longer than `timeout` seconds;
        `timeout=0` returns the current state."""
        loop = self._caller.running_loop()
        loop.check()
        view, own = self._caller.view, loop.engine.own
        deadline = self._caller.deadline(loop, timeout)
        # Waits for the session too: a refusal arrives one round trip after the leader is known.
        if timeout != 0 and loop.when(lambda: (own.is_open and view.is_ready()) or None, deadline):
            return True
        return view.is_ready() and own.refusal is None

    def wait(self, timeout: float | None = -1) -> bool:
        """Block until this coordinator has stopped. Returns True once `stop` was called, by another thread or a signal
        handler; False if it still runs after `timeout` seconds (-1: for ever; None: `default_timeout`). Raises the
        reason if it stopped by itself; ClosedError if it was never started."""
        loop, seconds = self._caller.running_loop(), patience(timeout, self.default_timeout)
        if not loop.outlast(None if seconds == float("inf") else seconds):
            return False
        with suppress(ClosedError):
            loop.check()
        return True

    @overload
    def transaction(
        self, *, protocol: Literal["2pc"] = "2pc", timeout: float | None = None
    ) -> DistributedTransaction: ...

    @overload
    def transaction(
        self, *, protocol: Literal["3pc"], participants: Sequence[str], timeout: float | None = None
    ) -> ThreePhaseTransaction: ...

    def transaction(
        self, *, protocol: str = "2pc", participants: Sequence[str] = (), timeout: float | None = None
    ) -> DistributedTransaction | ThreePhaseTransaction:
        """Change databases and the config map, all or nothing: `with here.transaction() as tx: tx.enlist(...)`.

        protocol: "2pc": the group's log decides. "3pc": the members named in `participants` and this one decide, and
            the config map takes no part. ConfigurationError if they cannot.
        timeout: seconds for which its first `enlist`, and its commit, wait for the group; None: `default_timeout`.
        """
        if protocol != "2pc" or participants:
            self._caller.require("transactions")
        if protocol == "3pc":
            return ThreePhaseTransaction(self._caller, self.transactions, participants, timeout)
        if protocol != "2pc" or participants:
            raise ConfigurationError(f'protocol={protocol!r}: expected "3pc" with participants, or "2pc" without')
        return DistributedTransaction(self._caller, self.config, self.transactions, timeout)

    def run_transaction(
        self, fn: Callable[[DistributedTransaction], T], attempts: int = 5, *, timeout: float | None = None
    ) -> T:
        """Call `fn(tx)` in a `transaction()`, commit, and return the function's result. If the transaction fails for a
        transient reason, roll it back and call `fn` again with a new one. So `fn` must enlist its resources and do its
        reads itself, and must have no effect outside the transaction.

        It retries after a `TransactionAborted` that is `retryable`; after a database's deadlock, serialization failure,
        timeout or lost connection in `fn`; and if the commit of the map alone raises Conflict, Unavailable or
        QueueFull. It never retries if any part may have committed. Other errors, and the error of the last attempt,
        are raised unchanged.

        attempts: the maximum number of calls of `fn`. The delay between them is random: up to 0.1 s at first, then up
            to twice as long each time, and at most 2 s.
        timeout: as for `transaction`, for each attempt.

        Raises ConfigurationError for invalid `attempts`, and TypeError for a coroutine or generator function.
        """
        return run_transaction(self._caller, partial(self.transaction, timeout=timeout), fn, attempts)

    # -- registers

    def register(self, name: str) -> Register:
        """A handle on one value that can be read and written while the group has no leader. Sends nothing yet."""
        self._caller.require("registers")
        return Register(self._caller, name)

    def registers(self, prefix: str = "", *, decisions: bool = False, timeout: float | None = None) -> list[str]:
        """The names of the registers, or of the `decisions`, with `prefix`, in order. Asks a majority page by page, so
        writes under way may show or not."""
        self._caller.require("registers")
        return registers.names(self._caller, prefix, decisions, timeout)

    def decide(self, name: str, value: Any, *, ttl: float | None = None, timeout: float | None = None) -> Any:
        """Propose `value`, and return the value that is decided for `name`: the first that was proposed. Idempotent.
        Errors as for `Register`.

        ttl: if this proposal wins, the decision is removed after this many seconds, at least 0.1, and never earlier.
            With None, it stays until `forget`, and each process caches a value of up to 4 KiB for a minute.
        """
        self._caller.require("registers")
        return self._decisions.decide(name, value, timeout, ttl)

    def decided(self, name: str, default: Any = None, *, timeout: float | None = None) -> Any:
        """The value that is decided for `name`, or `default`. Proposes nothing."""
        self._caller.require("registers")
        return self._decisions.decided(name, default, timeout)

    def forget(self, name: str, *, timeout: float | None = None) -> bool:
        """Remove a decision; True if there was one. Other processes may go on answering with it for a minute, so do not
        use the name again before that."""
        self._caller.require("registers")
        return self._decisions.forget(name, timeout)

    # -- locks and elections

    def lock(
        self,
        name: str,
        *,
        shared: bool = False,
        permits: int = 1,
        priority: int = 0,
        lock_delay: float | None = None,
        fenced: bool = False,
        reclaim: bool = False,
        timeout: float | None = -1,
        ttl: float | None = None,
    ) -> Lock:
        """A handle on the lock `name`, which sends nothing to the group before `acquire`. A handle holds the lock once
        at a time; two handles exclude each other, also within one process.

        shared: hold the lock together with other shared holders, but with no exclusive one.
        permits: how many may hold the lock at a time, each in a numbered slot with tokens of its own; all who use the
            lock must give the same number.
        priority: higher ones are granted first; -1000 to 1000.
        lock_delay: seconds for which the lock stays closed if its holder was lost before it released it; 0 to 60. None:
            `session_ttl`, or `ttl` if that is less; 0 if `fenced`.
        fenced: every resource that the lock protects compares tokens, so there is no need for a delay.
        reclaim: this member, recognised by its name, need not wait for a delay that its own loss has caused.
        timeout: seconds for which `with` waits for the lock, then LockTimeout; -1: for ever; None: `default_timeout`.
        ttl: seconds, at least 0.1, after which a hold is lost unless you call `hold.renew()`. It also ends with the
            session, as every hold does.

        ConfigurationError for an invalid name or number.
        """
        return Lock(
            self._caller,
            name,
            shared=shared,
            permits=permits,
            priority=priority,
            lock_delay=lock_delay,
            fenced=fenced,
            reclaim=reclaim,
            timeout=timeout,
            ttl=ttl,
        )

    def locked(
        self,
        name: str | Callable[..., str],
        *,
        timeout: float | None = -1,
        on_busy: Literal["wait", "skip", "raise"] = "wait",
        shared: bool = False,
        permits: int = 1,
        priority: int = 0,
        lock_delay: float | None = None,
        fenced: bool = False,
        reclaim: bool = False,
        ttl: float | None = None,
    ) -> Callable[[Callable[..., T]], Callable[..., T | None]]:
        """Decorator: each call of the function holds the lock. A parameter named `hold` is given the `Hold`.

        name: a literal name, or a function of the call's arguments: `lambda customer: f"customer/{customer}"`.
        on_busy: what to do if the lock is taken. "wait" for it up to `timeout` seconds (-1: for ever), then
            LockTimeout; "skip" the call, which returns None; "raise" LockTimeout. The last two wait only if a `timeout`
            is given.

        The other arguments are those of `lock`. LockLost if the lock was lost during the call. TypeError for a
        coroutine or generator function, or if the function returns an awaitable or a generator.
        """
        return locks.locked(
            self._caller,
            name,
            timeout=timeout,
            on_busy=on_busy,
            shared=shared,
            permits=permits,
            priority=priority,
            lock_delay=lock_delay,
            fenced=fenced,
            reclaim=reclaim,
            ttl=ttl,
        )

    def once(
        self,
        name: str | Callable[..., str],
        *,
        key: str | Callable[[], str | None],
        on_busy: Literal["skip", "wait"] = "skip",
        timeout: float | None = -1,
        attempts: int | None = None,
        retry: float = 60.0,
        keep: float = 172_800.0,
    ) -> Callable[[Callable[..., T]], Job[T]]:
        """Decorator: make the function a job that runs once in each period, however many workers call it. A call runs
        the function unless the job is done under the period's key. If a worker dies after the work and before the group
        has recorded it, the job runs again: make it idempotent, or pass `attempts=1`.

        A call returns the function's result, or None if it did not run. `job.run(...)` returns a `JobRun` with the
        reason. `job(key="...")` runs another period, as for a backfill. Parameters named `key` and `hold` receive the
        period's key and the `Hold` of the job's lock.

        name: the job's name, or a function of the call's arguments that returns it. A string is never formatted.
        key: the current period, such as "2026-12-20", or a function that returns it, or None to skip the call. It
            has 1 to 200 bytes in UTF-8, and must never come back after a different key.
        on_busy: while another worker runs the job, "skip" the call, or "wait" up to `timeout` seconds (-1: forever).
        attempts: give up a period after this many starts, including those of workers that died. None: no limit.
        retry: seconds after a failed run before the job may start again. The caller gets the exception.
        keep: seconds for which the records of explicit keys and of the last 1,000 periods are kept. The current
            period's record does not expire.

        TypeError if the function or `key` is a coroutine or generator function, or returns an awaitable or a generator.
        A call raises LockLost if this process was paused or partitioned beyond its lease: the work is done, but another
        worker repeats it. Unavailable, QuotaExceeded and similar errors before the work mean that it did not start.
        """
        return jobs.once(
            self._caller,
            name,
            key=key,
            on_busy=on_busy,
            timeout=timeout,
            attempts=attempts,
            retry=retry,
            keep=keep,
        )

    def schedule(
        self,
        name: str,
        when: str | float,
        *,
        tz: str = "UTC",
        grace: float | None = None,
        attempts: int | None = None,
        retry: float = 60.0,
    ) -> Callable[[Callable[..., T]], Job[T]]:
        """Decorator: run the function on a timetable, once across all processes that declare it. Does not block, and
        takes effect when the coordinator has started. Each run has its own thread, and is a call of `once` with the due
        time as its key. Runs never overlap, only the newest due time runs, and exceptions are logged.

        Parameters named `due` and `hold` receive the due time, as an aware datetime in `tz`, and the `Hold` of the
        job's lock. `job()` runs the newest due time by hand unless it is done, and `job(due=...)` an older one.

        when: a cron expression with five fields, or an interval of at least 1 second, counted from 1970.
        tz: the IANA name of the time zone, such as "Europe/Berlin".
        grace: seconds after a due time in which its run or a retry may begin. None: until the next due time.
        attempts: give up a due time after this many starts, including those of workers that died. None: no limit.
        retry: seconds after a failed run before it may start again.

        ConfigurationError for an invalid argument, or if this coordinator has another schedule of that name. TypeError
        if the function has other required parameters, or is a coroutine or generator function.
        """
        return schedules.schedule(self._caller, name, when, tz=tz, grace=grace, attempts=attempts, retry=retry)

    def check_sequencer(self, text: str, *, linearizable: bool = True, timeout: float | None = None) -> bool:
        """Whether the hold that `text`, a `Hold.sequencer`, names still stands. ValueError if `text` is no sequencer.

        `linearizable`: asks a quorum, so the answer is that of now; else it is that of the local copy, which may lag.
        Either way the hold may end right after the answer: only the resource can refuse a late write, by its token.
        """
        return locks.check_sequencer(self._caller, text, linearizable=linearizable, timeout=timeout)

    def election(
        self,
        name: str,
        *,
        value: Any = None,
        priority: int = 0,
        stop_timeout: float = 20.0,
        on_stuck: Literal["log", "abort"] | Callable[..., object] = "log",
        lock_delay: float | None = None,
        ttl: float | None = None,
    ) -> Election:
        """A candidate for the election `name`; it does not stand before `volunteer`, `run` or `lead`.

        value: published while it leads, see `Election.leader`; anything the config map can hold, up to 4096 bytes.
        priority: higher ones are elected first, but a leader is never deposed for one.
        stop_timeout: seconds that a leader's work has to stop in, once it is told to.
        on_stuck: what to do if the work goes on for longer after the leadership was lost: "log" an error, "abort" the
            process, or a function to call.
        lock_delay, ttl: as for `lock`. A leader that fails to call `leadership.renew()` within `ttl` stands again.
        """
        return Election(
            self._caller,
            name,
            value=value,
            priority=priority,
            stop_timeout=stop_timeout,
            on_stuck=on_stuck,
            lock_delay=lock_delay,
            ttl=ttl,
        )

    def leader_only(
        self, name: str, *, otherwise: Literal["skip", "raise"] = "skip", lock_delay: float | None = None
    ) -> Callable[[Callable[..., T]], Callable[..., T | None]]:
        """Decorator: the function runs only in the process that leads the election `name`. In all others a call returns
        None, or raises NotHeld if `otherwise` is "raise". A parameter named `leadership` is given the `Leadership`.

        The first call stands for election, unless the process does already, and waits up to 5 s until somebody leads.
        For a job that is to be done once in each period there is `once`. lock_delay: as for `lock`.
        TypeError as for `locked`."""
        return elections.leader_only(self._caller, name, otherwise=otherwise, lock_delay=lock_delay)

    def on_leader(self, fn: Callable[..., T]) -> Callable[..., T]:
        """Decorator: stand for the election "leader", and call `fn(leadership)` whenever elected. TypeError for a
        coroutine or generator function."""
        return elections.on_leader(self._caller, fn)

    # -- recipes

    def shards(
        self,
        name: str,
        *,
        count: int | None = None,
        prefix: str | None = None,
        stop_timeout: float = 20.0,
        on_stuck: Literal["log", "abort"] | Callable[..., object] = "log",
        lock_delay: float | None = None,
    ) -> Shards:
        """Return a handle on items that are divided among the live workers: see `coord.Shards`. Sends nothing.

        name: 1 to 100 bytes in UTF-8, without "/".
        count: the items are the numbers 0 to `count - 1`; at most 1,024.
        prefix: the items are the keys of the config map with this prefix. Keys beyond 1,024 get no owner, and an error
            is logged.
        stop_timeout, on_stuck, lock_delay: as for `election`, for each item.

        ConfigurationError for an invalid argument, or unless exactly one of `count` and `prefix` is given.
        """
        return Shards(
            self._caller,
            name,
            count=count,
            prefix=prefix,
            stop_timeout=stop_timeout,
            on_stuck=on_stuck,
            lock_delay=lock_delay,
        )

    def party(self, name: str, value: Any = None, *, member: str | None = None) -> Party:
        """A list of the processes that are here: see `coord.Party`."""
        return Party(self._caller, name, value, member=member)

    def barrier(self, name: str) -> Barrier:
        """A barrier at which processes wait until it is removed: see `coord.Barrier`."""
        return Barrier(self._caller, name)

    def double_barrier(self, name: str, count: int) -> DoubleBarrier:
        """A barrier for `count` participants, which begin together and end together: see `coord.DoubleBarrier`."""
        return DoubleBarrier(self._caller, name, count)

    def counter(self, name: str, default: int = 0) -> Counter:
        """A number that every process may add to: see `coord.Counter`."""
        return Counter(self._caller, name, default)


def _is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and not math.isnan(value)


def _bounded(timeout: float) -> float:
    """Check the timeout of a start or stop, and limit it to what the operating system can wait for."""
    if not _is_number(timeout):
        raise ValueError(f"timeout={timeout!r}: expected seconds")
    return min(max(0.0, timeout), 1e6)


def backend_of(coordinator: Coordinator) -> Backend:
    """Return the coordinator's backend. Raises ClosedError for a bare `Coordinator()`, which has none."""
    if coordinator._backend is None:
        raise ClosedError("This coordinator has no group. Create one with coord.open, coord.connect or coord.Node.")
    return coordinator._backend


def set_backend(coordinator: Coordinator, backend: Backend) -> None:
    """Give a coordinator that is not running its backend."""
    coordinator._backend = backend
