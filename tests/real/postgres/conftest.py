"""A PostgreSQL server for each test module, and a new group for each test."""

import secrets
from contextlib import ExitStack

import pytest

import coord
from support.postgres_fixtures import pgbouncer, postgres, postgres_template, url  # noqa: F401
from support.waiting import MAX_WAIT


@pytest.fixture
def group():
    return f"group-{secrets.token_hex(4)}"


@pytest.fixture
def connect(url, group):  # noqa: F811
    """Return a function that starts a client of the test's group. The clients are stopped after the test."""
    with ExitStack() as clients:

        def start(address=url, **arguments):
            return clients.enter_context(coord.connect(address, **{"group": group, "timeout": MAX_WAIT, **arguments}))

        yield start
