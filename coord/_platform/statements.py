"""Ends a block whose `with` statement is gone, although its `__exit__` did not run to completion.

A signal handler can raise at the first instruction of `__exit__`, where no `try` applies. However, a `with` statement
looks up `__exit__` before it calls `__enter__`, and keeps the result on the interpreter's stack exactly until it ends.
Each statement therefore gets a callable of its own, and a weak reference reports when the interpreter drops it.
Tracebacks do not keep that callable alive, and a suspended generator does.

An `ExitStack` or a direct caller gets no such backstop, because it may drop the method and keep the block open. Nor
does a statement whose bytecode is unknown or absent, as in a module that Cython or Nuitka has compiled. However, the
method that a compiled statement has looked up still identifies its block. No frame does, because the nearest frame may
be that of a generator's consumer.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Coroutine, Generator
from contextlib import contextmanager
from functools import partial, wraps
from inspect import iscoroutinefunction
from opcode import opmap
from operator import attrgetter
from types import FrameType, MethodType
from typing import Any, Protocol, cast
from weakref import ref

from coord._platform.interrupts import reraise_interrupt
from coord._platform.scopes import calling_frame

#: The instruction with which a statement looks up its exit method.
_LOOKUP = opmap.get("LOAD_SPECIAL")


class Block(Protocol):
    def abandon(self) -> None:
        """End the block without waiting. Must be idempotent."""


def with_backstop[F: Callable[..., Any]](
    leave: Callable[[Any, Any, FrameType, BaseException | None], Any],
) -> Callable[[F], F]:
    """Decorate `__exit__` or `__aexit__`, so that a statement calls `leave(manager, block, frame, error)` instead.

    `block` is the argument of `attach`, or None. It is abandoned at the end of the statement unless `leave` returned.
    """

    def decorate(method: F) -> F:
        return cast(F, _ExitMethod(method, leave))

    return decorate


def attach(manager: object, caller: FrameType, block: Block) -> bool:
    """Tie `block` to the statement that is entering `manager` in the frame `caller`. Return whether it has a backstop.

    Only `__enter__` and `__aenter__` may call this function.
    """
    if (statement := _entering.pop((id(manager), id(caller)), None)) is not None:
        statement.block = block
        return True
    # Only compiled code can look up the exit method and then enter the block while no bytecode advances.
    place, lookup = vars(_latest).pop("lookup", (None, None))
    if place == _place(manager, sys._getframe(1).f_back) and (found := lookup()) is not None:
        found.block = block
    return False


class _Statement:
    """One execution of a `with` or `async with` statement.

    While the block runs, only the statement's callable may refer to this object. The garbage collector then discards
    the weak reference together with an unreachable generator, and does not call back. Otherwise, the block would be
    abandoned before the generator has run the `finally` clauses inside it.
    """

    __slots__ = ("_key", "_leave", "_manager", "_reference", "block")

    def __init__(self, manager: object, caller: FrameType, leave: Callable[..., Any]) -> None:
        self._manager, self._leave, self._key = manager, leave, (id(manager), id(caller))
        self._reference: object = None
        self.block: Block | None = None

    def begin(self, is_async: bool) -> Callable[..., Any]:
        call: Callable[..., Any] = partial(self._begin_async_exit if is_async else self._exit)
        self._reference = ref(call, self._on_dropped)
        try:
            _entering[self._key] = self
            return call
        except BaseException:
            self._forget()  # the traceback keeps `call` alive, and a later block must not be tied to it
            raise

    def _exit(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._leave(self._manager, self.block, calling_frame(), error)
        self._forget()

    def _begin_async_exit(self, kind: object, error: BaseException | None, trace: object) -> Coroutine[Any, Any, None]:
        # The interpreter drops the callable before it awaits the result, so the coroutine takes the callable's place.
        coroutine = self._async_exit(error)
        try:
            self._reference = ref(coroutine, self._on_dropped)
            return coroutine
        except BaseException:
            coroutine.close()
            self._on_dropped(None)
            raise

    async def _async_exit(self, error: BaseException | None) -> None:
        await self._leave(self._manager, self.block, calling_frame(), error)
        self._forget()

    def _on_dropped(self, reference: object) -> None:
        if self.block is not None:
            self.block.abandon()
        self._forget()

    def _forget(self) -> None:
        """Cancel the callback, in which Python would discard a signal handler's exception."""
        self._reference = None
        if self.block is None and _entering.get(self._key) is self:
            del _entering[self._key]


