"""One non-blocking libpq connection. It implements `Link` and `Wakeups`."""

import io
import os
from collections.abc import Callable
from functools import partial

import psycopg

from coord._backends.postgres import schema, sql
from coord._backends.postgres.address import Address
from coord._backends.postgres.credentials import Credentials
from coord._backends.postgres.dialing import Dialed
from coord._backends.postgres.installation import SchemaIncomplete, SchemaMissing
from coord._backends.postgres.link import Fetch, Fetched, Page, Read, is_wrong_password
from coord._backends.postgres.login import Login, describe, log_in
from coord._client.wakeups import Wakeups
from coord._logs.logs import Log
from coord._platform.polling import READABLE, WRITABLE
from coord._platform.sockets import close_duplicate, duplicate
from coord._text.remedies import as_reason, for_os_error
from coord.errors import CoordError, Unavailable

_log = Log("coord.net")

_MISSING_OBJECT = psycopg.errors.InvalidSchemaName, psycopg.errors.UndefinedTable, psycopg.errors.UndefinedFunction


def _carries_commands(request: Read | Fetch | None) -> bool:
    return isinstance(request, Read) and bool(request.body) and not request.begins_epoch


class Connection(Wakeups):
    def __init__(self, address: Address, group: str, seconds: float) -> None:
        """Create a closed connection. The server ends each request within `seconds`."""
        super().__init__()
        self._seconds = seconds
        self._address = address
        self._credentials = Credentials(address)
        self._group = sql.literal(group)
        self.problem, self.server = "this process has not connected yet", ""
        self.refusal: CoordError | None = None
        self.notified = self.listens = self.has_recovered = False
        self.is_schema_missing = False
        self.progress = 0
        self._open: Dialed | None = None
        #: A duplicate of the socket, because libpq closes its own after an error, while the poller still watches it.
        self._fd = -1
        self._request: Read | Fetch | None = None
        #: The response to `_request`. It is withheld while a barrier is in flight.
        self._response: Page | Fetched | None = None
        #: An append has had no response, so its row may be visible without being on the synchronous standby.
        self._has_lost_append = False
        #: The position of this process's last row.
        self._appended = 0
        #: No other process has appended between its last two rows, so an offer would probably be wasted.
        self._is_sole_writer = True
        #: The schema supported offers at the login. Older revisions would lock both tables, and ignore the offer.
        self._takes_offers = False
        self._is_writing = self._is_closed = False

    # -- `Link`

    @property
    def is_open(self) -> bool:
        return self._open is not None

    def dial(self, may_install: bool) -> Callable[[], None]:
        try:
            login = log_in(self._credentials.begin_login(is_wrong_password(self.refusal)), may_install)
        except CoordError as error:
            return partial(self._failed, error)
        self._credentials.record_success(login.connection.pgconn)
        if login.revision < schema.SAFE_REVISION and may_install:
            _log.warning(
                "In %s, %s. The role %r could not upgrade it, and continues to use it. %s",
                self._address.shown,
                schema.OUTDATED,
                login.dialed.role,
                schema.UPGRADE,
            )
        if self._is_closed:  # the loop may no longer run the result
            login.connection.close()
        return partial(self._adopt, login)

    def has_new_password(self) -> bool:
        return self._credentials.have_changed()

    def _failed(self, error: CoordError) -> None:
        self.problem, self.refusal = str(error), None if isinstance(error, Unavailable) else error
        self.is_schema_missing |= isinstance(error, (SchemaMissing, SchemaIncomplete))

    def _adopt(self, login: Login) -> None:
        if self._is_closed:
            login.connection.close()
            return
        self._open, self.listens, self.has_recovered = login.dialed, login.listens, login.has_recovered
        self.refusal, self.server = None, f"{login.connection.info.host}:{login.connection.info.port}"
        self.is_schema_missing = False
        self._takes_offers = login.revision >= schema.OFFERS_REVISION
        try:
            self._fd = duplicate(login.connection.pgconn.socket)
        except OSError as error:
            self.drop(as_reason(str(error), for_os_error(error)))
        else:
            self.poller.watch(self._fd, self._on_ready)

    def send(self, request: Read | Fetch) -> None:
        assert self._open is not None, "not connected"
        # While the group's lock is stuck, each attempt would leave another offer behind.
        if (self._has_lost_append or self._is_sole_writer or not self._takes_offers) and isinstance(request, Read):
            request = request._replace(may_offer=False)
        self._request = request
        self.notified = False
        try:
            self._open.results.send(sql.statements(self._group, request, self._seconds))
            self._flush(self._open)
        except psycopg.Error as error:
            self.drop(describe(self._address, error, self._open.role))

    def take(self) -> Page | Fetched | None:
        if self._open is None or not self._open.results.is_complete:
            return None
        response = self._response
        self._request = self._response = None
        return response

    def drop(self, problem: str) -> None:
        dialed = self._open
        self.problem = problem
        self._has_lost_append |= _carries_commands(self._request)
        self._open = self._request = self._response = None
        self._is_writing = False
        if self._fd >= 0:
            self.poller.forget(self._fd)
            close_duplicate(self._fd)
            self._fd = -1
        if dialed is not None:
            dialed.connection.close()

    def _flush(self, dialed: Dialed) -> None:
        if (is_writing := bool(dialed.connection.pgconn.flush())) != self._is_writing:
            self._is_writing = is_writing
            self.poller.watch(self._fd, self._on_ready, READABLE | (WRITABLE if is_writing else 0))

    def _on_ready(self) -> None:
        assert self._open is not None, "not connected"
        raw = self._open.connection.pgconn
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
            self.drop(describe(self._address, error, self._open.role))

    def _collect(self, dialed: Dialed) -> bool:
        """Collect the results that have arrived, and return whether none is outstanding."""
        results = dialed.results
        if results.collect() and self._request is not None and self._response is None:
            self._response = page = sql.response(self._request, results.rows)
            if isinstance(page, Page) and page.appended:
                self._is_sole_writer = page.appended == self._appended + 1
                self._appended = page.appended
            if self._has_lost_append and isinstance(page, Page):
                if page.appended and _carries_commands(self._request):
                    self._has_lost_append = False  # the engine has resent its commands, and this commit was confirmed
                elif page.is_known:
                    # The engine would report the commands in that row as successful.
                    results.send(sql.barrier(self._group, self._seconds))
                    self._flush(dialed)
        return results.is_complete

    # -- `Wakeups`

    def close(self) -> None:
        self._is_closed = True
        self.drop("this process has stopped")
        self.poller.close()

    def abandon(self) -> None:
        self.poller.abandon()
        if self._open is not None and not self._open.connection.closed:
            # Closing sends a Terminate message, which must not reach the parent's server process.
            with io.open(os.devnull) as null:
                os.dup2(null.fileno(), self._open.connection.pgconn.socket, inheritable=False)
        self.drop("this process was forked")
