"""One non-blocking libpq connection. It implements `Link`, and the part of `Transport` that a `Loop` uses."""

from __future__ import annotations

import os
import select
from collections.abc import Callable
from functools import partial
from typing import Any

import psycopg
from psycopg.pq import ExecStatus

from coord._backends.postgres import sql
from coord._backends.postgres.address import Address
from coord._backends.postgres.link import Fetch, Fetched, Page, Read
from coord._backends.postgres.login import Login, SchemaIncomplete, SchemaMissing, describe, log_in
from coord.errors import CoordError, Unavailable
from coord.transports.poller import Poller

_MISSING_OBJECT = psycopg.errors.InvalidSchemaName, psycopg.errors.UndefinedTable, psycopg.errors.UndefinedFunction


class Connection:
    def __init__(self, address: Address, group: str) -> None:
        self._address, self._group, self._poller = address, sql.literal(group), Poller()
        self.wake, self.poll = self._poller.wake, self._poller.poll
        self.problem, self.server = "this process has not connected yet", ""
        self.refusal: CoordError | None = None
        self.notified = self.listens = self.has_recovered = False
        self.is_schema_missing = False
        self.progress = 0
        self._open: psycopg.Connection[Any] | None = None
        #: A duplicate of the socket, because libpq closes its own after an error, while the poller still watches it.
        self._fd = -1
        self._request: Read | Fetch | None = None
        self._results: list[sql.Result] = []
        self._is_busy = self._is_writing = self._is_closed = False

    # -- `Link`

    @property
    def is_open(self) -> bool:
        return self._open is not None

    def dial(self, may_install: bool) -> Callable[[], None]:
        try:
            login = log_in(self._address, may_install)
        except CoordError as error:
            return partial(self._failed, error)
        if self._is_closed:  # the loop may no longer run the result
            login.connection.close()
        return partial(self._adopt, login)

    def _failed(self, error: CoordError) -> None:
        self.problem, self.refusal = str(error), None if isinstance(error, Unavailable) else error
        self.is_schema_missing |= isinstance(error, (SchemaMissing, SchemaIncomplete))

    def _adopt(self, login: Login) -> None:
        if self._is_closed:
            login.connection.close()
            return
        self._open, self.listens, self.has_recovered = login.connection, login.listens, login.has_recovered
        self.refusal, self.server = None, f"{self._open.info.host}:{self._open.info.port}"
        self.is_schema_missing = False
        try:
            self._fd = os.dup(self._open.pgconn.socket)
        except OSError as error:
            self.drop(str(error))
        else:
            self._poller.watch(self._fd, self._on_ready)

    def send(self, request: Read | Fetch) -> None:
        assert self._open is not None, "not connected"
        self._request, self._results, self._is_busy, self.notified = request, [], True, False
        try:
            self._open.pgconn.send_query(sql.statements(self._group, request).encode())
            self._flush(self._open)
        except psycopg.Error as error:
            self.drop(describe(self._address, error))

    def take(self) -> Page | Fetched | None:
        if self._request is None or self._is_busy:
            return None
        request, self._request = self._request, None
        return sql.response(request, self._results)

    def drop(self, problem: str) -> None:
        connection, self._open, self.problem = self._open, None, problem
        self._request, self._is_busy, self._is_writing = None, False, False
        if self._fd >= 0:
            self._poller.forget(self._fd)
            os.close(self._fd)
            self._fd = -1
        if connection is not None:
            connection.close()

    def _flush(self, connection: psycopg.Connection[Any]) -> None:
        if (is_writing := bool(connection.pgconn.flush())) != self._is_writing:
            self._is_writing = is_writing
            self._poller.watch(self._fd, self._on_ready, select.POLLIN | (select.POLLOUT if is_writing else 0))

    def _on_ready(self) -> None:
        assert self._open is not None, "not connected"
        raw = self._open.pgconn
        self.progress += 1
        try:
            if self._is_writing:
                self._flush(self._open)
            raw.consume_input()
            if not self._collect(self._open):
                raw.consume_input()  # the rest of a large TLS record does not make the socket readable
                self._collect(self._open)
            while notice := raw.notifies():
                self.notified |= notice.be_pid != raw.backend_pid
        except psycopg.Error as error:
            self.is_schema_missing = isinstance(error, _MISSING_OBJECT)
            self.drop(describe(self._address, error))

    def _collect(self, connection: psycopg.Connection[Any]) -> bool:
        """Collect the results that have arrived, and return whether none is outstanding."""
        raw = connection.pgconn
        while self._is_busy and not raw.is_busy():
            if (result := raw.get_result()) is None:
                self._is_busy = False
            elif (status := result.status) == ExecStatus.FATAL_ERROR:
                raise psycopg.errors.error_from_result(result)
            elif status == ExecStatus.TUPLES_OK:
                self._results.append([result.get_value(0, n) for n in range(result.nfields if result.ntuples else 0)])
        return not self._is_busy

    # -- `Transport`

    def start(self) -> None:
        """Do nothing, because the engine dials."""

    def close(self) -> None:
        self._is_closed = True
        self.drop("this process has stopped")
        self._poller.close()

    def abandon(self) -> None:
        self._poller.abandon()
        if self._open is not None and not self._open.closed:
            # Closing sends a Terminate message, which must not reach the parent's server process.
            with open(os.devnull) as null:
                os.dup2(null.fileno(), self._open.pgconn.socket, inheritable=False)
        self.drop("this process was forked")

    def receive(self, limit: int = 0) -> list[Any]:
        return []

    events = receive

    def dropped(self) -> dict[str, int]:
        return {}