#: The statements that have no block yet, by the ids of their context manager and frame.
_entering: dict[tuple[int, int], _Statement] = {}


class _Lookup:
    """One lookup of the exit method by a direct caller or a compiled statement."""

    block: Block | None = None

    def function(self, leave: Callable[..., Any], is_async: bool) -> Callable[..., Any]:
        """Return the method's function. Only its first call ends `block`, because a direct caller may reuse it."""

        def end(manager: object, kind: object, error: BaseException | None, trace: object) -> None:
            leave(manager, vars(self).pop("block", None), calling_frame(), error)

        async def end_async(manager: object, kind: object, error: BaseException | None, trace: object) -> None:
            await leave(manager, vars(self).pop("block", None), calling_frame(), error)

        return end_async if is_async else end


#: The attribute `lookup` has the place of this thread's latest `_Lookup`, and a weak reference to it.
_latest = threading.local()


def _place(manager: object, caller: FrameType | None) -> tuple[object, ...]:
    """Identify the instruction that uses `manager`. A greenlet that runs only compiled code has no `caller`."""
    return (id(manager),) if caller is None else (id(manager), id(caller), caller.f_code, caller.f_lasti)


class _ExitMethod:
    def __init__(self, method: Callable[..., Any], leave: Callable[..., Any]) -> None:
        self._method, self._leave, self._is_async = method, leave, iscoroutinefunction(method)

    def __get__(self, manager: object, owner: type | None = None) -> Callable[..., Any]:
        if manager is None:
            return self._method
        caller = calling_frame()
        try:
            is_statement = caller.f_code.co_code[caller.f_lasti] == _LOOKUP
        except (AttributeError, IndexError) as error:
            reraise_interrupt(error)
            is_statement = False
        if not is_statement:
            lookup = _Lookup()
            _latest.lookup = _place(manager, sys._getframe().f_back), ref(lookup)
            return MethodType(wraps(self._method)(lookup.function(self._leave, self._is_async)), manager)
        return _Statement(manager, caller, self._leave).begin(self._is_async)


class GeneratorBlock[T]:
    """The result of a `contextmanager_with_backstop` function. It can also decorate a function."""

    def __init__(self, make: Callable[[], Generator[T]]) -> None:
        self._make = make
        generator = self._generator = make()
        self._manager = contextmanager(lambda: generator)()

    def __enter__(self) -> T:
        attach(self, calling_frame(), self)
        return self._manager.__enter__()

    def _exit(self, block: object, caller: object, error: BaseException | None) -> None:
        if error is None:
            self._manager.__exit__(None, None, None)
        else:
            self._manager.__exit__(type(error), error, error.__traceback__)

    @with_backstop(_exit)
    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._exit(None, None, error)

    def abandon(self) -> None:
        self._generator.close()

    def __call__[F: Callable[..., Any]](self, function: F) -> F:
        return contextmanager(self._make)()(function)


def contextmanager_with_backstop[**P, T](function: Callable[P, Generator[T]]) -> Callable[P, GeneratorBlock[T]]:
    """Like `contextmanager`, but close the generator when the statement is gone, even if a traceback refers to it.

    The generator must not suppress the block's exception.
    """

    @wraps(function)
    def make(*arguments: P.args, **keywords: P.kwargs) -> GeneratorBlock[T]:
        return GeneratorBlock(partial(function, *arguments, **keywords))

    return make


class InterruptSafeCondition(threading.Condition):
    """A condition whose `with` statement skips the base class, in which a signal handler could leak the mutex."""

    def __init__(self, mutex: threading.RLock | None = None) -> None:
        self._mutex = threading.RLock() if mutex is None else mutex
        super().__init__(self._mutex)

    __enter__: Any = property(attrgetter("_mutex.__enter__"))
    __exit__: Any = property(attrgetter("_mutex.__exit__"))
