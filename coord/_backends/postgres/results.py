"""Sends a message on a non-blocking connection, and collects its results. The caller moves the bytes."""

from typing import Any

import psycopg
from psycopg.pq import ExecStatus

from coord._backends.postgres.sql import Result

#: The server function that warns when a commit stops waiting for a standby. Unlike the text, it is not translated.
_STANDBY_WAIT = "SyncRepWaitForLSN"
#: The server buffers smaller results, so their transfer does not count against `statement_timeout`.
_SEND_BUFFER_BYTES = 8192


class Results:
    """The results of a connection's last message. Its methods raise psycopg.Error."""

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        self._raw = connection.pgconn
        #: The row of each SELECT in the last message, except those without columns.
        self.rows: list[Result] = []
        self.is_complete = True
        #: The row of a SELECT that has not completed yet.
        self._row: Result = []
        self._is_unreplicated = False
        connection.add_notice_handler(self._on_notice)

    def send(self, message: str) -> None:
        """Queue `message`. A SELECT that may return a large row must come last, and outside BEGIN and COMMIT."""
        self.rows = []
        self.is_complete = False
        self._raw.send_query(message.encode())
        self._raw.set_single_row_mode()  # otherwise, libpq discards a row that is followed by a timeout

    def collect(self) -> bool:
        """Collect the results that have arrived, and return `is_complete`."""
        raw = self._raw
        while not self.is_complete and not raw.is_busy():
            result = raw.get_result()
            if self._is_unreplicated:
                raise psycopg.OperationalError("the synchronous standby did not confirm a commit")
            if result is None:
                self.is_complete = True
            elif (status := result.status) == ExecStatus.SINGLE_TUPLE:
                self._row = [result.get_value(0, n) for n in range(result.nfields)]
            elif status == ExecStatus.TUPLES_OK and result.nfields:
                self._end_row()
            elif status == ExecStatus.FATAL_ERROR:
                error = psycopg.errors.error_from_result(result)
                if not self._was_slow_transfer(error):
                    raise error
                self._end_row()
        return self.is_complete

    def _end_row(self) -> None:
        self.rows.append(self._row)
        self._row = []

    def _was_slow_transfer(self, error: psycopg.Error) -> bool:
        """Return whether the statement timed out while it sent its row. A retry would be just as slow."""
        size = sum(len(value or b"") for value in self._row)
        return isinstance(error, psycopg.errors.QueryCanceled) and size > _SEND_BUFFER_BYTES

    def _on_notice(self, notice: psycopg.errors.Diagnostic) -> None:
        # A cancelled wait is only a warning, and the commit succeeds on the primary alone.
        self._is_unreplicated |= notice.source_function == _STANDBY_WAIT
