"""The static types of the decorators. They have no effect at run time.

A decorated function keeps its result type. It also keeps its parameters, unless the decorator may supply one of them,
because the type system can remove only a leading parameter without losing the names of the others. Such a function
accepts any arguments. So does a function with a keyword-only parameter (for pyright, a required one), because mypy
cannot check whether it is a supplied one. A job may get two parameters, so not even a leading one is removed.
"""

# mypy wrongly finds that the last overload of each decorator never matches.
# mypy: disable-error-code="overload-cannot-match"

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, Protocol, TypeVar, TypeVarTuple, overload

from coord._features.elections.leadership import Leadership

P = ParamSpec("P")
S = TypeVar("S")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
S_contra = TypeVar("S_contra", contravariant=True)
#: The result of a skipped call: None, or NoReturn if the decorator never skips a call.
Skipped = TypeVar("Skipped", covariant=True)

#: The defaults allow `Job` and `Job[int]`.
JobResult = TypeVar("JobResult", covariant=True, default=Any)
JobParameters = ParamSpec("JobParameters", default=...)
Types = TypeVarTuple("Types")

if TYPE_CHECKING:

    class Positional(Protocol[P, T_co, *Types]):
        """A function that can be called without keywords. It must match both overloads."""

        @overload
        def __call__(self, *arguments: P.args, **keywords: P.kwargs) -> T_co: ...
        @overload
        def __call__(self, *arguments: *Types) -> object: ...

    class Method(Protocol[P, T_co, *Types]):
        """A `Positional` whose first parameter is named `self`. `P` has the other parameters."""

        @overload
        def __call__(this, self: Any, *arguments: P.args, **keywords: P.kwargs) -> T_co: ...
        @overload
        def __call__(self, *arguments: *Types) -> object: ...

    class ClassMethod(Protocol[T_co]):
        def __call__(self, cls: Any, *rest: Any, **keywords: Any) -> T_co: ...

    class _HoldFirst(Protocol[P, T_co]):
        def __call__(self, hold: Any, *arguments: P.args, **keywords: P.kwargs) -> T_co: ...

    class _HoldAfterSelf(Protocol[S_contra, P, T_co]):
        def __call__(this, self: S_contra, hold: Any, *arguments: P.args, **keywords: P.kwargs) -> T_co: ...

    class _LeadershipFirst(Protocol[P, T_co]):
        def __call__(self, leadership: Any, *arguments: P.args, **keywords: P.kwargs) -> T_co: ...

    class _LeadershipAfterSelf(Protocol[S_contra, P, T_co]):
        def __call__(this, self: S_contra, leadership: Any, *arguments: P.args, **keywords: P.kwargs) -> T_co: ...

    # Strings are too common to recognize `key` by its type, and mypy cannot infer a result from a union of protocols.
    class Key0(Protocol[T_co]):
        def __call__(self, key: Any, *rest: Any, **keywords: Any) -> T_co: ...

    class Key1(Protocol[T_co]):
        def __call__(self, a: Any, /, key: Any, *rest: Any, **keywords: Any) -> T_co: ...

    class Key2(Protocol[T_co]):
        def __call__(self, a: Any, b: Any, /, key: Any, *rest: Any, **keywords: Any) -> T_co: ...

    class Key3(Protocol[T_co]):
        def __call__(self, a: Any, b: Any, c: Any, /, key: Any, *rest: Any, **keywords: Any) -> T_co: ...

    class Key4(Protocol[T_co]):
        def __call__(self, a: Any, b: Any, c: Any, d: Any, /, key: Any, *rest: Any, **keywords: Any) -> T_co: ...

    #: A function that takes an `S` as one of its first eight parameters. `Leadership` also matches a `Hold`.
    type Takes[S, T] = (
        Callable[Concatenate[S, ...], T]
        | Callable[Concatenate[Any, S, ...], T]
        | Callable[Concatenate[Any, Any, S, ...], T]
        | Callable[Concatenate[Any, Any, Any, S, ...], T]
        | Callable[Concatenate[Any, Any, Any, Any, S, ...], T]
        | Callable[Concatenate[Any, Any, Any, Any, Any, S, ...], T]
        | Callable[Concatenate[Any, Any, Any, Any, Any, Any, S, ...], T]
        | Callable[Concatenate[Any, Any, Any, Any, Any, Any, Any, S, ...], T]
    )


