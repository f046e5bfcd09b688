"""`coordinator.shards(...)`: the handle, which checks the arguments and starts a worker in each run."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, TypeVar

from coord.api.caller import Caller, HandleMaker, caller_of
from coord.api.checks import check_name, check_number
from coord.api.election import check_stopping
from coord.api.lock import check_delay
from coord.api.recipes.keeper import seconds_left
from coord.api.recipes.shards.ownership import Settings, Shard
from coord.api.recipes.shards.worker import Worker
from coord.errors import ClosedError, ConfigurationError
from coord.machine.commands import KEY_BYTES_MAX
from coord.system import forks
from coord.system.callbacks import check_sync
from coord.wire import shard_layout as keys
from coord.wire.owner_names import shown
from coord.wire.shard_layout import ITEMS_MAX, Layout

if TYPE_CHECKING:
    from coord.engine.loop import Loop

Function = TypeVar("Function", bound=Callable[[Shard], object])


class Shards:
    """Items that are divided evenly among the live workers. Each item has at most one owner at a time. Usable by any
    thread.

    A process becomes a worker by calling `on_assigned`. Forked children of a `coord.open` handle continue as workers
    under their own names. Their parent then hands its items over, and works again only after 60 s without such a child.
    A `multiprocessing` child becomes a worker only if it uses the coordinator, and its parent remains a worker.
    """

    def __init__(
        self,
        coordinator: HandleMaker | Caller,
        name: str,
        *,
        count: int | None = None,
        prefix: str | None = None,
        stop_timeout: float = 20.0,
        on_stuck: Literal["log", "abort"] | Callable[[Shard], object] = "log",
        lock_delay: float | None = None,
    ) -> None:
        """See `Coordinator.shards`."""
        self.name = check_name(name, "set of shards", keys.NAME_BYTES_MAX)
        if "/" in self.name:
            raise ConfigurationError(f"The name of shards cannot contain '/', but it is {name!r}. Use '-' or '.'.")
        check_stopping(stop_timeout, on_stuck)
        check_delay(lock_delay)
        self._settings = Settings(self.name, _check_layout(count, prefix), float(stop_timeout), on_stuck, lock_delay)
        self._caller = caller_of(coordinator)
        self._function: Callable[[Shard], object] | None = None
        self._worker: Worker | None = None
        self._closed = False
        #: Identify this process across its restarts, and the process that forked it.
        self._process = self._parent = ""

    def on_assigned(self, fn: Function) -> Function:
        """Make this process a worker, and call `fn(shard)` on a thread of its own for each item that it owns. Returns
        `fn`. Does not block; takes effect when the coordinator has started, and again after each restart.

        `fn` should return soon after `shard.stopping` is set: the item moves only then. If `fn` returns or raises
        earlier, the item stays here and `fn` is called again after 1 s. The delay doubles up to 60 s, and is reset by a
        call that lasts 60 s. Exceptions are logged.

        ConfigurationError if this coordinator already has a function for shards of this name. ClosedError after
        `close`. TypeError for a coroutine or generator function.
        """
        check_sync(fn, "on_assigned")
        caller = self._caller
        if caller.loop is not None:
            caller.running_loop().check()
        if self._closed:
            raise ClosedError(f"Shards {self.name!r} has been closed. Create another handle with `shards()`.")
        if self._function is not None or caller.shards.setdefault(self.name, self) is not self:
            raise ConfigurationError(
                f"Shards {self.name!r} already has a function in this process. Do all work for an item in one "
                "function, or use another name."
            )
        self._function, self._process = fn, caller.owner
        caller.register(self)
        caller.when_started(self._start, f"shards {self.name!r}")
        return fn

    def owners(self, *, timeout: float | None = None) -> dict[Any, str | None]:
        """Return the name of each item's owner, or None for an item without one, in the order of the items.

        These are plain reads: a worker that died is listed until its session has ended. While the workers use another
        `count` or `prefix` than this handle, no item has an owner.

        timeout: seconds for the whole call, by default `default_timeout`; then Unavailable. A client makes one query
            for each item, so many items on a slow network need more.
        """
        caller, layout = self._caller, self._settings.layout
        loop = caller.running_loop()
        left = partial(seconds_left, loop, caller.deadline(loop, timeout))
        stored = keys.read_plan(self.name, caller.config_as_of(False, left()).range(keys.key_prefix(self.name))[1])
        items = range(layout) if isinstance(layout, int) else caller.config_as_of(False, left()).keys(layout)
        owners: dict[Any, str | None] = dict.fromkeys(items)
        if stored is not None and stored.layout == layout:
            locks = {keys.lock_name(self.name, item): item for item in items if item in stored.assigned}
            for lock, facts in caller.view.locks(list(locks), left()):
                owners[locks[lock]] = shown(facts.holders[0].owner) if facts.holders else None
        return owners

    def close(self) -> bool:
        """Hand all items over, and stop being a worker permanently. Idempotent. `owners` still works.

        Blocks until all functions have returned and their locks are released, and then returns True. Returns False
        after `stop_timeout` seconds, or if one of the functions is the caller. Each remaining lock is then released
        when its function returns.
        """
        caller = self._caller
        if os.getpid() != caller.pid:
            caller.running_loop()  # raises ForkedError, unless the coordinator continues in this child
        self._closed = True
        if caller.shards.get(self.name) is self:
            caller.shards.pop(self.name, None)
        return self._worker is None or self._worker.close()

    def __repr__(self) -> str:
        state = "closed" if self._closed else "not a worker" if self._function is None else "worker"
        return f"<coord.Shards {self.name!r} of {self._caller.name!r}, {keys.describe(self._settings.layout)}, {state}>"

    def _start(self, loop: Loop) -> None:
        if self._closed or self._function is None:
            return
        parent = "" if forks.is_multiprocessing_child() else self._parent
        self._worker = worker = Worker(self._caller, loop, self._settings, self._function, self._process, parent)
        if self._closed or self._caller.jobs.over:
            worker.begin_close()  # a concurrent `close` or `stop` may have missed it

    def _carry_over(self, forked: bool) -> None:
        worker, self._worker = self._worker, None
        if forked:
            self._parent, self._process = self._process, self._caller.owner
            if worker is not None:
                worker.forget_parent()
        if not self._closed:
            self._caller.when_started(self._start, f"shards {self.name!r}")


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
        raise ConfigurationError(f"Shards need exactly one of `count` and `prefix`, but got {given}.")
    prefix = check_name(prefix, "prefix", KEY_BYTES_MAX)
    if keys.KEYS.startswith(prefix) or prefix.startswith(keys.KEYS):
        raise ConfigurationError(
            f"prefix={prefix!r} overlaps {keys.KEYS!r}, where coord stores the plans. Use a prefix such as 'tenants/'."
        )
    return prefix
