"""Blocking access to a group's rows, for commands. Unlike a client, it opens no session and does not start a group."""

import json
from typing import Any

import psycopg

from coord._backends.postgres import schema, sql
from coord._backends.postgres.address import Address
from coord._backends.postgres.body import Body, damaged
from coord._backends.postgres.link import CLAIM_POSITION, CLAIMED, Fetch, Fetched, Page, Read, Row, RowId
from coord._backends.postgres.login import describe, log_in
from coord._backends.postgres.neighbours import Neighbours
from coord._backends.postgres.snapshots import Download
from coord._backends.postgres.state import LogState
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.state_machine import Machine
from coord.errors import CoordError, Unavailable
from coord.options import Options

#: A concurrent snapshot can delete the rows that follow the previous one, but not this many times in a row.
_LOAD_ATTEMPTS = 5
#: A statement may take this much longer than `connect_timeout`.
_STATEMENT_SECONDS = 10
#: A restore's transaction spans several messages. It must not keep its locks if the command freezes.
_IDLE_LIMIT = "SET LOCAL idle_in_transaction_session_timeout = '2min';"

_FACTS = f"""SELECT current_setting('server_version') AS version, current_setting('fsync')::boolean AS fsync,
    current_setting('max_connections')::int AS max_connections,
    (SELECT sum(numbackends)::int FROM pg_stat_database) AS connections,
    pg_total_relation_size('coord.log') + pg_total_relation_size('coord.snapshot') AS table_bytes,
    current_setting('synchronous_standby_names') <> '' AS has_standby,
    current_setting('synchronous_commit') AS synchronous_commit, ({schema.FIND_PUBLICATIONS}) AS publications,
    extract(epoch FROM clock_timestamp())::float8 AS time"""
#: Skips through the primary key, where DISTINCT would read every row.
_GROUPS = """WITH RECURSIVE found(name) AS (
    SELECT min(group_name) FROM coord.log UNION ALL
    SELECT (SELECT min(group_name) FROM coord.log WHERE group_name > name) FROM found WHERE name IS NOT NULL)
    SELECT json_agg(name) FROM found WHERE name IS NOT NULL"""


class Database:
    """One connection. Its methods raise Unavailable if a statement fails or the server stops responding."""

    def __init__(self, address: Address, group: str, *, may_install: bool = False) -> None:
        """Connect. Raises the errors of `log_in`."""
        self.address, self.group, self.literal = address, group, sql.literal(group)
        self.login = log_in(address, may_install)
        self.login.dialed.seconds += _STATEMENT_SECONDS

    def close(self) -> None:
        self.login.connection.close()

    def run(self, statements: str) -> list[sql.Result]:
        """Run `statements`, and return the row of each SELECT."""
        try:
            return self.login.dialed.run(_IDLE_LIMIT + statements)
        except psycopg.Error as error:
            raise self._unavailable(error) from None

    def _unavailable(self, error: psycopg.Error) -> Unavailable:
        problem = describe(self.address, error, self.login.dialed.role)
        return Unavailable(f"A request to {self.address.shown} failed: {problem}.")

    def write_error(self, last: RowId) -> str | None:
        """Return why no row can be appended after `last`, "" if one can, or None if this role may not try."""
        dialed = self.login.dialed
        try:
            dialed.run(sql.trial_append(self.literal, last))
        except psycopg.Error as error:
            refusal = error
        else:
            return ""
        if refusal.sqlstate is None:
            raise self._unavailable(refusal)
        try:
            dialed.roll_back()
        except psycopg.Error:
            raise self._unavailable(refusal) from None
        if isinstance(refusal, psycopg.errors.InsufficientPrivilege):
            return None
        # In a busy group, the trial can time out while other writes succeed.
        page = self._ask(Read(last))
        has_progressed = isinstance(page, Page) and page.head > last.position
        return "" if has_progressed else describe(self.address, refusal, dialed.role)

    def facts(self) -> dict[str, Any]:
        """Return the server's settings, its Unix time, and the size of the tables of all groups."""
        [[facts]] = self.run(f"SELECT row_to_json(facts) FROM ({_FACTS}) facts")
        return dict(json.loads(facts or b""))

    def groups(self) -> list[str]:
        """Return the sorted names of all groups."""
        [[names]] = self.run(_GROUPS)
        return list(json.loads(names or b"[]"))

    def preview(self, now: float) -> Machine:
        """Return the state that a new client would see at the Unix time `now`, without appending its first row.

        If no process is running, only that row expires keys, and ends the sessions of this machine's dead processes.
        """
        state, _ = self.load()
        machine = state.machine
        if state.last.position:
            [[server_time]] = self.run("SELECT extract(epoch FROM clock_timestamp())")
            row = RowId(state.last.position + 1, int(float(server_time or 0) * NANOSECONDS))
            closings = Neighbours(0).closings(machine, 0.0)
            body = Body(machine.protocol, machine.protocol, 0, 0, int(now * NANOSECONDS), commands=closings)
            state.apply(Row(row, body.encode()))
        return machine

    def load(self, state: LogState | None = None) -> tuple[LogState, bool]:
        """Return the group's current state, and `Page.is_intact`. The state is empty if the group has no rows.

        `state` is an earlier result, which is updated if possible. Also raises the errors of `LogState.apply`.
        """
        for _ in range(_LOAD_ATTEMPTS):
            state = state or self._download()
            while isinstance(page := self._ask(Read(state.last)), Page) and page.is_known:
                for row in page.rows:
                    state.replay(row)
                if state.last.position == page.head:
                    return state, page.is_intact
            if isinstance(page, Page) and page.head == CLAIM_POSITION:
                raise Unavailable(f"{CLAIMED}.")
            state = None
        raise damaged("coord.log lacks the rows that follow the snapshot")

    def _download(self) -> LogState:
        download = Download(Options(), lambda work: work()())
        while download.request is not None:
            fetched = self._ask(download.request)
            assert isinstance(fetched, Fetched)
            download.receive(fetched.part)
        if isinstance(download.result, CoordError):
            raise download.result
        assert download.result is not None
        return download.result

    def _ask(self, request: Read | Fetch) -> Page | Fetched:
        return sql.response(request, self.run(sql.statements(self.literal, request, self.login.dialed.seconds)))
