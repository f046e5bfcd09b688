"""An etcd server for one test, or a separate group on a server that the tests of a module share."""

import itertools
from contextlib import ExitStack

import pytest

import coord
from support.etcd_fixtures import shared_etcd  # noqa: F401
from support.etcd_servers import Etcd
from support.node_group import STEADY
from support.waiting import MAX_WAIT

_groups = itertools.count()


@pytest.fixture
def etcd():
    with Etcd() as etcd:
        yield etcd


@pytest.fixture
def group():
    return f"group-{next(_groups)}"


@pytest.fixture
def connect(shared_etcd, group):  # noqa: F811
    with ExitStack() as stack:
        yield lambda name, options=STEADY: stack.enter_context(
            coord.connect(shared_etcd.address, group=group, name=name, options=options, timeout=MAX_WAIT)
        )


@pytest.fixture
def alone(connect):
    return connect("node")
