"""A PostgreSQL server for each test module, and a single-member group for each test."""

from __future__ import annotations

import secrets

import pytest

import coord
from real.transactions.cases import POSTGRESQL_CASES, Database
from support import databases
from support.postgres_fixtures import pgbouncer, postgres, postgres_template  # noqa: F401
from support.standby import Standby


@pytest.fixture
def standby(postgres_template):  # noqa: F811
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


@pytest.fixture(params=[*POSTGRESQL_CASES, "sqlite"])
def database(request, tmp_path):
    place = databases.make_sqlite(tmp_path) if request.param == "sqlite" else request.getfixturevalue("postgres").port
    with Database(request.param, place) as found:
        yield found
