"""The callers that wait for etcd share their connection attempts."""

import math
from contextlib import suppress
from types import SimpleNamespace

import pytest

from coord import Unavailable
from coord._backends.etcd import gateway as module
from coord._backends.etcd.address import parse


@pytest.fixture
def outage(monkeypatch):
    """A gateway whose three servers refuse connections, with a stopped clock and no backoff."""
    outage = SimpleNamespace(now=0.0, connections=0)

    def refuse(connection):
        outage.connections += 1
        raise ConnectionRefusedError

    def run_pass(rounds):
        for place in range(3):
            with suppress(Unavailable):
                outage.gateway.send("kv/range", {}, math.inf, attempt=3 * rounds + place)

    monkeypatch.setattr(module.HTTPConnection, "connect", refuse)
    monkeypatch.setattr(module, "clock", lambda: outage.now)
    monkeypatch.setattr(module, "backoff", lambda rounds: 0.0)
    outage.gateway, outage.run_pass = module.Gateway(parse("etcd://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3")), run_pass
    return outage


def test_many_waiting_callers_connect_as_often_as_one(outage):
    for passes in (1, 2, 3):
        for _caller in range(20):
            outage.run_pass(10)
        assert outage.connections == 3 * passes
        outage.now += 0.25


def test_a_new_call_tries_every_server(outage):
    outage.run_pass(10)
    outage.run_pass(0)
    assert outage.connections == 6


@pytest.mark.parametrize("event", ["response", "close"])
def test_the_end_of_the_outage_wakes_the_waiting_callers(outage, event, monkeypatch):
    outage.run_pass(0)
    awaited = outage.gateway._recovered
    monkeypatch.setattr(outage.gateway, "_exchange_logged_in", lambda *arguments: {})
    if event == "response":
        outage.gateway.send("lease/grant", {}, math.inf)
    else:
        outage.gateway.close()
    assert awaited.is_set()
