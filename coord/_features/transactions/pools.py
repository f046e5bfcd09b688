"""Finds the pool that a connection was taken from, so that the connection can be returned instead of closed.

Closing a pooled connection would permanently use up one of the pool's slots.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable
from typing import Any

from coord._platform.callbacks import implementation
from coord.errors import ConfigurationError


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
        except loaded_class("psycopg2.pool", "PoolError") as error:
            if not self._is_unpooled:
                raise
            raise ConfigurationError(
                f"coord cannot tell which psycopg2 pool connect= uses ({error}), so it closed the connections instead "
                "of returning them. Pass pool.getconn itself, or a context manager that calls putconn."
            ) from error

    def pool_of(self, connection: Any, connect: Callable[[], Any]) -> Any:
        """Return the pool to which `connection` must be returned with `putconn`, or None if it should be closed."""
        pool = getattr(connection, "_pool", None)
        if isinstance(pool, loaded_class("psycopg_pool.base", "BasePool")):
            return pool
        if not isinstance(connection, loaded_class("psycopg2.extensions", "connection")):
            return None
        for pool in (getattr(implementation(connect), "__self__", None), self._psycopg2_pool):
            if _has_lent(pool, connection):
                return pool
        if not self._is_unpooled:
            self._psycopg2_pool = pool = next((one for one in _psycopg2_pools() if _has_lent(one, connection)), None)
            self._is_unpooled = pool is None
            return pool
        return None


def loaded_class(module: str, name: str) -> Any:
    """Look up a class for use with `isinstance`, without importing its module. If the module is not loaded, return an
    empty tuple, which matches nothing."""
    return getattr(sys.modules.get(module), name, ())


def _has_lent(pool: Any, connection: Any) -> bool:
    is_pool = issubclass(type(pool), loaded_class("psycopg2.pool", "AbstractConnectionPool"))
    return is_pool and id(connection) in getattr(pool, "_rused", ())


def _psycopg2_pools() -> list[Any]:
    """Scan the heap for psycopg2 pools. Callers must cache the result, because the scan is expensive.

    The result may also contain other objects. It omits pools that were created before a `gc.freeze()`.

    There is no other way to tell `lambda: pool.getconn()` from `lambda: psycopg2.connect()`: the pool lends plain
    connections, which have no reference to it.
    """
    base = loaded_class("psycopg2.pool", "AbstractConnectionPool")
    if not base:
        return []
    classes = [base]
    for kind in classes:
        classes += kind.__subclasses__()
    return gc.get_referrers(*classes)
