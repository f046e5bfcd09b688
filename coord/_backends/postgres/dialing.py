"""Opens connections and runs blocking queries, each with a deadline.

psycopg's blocking calls have no deadline for a query. They also block all greenlets if gevent patches the process after
psycopg was imported, as in a preloading gunicorn. So this module drives libpq itself.
"""

import math
import os
import socket
import time
from collections.abc import Iterator
from typing import Any

import psycopg
from psycopg import pq
from psycopg.conninfo import make_conninfo

from coord._backends.postgres.results import Results
from coord._backends.postgres.sql import Result, within
from coord._platform.polling import READABLE, WRITABLE, new_poll


def each_server(parameters: dict[str, str]) -> Iterator[dict[str, str]]:
    """Yield the parameters for each listed server. libpq's non-blocking mode would not skip one that is silent."""
    lists = {name: parameters[name].split(",") for name in ("host", "hostaddr", "port") if name in parameters}
    count = len(lists.get("host") or lists.get("hostaddr") or ())
    if not count or any(len(items) not in (1, count) for items in lists.values()):
        yield parameters  # libpq finds the servers in its variables or its service file, or reports the mismatch
        return
    for number in range(count):
        yield parameters | {name: items[number % len(items)] for name, items in lists.items()}


def each_address(server: dict[str, str]) -> list[dict[str, str]]:
    """Return the parameters for each IP address of a server. Raises psycopg.OperationalError."""
    host = server.get("host", "")
    if not host or host.startswith(("/", "@")) or server.get("hostaddr"):
        return [server]
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        raise psycopg.OperationalError(f"cannot resolve {host!r}: {error}") from None
    return [server | {"hostaddr": str(entry[4][0])} for entry in found]


class Dialed:
    """A blocking connection. Its methods raise psycopg.Error, and wait at most `seconds` for each response."""

    def __init__(self, parameters: dict[str, str], seconds: float) -> None:
        self.parameters, self.seconds, self._pid = parameters, seconds, os.getpid()
        self._raw = raw = pq.PGconn.connect_start(make_conninfo("", **parameters).encode())
        try:
            status: int = pq.PollingStatus.WRITING
            while status != pq.PollingStatus.OK:
                if raw.status == pq.ConnStatus.BAD:
                    raise psycopg.OperationalError(raw.error_message.decode(errors="replace"))
                self._await(READABLE if status == pq.PollingStatus.READING else WRITABLE)
                status = raw.connect_poll()
            raw.nonblocking = 1
        except BaseException:
            self.close()
            raise
        self.connection: psycopg.Connection[Any] = psycopg.Connection(raw)
        self.connection.autocommit = True
        self.connection.prepare_threshold = None  # a transaction pooler may not support prepared statements
        self.role = raw.user.decode(errors="replace")
        self.results = Results(self.connection)

    def run(self, query: str) -> list[Result]:
        """Run a transaction's statements, and return the row of each SELECT. After an error, close the connection."""
        self.results.send(within(self.seconds, query))
        return self._await_rows()

    def numbers(self, query: str) -> list[int]:
        """Return a row of integers and booleans."""
        return [int(value == b"t" if value in (b"t", b"f") else value or 0) for value in self.run(query)[0]]

    def attempt(self, query: str) -> list[Result] | None:
        """Like `run`, but return None if the server rejects a statement. The connection then remains usable."""
        try:
            return self.run(query)
        except psycopg.Error as error:
            if error.sqlstate is None:
                raise
        self.roll_back()
        return None

    def roll_back(self) -> None:
        """Make the connection usable again after the server has rejected a statement."""
        self._await_rows()
        if self._raw.transaction_status != pq.TransactionStatus.IDLE:
            self.results.send("ROLLBACK")
            self._await_rows()

    def _await_rows(self) -> list[Result]:
        raw = self._raw
        while raw.flush():
            self._await(READABLE | WRITABLE)
            raw.consume_input()
        while not self.results.collect():
            self._await(READABLE)
            raw.consume_input()
        return self.results.rows

    def is_notified_within(self, seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while self._is_ready(READABLE, deadline - time.monotonic()):
            self._raw.consume_input()
            if self._raw.notifies():
                return True
        return False

    def close(self) -> None:
        # In a forked child, a Terminate message would end the parent's connection. psycopg never sends one there.
        if os.getpid() == self._pid:
            self._raw.finish()

    def _await(self, events: int) -> None:
        if not self._is_ready(events, self.seconds):
            raise psycopg.OperationalError(f"{self._raw.host.decode()} did not respond within {self.seconds:g} s")

    def _is_ready(self, events: int, seconds: float) -> bool:
        poll = new_poll()
        poll.register(self._raw.socket, events)
        is_ready = bool(poll.poll(math.ceil(max(0.0, seconds) * 1000)))
        if os.getpid() != self._pid:  # unlike a thread, a greenlet continues in a forked child
            raise psycopg.OperationalError("this process was forked")
        return is_ready
