"""Tracks the open `with` blocks of locks in this process, so that each `__exit__` releases the right hold.

Several blocks can be open on one handle, and the arguments of `__exit__` do not identify the block. The caller's frame
does (see `coord._platform.scopes`). No mutex guards the registry, because finalizers and signal handlers use it too.
"""

import itertools
import os
import threading
from dataclasses import dataclass, field
from operator import attrgetter
from types import FrameType
from typing import Any
from weakref import WeakValueDictionary

from coord._features.calls.caller import caller_of
from coord._features.locks.hold_state import Phase, state_of
from coord._features.usage import streams
from coord._platform.scopes import Scope


@dataclass(slots=True, eq=False, repr=False)
class LockBlock:
    """One `with` block, from the start of its `__enter__` to its `__exit__`."""

    #: The object in the `with` statement: a `Lock` or a `Hold`.
    handle: object
    #: The coordinator's `Caller`, and the name of the lock.
    lock: tuple[object, str]
    scope: Scope
    #: The `Hold`; None while the block waits for the lock.
    hold: Any = None
    #: The block's `coord._features.locks.reentry.Entry`, if the hold's uses are counted.
    entry: Any = None
    pid: int = field(default_factory=os.getpid)
    #: Set if a generator has entered the block during an ASGI request.
    origin: streams.Origin | None = None
    #: A newer block has a higher number.
    number: int = field(default_factory=itertools.count().__next__)
    #: The sets that contain the block while it is open. Only the last set counts for `is_open`, because an
    #: interrupt can end `remove` early.
    sets: tuple[dict[LockBlock, None], ...] = ({},)

    def abandon(self) -> None:
        """Unregister the block, and release its hold in the background. Idempotent."""
        remove(self)
        if self.entry is not None:
            self.entry.abandon()
        elif self.hold is not None:
            state_of(self.hold).withdraw_or_release()


#: The open blocks in ordered sets, oldest first, by a hash of their lock. A set for each lock would have to be deleted
#: when it is empty, and without a mutex that could lose a block that another thread is adding.
_open: dict[int, dict[LockBlock, None]] = {}
#: The blocks that stay on their thread, by a hash of their lock and that thread.
_by_thread: dict[int, dict[LockBlock, None]] = {}
#: The other blocks, such as those in generators, by a hash of their lock.
_movable: dict[int, dict[LockBlock, None]] = {}
_BUCKETS = 4093
#: The open blocks that belong to exit stacks, and how many of them were not released when they were last checked.
_stacked: dict[LockBlock, None] = {}
_unreleased = 0
#: The number of blocks in exit stacks that may wait for their `__exit__` after their holds were released.
_RELEASED_MAX = 256
#: The `coord.aio.blocks.OpenBlocks` of each lock. They are referenced weakly, so that an abandoned task is collected.
in_tasks: WeakValueDictionary[tuple[object, str], Any] = WeakValueDictionary()


def _bucket(lock: tuple[object, str]) -> dict[LockBlock, None]:
    return _open.setdefault(hash(lock) % _BUCKETS, {})


def _of_thread(lock: tuple[object, str], thread: threading.Thread) -> dict[LockBlock, None]:
    return _by_thread.setdefault(hash((lock, id(thread))) % _BUCKETS, {})


def add(block: LockBlock) -> None:
    global _unreleased
    scope = block.scope
    if scope.can_move:
        place = _movable.setdefault(hash(block.lock) % _BUCKETS, {})
        if scope.may_be_dropped:
            block.origin = streams.record_block()
    else:
        place = _of_thread(block.lock, scope.thread)
    sets: tuple[dict[LockBlock, None], ...] = place, _bucket(block.lock)
    if scope.exit_stack is not None:
        # After `ExitStack.pop_all()` and `release()`, the `__exit__` of a block may never come.
        if len(_stacked) > _RELEASED_MAX + 2 * _unreleased:
            released = [old for old in _stacked.copy() if old.hold and state_of(old.hold).phase is Phase.RELEASED]
            _unreleased = len(_stacked) - len(released)
            for old in released[:-_RELEASED_MAX]:
                remove(old)
        sets = _stacked, *sets
    block.sets = sets
    for blocks in sets:
        blocks[block] = None


