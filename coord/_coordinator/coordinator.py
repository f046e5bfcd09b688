"""The coordinator: the user's handle on a group, and the factory for all other handles."""

import math
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from datetime import timedelta, tzinfo
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, NoReturn, Self, Unpack, overload

from coord._coordinator.backend import Backend
from coord._coordinator.current_health import CurrentHealth
from coord._coordinator.health import Health
from coord._durations import in_seconds
from coord._extensions import register as registers
from coord._extensions.jobs import once as jobs
from coord._extensions.jobs import schedule as schedules
from coord._extensions.jobs.once import NO_KEY, JobDecorator
from coord._extensions.jobs.options import ScheduleOptions
from coord._extensions.jobs.project_zone import DEFAULT_ZONE
from coord._extensions.jobs.records import DEFAULT_KEEP
from coord._extensions.jobs.sets.definition import ItemSchedule, SetDefinition
from coord._extensions.jobs.sets.handle import ScheduleSet
from coord._extensions.jobs.stopping import JobWork
from coord._extensions.recipes.barrier import Barrier, DoubleBarrier
from coord._extensions.recipes.counter import Counter
from coord._extensions.recipes.party import Party
from coord._extensions.recipes.shards.handle import Shards
from coord._extensions.recipes.shards.stopping import ShardWork
from coord._extensions.register import Decisions, Register
from coord._extensions.transactions.registry import Transactions
from coord._extensions.transactions.retry import run_transaction
from coord._extensions.transactions.three_phase import ThreePhaseTransaction
from coord._extensions.transactions.transaction import DistributedTransaction
from coord._features.calls.caller import Caller
from coord._features.calls.status import Status
from coord._features.cluster import Cluster
from coord._features.config.config_map import ConfigMap
from coord._features.elections import decorators as elections
from coord._features.elections.election import Election, LeaderHook
from coord._features.elections.stopping import LeaderWork
from coord._features.locks import during_stop
from coord._features.locks import lock as locks
from coord._features.locks.decorator import locked
from coord._features.locks.hold import Hold
from coord._features.locks.lock import Lock
from coord._features.locks.options import LockOptions
from coord._features.locks.sequencers import check_sequencer
from coord._features.locks.several import Locks, Request
from coord._features.running.background import BackgroundWork
from coord._features.session import Session
from coord._features.signatures import Decorator, LeaderDecorator
from coord._features.stopping import sigterm
from coord._features.usage import guesses, misuse
from coord._features.usage.arguments import timeout_seconds
from coord._features.usage.forwarding import options_in
from coord._features.work import Wrapper, add_wrapper
from coord._platform import forks
from coord._process import server
from coord.errors import ClosedError, ConfigurationError
from coord.options import Options


