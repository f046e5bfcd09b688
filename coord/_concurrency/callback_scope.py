"""Surrounds each call of the application's code on coord's own threads and tasks.

A framework may keep resources for each thread or task, such as Django's database connections, and release them only
after a request. Its plugin installs a scope that releases them after each callback. Those resources are shared by all
coordinators of the process, so the scope is too.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

type Scope = Callable[[], AbstractContextManager[object]]

_scope: Scope = nullcontext


def install(scope: Scope) -> None:
    """Surround every later callback with `scope()`.

    The scope must not raise, and must release only the resources that were acquired inside it. Scopes nest, and after
    a stop or in virtual time, a callback runs on the caller's thread.
    """
    global _scope
    _scope = scope


def callback_scope() -> AbstractContextManager[object]:
    """Return the context manager for one callback. Enter it in the callback's context, because it may set variables."""
    return _scope()


def call_in_scope[T](function: Callable[..., T], /, *arguments: object) -> T:
    """Call a regular function inside `callback_scope`."""
    with callback_scope():
        return function(*arguments)
