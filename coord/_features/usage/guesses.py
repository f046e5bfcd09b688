"""Errors that lead from a common wrong guess at the API to the right spelling. Type checkers still reject the guess."""

from annotationlib import Format
from collections.abc import Callable
from functools import partial, update_wrapper, wraps
from inspect import isfunction, signature
from typing import Any, NoReturn, cast

from coord.errors import shown_as_base

_CREATE = 'Create one with `here = coord.from_env(data_dir="data")`'
#: Names from other libraries, and from the handles of a coordinator.
_SPELLINGS = {
    name: spelling
    for names, spelling in {
        "get put delete update watch keys items compare_and_set": "here.config.{}(...)",
        "set": "here.config.put(key, value)",
        "kv store": "here.config",
        "acquire release unlock mutex": "with here.lock(name)",
        "semaphore": "here.lock(name, permits=3)",
        "cron every interval periodic scheduled task job add_job": "@here.schedule(name, when)",
        "is_leader": 'here.election(name).is_leader, where the name is "leader" for @here.on_leader',
        "leader elect": "here.election(name), or @here.on_leader",
        "close shutdown disconnect": "here.stop()",
        "run run_forever": "here.wait()",
        "members": "here.cluster.members()",
    }.items()
    for name in names.split()
}
#: These names suggest a bool, whereas a health check returns an empty string on success.
_HEALTH_CHECKS = {"alive": "why_not_alive", "ready": "why_not_ready", "leads": "why_not_raft_leader"}


def coordinator_attribute(self: object, name: str) -> Any:
    """The `__getattr__` of a coordinator."""
    if name in _SPELLINGS:
        raise AttributeError(f"A coordinator has no attribute {name!r}. Use {_SPELLINGS[name].format(name)}.")
    return object.__getattribute__(self, name)  # raises the original error, which may come from a property


def health_attribute(self: object, name: str) -> Any:
    """The `__getattr__` of a coordinator's health checks."""
    if name in _HEALTH_CHECKS:
        raise AttributeError(
            f"The health checks have no method {name}(). Call {_HEALTH_CHECKS[name]}(), which returns an empty string "
            "on success, and otherwise the reason for the failure."
        )
    return object.__getattribute__(self, name)


def package_hint(name: str, coordinator: type) -> str:
    """Return the remedy for the missing attribute `name` of the package, or "" if there is none."""
    if name in ("aio", "contrib", "testing"):
        return f"Add `import coord.{name}`, because `import coord` does not load it."
    if name in ("config", "session") or (not name.startswith("_") and hasattr(coordinator, name)):
        return f"It belongs to a Coordinator. {_CREATE}, and use `here.{name}`."
    return f"{_CREATE}, and use {_SPELLINGS[name].format(name)}." if name in _SPELLINGS else ""


def usage[F: Callable[..., Any]](example: str, *, takes_function: bool = False) -> Callable[[F], F]:
    """Make a method show `example` if its arguments do not fit, and check the use of a decorator that it returns."""

    def decorate(method: F) -> F:
        @wraps(method)
        def call(self: object, /, *arguments: Any, **keywords: Any) -> Any:
            try:
                result = method(self, *arguments, **keywords)
            except TypeError as error:
                try:
                    signature(method, annotation_format=Format.FORWARDREF).bind(self, *arguments, **keywords)
                except TypeError:
                    pass
                else:
                    if not arguments or callable(arguments[0]) == takes_function:
                        raise
                raise TypeError(f"{str(error).rstrip('.')}. Use it as in `{example}`.") from None
            if takes_function or not (isfunction(result) or isinstance(result, partial)):
                return result
            return _Decorator(result, method.__name__, arguments[0] if arguments else keywords.get("name"))

        return cast(F, call)

    return decorate


def decorated_function(name: object, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Any:
    """Return the function that the decorator from `locked(name)` was called with.

    A name may be a function, so a bare `@here.locked` shows only when the application calls what it has decorated.
    """
    given = [*arguments, *keywords.values()]
    is_single = len(given) == 1 and keywords.keys() <= {"fn"}
    if is_single and (not callable(name) or callable(given[0]) or isinstance(given[0], classmethod)):
        return given[0]
    raise TypeError(
        'The result of locked(...) expects a function. If you wrote `@here.locked`, add a name: `@here.locked("name")`.'
    )


@shown_as_base
class _UnsupportedError(AttributeError, TypeError):
    """`hasattr` expects an AttributeError, and Python raises TypeError for an unsupported statement."""


class _Missing:
    """A special method that is absent, and explains why when Python looks it up."""

    def __init__(self, message: str) -> None:
        self._message = message

    def __get__(self, instance: object, owner: type | None = None) -> NoReturn:
        raise _UnsupportedError(self._message)


_NOT_A_BLOCK = _Missing("This call returns a decorator. For a block, use `with here.lock(name):`.")
_NOT_AN_ASYNC_BLOCK = _Missing("This call returns a decorator. For a block, use `async with here.lock(name):`.")


class _Decorator:
    """The result of a call such as `locked(name)`, which is easily mistaken for a lock or a check."""

    # Only the method that Python looks up first is defined. With both, this would count as a context manager.
    __exit__ = _NOT_A_BLOCK
    __aexit__ = _NOT_AN_ASYNC_BLOCK

    def __init__(self, decorate: Callable[..., Any], method: str, name: object) -> None:
        update_wrapper(self, decorate)
        self._decorate = decorate
        self._method = method
        self._name = name

    @property
    def __call__(self) -> Callable[..., Any]:
        return self._decorate  # a method would add a frame, and the decorator's warnings would name this file

    def __bool__(self) -> NoReturn:
        raise TypeError(
            f"Cannot use {self._method}({self._name!r}) as a condition. It returns a decorator, and checks nothing. "
            "To check a lock, call here.lock(name).locked(), or acquire(blocking=False) to take it. To run code "
            "conditionally, decorate a function. Compare an optional decorator with None."
        )
