"""The fixture for an etcd server that the tests of one module share."""

from __future__ import annotations

import pytest

from support.etcd_servers import Etcd


@pytest.fixture(scope="module")
def shared_etcd():
    # With room for the largest transaction of the API; tests of limits have an etcd as it comes.
    with Etcd(1, "--unsafe-no-fsync", "--max-txn-ops=257") as etcd:
        yield etcd
