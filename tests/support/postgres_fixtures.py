"""Fixtures for PostgreSQL and PgBouncer. Import them into the `conftest.py` or the module that needs them."""

import pytest

from support import databases
from support.pgbouncer import PGBOUNCER, PGBOUNCER_MISSING, PgBouncer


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
def url(postgres):
    return f"postgresql://app@127.0.0.1:{postgres.port}/one"
