"""Tracks the open `with` blocks of locks in this process, so that each `__exit__` releases the right hold.

Several blocks can be open on one handle, and the arguments of `__exit__` do not identify the block. The caller's frame
does (see `coord._platform.scopes`). No mutex guards the registry, because finalizers and signal handlers use it too.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass, field
from types import FrameType
from typing import Any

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
    pid: int = field(default_factory=os.getpid)


#: The number of blocks in exit stacks that may wait for their `__exit__` after their holds were released.
_RELEASED_MAX = 256
#: An ordered set, oldest first.
_open: dict[LockBlock, None] = {}
#: The holds of open `async with` blocks, each with its `LockBlock.lock`, and a function that returns whether it is
#: called on the block's event loop. `coord.aio.blocks` maintains it.
in_tasks: dict[Any, tuple[tuple[object, str], Callable[[], bool]]] = {}


def add(block: LockBlock, is_released: Callable[[Any], bool]) -> None:
    """Register a block. `is_released` is a function that returns whether the application has released a lock."""
    if block.scope.exit_stack is not None and len(_open) > _RELEASED_MAX:
        # After `ExitStack.pop_all()` and `release()`, the `__exit__` of a block may never come.
        released = [old for old in _open.copy() if old.scope.exit_stack is not None and is_released(old.hold)]
        for old in released[:-_RELEASED_MAX]:
            remove(old)
    _open[block] = None


def remove(block: LockBlock) -> None:
    """Unregister a block. Idempotent."""
    _open.pop(block, None)


def of_lock(lock: tuple[object, str]) -> list[LockBlock]:
    """Return the open blocks of a lock across all handles, excluding blocks inherited from a parent process."""
    return [block for block in _open.copy() if block.lock == lock and block.pid == os.getpid()]


def held_on_this_event_loop(lock: tuple[object, str]) -> list[Any]:
    """Return the holds on `lock` that belong to `async with` blocks on the caller's event loop.

    These blocks cannot end while the caller is blocking that event loop.
    """
    return [hold for hold, (held, is_on_its_loop) in in_tasks.copy().items() if held == lock and is_on_its_loop()]


def of_handle(handle: object) -> list[LockBlock]:
    """Return the blocks of a handle that have acquired the lock."""
    return [block for block in _open.copy() if block.handle is handle and block.hold is not None]


def ending(handle: object, caller: FrameType, acquired: bool) -> LockBlock | None:
    """Return the block that this `handle.__exit__` call closes. Return None if there is no unambiguous match.

    acquired: the handle also has a hold from `acquire`, which the call may refer to.
    """
    blocks = of_handle(handle)
    for block in reversed(blocks):
        if block.scope.is_left_by(caller):
            return block
    managed = [block for block in blocks if block.scope.is_managed_by(caller)]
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
