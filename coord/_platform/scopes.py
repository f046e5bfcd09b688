"""Decides whether the running code is inside a `with` block that was entered earlier.

The current thread is not enough to decide this. A generator can enter a block on a pool thread, which then serves other
requests, and exit the block on another thread. The `contextvars` context is not enough either, because anyio runs each
step of a generator in a new copy of the context.

A `with` statement is identified by its frame, which is the same on every thread. That frame is not on the stack while
an `ExitStack` or a `@contextmanager` keeps the block open. Such a block belongs to the task that entered it: the same
thread, context and `ThreadPoolExecutor` job.
"""

import contextlib
import sys
import threading
from collections.abc import Iterator
from contextvars import ContextVar
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
from types import FrameType
from typing import Any, NamedTuple
from weakref import ref

from coord._platform import gil

#: The scopes that were entered in this context, or in the context that it was copied from. The value is a linked list
#: of (weak reference, rest) pairs, and the number of additions until its dead references are removed.
_entered: ContextVar[tuple[Any, int]] = ContextVar("coord.scopes", default=(None, 0))
_RESUMABLE = CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR
_DELEGATING = ("__enter__", "__exit__", "__aenter__", "__aexit__")


class _CallContext(NamedTuple):
    """Identifies the callers of a frame."""

    generators: list[FrameType]
    #: The `ThreadPoolExecutor` job. The reference is weak because the job refers to its arguments: an abandoned
    #: generator must be collected, which ends its block.
    job: ref[Any] | None


class Scope:
    """The stack frame, thread and context in which a `with` block was entered."""

    #: The block is in a `@contextmanager`, and `is_in_statement` applies to it.
    is_wrapped_by_statement = False

    def __init__(self, caller: FrameType) -> None:
        """Record the scope. `caller` is the frame that called `__enter__`."""
        self._caller = caller
        #: Identifies the `ExitStack` that entered the block, even after `pop_all`.
        self.exit_stack = exit_stack_of(frame := statement_frame(caller))
        self._frame = frame
        self._instruction = frame.f_lasti
        #: The thread that entered the block.
        self.thread = threading.current_thread()
        in_generator = bool(frame.f_code.co_flags & CO_GENERATOR)
        #: The block is in a `@contextmanager`, so it encloses the `with` statement that uses that.
        self.is_wrapped = in_generator and _module(frame.f_back) == "contextlib"
        # A generator loses its callers when it is suspended, so record them now. An ordinary function keeps them.
        self._callers = _callers(frame) if in_generator or _module(frame) == "contextlib" else None
        #: The block is in a generator that its consumer may drop, either directly or through a `@contextmanager`.
        self.may_be_dropped = in_generator
        if self.is_wrapped and self._callers is not None:
            self.may_be_dropped = len(self._callers.generators) > 1  # the first is the context manager itself
            self.is_wrapped_by_statement = is_in_statement(frame)
        #: The block may continue on another thread.
        self.can_move = self._callers is not None or frame.f_code.co_flags & _RESUMABLE != 0
        _add_to_context(self)

    def is_left_by(self, caller: FrameType) -> bool:
        """Return whether `caller` is exiting this block's own `with` statement.

        `caller` is the frame that called `__exit__`.
        """
        return self._is_statement(statement_frame(caller))

    def was_entered_by(self, caller: FrameType) -> bool:
        """Return whether `caller` is the frame that called `__enter__`."""
        return caller is self._caller

    def is_managed_by(self, caller: FrameType) -> bool:
        """Return whether `caller` is a method of the object that entered the block, such as an `ExitStack`."""
        if caller.f_code is self._caller.f_code:
            return False  # a pool's worker, which calls `__enter__` and `__exit__` of unrelated blocks
        if self.exit_stack is not None:
            return self.exit_stack is exit_stack_of(statement_frame(caller))
        manager = caller.f_locals.get("self")
        return manager is not None and not self._runs_in_parallel() and self._caller.f_locals.get("self") is manager

    def _runs_in_parallel(self) -> bool:
        """Return whether the entering frame is running without the GIL, so that reading its locals could crash."""
        if not gil.IS_OPTIONAL or self.thread is threading.current_thread():
            return False
        return self._caller in _stack(sys._current_frames().get(self.thread.ident or 0))

    def is_on_stack(self) -> bool:
        """Return whether the block is on the current call stack. A generator that keeps the block open also counts."""
        if not self.can_move and self.thread is not threading.current_thread():
            return False
        generators = () if self._callers is None else self._callers.generators
        return any(self._is_statement(frame) or frame in generators for frame in _stack(sys._getframe()))

    def is_current(self) -> bool:
        """Return whether the current code is running inside the block, or in the task that entered the block."""
        return self.is_on_stack() or (
            self.thread is threading.current_thread()
            and self in _in_context()
            and (self._callers or _callers(self._frame)).job == _callers(sys._getframe()).job
        )

    def needs_this_thread(self) -> bool:
        """Return whether blocking the current thread would prevent the `with` block from exiting.

        The main thread and an event loop's thread are not in a pool, so no other thread continues their work.
        """
        if self.is_current():
            return True
        return self.thread is threading.current_thread() and (
            self.thread is threading.main_thread()
            or any(frame.f_code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR) for frame in _stack(sys._getframe()))
        )

    def _is_statement(self, frame: FrameType) -> bool:
        # A worker loop that calls `__enter__` as a job is at the same instruction for every job. A compiled frame
        # never advances from its start, which in bytecode cannot be a call.
        return frame is self._frame and (frame.f_lasti != self._instruction or self._instruction <= 0)


