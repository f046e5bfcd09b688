"""Fixtures for the tests of what each backend reports."""

import itertools

import pytest

from real.reporting.sites import ETCD, POSTGRESQL, Site, set_thresholds
from support.etcd_fixtures import shared_etcd  # noqa: F401
from support.postgres_fixtures import postgres, postgres_template, url  # noqa: F401

_numbers = itertools.count()


@pytest.fixture
def site(backend, request, monkeypatch):
    """A new group. The tests of a module share the servers."""
    set_thresholds(monkeypatch, _STABLE_SECONDS=0.1)  # shards need not wait for more workers
    address = ""
    if backend == ETCD:
        address = request.getfixturevalue("shared_etcd").address
    elif backend == POSTGRESQL:
        address = request.getfixturevalue("url")
    with Site(backend, f"shop-{next(_numbers)}", address) as site:
        yield site
