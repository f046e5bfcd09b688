"""Each call of an unsupported feature raises `coord.Unsupported`, and leaves the coordinator working."""

import inspect

import pytest

import coord
from real.conformance.entry_points import UNSUPPORTED
from real.conformance.memory_database import Connection, Store

#: How to get an object of each class that `UNSUPPORTED` names.
HANDLES = {
    "Coordinator": lambda here: here,
    "Cluster": lambda here: here.cluster,
    "Transactions": lambda here: here.transactions,
    "DistributedTransaction": lambda here: here.transaction(),
}
#: A valid argument for each required parameter.
ARGUMENTS = {
    "name": "name",
    "value": 1,
    "address": "tcp://127.0.0.1:1",
    "session": 1,
    "resource": Connection(Store()),
    "connect": object,
    "id": "5f3a9c0e12b7d481-17-3",
}


@pytest.mark.parametrize(
    "method",
    [
        pytest.param(method, marks=pytest.mark.needs(feature.name))
        for feature in UNSUPPORTED.values()
        for method in feature.methods
    ],
)
@pytest.mark.only_on(*{name for feature in UNSUPPORTED.values() if feature.methods for name in feature.entry_points})
def test_the_method_raises(here, method):
    kind, name = method.split(".")
    parameters = list(inspect.signature(getattr(getattr(coord, kind), name)).parameters.values())[1:]
    required = {each.name: ARGUMENTS[each.name] for each in parameters if each.default is each.empty}
    try:
        getattr(HANDLES[kind](here), name)(**required)
    finally:
        assert here.config.put("k", 1)


@pytest.mark.only_on("etcd", "postgres", "pgbouncer")
@pytest.mark.parametrize(
    "settings",
    [
        pytest.param({"cache": ["k"]}, marks=pytest.mark.needs("client cache")),
        pytest.param({"home": "leader"}, marks=pytest.mark.needs("client options")),
    ],
    ids=str,
)
def test_the_options_of_a_client_raise(create, settings):
    create(**settings)
