"""Locks that are named after request data accept any length, and keep that data out of the metrics."""

import asyncio
import hashlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import prometheus_client
import pytest

import coord
import coord.aio
from support.waiting import until


@pytest.fixture
def registry():
    return prometheus_client.CollectorRegistry()


@pytest.fixture
def here(tmp_path, registry):
    with coord.Node("a", data_dir=tmp_path, registry=registry) as here:
        yield here


def locked_name(here, url, **options):
    """Return the name that both the sync and the async decorator lock for `url`."""
    async_here = coord.aio.Coordinator(here)

    @async_here.locked(lambda url: url, **options)
    async def save(url, hold):
        return hold.name

    name = here.locked(lambda url: url, **options)(lambda url, hold: hold.name)(url)
    assert asyncio.run(save(url)) == name
    return name


def test_only_names_that_do_not_fit_get_a_digest(here):
    assert locked_name(here, "x" * 255) == "x" * 255
    # The exact form matters, because processes of different releases must take the same lock.
    assert locked_name(here, "x" * 256) == f"{'x' * 222}~{hashlib.sha256(b'x' * 256).hexdigest()[:32]}"
    urls = ["/" + "é" * 200 + "a", "/" + "é" * 200 + "b", "/\ud800", "/\ud801", "/"]
    assert len({locked_name(here, url) for url in urls}) == len(urls)
    assert [here.lock(url).name for url in urls] == [locked_name(here, url) for url in urls]
    with pytest.raises(TypeError, match="must be a str"):
        locked_name(here, 7)


def test_the_label_replaces_the_name_in_every_series(here, registry):
    def value(metric):
        labels = {"group": "coord", "node": "a", "name": "invite"}
        return registry.get_sample_value(f"coord_named_lock_{metric}", labels)

    lock = coord.aio.Coordinator(here).lock("private/1", metric_label="invite", fenced=True).sync
    with ThreadPoolExecutor() as pool, lock:
        waiter = pool.submit(locked_name, here, "private/1", metric_label="invite", cached=True)
        until(lambda: value("holders") == value("waiters") == 1, "the holder and the waiter are counted")
    assert waiter.result() == "private/1"
    hold = lock.acquire()
    with suppress(coord.LockLost, coord.OutcomeUnknown):  # the TTL may run out before the reply
        hold.renew(0.1)
    until(lambda: value("losses_total") == 1 and value("hold_seconds_count") == 4, "all holds are counted")
    assert b"private/" not in prometheus_client.generate_latest(registry)

    for label in "", "once:report":
        with pytest.raises(coord.ConfigurationError, match="metric_label"):
            here.locked(lambda: "name", metric_label=label)