def remove(block: LockBlock) -> None:
    """Unregister a block. Idempotent."""
    for blocks in block.sets:
        blocks.pop(block, None)


def is_open(block: LockBlock | None) -> bool:
    return block is not None and block in block.sets[-1]


def may_have_any(lock: tuple[object, str]) -> bool:
    """Return False if a lock certainly has no open block. This is much cheaper than `near_caller`."""
    return bool(_open.get(hash(lock) % _BUCKETS))


def near_caller(lock: tuple[object, str]) -> list[LockBlock]:
    """Return the open blocks of a lock that this thread has entered or that can move to it, oldest first.

    The result covers all handles, and excludes blocks inherited from a parent process. The cost does not depend on the
    blocks that stay on other threads, of which a shared lock can have thousands.
    """
    if not may_have_any(lock):
        return []
    thread = threading.current_thread()
    near = [block for block in _of_thread(lock, thread).copy() if block.scope.thread is thread]
    near += _movable.get(hash(lock) % _BUCKETS, {}).copy()
    found = [block for block in near if block.lock == lock and block.pid == os.getpid()]
    return sorted(found, key=attrgetter("number"))


def of_caller(caller: object) -> list[LockBlock]:
    """Return a coordinator's `with` blocks that have acquired their lock."""
    found = [block for bucket in _open.copy().values() if bucket for block in bucket.copy()]
    return [block for block in found if block.lock[0] is caller and block.hold and block.pid == os.getpid()]


def of_caller_in_tasks(caller: object) -> list[Any]:
    """Return a coordinator's open `async with` blocks."""
    # Unlike `items`, `valuerefs` is safe while another thread adds a lock.
    found = [block for siblings in in_tasks.valuerefs() for block in (siblings() or {}).copy()]
    return [block for block in found if caller_of(block.hold) is caller]


def held_on_this_event_loop(lock: tuple[object, str]) -> list[Any]:
    """Return the holds on `lock` that belong to `async with` blocks on the caller's event loop.

    These blocks cannot end while the caller is blocking that event loop.
    """
    found = in_tasks.get(lock)
    return [block.hold for block in found.on_this_event_loop()] if found else []


def of_handle(handle: object, lock: tuple[object, str]) -> list[LockBlock]:
    """Return the blocks of a handle that have acquired `lock`."""
    return [block for block in _bucket(lock).copy() if block.handle is handle and block.hold is not None]


def ending(blocks: list[LockBlock], caller: FrameType, acquired: bool) -> LockBlock | None:
    """Return which of a handle's blocks an `__exit__` call closes. Return None if there is no unambiguous match.

    acquired: the handle also has a hold from `acquire`, which the call may refer to.
    """
    # Cython's functions have no frames. `caller` is then their Python caller, whose `self` does not manage any block.
    is_direct = any(block.scope.was_entered_by(caller) for block in blocks)
    managed = [] if is_direct else [block for block in blocks if block.scope.is_managed_by(caller)]
    # The manager decides first, because compiled generators seem to be statements in the frame of their consumer.
    for block in reversed(managed or blocks):
        if block.scope.is_left_by(caller):
            return block
    # An exit stack ends its blocks in reverse order.
    if len(managed) == 1 or (managed and managed[-1].scope.exit_stack is not None):
        return managed[-1]
    if len(blocks) == 1 and not acquired:
        return blocks[0]
    # Direct calls of `__enter__` and `__exit__` are paired within a task, as with a `threading.RLock`.
    own = [block for block in managed or blocks if block.scope.is_current()]
    return own[0] if len(own) == 1 and own[0].scope.exit_stack is None else None


def innermost(blocks: list[LockBlock]) -> LockBlock | None:
    """Return the innermost block in `blocks` that encloses the current code, or None."""
    found = [block for block in blocks if block.scope.is_on_stack()] or [
        block for block in blocks if block.scope.is_current()
    ]
    return found[-1] if found else None
