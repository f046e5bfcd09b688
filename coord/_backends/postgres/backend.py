"""The backend that `coord.connect` and `coord.Client` use for a PostgreSQL address."""

import random
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import cast

from coord._backends.own_process import publish_during
from coord._backends.postgres.address import parse
from coord._backends.postgres.connection import Connection
from coord._backends.postgres.direct import Database
from coord._backends.postgres.engine import PostgresEngine
from coord._backends.postgres.link import stall_seconds
from coord._backends.postgres.monitoring import PostgresHealth, PostgresReader
from coord._backends.postgres.state import TERM
from coord._backends.postgres.view import PostgresView
from coord._backends.store_backend import Role, StoreBackend
from coord._backends.stores import listed_groups
from coord._client.loop import Loop
from coord._client.outage import Outage
from coord._coordinator.health import Health
from coord._features.calls.status import Status
from coord._logs.logs import Log
from coord._reporting.monitor import ProblemMonitor
from coord.errors import Unsupported

_log = Log("coord.host")


class PostgresBackend(StoreBackend):
    """Implements `coord._coordinator.backend.Backend` for a group that is stored in PostgreSQL."""

    def _apply_arguments(self) -> None:
        # Every key is read from a local copy, so `cache` needs nothing more.
        if self._keys is not None or self._member_choice != "any":
            raise Unsupported(
                "keys= and home= are not supported on PostgreSQL. Nothing was started. Put the login and the TLS "
                "options in the address."
            )
        self._address = parse(self._addresses[0])
        #: Shared by the engines, because each attempt to start has a new one.
        self._outage = Outage("PostgreSQL")
        self._refuse_member_features("PostgreSQL", "The group has no members.")

    def has_logged(self, error: Exception) -> bool:
        return self._outage.explains(str(error))

    def status(self) -> Status:
        """Return the status of this process's copy. It lists no leader and no members."""
        caller, loop = self._caller, self._caller.running_loop()
        engine = cast(PostgresEngine, loop.engine)
        index, digest = loop.call(
            lambda: (engine.machine.applied_index, engine.machine.state_hash), caller.default_timeout
        )
        return self._status(loop, TERM, index, state_hash=f"{digest:016x}", quorum_ok=engine.can_send)

    @property
    def home(self) -> str | None:
        """The host and port of the server that this client is using, or None while it is not connected."""
        loop = self._caller.running_loop()
        loop.check()
        connection = loop.transport
        assert isinstance(connection, Connection)
        return connection.server if connection.is_open else None

    @property
    def has_created_group(self) -> bool:
        return cast(PostgresEngine, self._caller.running_loop().engine).has_created_group

    def groups(self) -> list[str]:
        with closing(Database(self._address, self._caller.group)) as database:
            return database.groups()

    def health(self) -> Health:
        return PostgresHealth(self._caller, self._caller.group, self._local_host)

    def _make_reader(self, loop: Loop) -> PostgresReader:
        return PostgresReader(self._caller, loop)

    def _make_loop(self) -> Loop:
        caller = self._caller
        connection = Connection(self._address, caller.group, stall_seconds(caller.options.session_ttl))

        def build(loop: Loop, rng: random.Random) -> PostgresEngine:
            engine = PostgresEngine(
                connection,
                caller.group,
                caller.owner,
                caller.options,
                background=loop.background,
                wall_clock=loop.wall_clock,
                rng=rng,
                now=loop.clock(),
            )
            engine.own.outage = self._outage
            engine.watch_neighbours()
            if self.role is not Role.WRITER:
                engine.forgo_upgrades()
            if self.is_watched:
                publish_during(loop, engine.own.instance)
            return engine

        return Loop(caller.name, connection, build, beat=caller.options.keepalive)

    def _make_view(self, loop: Loop) -> PostgresView:
        return PostgresView(self._caller, loop)

    def _await_attached(self, loop: Loop, deadline: float) -> bool:
        engine = cast(PostgresEngine, loop.engine)
        if not loop.when(lambda: not engine.freshness.is_blank or None, deadline):
            return False
        if self.is_watched:  # a command does not log the application's problems
            monitor = ProblemMonitor(
                loop,
                self._caller.group,
                engine.indexes,
                is_reporter=engine.is_first_on_host,
                write_error=lambda: engine.write_error,
            )
            loop.periodic_tasks.append(monitor)
            if engine.has_created_group:
                self._report_new_group(loop, (loop.clock() + deadline) / 2)
        if engine.is_compacting:
            # Processes that exit without stopping would otherwise never complete a snapshot.
            loop.when(lambda: not engine.is_compacting or None, (loop.clock() + deadline) / 2)
        return True

    def _report_new_group(self, loop: Loop, deadline: float) -> None:
        """Warn if the database has other groups, because a misspelled name would silently split an application.

        The list needs another connection, which must neither fail the start nor delay it beyond `deadline`.
        """
        group = self._caller.group
        done = loop.event()

        def report() -> Callable[[], None]:
            with suppress(Exception):  # an exception in a background task would stop the coordinator
                if others := [name for name in self.groups() if name != group]:
                    _log.warning(
                        "Created the group %r in PostgreSQL, because it did not exist. %s This is expected for a new "
                        "application. Otherwise, correct COORD_GROUP or group=, because each group has its own "
                        "leaders, locks and job runs.",
                        group,
                        listed_groups(others),
                    )
            return done.set

        loop.post(partial(loop.background, report))
        loop.when(lambda: done.is_set() or None, deadline)
