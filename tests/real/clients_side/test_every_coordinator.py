"""Listings, ttls, prefixes, compares and the ends of watches, alike on every kind of coordinator."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from queue import SimpleQueue

import pytest

import coord
import coord.aio

PATIENCE = 60.0
OPTIONS = coord.Options(default_timeout=PATIENCE, session_ttl=120.0)


@pytest.fixture(params=["node", "client", "cache", "open"])
def here(request, directory):
    address = f"ipc://{directory}/a"
    member = {"bind": address, "peers": {"a": address}, "options": OPTIONS, "registry": None}
    if request.param == "open":
        with coord.open(name="a", data_dir=f"{directory}/data", **member) as opened:
            yield opened
        return
    cache = ["p/a", "k"] if request.param == "cache" else []
    with coord.Node("a", **member) as node, coord.Client(address, options=OPTIONS, cache=cache) as client:
        yield node if request.param == "node" else client


def test_a_lock_with_a_ttl_passes_on_and_the_session_stays(here):
    other, first = here.lock("other").acquire(), here.lock("l", ttl=1000, fenced=True).acquire()
    token, reasons = first.token, SimpleQueue()
    first.on_lost(reasons.put)
    first.renew(100)
    assert (first.token, first.remaining() < 100) == (token, True)
    with suppress(coord.LockLost):  # the answer may take longer than this ttl
        first.renew(0.5)
    assert here.lock("l", ttl=1000).acquire(timeout=PATIENCE).token > token
    assert (first.held(), reasons.get(timeout=PATIENCE), other.held()) == (False, "ttl", True)


def test_a_lock_that_was_waited_for_is_renewed_first(here, monkeypatch):
    monkeypatch.setattr("coord.engine.lease.HoldLease.is_fresh", lambda lease, now: False)
    assert here.lock("l", ttl=1000).acquire(timeout=PATIENCE).held()


@pytest.mark.parametrize("leads", [False, True])
def test_a_task_is_cancelled_when_its_ttl_runs_out(here, leads):
    async def main():
        awaited = coord.aio.Coordinator(here)
        try:
            async with awaited.election("e", ttl=1000).lead() if leads else awaited.lock("l", ttl=1000) as hold:
                await awaited.call(hold.renew, 0.2)
                await asyncio.Event().wait()
        finally:
            await awaited.stop()

    with pytest.raises(coord.LeadershipLost if leads else coord.LockLost, match="ttl"):
        asyncio.run(asyncio.wait_for(main(), PATIENCE))
