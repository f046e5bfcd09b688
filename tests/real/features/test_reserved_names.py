"""The warning about an application's name that coord would mistake for one of its own."""

import asyncio
import threading

import pytest

import coord
import coord.aio
from coord._logs import logs
from support.node_group import STEADY
from support.waiting import MAX_WAIT

YEARLY = "0 0 1 1 *"


@pytest.fixture
def here(tmp_path):
    with coord.open(data_dir=tmp_path, registry=None, options=STEADY, mode="thread") as here:
        yield here


@pytest.fixture
def warned(caplog):
    """A function that returns the use and the name in each warning so far."""

    def warned():
        logs.flush(MAX_WAIT)
        return [record.args[:2] for record in caplog.records if "is reserved" in record.msg]

    logs.flush(MAX_WAIT)  # an earlier test may have queued a warning
    return warned


def work():
    pass


async def async_work():
    pass


def test_a_family_of_locks_gets_one_warning(here, warned):
    families = "once:welcome:", "shard:orders/", "update:user:"
    for number in range(3):
        for family in families:
            with here.lock(f"{family}{number}"):
                pass
    assert warned() == [("lock", f"{family}0") for family in families]


@pytest.mark.parametrize(
    ("use", "name", "call"),
    [
        ("lock", "once:a", lambda here, name: here.lock(name).acquire().release()),
        ("lock", "once:a", lambda here, name: here.locked(name)(work)),
        ("lock", "once:a", lambda here, name: here.locked(lambda: name)(work)()),
        ("job", "a/!/slots", lambda here, name: here.once(name, key="k")(work)),
        ("job", "a/!/key=b", lambda here, name: here.once(lambda: name, key="k")(work)()),
        ("job", "a/!/item=b", lambda here, name: here.schedule(name, YEARLY)),
        ("election", "shards:a", lambda here, name: here.election(name).volunteer()),
        ("election", "shards:a", lambda here, name: here.leader_only(name)(work)()),
    ],
)
def test_each_use_warns_once(here, warned, use, name, call):
    call(here, name)
    call(here, name)
    assert warned() == [(use, name)]


def test_async_uses_warn(here, warned):
    async def main():
        node = coord.aio.Coordinator(here)
        async with node.lock("once:a"):
            await node.locked(lambda: "update:a")(async_work)()
        await node.once(lambda: "a/!/slots", key="k")(async_work)()
        node.schedule("a/!/item=b", YEARLY)
        node.election("shards:a").volunteer()

    asyncio.run(main())
    assert [name for _, name in warned()] == ["once:a", "update:a", "a/!/slots", "a/!/item=b", "shards:a"]


def test_inspection_and_similar_names_are_silent(here, warned):
    assert not here.lock("once:a").locked()
    assert not here.election("shards:a").leader()
    assert not here.lock("shard:a/1").describe().holders
    with here.lock("shard:3"), here.lock("a/!/slots"):
        here.once("once:a", key="k")(work)()
    assert warned() == []


def test_own_names_are_silent(here, warned):
    here.once("job", key="k", lock_per_key=True)(work)()
    items = here.schedule_set("set")(lambda item: None)
    items.set("a", YEARLY)
    assert items.trigger("a").outcome == "ran"
    assigned = threading.Event()
    here.shards("shards", count=1).on_assigned(lambda shard: assigned.set())
    assert assigned.wait(MAX_WAIT)
    assert warned() == []