class Coordinator:
    """A thread-safe handle on a group, and the base class of `coord.Node` and `coord.Client`.

    It provides `config`, `lock()`, `election()`, `session`, `cluster`, `status()` and the recipes.

    A forked child has no background thread, so every call there raises `ForkedError`. The exception is a coordinator
    from `coord.from_env` or `coord.open(on_fork="attach")`.
    """

    def __init__(self, caller: Caller | None = None) -> None:
        """Create the coordinator's handles.

        `Node` and `Client` pass a `caller`. A coordinator without a `caller` cannot start.
        """
        forks.install_hooks()
        if caller is None:
            caller = Caller("", "coord", Options(), self.status)
        caller.background_work = partial(_background_work, caller)
        self._caller = caller
        self._backend: Backend | None = None
        #: The replicated config map.
        self.config = ConfigMap(self)
        #: The group's membership.
        self.cluster = Cluster(caller)
        #: This coordinator's session.
        self.session = Session(caller)
        #: Inspection and recovery of database transactions.
        self.transactions = Transactions(caller)
        self._decisions = Decisions(caller)

    if not TYPE_CHECKING:  # a type checker would accept every name
        __getattr__ = guesses.coordinator_attribute

    @property
    def name(self) -> str:
        """The name that identifies this coordinator to other processes."""
        return self._caller.name

    @property
    def group(self) -> str:
        return self._caller.group

    @property
    def options(self) -> Options:
        return self._caller.options

    @property
    def default_timeout(self) -> float:
        """The timeout in seconds for calls that do not specify one. This property is writable."""
        return self._caller.default_timeout

    @default_timeout.setter
    def default_timeout(self, seconds: float | timedelta) -> None:
        seconds = in_seconds(seconds, "default_timeout")
        if not _is_number(seconds) or seconds < 0:
            raise ValueError(f"default_timeout={seconds!r} is invalid. Pass a non-negative number of seconds.")
        self._caller.default_timeout = seconds

    def start(self, timeout: float | timedelta = 30.0) -> Self:
        """Start the background thread and return this coordinator. Raises Unavailable after `timeout` seconds.

        A `Node` opens its data directory, recovers its state and starts listening. It does not wait for other members.
        Instead, later calls wait for them within their own timeouts. A single-member group is ready on return. Raises
        ConfigurationError, IdentityError or StorageError.

        A `Client` attaches to a member. If that times out, the Unavailable error lists the addresses tried and why each
        one failed. Raises IdentityError if the members belong to another group, and AuthenticationError if either side
        rejects the other's key. A wrong shared secret raises HandshakeFailed, but only at the timeout.

        A client from `coord.open` also raises the errors of a `Node`. Only handles from `coord.open` and
        `coord.from_env` can be restarted after `stop`, or started while they are running. The latter serves in this
        process from this call on, but not in its forked children.
        """
        backend_of(self).start(bounded_timeout(timeout))
        return self

    def stop(self, timeout: float | timedelta | None = None) -> None:
        """Finish the running work, end the session and close all connections. Idempotent.

        The call waits for jobs, for leader and shard functions, and then for the open blocks of locks. If any work
        remains, the session is left to expire, with all its locks and ephemeral keys. Some other holds, such as one
        from `acquire()` on the main thread, are released, so first stop the work that they protect. See "Finishing" in
        docs/reference/processes.md.

        A member that runs in this process then transfers its leadership and stops. With `coord.open`, another process
        on the machine takes over the member. With `voters=`, stopping a machine's last process also removes the member
        from the group.

        timeout: how many seconds to wait for all of that work and those blocks. The call returns at most about a
            second after that. With None, the work gets 20 s, and closing up to 5 s more, or with `voters=` the rest of
            the 20 s if that is longer. Blocks on daemon threads get at most 2 s.

        The call does not wait for cancelled runs of jobs. A job that calls `stop` itself keeps its lock until the
        session expires.

        Waiting calls raise an error, and later calls raise `ClosedError`. A start that is in progress is aborted, and
        raises `ClosedError`.
        """
        backend_of(self).stop(None if timeout is None else bounded_timeout(timeout))

    def __enter__(self) -> Self:
        if self._caller.loop is None or self._caller.lifecycle.is_restartable:
            with server.scoped_start():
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
        self._caller.await_start(None)  # first, because the start may install a temporary group's backend
        return backend_of(self).status()

    def health(self) -> Health:
        """Return the health checks for probes.

        `why_not_alive()`, `why_not_ready()` and `why_not_raft_leader()` each return within about a second: "" on
        success, or the reason for the failure.
        """
        if self._caller.lifecycle.is_restartable:
            return CurrentHealth(self._caller, partial(backend_of, self))
        return backend_of(self).health()

    def wait_ready(self, timeout: float | timedelta | None = None) -> bool:
        """Block until this coordinator can use the group. Returns False if that takes longer than `timeout` seconds.

        The coordinator is ready when the group has a known leader, reads are up to date, and the group has not rejected
        the session (see `max_sessions`). `timeout=0` returns the current state.
        """
        started, timeout = self._caller.try_start(timeout)
        if not started:
            return False
        loop = self._caller.running_loop()
        loop.check()
        view, own = self._caller.view, loop.local.own
        deadline = self._caller.deadline(loop, timeout)
        # Waits for the session too: a refusal arrives one round trip after the leader is known.
        if timeout != 0 and loop.when(lambda: (own.is_open and view.is_ready()) or None, deadline):
            return True
        return view.is_ready() and own.refusal is None

    def wait(self, timeout: float | timedelta | None = -1) -> bool:
        """Block until this coordinator has stopped.

        Returns True once another thread or a signal handler has called `stop`, and False if the coordinator is still
        running after `timeout` seconds. A timeout of -1 waits forever, and None uses `default_timeout`. Inside the
        block of a lock, the call returns as soon as the stop starts to wait for that block.

        If the coordinator stopped because of an error, raises that error. Raises ClosedError if it was never started.
        A handle from `coord.from_env` serves from this call on, as after `start`.

        Without a timeout, a call that has to start the coordinator retries for as long as the group is unavailable,
        and logs each cause once. It still raises a `PermanentError`, such as a rejected password.

        Without a timeout, a call on the main thread also handles SIGTERM until it returns, unless the program handles
        or ignores that signal. It stops all coordinators as `stop` does, and then ends the process by the same signal,
        even if other threads are running. No `finally` clause or exit handler runs, so pass `stop_on_sigterm=True` if
        you need those. While other threads run, a lock that is still held passes on only after the process has ended.
        A second SIGTERM ends the process immediately.
        """
        wait = during_stop.stop_waiter(self._caller)
        if timeout_seconds(timeout, self._caller.default_timeout) != math.inf:
            return wait_for_stop(self._caller, wait, timeout)
        with sigterm.stopping_first() as is_signalled:
            return wait_for_stop(self._caller, wait, timeout, is_signalled)

    @overload
    def transaction(
        self, *, protocol: Literal["2pc"] = "2pc", timeout: float | timedelta | None = None
    ) -> DistributedTransaction: ...

    @overload
    def transaction(
        self, *, protocol: Literal["3pc"], participants: Sequence[str], timeout: float | timedelta | None = None
    ) -> ThreePhaseTransaction: ...

    def transaction(
        self, *, protocol: str = "2pc", participants: Sequence[str] = (), timeout: float | timedelta | None = None
    ) -> DistributedTransaction | ThreePhaseTransaction:
        """Update databases and the config map atomically: `with here.transaction() as tx: tx.enlist(...)`.

        protocol: with "2pc", the outcome is recorded in the group's log. With "3pc", this member and the members named
            in `participants` decide the outcome, and the config map cannot take part. Raises ConfigurationError if
            those members cannot run a three-phase commit.
        timeout: how many seconds the first `enlist` and the commit wait for the group. None uses `default_timeout`.
        """
        if protocol != "2pc" or participants:
            self._caller.require("transactions")
        if protocol == "3pc":
            return ThreePhaseTransaction(self._caller, self.transactions, participants, timeout)
        if protocol != "2pc" or participants:
            raise ConfigurationError(
                f'Invalid combination of protocol={protocol!r} and participants. Use "3pc" with participants, or "2pc" '
                "without participants."
            )
        return DistributedTransaction(self._caller, self.config, self.transactions, timeout)

    def run_transaction[T](
        self, fn: Callable[[DistributedTransaction], T], attempts: int = 5, *, timeout: float | timedelta | None = None
    ) -> T:
        """Call `fn(tx)` inside a new transaction, commit the transaction, and return the function's result.

        If the transaction fails for a transient reason, it is rolled back and `fn` is called again with a new one. `fn`
        must therefore enlist its resources and do its reads itself, and must have no side effects outside the
        transaction.

        It retries after a `TransactionAborted` that is `retryable`; after a database's deadlock, serialization failure,
        timeout or lost connection in `fn`; and if the commit of the map alone raises Conflict, Unavailable or
        QueueFull. It never retries if any part may have committed. Other errors, and the error of the last attempt,
        are raised unchanged.

        Django and SQLAlchemy reconnect automatically. With a plain driver, open the connection in `fn`. The commit
        happens after `fn` returns, so `fn` must not close its connection. Create a SQLAlchemy Session outside `fn`, and
        close a plain connection with an `ExitStack` around the call.

        attempts: the maximum number of calls of `fn`. The delay between them is random: up to 0.1 s at first, then up
            to twice as long each time, and at most 2 s.
        timeout: as for `transaction`, for each attempt.

        Raises ConfigurationError for invalid `attempts`, and TypeError for a coroutine or generator function.
        """
        return run_transaction(self._caller, partial(self.transaction, timeout=timeout), fn, attempts)

    # -- registers

    def register(self, name: str) -> Register:
        """Return a handle on the register `name`, without sending a request.

        A register stores one value. It can be read and written even while the group has no leader.
        """
        self._caller.require("registers")
        return Register(self._caller, name)

    def registers(
        self, prefix: str = "", *, decisions: bool = False, timeout: float | timedelta | None = None
    ) -> list[str]:
        """Return the sorted names of the registers that start with `prefix`. Set `decisions` to list decisions instead.

        The names are read from a majority in pages, so the result may or may not reflect concurrent writes.
        """
        self._caller.require("registers")
        return registers.names(self._caller, prefix, decisions, timeout)

    def decide(
        self, name: str, value: Any, *, ttl: float | timedelta | None = None, timeout: float | timedelta | None = None
    ) -> Any:
        """Propose `value`, and return the value decided for `name`. The first proposal wins.

        The call is idempotent, and raises the same errors as `Register`.

        ttl: if this proposal wins, the decision is removed after this many seconds, at least 0.1, and never earlier.
            With None, it stays until `forget`, and each process caches a value of up to 4 KiB for a minute.
        """
        self._caller.require("registers")
        return self._decisions.decide(name, value, timeout, ttl)

    def decided(self, name: str, default: Any = None, *, timeout: float | timedelta | None = None) -> Any:
        """Return the value decided for `name`, or `default`, without proposing a value."""
        self._caller.require("registers")
        return self._decisions.decided(name, default, timeout)

    def forget(self, name: str, *, timeout: float | timedelta | None = None) -> bool:
        """Remove a decision, and return whether it existed.

        Other processes may keep returning the cached value for a minute, so do not reuse the name until then.
        """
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
        """Return a handle on the lock `name`. No request is sent until `acquire` is called.

        By default, a handle is not re-entrant, and two handles exclude each other, even within one process.

        name: a name that exceeds 255 bytes in UTF-8 or is invalid Unicode is replaced by its start and a digest.
            `locks`, `locked` and `coord lock` shorten it in the same way. `Lock.name`, `Hold.name`, sequencers, the
            status page and `coord lock ls` show the shortened name, which refers to the same lock.
        shared: take a shared lock, which admits other shared holders but no exclusive holder. The request queues behind
            any exclusive request that is already waiting.
        permits: the number of concurrent holders, as in a semaphore. Each holder gets a numbered slot with its own
            sequence of tokens. All users of the lock must pass the same number.
        priority: a number from -1000 to 1000. Requests with a higher priority are granted first.
        lock_delay: how long the lock stays unavailable after its holder is lost without releasing it, from 0 to 60
            seconds. Defaults to the smaller of `session_ttl` and `ttl`, or to 0 if `fenced` is true. `hold.stopping`
            is set once the hold has been invalid for half of this time.
        fenced: declare that every protected resource checks fencing tokens, so no lock-delay is needed.
        reclaim: skip a lock-delay that was caused by the loss of a holder with this coordinator's name.
        timeout: how many seconds a `with` statement waits for the lock before it raises LockTimeout. -1 waits forever,
            and None uses `default_timeout`.
        ttl: the hold expires after this many seconds (at least 0.1) unless you call `hold.renew()`. Like every hold,
            it also ends when the session ends. To survive a longer loss of connectivity, raise `session_ttl` too.
        cached: keep an uncontended lock for up to a second after its release, so that this process can acquire it
            again without the network, and with the same token. Another request recalls it. If this machine is lost
            meanwhile, other callers wait as if the lock had been held. Cannot be combined with `permits` or `ttl`.
        metric_label: the value of the `name` label in this lock's metrics, such as "customer/*". Defaults to the lock's
            name. Set it if the name contains an id or private data. The status page and the log still show the full
            name, so if a name would contain a secret, such as an API token, use a hash of the secret instead.
        until_commit: with the Django plugin, keep an exclusive lock that is released inside `atomic()` until that
            transaction ends. Meanwhile, the same thread can acquire the lock again, and gets the same hold. Pass False
            for a lock that protects no rows. A shared lock, a semaphore or an async block is never kept, and logs one
            warning unless this is False. In any case, a wait without a timeout inside `atomic()` raises LockTimeout
            after `default_timeout`. A transaction that already keeps half of `max_lock_requests` gets QuotaExceeded
            for each further lock that it would keep.
        reentrant: let the owner acquire the lock again, through any re-entrant handle of this coordinator. The owner is
            the running asyncio task, or else the thread or greenlet. It immediately gets the same hold, or LockLost if
            that hold is not valid. The options of the outermost acquisition apply, and its `ttl` is not renewed. Each
            acquisition needs its own release, and `Lock.release` raises NotHeld for any caller but the owner. Cannot be
            combined with `shared`, `permits` or `Hold.downgrade`. With the ASGI plugin, a thread is the owner only for
            the request in which it acquired the lock.

        A TTL starts when the lock is granted. If the request had to wait, coord renews the hold once before returning
        it. The TTL expires on the holder first, because the holder measures it from just before it sends a renewal, and
        subtracts a safety margin of 2% of the TTL, plus up to 0.25 s.

        An expired TTL is final, even if the group was unavailable. `hold.lost` is set with the reason "ttl", and the
        lock-delay then applies. An election's candidate campaigns again, and its `on_jeopardy` is not called
        beforehand.

        A coordinator caches at most 128 locks. A cached lock that is not reused costs an extra log entry, in the
        background. A cached lock is released like an ordinary lock if you read its hold's `sequencer`, renew or
        downgrade the hold, or require it in a transaction. Metrics count a cached lock as held only while it is in use.
        `Lock.locked` and `Lock.describe` report another process's cached lock as held if their recall fails.

        Raises ConfigurationError for an invalid name, label or number.
        """
        lock = Lock(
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
            cached=cached,
            metric_label=metric_label,
            until_commit=until_commit,
            reentrant=reentrant,
        )
        return locks.for_application(lock)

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
    ) -> AbstractContextManager[dict[str, Hold]]:
        """Return a context manager whose `with` block holds all of the locks `names`.

        The statement acquires the distinct names one by one, in the order of `sorted()`, and yields a dict from each
        name to its `Hold`. If it fails, it releases the locks that it has acquired. Without names, the block runs
        without a lock. The result can be reused, and shared by threads.

        timeout: how many seconds the statement waits for all locks together before it raises LockTimeout. -1 waits
            forever, 0 tries each lock once, and None uses `default_timeout`.

        The other arguments are the same as for `lock`, and apply to every lock. Outside a `with` statement, as in an
        `ExitStack`, one result serves only one holder at a time.

        A `ttl` starts when the block starts, with the same margins as for `lock`. While the calling thread or task
        waits for one lock, it renews each earlier lock three times per `ttl`, so a caller that hangs still loses them.
        The `ttl` of a re-entrant lock that an outer block holds is not renewed.

        Each lock behaves as in a `with` block of `lock`, including in a Django transaction. If any hold is lost, the
        statement releases the others at the end of the block, and raises LockLost. If a hold is lost before the block
        starts, the statement acquires all locks again.

        Raises TypeError if a name is not a str, such as a list, and ConfigurationError for an invalid name or option.
        """
        request = Request(self._caller, names, **options_in(LockOptions, locals()))
        return Locks(request)

    @overload
    def locked(
        self,
        name: str | Callable[..., str],
        *,
        on_busy: Literal["wait", "raise"] = "wait",
        **options: Unpack[LockOptions],
    ) -> Decorator[NoReturn]: ...

    @overload
    def locked(
        self,
        name: str | Callable[..., str],
        *,
        on_busy: Literal["wait", "skip", "raise"],
        **options: Unpack[LockOptions],
    ) -> Decorator[None]: ...

    @guesses.usage('@here.locked("name")')
    def locked(
        self,
        name: str | Callable[..., str],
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
    ) -> Decorator[None]:
        """Decorate a function so that each call holds the lock. A parameter named `hold` receives the `Hold`.

        name: a literal name, or a function of the call's arguments: `lambda customer: f"customer/{customer}"`.
            With a function, also set `metric_label`. A long name is shortened as by `lock`.
        on_busy: what to do if the lock is taken. "wait" waits up to `timeout` seconds (-1 waits forever) and then
            raises LockTimeout. "skip" returns None without calling the function. "raise" raises LockTimeout. "skip"
            and "raise" wait only if `timeout` is set. If the caller's own block holds the lock, "wait" and "raise"
            raise AlreadyHeld immediately. That error is also a LockTimeout, unless the call would wait forever.

        A call is skipped only if the group has answered that the lock is taken, which includes a lock-delay. With
        "skip", a call raises Unavailable if the group grants no locks yet, or does not answer within `timeout`. Without
        a timeout, that limit is `default_timeout`.

        The `hold` parameter can be in any position, and callers do not pass it. It is hidden from the signature that
        Celery, APScheduler and `inspect` see. You can decorate methods, class methods, static methods, partials and
        callable objects. Put this decorator below any decorator that registers the function, such as a route.

        A parameter of a name function that is named like a parameter of the decorated function receives that argument,
        or its default value. This includes methods, class-based views and Django's `method_decorator`. If the name
        function has other parameters, such as `*args`, it receives all arguments of the call by position. A function
        that cannot take them by position, such as `lambda customer, **_: ...`, receives them by keyword. Another
        decorator below coord's may supply arguments and so shift the positions. In that case, pass the arguments of the
        name by keyword.

        Under `method_decorator`, a job's `run` raises TypeError and a schedule's runs fail, because neither can reach
        the method. Apply `once` directly to the method, and `schedule` to a function or a bound method.

        A framework sees all other annotations unchanged, so FastAPI uses the return annotation as the response model. A
        skipped call returns None, which gives status 500 unless that annotation allows None.

        The other arguments are the same as for `lock`. A call raises LockLost if the lock was lost while it ran. Raises
        TypeError for a coroutine or generator function, or if the function returns an awaitable or a generator. It also
        raises TypeError above a route, task, schedule, leader function or `contextmanager`, and for a name such as
        "c/{customer}".
        """
        return locked(self._caller, name, on_busy=on_busy, **options_in(LockOptions, locals()))

    @guesses.usage('@here.once("name", key=lambda: str(date.today()))')
    def once(
        self,
        name: str | Callable[..., str],
        *,
        key: str | Callable[[], str | None] = NO_KEY,
        lock_per_key: bool = False,
        on_busy: Literal["skip", "wait"] | None = None,
        timeout: float | timedelta | None = -1,
        attempts: int | None = None,
        retry: float | timedelta = 60.0,
        keep: float | timedelta = DEFAULT_KEEP,
        time_limit: float | timedelta | None = None,
        lock_delay: float | timedelta | None = None,
        fenced: bool = False,
    ) -> JobDecorator:
        """Decorate a function as a job that runs once per period, no matter how many workers call it.

        A call runs the function unless the job has already completed for the period key. If a worker dies after doing
        the work but before the group has recorded it, the job runs again. Make the job idempotent, or pass
        `attempts=1`.

        A call returns the function's result, or None if it did not run. `job.run(...)` returns a `JobRun` with the
        reason. `job(key="...")` runs another period, as for a backfill. Parameters named `key` and `hold` receive the
        period's key and the `Hold` of the job's lock.

        A plain call with an explicit key, or with `on_busy="wait"`, returns only if the key is done. It waits for a
        running call, and raises LockTimeout after `timeout`. During a retry delay or a pause, it immediately raises
        Unavailable, whose message says when to retry. It also raises Unavailable if a decorator below the job skips the
        function. For a key without attempts it raises QuotaExceeded, which is not retryable.

        A run must not wait for another thread or task that makes such a call of the same job, unless `lock_per_key`
        separates their keys. If that thread or task has a copy of the run's context, as with `asyncio.gather`, and
        neither `on_busy` nor `timeout` is given, the call raises LockTimeout after `default_timeout`.

        name: the job's name, or a function of the call's arguments that returns it. A string is never formatted.
        key: the period key, such as "2026-12-20", or a function that returns it. The function may return None to skip
            the call. A period key has 1 to 200 bytes in UTF-8, and must not be reused after a different key.
        lock_per_key: give each key its own lock, so that different keys run in parallel. Use it if the keys are
            identifiers, as in `charge(key=order_id)`. The decorator then needs no `key`, which is otherwise required.
        on_busy: what to do while another worker runs the job, or the same key with `lock_per_key`: "skip" or "wait".
            By default, only a plain call with an explicit key waits. With "skip", such a call may return None although
            its key is not done.
        timeout: the longest wait for the lock, in seconds; -1 waits forever. Even with "skip", a call waits for the
            delay after a reboot or a restart of PostgreSQL, and a call with `lock_per_key` waits for a worker that is
            running another key without that option. If the group does not answer, the call raises Unavailable.
        attempts: the maximum number of starts per period, including those of workers that died. None means no limit.
        retry: seconds to wait after a failed run before the job may start again. The caller gets the exception. A wrong
            clock cannot extend this delay, and clock skew does not shorten it. While the group is down, the delay
            continues only for the machine that recorded the failure.
        keep: seconds for which the records of explicit keys and of the last 1,000 periods are kept. The current
            period's record does not expire. If `retry` is longer, records are kept for `retry` seconds instead.
            If you omit `keep`, an explicit key that is done, or has used up `attempts=1`, is remembered for 40 days.
            A job with hundreds of new keys a day forgets sooner, and a full quota deletes old keys, but never within
            two days. Other records, and all records of a job whose name is a function, are kept for two days.
            A call that finds its explicit key done renews the record, at most every 12 hours. A failed renewal does
            not fail the call. If you pass `keep`, calls do not renew such a record, so the key runs again after that
            time. A key that you reuse on purpose, as every week, therefore needs `keep`.
        time_limit: seconds after which a run loses the job's lock and is recorded as failed. The function is not
            interrupted, so a later run may overlap it. The call raises LockLost when the function returns.
        lock_delay: seconds that the job's lock stays unavailable after its worker is lost. See `lock`.
        fenced: the job's writes are protected by `hold.token`, so its lock needs no lock-delay. See `lock`.

        With `lock_per_key`, a run holds the lock "once:NAME" in shared mode, and "once:NAME/!/key=KEY" exclusively.
        `hold` is the hold of the key's lock, and the metrics count all such locks under the name "once-key:*". A key
        that is done or has no attempts left cannot run again until its record has expired. Use a new key, or raise
        `attempts` for a key that has none left. A pause or a removal applies to the whole job, not to one key. Calls
        during a pause are not queued. After a removal, completed keys can run again.

        Raises TypeError if the function or `key` is a coroutine or generator function, or returns an awaitable or a
        generator. If an outage ends the lease during a run, the call waits up to 20 times `session_ttl` to record its
        success. It raises LockLost if that fails, if the run was cancelled or repeated, or if the function may have
        noticed the loss, as through `hold`. The function has then run, but may run again. If the function raises an
        exception while the lock is lost, the call raises that exception without recording it. Unavailable,
        QuotaExceeded and similar errors raised before the function is called mean that the job did not start.
        """
        return jobs.once(
            self._caller,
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
    ) -> JobDecorator:
        """Decorate a function to run on a schedule. Each run happens in one of the serving processes that declare it.

        Does not block, and takes effect once the coordinator has started. Each run has its own thread, and works like a
        call of `once` with the due time as its period key. Only the latest due time runs, and exceptions are logged.
        Runs do not overlap, unless a run continues after it has lost its lock.

        Parameters named `due` and `hold` receive the due time, as an aware datetime in `tz`, and the `Hold` of the
        job's lock. To run the job manually, call `job()` for the latest due time or `job(due=...)` for an older one. A
        due time that has already completed does not run again.

        when: a five-field cron expression, or an interval of at least 1 second, aligned to the Unix epoch.
        tz: the IANA name of the time zone, such as "Europe/Berlin", a `ZoneInfo`, a pytz zone, or `datetime.UTC`.
            It is required if `when` would have other due times in the process's zone than in UTC. With the Django
            plugin, the project's TIME_ZONE counts instead. With the Celery plugin, Celery's `timezone` counts too.
            Intervals ignore it. If the system has no time zone database, zones other than UTC need the tzdata package.
        grace: how many seconds after a due time a run or retry may still start. None means until the next due time.
        attempts: the maximum number of starts per due time, including those of workers that died. None means no limit.
        retry: seconds to wait after a failed run before the job may start again. None starts at one minute, and doubles
            with each attempt, up to one hour.
        time_limit: seconds after which a run loses the job's lock and is recorded as failed. Its thread cannot be
            killed, so a later run may overlap it.
        lock_delay: seconds that the job's lock stays unavailable after its worker is lost. See `lock`.
        fenced: the job's writes are protected by `hold.token`, so its lock needs no lock-delay. See `lock`.
        jitter: each run starts up to this many seconds late. All workers compute the same delay from the name and the
            due time. `due` is unchanged, and `grace` and the overdue alert count from the delayed start. Must be
            shorter than the period.
        immediately: if the group has not seen this name with this `when` and `tz`, run the job now for its latest due
            time, regardless of `grace` and `jitter`. This happens once for the group, not at each start of a worker. It
            happens again if the stored schedule has expired, but does not repeat a due time that is recorded as done.
        replace: replace this process's schedule with the same name, if there is one. A run in progress finishes.

        In a cron expression, a step restarts with its field, so a step that exceeds the field, as in `*/90 * * * *` or
        `0 */48 * * *`, raises ConfigurationError. To run every 90 minutes, pass the interval 5400.

        If an expression restricts both the day of the month and the weekday, a day needs to match only one of them, so
        `0 9 1 * MON` runs on the first of each month and on every Monday. If either field starts with `*`, as in `*/2`,
        a day must match both. For the first Monday, use `0 9 * * MON#1`.

        Declaring a name again needs `replace=True`, because a loop would otherwise keep only its last function. There
        are two exceptions, both for the same due times. You may pass the very same function again, or a `partial` of it
        with equal arguments. In a test, in a notebook, or when its module is executed again, a function also replaces
        one with the same name and source file. To run a function on two schedules, register the undecorated function
        under two names.

        Raises ConfigurationError for an invalid argument, or if the name is already declared and `replace` is false.
        Raises TypeError if the function has other required parameters, or is a coroutine or generator function.
        """
        return schedules.schedule(self._caller, name, when, **options_in(ScheduleOptions, locals()))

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
        """Decorate a function to run for each item of a set. The items and their schedules are stored in the group.

        Does not block. The function receives the item, and also `due` and `hold` if it has such parameters. Each item
        is a job of its own, to which the options of `schedule` apply.

        name: up to 64 bytes in UTF-8.
        max_running: how many runs of the set may be in progress in the whole group, from 1 to 1000. The others wait.
        tz: the default for `ScheduleSet.set`.
        immediately: run a new recurring item now, for its latest due time. An edit never does that.

        Raises the errors of `schedule`.
        """
        options = options_in(ScheduleOptions, locals())
        definition = SetDefinition(self._caller, name, ItemSchedule, max_running=max_running, **options)
        return partial(ScheduleSet, definition)

    def unschedule(self, name: str) -> bool:
        """Withdraw this process's schedule `name`, and return whether it existed. Does not block.

        A run in progress finishes, and other processes that declare the schedule continue to run it. When the last
        serving process withdraws it, the group deletes the schedule, so the job does not become overdue. The job's
        records and its pause remain. If `name` is a schedule set, its items remain too.

        Raises ConfigurationError if `name` is not a valid job name.
        """
        return schedules.unschedule(self._caller, name)

    def check_sequencer(
        self, text: str, *, linearizable: bool = True, timeout: float | timedelta | None = None
    ) -> bool:
        """Return whether the lock acquisition identified by `text` (see `Hold.sequencer`) is still valid.

        With `linearizable`, the check goes through a quorum and is up to date. Otherwise it uses the local copy, which
        may lag. In both cases the hold may end right after the check. Only the resource itself can reject a late write,
        by checking the fencing token.

        Raises ValueError if `text` is not a sequencer.
        """
        return check_sequencer(self._caller, text, linearizable=linearizable, timeout=timeout)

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
    ) -> Election:
        """Return a candidate for the election `name`. It does not campaign until you call `volunteer`, `run` or `lead`.

        value: a value to publish while this candidate is the leader (see `Election.leader`). It can be any config
            value of up to 4096 bytes.
        priority: candidates with a higher priority are elected first, but never preempt the current leader.
        stop_timeout: how many seconds the leader's work has to stop after `leadership.stopping` is set.
        on_stuck: what to do if the work is still running `stop_timeout` seconds after leadership was lost or
            transferred: "log" an error, "abort" the process, or call the given function. With "abort", a warning is
            logged unless `stop_timeout` is at least a second shorter than `lock_delay`.
        lock_delay, ttl: as for `lock`. A leader that does not call `leadership.renew()` within `ttl` seconds loses
            leadership and campaigns again.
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

    @overload
    def leader_only(
        self, name: str, *, otherwise: Literal["raise"], lock_delay: float | timedelta | None = None
    ) -> LeaderDecorator[NoReturn]: ...

    @overload
    def leader_only(
        self,
        name: str,
        *,
        otherwise: Literal["skip", "raise"] | None = None,
        lock_delay: float | timedelta | None = None,
    ) -> LeaderDecorator[None]: ...

    @guesses.usage('@here.leader_only("name")')
    def leader_only(
        self,
        name: str,
        *,
        otherwise: Literal["skip", "raise"] | None = None,
        lock_delay: float | timedelta | None = None,
    ) -> LeaderDecorator[None]:
        """Decorate a function so that it runs only in the process that leads the election `name`.

        In all other processes a call returns None, or raises NotHeld if `otherwise` is "raise". Inside a job or a
        Celery task, which no other process would repeat, it raises NotHeld unless `otherwise` is "skip".

        A parameter named `leadership` receives the `Leadership`. A transfer or a stop keeps the leadership until the
        running calls have ended. `resign` does not wait for them. A call that has started returns the function's result
        or raises its exception, even if the leadership was lost meanwhile.

        Put this decorator below any decorator that registers the function, such as a route. The `leadership` parameter
        follows the same rules as the `hold` parameter of `locked`.

        The first call starts a campaign, unless the process already has a candidate, and waits up to 5 s for a leader
        to be elected. That campaign yields to any other candidate of this coordinator when no call is running. Calls
        that keep a leader function, `run` or `lead` waiting for 5 s are signalled, as in a transfer.

        Below `schedule`, `schedule_set` or `once`, the job runs in the leader, which must therefore declare and serve
        it. Another process uses no attempt, and leaves the run to the current or next leader. A manual run there has
        the outcome "busy", even with `on_busy="wait"`, or raises NotHeld if `otherwise` is "raise". A process without a
        candidate campaigns when it has a run to start, and cannot receive a transfer before that. If the term ends
        just as a triggered run starts, that run fails.

        In a process that does not serve, a manual run campaigns only for that call. The same applies in a process that
        has a leader function or callbacks for the election but has not volunteered, and scheduled runs do not campaign
        there at all.

        The job cannot see this decorator if one in between does not use `functools.wraps`, so a skipped call then
        raises NotHeld.

        `lock_delay` is the same as for `lock`. Raises TypeError in the same cases as `locked`.
        """
        return elections.leader_only(self._caller, name, otherwise=otherwise, lock_delay=lock_delay)

    @guesses.usage("@here.on_leader", takes_function=True)
    def on_leader(self, fn: LeaderHook) -> LeaderHook:
        """Campaign in the election named "leader", and call `fn(leadership)` each time this process is elected.

        Use this method as a decorator. The function runs until `leadership.stopping` is set, or starts its work and
        yields once (see `Election.on_elected`). Only a process that serves campaigns.
        All processes of a group share this election, so give the loop of another service its own `election`.

        Raises TypeError for an async function, and for a function without a parameter, a `yield` or an `on_revoked`
        callback. Raises ConfigurationError for a second function, with the exceptions of `Election.on_elected`.
        """
        return elections.on_leader(self._caller, fn)

    def wrap_work(self, wrapper: Wrapper) -> Wrapper:
        """Run all background work inside the context manager that `wrapper(work)` returns. Returns `wrapper`.

        Background work is each scheduled or triggered run, leader function, election callback and shard function.
        `work` is a `Work`. Functions that the application calls itself, as with `once` or `Election.run`, are not
        wrapped.

        The context manager is entered in the thread or task that runs the function, and receives the function's
        exception, but cannot suppress it. coord logs that exception before the context manager exits. If the wrapper
        raises an exception, the work fails.

        Wrappers nest in the order of registration, with the first outermost, and are kept after a fork or restart.
        Registering the same wrapper again has no effect. Does not block. Raises TypeError if `wrapper` is asynchronous,
        or cannot be called with one argument.
        """
        add_wrapper(self._caller, wrapper)
        return wrapper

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
    ) -> Shards:
        """Return a handle that distributes items among the live workers. Sends no request. See `coord.Shards`.

        name: the name of the shard set. It must be 1 to 100 bytes in UTF-8, and must not contain "/".
        count: use the numbers 0 to `count - 1` as the items. The limit is 1,024.
        prefix: use the config keys with this prefix as the items. If there are more than 1,024 keys, the excess keys
            get no owner and an error is logged.
        stop_timeout, on_stuck, lock_delay: the same as for `election`, applied to each item.

        Raises ConfigurationError for an invalid argument, or unless exactly one of `count` and `prefix` is set.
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
        """Return a handle on a named set of live processes. See `coord.Party`."""
        return Party(self._caller, name, value, member=member)

    def barrier(self, name: str) -> Barrier:
        """Return a barrier that blocks processes until it is removed. See `coord.Barrier`."""
        return Barrier(self._caller, name)

    def double_barrier(self, name: str, count: int) -> DoubleBarrier:
        """Return a barrier that makes `count` participants start and finish together. See `coord.DoubleBarrier`."""
        return DoubleBarrier(self._caller, name, count)

    def counter(self, name: str, default: int = 0) -> Counter:
        """Return a shared counter that any process can increment. See `coord.Counter`."""
        return Counter(self._caller, name, default)


