"""The fixture for an etcd server that the tests of one module share."""

import pytest

from support.etcd_servers import Etcd


@pytest.fixture(scope="module")
def shared_etcd():
    # The limit fits the API's largest transaction. Tests of limits use an etcd with default settings.
    with Etcd(1, "--unsafe-no-fsync", "--max-txn-ops=257") as etcd:
        yield etcd
