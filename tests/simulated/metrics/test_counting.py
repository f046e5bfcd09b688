"""A call is counted before it returns: a process that exits right afterwards must not lose the count."""

import pytest

from coord._features.calls.caller import caller_of
from coord.testing import Group
from support.simulated_databases import Database

pytestmark = pytest.mark.quick


@pytest.fixture
def node():
    with Group(members=1, virtual=True) as group:
        yield group.leader()


def counters(node):
    return caller_of(node).loop.engine.counters


def test_a_job_is_counted_when_it_returns(node):
    node.once("report", key="monday")(lambda: None)()
    assert counters(node).jobs["ran"] == 1


def test_a_transaction_is_counted_when_it_returns(node):
    with node.transaction() as tx:
        tx.enlist(Database("db", "1", False).connect(), name="db")
        tx.put("key", 1)
    assert counters(node).transactions["committed"] == 1