def calling_frame() -> FrameType:
    """Return the frame that called the current function, or its own frame if there is none, as under `atexit`."""
    own = sys._getframe(1)
    return own.f_back or own


def exit_stack_of(frame: FrameType) -> object | None:
    """If `frame` is a method of a sync or async `ExitStack`, return an object that identifies the stack's contents.

    `pop_all` moves this private queue to the new stack. Should a Python release drop it, the stack itself is used, and
    a block that has moved can no longer be identified.
    """
    if frame.f_globals is not vars(contextlib):
        return None
    stack = frame.f_locals.get("self")
    is_stack = isinstance(stack, contextlib.ExitStack | contextlib.AsyncExitStack)
    return getattr(stack, "_exit_callbacks", stack) if is_stack else None


def statement_frame(frame: FrameType) -> FrameType:
    """Skip context managers that delegate to ours, and return the frame of the `with` statement or `ExitStack`."""
    while frame.f_code.co_name in _DELEGATING and frame.f_back and exit_stack_of(frame) is None:
        frame = frame.f_back
    return frame


def is_in_statement(frame: FrameType) -> bool:
    """Return whether the block that `frame` is entering ends with a statement of a function or coroutine.

    Look through context managers. An exit stack or a generator can be passed on, and end its blocks anywhere.
    """
    while exit_stack_of(frame := statement_frame(frame)) is None:
        if not frame.f_code.co_flags & (CO_GENERATOR | CO_ASYNC_GENERATOR):
            return True
        if frame.f_back is None or _module(frame.f_back) != "contextlib":
            break
        frame = frame.f_back
    return False


def _add_to_context(scope: Scope) -> None:
    """Add `scope` to the current context in amortized constant time."""
    link, additions = _entered.get()
    if not additions:
        link, additions = None, 16
        for other in _in_context():
            link, additions = (ref(other), link), additions + 1
    _entered.set(((ref(scope), link), additions - 1))


def _in_context() -> Iterator[Scope]:
    link = _entered.get()[0]
    while link is not None:
        reference, link = link
        if (scope := reference()) is not None:
            yield scope


def _callers(innermost: FrameType) -> _CallContext:
    generators, job = [], None
    for frame in _stack(innermost):
        code = frame.f_code
        if code.co_flags & CO_GENERATOR:
            generators.append(frame)
        elif code.co_name == "run" and _module(frame) == "concurrent.futures.thread":
            # A job that has failed sets `self` to None, and a Python release may give jobs `__slots__`.
            item = frame.f_locals.get("self")
            job = ref(item) if hasattr(item, "__weakref__") else None
    return _CallContext(generators, job)


def _stack(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _module(frame: FrameType | None) -> str | None:
    return None if frame is None else frame.f_globals.get("__name__")
