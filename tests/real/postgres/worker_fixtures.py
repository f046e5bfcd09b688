"""The fixture of the tests that need worker processes, and a server that they may damage."""

from contextlib import ExitStack

import pytest

from real.postgres.campaign_harness import Deployment
from real.postgres.campaign_servers import FAKETIME, FAKETIME_MISSING, SteppedPostgres
from support.databases import Postgres


@pytest.fixture
def deploy(postgres_template, tmp_path):
    """Return a function that starts a server. After a restart, its workers wait only for the old leases."""
    with ExitStack() as stack:

        def start(*, stepped=False, settings=None, **options):
            if stepped and FAKETIME is None:
                pytest.skip(FAKETIME_MISSING)
            server = (SteppedPostgres if stepped else Postgres)(template=postgres_template, **(settings or {}))
            return stack.enter_context(
                Deployment(stack.enter_context(server), tmp_path, short_gate=True, machines=None, **options)
            )

        yield start
