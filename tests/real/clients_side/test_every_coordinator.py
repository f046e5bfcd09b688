"""Listings, ttls, prefixes, compares and the ends of watches, alike on every kind of coordinator."""

from __future__ import annotations

import asyncio
import gc
from contextlib import suppress
from queue import SimpleQueue

import pytest

import coord
import coord.aio
from node.group import until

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


@pytest.mark.parametrize("linearizable", [False, True])
def test_entries(here, linearizable):
    revisions = {key: here.config.put(key, [key]) for key in ("k2", "k", "l")}
    found = here.config.entries("k", linearizable=linearizable)
    assert [(one.key, one.value, one.revision) for one in found] == [(k, [k], revisions[k]) for k in ("k", "k2")]


def test_renew_changes_the_end_alone(here):
    config = here.config
    with pytest.raises(coord.Conflict, match="absent"):
        config.renew("k", 1)
    revision = config.put("k", 1, ttl=1000)
    before, watch = config.entry("k"), config.watch("k", initial=False, conflate=False, timeout=PATIENCE)
    for wrong in (revision + 1, coord.ABSENT):
        with pytest.raises(coord.Conflict):
            config.renew("k", 0.001, revision=wrong)
    config.renew("k", 5000, revision=revision)
    assert config.entries("k") == [before]
    assert 4000 < until(lambda: config.entries("k")[0].expires, "the group's time is known") < 6000
    config.renew("k", 0.001)
    assert next(watch).kind == "delete"


def test_delete_prefix(here):
    config = here.config
    for key in ("p", "p/", "p/a", "p/b", "p0"):
        config.put(key, 1, ephemeral=key == "p/b")
    watch = config.watch(initial=False, timeout=PATIENCE)
    assert config.delete_prefix("p/") == 3
    assert {next(watch).revision for _ in range(3)} == {config.revision}
    assert (config.keys(), config.delete_prefix("p/")) == (["p", "p0"], 0)


@pytest.mark.parametrize("here", ["cache"], indirect=True)
@pytest.mark.parametrize("prefix", ["p/", "p/a/"])
def test_a_cache_that_hears_nothing_is_not_read_after_delete_prefix(here, prefix, monkeypatch):
    revision, view = here.config.put("p/a/1", 1), here._caller.view
    until(lambda: view.caches.copy_of("p/a", revision), "the cache has the key")
    monkeypatch.setattr(view.remote.subscriptions, "on_changes", lambda message: None)
    here.config.delete_prefix(prefix)
    assert "p/a/1" not in here.config


@pytest.mark.parametrize("distributed", [False, True])
def test_require_value(here, distributed):
    def swap(old, new):
        with (here if distributed else here.config).transaction() as transaction:
            transaction.require_value("k", old)
            transaction.put("k", new)

    with pytest.raises(coord.Conflict):
        swap(None, 1)
    here.config["k"] = {"b": 1, "a": None}
    swap(here.config["k"], 1)
    with pytest.raises(coord.Conflict) as caught:
        swap(True, 2)
    assert caught.value.entry.value == here.config["k"] == 1


@pytest.mark.parametrize("from_revision", [None, 1])
def test_a_watch_of_one_key(here, from_revision):
    config = here.config
    config["k2"] = config["k"] = 1
    watch = config.watch("k", exact=True, from_revision=from_revision, conflate=False, timeout=PATIENCE)
    config["k2"] = config["k"] = 2
    assert [(event.key, event.value) for event in (next(watch), next(watch))] == [("k", 1), ("k", 2)]


@pytest.mark.parametrize("callback", [None, repr])
def test_the_end_of_a_watch_is_told_once(here, callback):
    ends = SimpleQueue()
    closed, stopped = (here.config.watch(callback=callback, on_end=ends.put) for _ in range(2))
    closed.close()
    closed.close()
    assert ends.get(timeout=PATIENCE) is None
    here.stop()
    assert isinstance(ends.get(timeout=PATIENCE), coord.ClosedError)
    stopped.close()
    assert ends.empty()


def test_the_end_of_a_watch_that_nobody_keeps_is_told(here):
    ends = SimpleQueue()
    assert list(here.config.watch("none/", timeout=0.01, on_end=ends.put)) == []

    def is_told():
        gc.collect()
        return not ends.empty()

    until(is_told, "its end is told")
    assert ends.get() is None


def test_a_watch_that_falls_behind_ends_after_its_last_event(here, monkeypatch):
    monkeypatch.setattr("coord.engine.watches.BACKLOG", 0)
    here.config["k"] = 1
    told = SimpleQueue()
    here.config.watch(conflate=False, callback=told.put, on_end=told.put)
    here.config["k"] = 2
    assert [type(told.get(timeout=PATIENCE)) for _ in range(2)] == [coord.Event, coord.Compacted]


def test_bad_arguments(cfg):
    for ttl in (None, 0, -1, float("nan"), "1"):
        with pytest.raises(ValueError, match="ttl="):
            cfg.renew("k", ttl)
    with pytest.raises(ValueError, match="everybody's"):
        cfg.delete_prefix("")
    with pytest.raises(ValueError, match="0 bytes"):
        cfg.watch(exact=True)
    with pytest.raises(TypeError, match="on_end"):
        cfg.watch(on_end=1)


def test_the_map_with_asyncio(here):
    async def main():
        awaited = coord.aio.Coordinator(here)
        config = awaited.config
        await config.put("k2", 2)
        await config.put("k", 1)
        assert [entry.value for entry in await config.entries("k", linearizable=True)] == [1, 2]
        async with config.watch("k", exact=True) as watch:
            assert (await anext(watch)).key == "k"
            await config.renew("k", 0.001)
            assert (await anext(watch)).kind == "delete"
            assert await config.delete_prefix("k") == 1
            await awaited.stop()
            with pytest.raises(coord.ClosedError):
                await anext(watch)

    asyncio.run(asyncio.wait_for(main(), PATIENCE))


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


def test_expires_is_right_on_a_client_that_heard_a_later_time_from_an_earlier_leader(alone):
    alone.config.put("k", 1, ttl=1000)
    loop = alone._caller.running_loop()
    loop.engine.core.clock_base += 86_400 * 10**9
    loop.post(loop.engine.own.renew_now)
    assert until(lambda: alone.config.entry("k").expires, "it has the present leader's time") > 800
