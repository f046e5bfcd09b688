"""A PostgreSQL server for each test module, and a single-member group for each test."""

import secrets
import zlib

import pytest

import coord
from coord.testing import Group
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


@pytest.fixture(autouse=True)
def fixed_seed(request, monkeypatch):
    """Replace the random seed of `check_participant`. Each test has its own, because tests share their database."""
    seed = zlib.crc32(request.node.name.encode())
    monkeypatch.setattr("coord.testing.participants.Group", lambda **arguments: Group(**arguments | {"seed": seed}))


@pytest.fixture
def key():
    return secrets.token_hex(8)


@pytest.fixture(params=[*POSTGRESQL_CASES, "sqlite"])
def database(request, tmp_path):
    place = databases.make_sqlite(tmp_path) if request.param == "sqlite" else request.getfixturevalue("postgres").port
    with Database(request.param, place) as found:
        yield found
