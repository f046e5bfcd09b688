"""Opens, checks and releases connections to a registered resource, using the application's `connect` function."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, field
from typing import Any

from coord._extensions.transactions.participants.adapt import Mode, adapt, is_in_use
from coord._extensions.transactions.participants.base import Participant
from coord._extensions.transactions.pools import PoolFinder
from coord._features.usage.callbacks import check_result
from coord._platform.modules import loaded_class
from coord.errors import ConfigurationError


@dataclass(slots=True, eq=False, repr=False)
class Resource:
    """The arguments of `Transactions.register`."""

    name: str
    connect: Callable[[], Any]
    mode: Mode
    work: Callable[[Any, Any], object] | None = None
    pools: PoolFinder = field(default_factory=PoolFinder)

    @contextmanager
    def participant(self) -> Iterator[Participant]:
        """Yield a participant for recovery. Raises ConfigurationError if recovery cannot work on the connection."""
        with self.connection() as connection:
            participant = adapt(connection, self.mode)
            # Check every connection, because a failover can turn the same address into a standby.
            if (check_recovery := getattr(participant, "check_recovery", None)) is not None:
                check_recovery()
            yield participant

    @contextmanager
    def connection(self) -> Iterator[Any]:
        """Yield a connection that `adapt` accepts. Afterwards, close it or return it to its pool."""
        connect, pools = self.connect, self.pools
        connection = check_result(pools.call(connect), "transactions.register(connect=...)")
        if is_in_use(connection):  # an ORM has one per thread, and closing it would undo that thread's work
            raise ConfigurationError("connect= returned this thread's own connection, which is in a transaction.")
        with ExitStack() as stack:
            if (pool := pools.pool_of(connection, connect)) is not None:
                stack.callback(pool.putconn, connection)
            elif hasattr(connection, "close"):
                stack.callback(connection.close)
            elif isinstance(connection, AbstractContextManager) and not hasattr(connection, "guarantee"):
                connection = stack.enter_context(connection)
            yield _unwrap(connection)


def _unwrap(connection: Any) -> Any:
    """Extract the driver's connection from the result of SQLAlchemy's `Engine.connect` or `Engine.raw_connection`."""
    if isinstance(connection, loaded_class("sqlalchemy.engine", "Connection")):
        connection = connection.connection
    if isinstance(connection, loaded_class("sqlalchemy.pool", "PoolProxiedConnection")):
        return connection.driver_connection
    return connection