def _background_work(caller: Caller) -> list[BackgroundWork]:
    """Return the work of a started coordinator. A stop signals it in this order, and awaits it in reverse order.

    The timer closes first, so that no other worker waits for this one. The runs are awaited last, because a leader
    hook or a shard function may be running a job.
    """
    return [JobWork(caller), ShardWork(caller), LeaderWork(caller)]


def _is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and not math.isnan(value)


def bounded_timeout(timeout: float | timedelta) -> float:
    """Validate a start or stop timeout, and clamp it to a range that the operating system supports."""
    timeout = in_seconds(timeout)
    if not _is_number(timeout):
        raise ValueError(f"timeout={timeout!r} is invalid. Pass a number of seconds.")
    return min(max(0.0, timeout), 1e6)


def wait_for_stop(
    caller: Caller,
    wait: during_stop.StopWaiter,
    timeout: float | timedelta | None,
    is_signalled: Callable[[], bool] | None = None,
) -> bool:
    """Implement `Coordinator.wait`. An endless wait also returns once `is_signalled()` is true."""
    caller.serving.request()
    is_unlimited = timeout_seconds(timeout, caller.default_timeout) == float("inf")
    if is_unlimited and not caller.lifecycle.outlast_outage(lambda: not (is_signalled and is_signalled())):
        return True
    started, timeout = caller.try_start(timeout)
    if not started:
        return False
    loop = caller.running_loop()
    seconds = timeout_seconds(timeout, caller.default_timeout)
    if seconds and loop.has_threads:
        misuse.check_blocking_wait("wait()", caller.name, "Use `await here.wait()` with coord.aio.")
    if is_signalled and loop.has_threads:
        while not (is_signalled() or wait(loop, sigterm.POLL_SECONDS)):
            pass
    elif not wait(loop, None if seconds == float("inf") else seconds):
        return False
    with suppress(ClosedError):
        loop.check()
    return True


def backend_of(coordinator: Coordinator) -> Backend:
    """Return the coordinator's backend. Raises ClosedError for a bare `Coordinator()`, which has none."""
    if coordinator._backend is None:
        raise ClosedError("This coordinator has no group. Create one with coord.from_env.")
    return coordinator._backend


def set_backend(coordinator: Coordinator, backend: Backend) -> None:
    """Set the backend of a coordinator that is not running."""
    coordinator._backend = backend
