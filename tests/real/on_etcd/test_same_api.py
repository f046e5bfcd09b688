"""The tests of the API, given a client of etcd: all that take their coordinator from outside, but those listed."""

from __future__ import annotations

import inspect

import pytest

import coord.aio
from aio import test_aio
from clients_side import test_as_a_node, test_every_coordinator
from coord.etcd import kv
from node import test_election, test_lock, test_lock_misuse, test_recipes
from node.group import STEADY, until
from on_etcd.servers import soon

MODULES = (
    *(test_lock, test_lock_misuse),
    *(test_election, test_recipes, test_every_coordinator, test_aio),
)
#: By name, and why. So are the tests that make members or groups themselves.
LEFT_OUT = {
    **test_as_a_node.LEFT_OUT,
    "test_status_and_members": "`cluster` is Unsupported",
}
#: The fixtures by which a test is given coordinators. Those for asyncio call `one()`.
_GIVEN = {"alone", "cfg", "here", "real"}

_found = {
    (name, module.__name__.rpartition(".test_")[2]): test
    for module in MODULES
    for name, test in vars(module).items()
    if name.startswith("test_")
    and (_GIVEN & set(inspect.signature(test).parameters) or "with one()" in inspect.getsource(test))
}
assert LEFT_OUT.keys() <= {name for name, _ in _found}
globals().update({f"{name}_{module}": test for (name, module), test in _found.items() if name not in LEFT_OUT})


class Clients(dict):
    """In place of a `coord.testing.Group`."""

    names = ("a", "b", "c")

    def __init__(self, etcd, connect):
        super().__init__({name: connect(name) for name in self.names})
        self._etcd, self.running = etcd, list(self.values())

    def lose_lock_now(self, name):
        lose_session(self._etcd, self[name])

    def kill(self, name):
        self[name]._caller.loop.stop(0.0, end_session=False)


def lose_session(etcd, client):
    loop = client._caller.loop
    until(lambda: loop.engine.own.is_open or not loop.running, "a session")
    lease = loop.engine.lease
    kv.revoke(etcd.gateway, lease.session, soon())
    loop.post(loop.engine.own.renew_now)
    until(lambda: lease.ended, "the end of the session")


@pytest.fixture
def real(shared_etcd, connect):
    return Clients(shared_etcd, connect)


@pytest.fixture
def here(alone):
    return alone


@pytest.fixture(autouse=True)
def asyncio_on_etcd(shared_etcd, group, monkeypatch):
    settings = {"group": group, "name": "node", "options": STEADY}
    monkeypatch.setattr(test_aio, "one", lambda: coord.aio.connect(shared_etcd.address, **settings))
    monkeypatch.setattr(test_aio, "lose_session", lambda node: lose_session(shared_etcd, node.sync))
