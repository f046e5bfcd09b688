"""A PostgreSQL server for each test module, and a single-member group for each test."""

from __future__ import annotations

import secrets
from contextlib import ExitStack, closing
from functools import partial

import pytest

import coord
from real.transactions import databases
from real.transactions.pgbouncer import PGBOUNCER, PGBOUNCER_MISSING, PgBouncer
from real.transactions.standby import Standby

#: The drivers as test parameters. By default, psycopg2 and marker mode are each tested, but not their combination.
POSTGRESQL_CASES = ["psycopg", "psycopg2", "psycopg-marker", pytest.param("psycopg2-marker", marks=pytest.mark.slow)]


@pytest.fixture(scope="session")
def postgres_template():
    if databases.INITDB is None:
        pytest.skip(databases.MISSING)
    return databases.template()


@pytest.fixture(scope="module")
def postgres(postgres_template):
    with databases.Postgres(template=postgres_template) as server:
        yield server


@pytest.fixture
def pgbouncer(postgres):
    if PGBOUNCER is None:
        pytest.skip(PGBOUNCER_MISSING)
    with PgBouncer(postgres.port) as pooler:
        yield pooler


@pytest.fixture
def standby(postgres_template):
    """A synchronous standby. It has its own `primary`, because a failover stops that server."""
    with databases.Postgres(template=postgres_template) as primary, Standby(primary) as server:
        yield server


@pytest.fixture
def here():
    with coord.Node(options=coord.Options(default_timeout=60.0), registry=None) as node:
        yield node


@pytest.fixture
def key():
    return secrets.token_hex(8)


class Database(ExitStack):
    def __init__(self, driver, place):
        super().__init__()
        self.driver, self.place, self.mode = driver, place, databases.DRIVERS[driver]
        self.connect = partial(databases.connect, driver, place)

    def open(self):
        return self.enter_context(closing(self.connect()))

    def has(self, key):
        with closing(self.connect()) as connection:
            return databases.read(connection, key)


@pytest.fixture(params=[*POSTGRESQL_CASES, "sqlite"])
def database(request, tmp_path):
    place = databases.make_sqlite(tmp_path) if request.param == "sqlite" else request.getfixturevalue("postgres").port
    with Database(request.param, place) as found:
        yield found
