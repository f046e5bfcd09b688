"""Identifies an `async with` block by the frame that entered it, as `scopes` does for a `with` block.

Only the frame's id is stored, so that an abandoned coroutine or generator can still be garbage-collected, which ends
its block.
"""

import sys
from inspect import CO_ASYNC_GENERATOR
from types import FrameType

from coord._platform.scopes import exit_stack_of, is_in_statement, statement_frame

#: The methods through which another context manager enters and leaves ours.
_DELEGATING = ("__aenter__", "__aexit__", "enter_async_context")


class AsyncScope:
    """The statement, exit stack or context manager that has entered an `async with` block."""

    #: Another task may end the block.
    is_movable = False
    #: An exit stack or a generator keeps the block open through a context manager, and may be passed to another task.
    is_detached = False
    #: The block is in a generator that is not an `@asynccontextmanager`, so it does not enclose its consumer.
    is_suspendable = False

    def __init__(self, caller: FrameType) -> None:
        """Record the scope. `caller` is the frame that awaited `__aenter__`."""
        owner: object = caller
        if is_delegating := caller.f_code.co_name in _DELEGATING:
            owner = _owner(caller)
            #: Keeps the id from being reused.
            self._manager = None if owner is caller else owner
        self._owner = id(owner)
        self.is_in_exit_stack = exit_stack_of(statement_frame(caller)) is not None
        in_generator = caller.f_code.co_flags & CO_ASYNC_GENERATOR
        if in_generator or is_delegating:
            self.is_movable = True
            if in_generator and (caller.f_back is None or caller.f_back.f_globals.get("__name__") != "contextlib"):
                self.is_suspendable = True
            else:
                self.is_detached = not is_in_statement(caller)

    def has_owner_of(self, caller: FrameType) -> bool:
        """Return whether `caller`, which awaited `__aexit__`, has the id of the frame or manager that entered."""
        return id(_owner(caller)) == self._owner

    def is_on_stack(self) -> bool:
        """Return whether the frame that entered the block is on the current call stack."""
        frame: FrameType | None = sys._getframe()
        while frame is not None and id(frame) != self._owner:
            frame = frame.f_back
        return frame is not None


def is_statement(caller: FrameType) -> bool:
    """Return whether `caller` uses the block directly, and not on behalf of an exit stack or a context manager."""
    return _owner(caller) is caller


def _owner(caller: FrameType) -> object:
    """Return the frame of the `async with` statement, or the exit stack or context manager that wraps the lock."""
    if caller.f_code.co_name not in _DELEGATING:
        return caller
    stack = exit_stack_of(statement_frame(caller))
    return caller.f_locals.get("self", caller) if stack is None else stack
