"""Detects a caller that would wait for a lock that its own block holds, and raises AlreadyHeld instead.

`blocks` lists the open blocks of a lock under its key. A wait without a timeout counts more of them than a wait with
one, because it could never end.
"""

from contextlib import suppress

from coord._client.lock_request import WAITING
from coord._features.calls.caller import Caller
from coord._features.locks import blocks
from coord._features.locks.handle import Handle
from coord._features.locks.hold import Hold
from coord._features.locks.hold_state import request_of, state_of
from coord._platform.owners import is_on_event_loop
from coord.errors import AlreadyHeld, LockTimeout, Unavailable

#: Explains why a caller cannot acquire a lock that it already holds.
NOT_REENTRANT = "Locks are not re-entrant unless every use passes reentrant=True"

type _Key = tuple[Caller, str]


class _NestedTimeout(LockTimeout, AlreadyHeld):
    """The end of a timed wait for the caller's own block, without the wait."""


def already_held(message: str, *, has_timeout: bool) -> AlreadyHeld:
    """Return the error of a nested block. With a timeout, its caller expects the error of a busy lock."""
    return _NestedTimeout(message) if has_timeout else AlreadyHeld(message)


def active_blocks(key: _Key) -> list[blocks.LockBlock]:
    """Return the `with` blocks that are holding or waiting for this lock, and may depend on the calling thread."""
    found = blocks.near_caller(key)
    found = [block for block in found if block.hold is None or not state_of(block.hold).has_ended]
    return found and [block for block in found if block.entry is None or block.entry.is_open]


def check_not_inside(lock: Handle, key: _Key) -> None:
    """Raise AlreadyHeld if waiting would deadlock on an open `with` block.

    This happens when all permits are held by blocks that cannot exit while this thread waits.
    """
    holding = [block for block in active_blocks(key) if block.hold]
    rivals = [block for block in holding if not (lock.shared and _is_shared(block))]
    if lock.permits > 1:
        check_enclosing(lock, key, has_timeout=False)
        # A producer may take permits through separate handles, and pass them to threads that release them.
        rivals = [block for block in rivals if block.handle is lock]
    if rivals and sum(block.scope.needs_this_thread() for block in rivals) >= lock.permits:
        if is_on_event_loop() and not any(block.scope.is_current() for block in rivals):
            raise _blocks_event_loop(lock.name)
        raise waits_for_itself(lock.name)


def is_nested(key: _Key) -> bool:
    """Return whether the lock is held by a block that cannot exit while this thread waits."""
    return any(block.hold and block.scope.needs_this_thread() for block in active_blocks(key)) or any(
        not state_of(hold).has_ended for hold in blocks.held_on_this_event_loop(key)
    )


def check_event_loop(lock: Handle, key: _Key) -> None:
    """Raise AlreadyHeld if waiting would deadlock, because tasks on this thread's event loop hold all permits."""
    holds = [hold for hold in blocks.held_on_this_event_loop(key) if not state_of(hold).has_ended]
    if sum(not (lock.shared and hold.shared) for hold in holds) >= lock.permits:
        raise _blocks_event_loop(lock.name)


def _blocks_event_loop(name: str) -> AlreadyHeld:
    return AlreadyHeld(
        f"A task on this thread's event loop holds lock {name!r}, and cannot release it while this call blocks the "
        "loop. In async code, use `async with here.lock(...)` on a coordinator from coord.aio, or make the call on "
        "another thread."
    )


def check_enclosing(lock: Handle, key: _Key, *, has_timeout: bool) -> None:
    """Raise AlreadyHeld if a new block could start only after a block around the caller has ended.

    This check applies with a timeout too, so it counts only the blocks that certainly enclose the caller. An exit stack
    or a suspended generator may have been passed to another thread or task, which ends its block in time.
    """
    in_tasks = blocks.in_tasks.get(key) if blocks.in_tasks else None
    of_task = [block for block in in_tasks.enclosing() if block.ends_in_this_task()] if in_tasks else []
    count = sum(not (lock.shared and block.hold.shared) for block in of_task)
    rivals = [block for block in active_blocks(key) if block.hold and not (lock.shared and _is_shared(block))]
    if count + len(rivals) >= lock.permits and count + sum(map(_encloses_caller, rivals)) >= lock.permits:
        raise waits_for_itself(lock.name, has_timeout=has_timeout)


def waits_for_itself(name: str, *, has_timeout: bool = False) -> AlreadyHeld:
    return already_held(
        f"The caller is inside a block that holds lock {name!r}, and would wait for itself. {NOT_REENTRANT}, and a "
        "shared lock cannot be made exclusive. Leave the block first, or pass reentrant=True.",
        has_timeout=has_timeout,
    )


def _encloses_caller(block: blocks.LockBlock) -> bool:
    # A child task inherits the context of a `@contextmanager`'s block, which can end without that task.
    scope = block.scope
    return scope.is_current() if scope.is_wrapped_by_statement and not is_on_event_loop() else scope.is_on_stack()


def _is_shared(block: blocks.LockBlock) -> bool:
    """Return whether the application uses the block's hold as a shared lock."""
    return bool(block.hold.shared or (block.entry is not None and block.entry.is_shared))


def check_not_behind_writer(caller: Caller, name: str, hold: Hold) -> None:
    """Raise AlreadyHeld if a nested shared request is queued behind a writer, which waits for the outer block."""
    request = request_of(hold)
    with suppress(Unavailable):
        queue = caller.view.lock(name).queue if request.state == WAITING else ()
        if queue and not queue[0].shared and request.state == WAITING:
            raise AlreadyHeld(
                f"Cannot acquire shared lock {name!r} again inside a block that holds it. An exclusive request "
                "is waiting for that block, and this request is queued behind it. Shared locks are not re-entrant. "
                "Acquire the lock only in the outer block."
            )
