"""The handle that `coordinator.shards(...)` returns. It validates the arguments and starts this process's worker."""

from __future__ import annotations

import os
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from coord._client.stop_state import StopPhase
from coord._consensus.machine.commands import KEY_BYTES_MAX
from coord._consensus.names import shard_lock
from coord._consensus.wire.owner_names import shown
from coord._extensions.recipes.reconciler import seconds_left
from coord._extensions.recipes.shards.ownership import Shard, ShardSettings
from coord._extensions.recipes.shards.worker import Worker
from coord._features.calls.caller import Caller, CallerVar, HasCaller, caller_of
from coord._features.elections.stuck import check_stopping, warn_if_abort_is_late
from coord._features.locks.delays import check_delay
from coord._features.running.recording import record_loss
from coord._features.usage import decorator_order, misuse
from coord._features.usage.arguments import check_name, check_number
from coord._features.usage.callbacks import check_term_function
from coord._records import shard_layout as keys
from coord._records.shard_layout import ITEMS_MAX, Layout
from coord.errors import ClosedError, ConfigurationError

if TYPE_CHECKING:
    from coord._client.loop import Loop


#: The handles that have a function, by name.
_HANDLES: CallerVar[dict[str, Shards]] = CallerVar(dict, per_lifetime=False)


class Shards:
    """A thread-safe handle that distributes items evenly among the live workers. Each item has at most one owner.

    A process that serves becomes a worker by calling `on_assigned`. So do its forked children that serve.
    """

    def __init__(
        self,
        coordinator: HasCaller | Caller,
        name: str,
        *,
        count: int | None = None,
        prefix: str | None = None,
        stop_timeout: float | timedelta = 20.0,
        on_stuck: Literal["log", "abort"] | Callable[[Shard], object] = "log",
        lock_delay: float | timedelta | None = None,
    ) -> None:
        """Create a handle. See `Coordinator.shards` for the arguments."""
        self.name = check_name(name, "shard set", keys.NAME_BYTES_MAX)
        if "/" in self.name:
            raise ConfigurationError(f"The shard set name {name!r} cannot contain '/'. Use '-' or '.' instead.")
        stop_timeout, lock_delay = check_stopping(stop_timeout, on_stuck), check_delay(lock_delay)
        self._settings = ShardSettings(self.name, _check_layout(count, prefix), stop_timeout, on_stuck, lock_delay)
        self._caller = caller_of(coordinator)
        if on_stuck == "abort":
            warn_if_abort_is_late(self._caller, f"Shard set {self.name!r}", stop_timeout, lock_delay)
        self._function: Callable[[Shard], object] | None = None
        self._worker: Worker | None = None
        self._closed = False

    def on_assigned[Function: Callable[[Shard], object]](self, fn: Function) -> Function:
        """Make this process a worker, and call `fn(shard)` on a separate thread for each item assigned to it.

        Returns `fn` without blocking. The worker starts when the coordinator does, and again after each restart.

        `fn` should return soon after `shard.stopping` is set, because the item cannot move until then. If `fn` returns
        or raises earlier, this worker keeps the item and calls `fn` again after 1 s. The delay doubles up to 60 s, and
        is reset by a call that lasts 60 s. Exceptions are logged. An exception after a loss or a move counts as a
        failure in the same cases as for a leader function.

        `fn` may instead start its work and `yield` once. The code after `yield` runs when `shard.stopping` is set, and
        the item moves after that code has ended.

        Raises ConfigurationError if this coordinator already has a function for a shard set of this name, ClosedError
        after `close`, and TypeError for an async function.
        """
        check_term_function(fn, "on_assigned")
        caller = self._caller
        if caller.loop is not None:
            caller.running_loop().check()
        if self._closed:
            raise ClosedError(f"Shard set {self.name!r} has been closed. Create another handle with `shards()`.")
        if self._function is not None or _HANDLES.get(caller).setdefault(self.name, self) is not self:
            raise ConfigurationError(
                f"Shard set {self.name!r} already has a function in this process. Do all the work for an item in one "
                "function, or use another name."
            )
        decorator_order.record_registered(fn)
        self._function = fn
        caller.register(self)
        caller.when_started(self._start, f"shards {self.name!r}", served=True)
        return fn

    def owners(self, *, timeout: float | timedelta | None = None) -> dict[Any, str | None]:
        """Return a dict that maps each item to its owner's name, or to None if it has no owner. Items are in order.

        The result may be slightly stale, and a worker that died is listed until its session has ended. If the workers
        use a different `count` or `prefix` from this handle, no item has an owner.

        timeout: the limit for the whole call in seconds, after which it raises Unavailable. None uses
            `default_timeout`.
        """
        caller, layout = self._caller, self._settings.layout
        timeout, loop = caller.await_start(timeout), caller.running_loop()
        left = partial(seconds_left, loop, caller.shared_deadline(loop, timeout))
        stored = keys.read_plan(self.name, caller.config_as_of(False, left()).range(keys.key_prefix(self.name))[1])
        items = range(layout) if isinstance(layout, int) else caller.config_as_of(False, left()).keys(layout)
        owners: dict[Any, str | None] = dict.fromkeys(items)
        if stored is not None and stored.layout == layout:
            locks = {shard_lock(self.name, item): item for item in items if item in stored.assigned}
            for lock, facts in caller.view.locks(list(locks), left()):
                owners[locks[lock]] = shown(facts.holders[0].owner) if facts.holders else None
        if (worker := _HANDLES.get(caller).get(self.name, self)._worker) is not None:
            record_loss(worker.term_ended_at)
        return owners

    def close(self) -> bool:
        """Hand all items over to other workers, and permanently stop being a worker.

        This method is idempotent, and `owners` still works afterwards.

        Blocks until all functions have returned and their locks are released, and then returns True. Returns False
        after `stop_timeout` seconds, or if one of the functions is the caller. Each remaining lock is then released
        when its function returns.
        """
        caller = self._caller
        if os.getpid() != caller.pid:
            caller.running_loop()  # raises ForkedError, unless the coordinator continues in this child
        self._closed = True
        if _HANDLES.get(caller).get(self.name) is self:
            _HANDLES.get(caller).pop(self.name, None)
        return self._worker is None or self._worker.close()

    def __repr__(self) -> str:
        state = "closed" if self._closed else "not a worker" if self._function is None else "worker"
        return f"<coord.Shards {self.name!r} of {self._caller.name!r}, {keys.describe(self._settings.layout)}, {state}>"

    def _start(self, loop: Loop) -> None:
        if self._closed or self._function is None:
            return
        self._worker = worker = Worker(self._caller, loop, self._settings, self._function)
        if self._closed or self._caller.stop_phase >= StopPhase.DRAINING:
            worker.begin_close()  # a concurrent `close` or `stop` may have missed it

    def _carry_over(self, forked: bool) -> None:
        worker, self._worker = self._worker, None
        if forked and worker is not None:
            worker.forget_parent()
        if not self._closed:
            self._caller.when_started(self._start, f"shards {self.name!r}", served=True)


def _check_layout(count: int | None, prefix: str | None) -> Layout:
    if count is not None and prefix is None:
        if isinstance(count, int) and count > ITEMS_MAX:
            raise ConfigurationError(
                f"count={count} is too large. The limit is {ITEMS_MAX} items. Hash your keys into fewer items with a "
                "stable hash such as zlib.crc32."
            )
        check_number("count", count, 1, ITEMS_MAX)
        return int(count)
    if count is not None or prefix is None:
        given = "neither" if prefix is None else "both"
        raise ConfigurationError(f"shards() requires exactly one of `count` and `prefix`, but got {given}.")
    prefix = check_name(prefix, "prefix", KEY_BYTES_MAX)
    misuse.check_glob(prefix)
    if keys.KEYS.startswith(prefix) or prefix.startswith(keys.KEYS):
        raise ConfigurationError(
            f"prefix={prefix!r} overlaps {keys.KEYS!r}, where coord stores shard assignments. Use a prefix such as "
            "'tenants/'."
        )
    return prefix
