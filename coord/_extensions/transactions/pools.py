"""Finds the pool that a connection was taken from, so that the connection can be returned instead of closed.

Closing a pooled connection would permanently use up one of the pool's slots.
"""

from collections.abc import Callable
from typing import Any

from coord._features.usage.callbacks import implementation
from coord._platform.modules import loaded_class
from coord.errors import ConfigurationError


class PoolFinder:
    """Finds the connection pools that a `connect` function uses."""

    def __init__(self) -> None:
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
        self._is_unpooled = True
        return None


def _psycopg_pool_of(connection: Any) -> Any:
    """Return the pool of a psycopg 3 connection, or None. psycopg has no public API for this."""
    pool = getattr(connection, "_pool", None)
    return pool if isinstance(pool, loaded_class("psycopg_pool.base", "BasePool")) else None
