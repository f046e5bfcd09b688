"""Tests of the job and the route. Each test has an empty group in memory, and never opens the real data directory."""

from datetime import UTC, datetime
from functools import partial

import pytest
from fastapi.testclient import TestClient
from main import app, here, refresh_rate

import coord.testing

DUE = datetime(2026, 1, 1, tzinfo=UTC)


@pytest.fixture
def client():
    with coord.testing.in_memory(here, serve=False), TestClient(app) as client:  # `with` runs the lifespan
        yield client


def test_the_route_returns_the_refreshed_rate(client):
    assert client.get("/").json() == {}
    client.portal.call(partial(refresh_rate, due=DUE))  # on the application's event loop
    assert client.get("/").json() == {"due": DUE.isoformat(), "rate": 1.08}


def test_a_due_time_runs_once(client):
    run = partial(refresh_rate.run, due=DUE)
    assert client.portal.call(run).outcome == "ran"
    assert client.portal.call(run).outcome == "done"