class Decorator(Protocol[Skipped]):
    """The decorator that `locked` returns."""

    @overload
    def __call__(self, fn: _HoldFirst[P, T], /) -> Callable[P, T | Skipped]: ...
    @overload
    def __call__(self, fn: _HoldAfterSelf[S, P, T], /) -> Callable[Concatenate[S, P], T | Skipped]: ...
    @overload
    def __call__(self, fn: Takes[Leadership, T], /) -> Callable[..., T | Skipped]: ...
    @overload
    def __call__(self, fn: Positional[P, T, *Types], /) -> Callable[P, T | Skipped]: ...
    @overload
    def __call__(self, fn: Callable[..., T], /) -> Callable[..., T | Skipped]: ...


class AsyncDecorator(Protocol[Skipped]):
    """The decorator that the async `locked` returns."""

    @overload
    def __call__(self, fn: _HoldFirst[P, Awaitable[T]], /) -> Callable[P, Coroutine[Any, Any, T | Skipped]]: ...
    @overload
    def __call__(
        self, fn: _HoldAfterSelf[S, P, Awaitable[T]], /
    ) -> Callable[Concatenate[S, P], Coroutine[Any, Any, T | Skipped]]: ...
    @overload
    def __call__(self, fn: Takes[Leadership, Awaitable[T]], /) -> Callable[..., Coroutine[Any, Any, T | Skipped]]: ...
    @overload
    def __call__(self, fn: Positional[P, Awaitable[T], *Types], /) -> Callable[P, Coroutine[Any, Any, T | Skipped]]: ...
    @overload
    def __call__(self, fn: Callable[..., Awaitable[T]], /) -> Callable[..., Coroutine[Any, Any, T | Skipped]]: ...


class LeaderDecorator(Protocol[Skipped]):
    """The decorator that `leader_only` returns."""

    @overload
    def __call__(self, fn: _LeadershipFirst[P, T], /) -> Callable[P, T | Skipped]: ...
    @overload
    def __call__(self, fn: _LeadershipAfterSelf[S, P, T], /) -> Callable[Concatenate[S, P], T | Skipped]: ...
    @overload
    def __call__(self, fn: Takes[Leadership, T], /) -> Callable[..., T | Skipped]: ...
    @overload
    def __call__(self, fn: Positional[P, T, *Types], /) -> Callable[P, T | Skipped]: ...
    @overload
    def __call__(self, fn: Callable[..., T], /) -> Callable[..., T | Skipped]: ...


class AsyncLeaderDecorator(Protocol[Skipped]):
    """The decorator that the async `leader_only` returns."""

    @overload
    def __call__(self, fn: _LeadershipFirst[P, Awaitable[T]], /) -> Callable[P, Coroutine[Any, Any, T | Skipped]]: ...
    @overload
    def __call__(
        self, fn: _LeadershipAfterSelf[S, P, Awaitable[T]], /
    ) -> Callable[Concatenate[S, P], Coroutine[Any, Any, T | Skipped]]: ...
    @overload
    def __call__(self, fn: Takes[Leadership, Awaitable[T]], /) -> Callable[..., Coroutine[Any, Any, T | Skipped]]: ...
    @overload
    def __call__(self, fn: Positional[P, Awaitable[T], *Types], /) -> Callable[P, Coroutine[Any, Any, T | Skipped]]: ...
    @overload
    def __call__(self, fn: Callable[..., Awaitable[T]], /) -> Callable[..., Coroutine[Any, Any, T | Skipped]]: ...
