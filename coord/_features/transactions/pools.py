"""Finds the pool that a connection was taken from, so that the connection can be returned instead of closed.

Closing a pooled connection would permanently use up one of the pool's slots.
"""

from __future__ import annotations

import gc
import sys
import weakref
from collections.abc import Callable, Iterator
from types import CodeType, FunctionType
from typing import Any

from coord._platform.callbacks import implementation
from coord._platform.modules import loaded_class
from coord.errors import ConfigurationError

#: The search for a psycopg2 pool stops after this many objects.
_OBJECTS_MAX = 200_000
#: The search skips containers with more references than this, so that a cache cannot use up `_OBJECTS_MAX`.
_REFERENCES_MAX = 10_000


class PoolFinder:
    """Finds the connection pools that a `connect` function uses. The function may be `pool.getconn` or any wrapper
    around that method."""

    def __init__(self) -> None:
        #: The pool of the last psycopg2 connection.
        self._psycopg2_pool: Any = None
        self._is_unpooled = False

    def call(self, connect: Callable[[], Any]) -> Any:
        """Call `connect` and return the result.

        If `pool_of` cannot find a pool, its connections are never returned, and it is eventually exhausted. This method
        then raises ConfigurationError.
        """
        try:
            return connect()
        except Exception as error:
            is_psycopg2 = isinstance(error, loaded_class("psycopg2.pool", "PoolError"))
            is_exhausted = is_psycopg2 or isinstance(error, loaded_class("psycopg_pool", "PoolTimeout"))
            if not (is_exhausted and self._is_unpooled):
                raise
            driver = "psycopg2" if is_psycopg2 else "psycopg"
            raise ConfigurationError(
                f"coord cannot tell which {driver} pool connect= uses ({error}), so it closed the connections instead "
                "of returning them. Pass pool.getconn itself, or a context manager that calls putconn."
            ) from error

    def pool_of(self, connection: Any, connect: Callable[[], Any]) -> Any:
        """Return the pool to which `connection` must be returned with `putconn`, or None if it should be closed."""
        if (pool := _psycopg_pool_of(connection)) is not None:
            return pool
        is_psycopg2 = isinstance(connection, loaded_class("psycopg2.extensions", "connection"))
        if not is_psycopg2 and not isinstance(connection, loaded_class("psycopg", "BaseConnection")):
            return None
        function = implementation(connect)
        owner: Any = getattr(function, "__self__", None)
        if hasattr(owner, "putconn") and function == getattr(owner, "getconn", None):
            return owner  # needs no private name, so the error in `call` can recommend it
        if not is_psycopg2:
            self._is_unpooled = True
            return None
        for pool in (owner, self._psycopg2_pool):
            if _has_lent(pool, connection):
                return pool
        if not self._is_unpooled:
            self._psycopg2_pool = pool = _psycopg2_pool_of(connection, connect)
            self._is_unpooled = pool is None
            return pool
        return None


def _psycopg_pool_of(connection: Any) -> Any:
    """Return the pool of a psycopg 3 connection, or None. psycopg has no public API for this."""
    pool = getattr(connection, "_pool", None)
    return pool if isinstance(pool, loaded_class("psycopg_pool.base", "BasePool")) else None


def _has_lent(pool: Any, connection: Any) -> bool:
    """Return whether `pool` is the psycopg2 pool of `connection`. The only public check is to call `putconn`."""
    is_pool = issubclass(type(pool), loaded_class("psycopg2.pool", "AbstractConnectionPool"))
    return is_pool and id(connection) in getattr(pool, "_rused", ())


def _psycopg2_pool_of(connection: Any, connect: Callable[[], Any]) -> Any:
    """Search the objects that `connect` refers to, nearest first, and return the pool of `connection` or None.

    A psycopg2 connection has no reference to its pool, so the results of `lambda: pool.getconn()` and
    `lambda: psycopg2.connect()` are indistinguishable.
    """
    if "psycopg2.pool" not in sys.modules:
        return None
    queue, seen = [connect], {id(connect)}
    for candidate in queue:
        if _has_lent(candidate, connection):
            return candidate
        if len(queue) < _OBJECTS_MAX and len(references := _references(candidate)) <= _REFERENCES_MAX:
            new = {id(each): each for each in references if gc.is_tracked(each) and id(each) not in seen}
            seen.update(new)
            queue += new.values()
    return None


def _references(obj: Any) -> list[Any]:
    """Return the objects that `obj` refers to. For a function, include only the globals and modules that it names."""
    if type(obj) is weakref.ref:
        return [obj()]
    if type(obj) is not FunctionType:
        return gc.get_referents(obj)
    found: list[Any] = [obj.__closure__, obj.__defaults__, obj.__kwdefaults__, vars(obj)]
    path = str(obj.__globals__.get("__name__")).split(".")
    for name in _names(obj.__code__):
        found.append(obj.__globals__.get(name))
        # An import inside the function may be absolute, or relative to any parent package.
        found += (sys.modules.get(".".join([*path[:depth], name])) for depth in range(len(path) + 1))
    return found


def _names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names(constant)
