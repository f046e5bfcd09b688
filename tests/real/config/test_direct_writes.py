"""A direct write in the block of a transaction that is still empty raises, and the block's other work is unaffected."""

import asyncio
import contextvars
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

import coord
import coord.aio
from coord._features.config import direct_writes
from coord.testing import Group
from support.node_group import STEADY

WRITES = {
    "put": lambda config: config.put("k", 2),
    "compare_and_set": lambda config: config.compare_and_set("new", 2, revision=coord.ABSENT),
    "delete": lambda config: config.delete("k"),
    "delete_prefix": lambda config: config.delete_prefix("k"),
    "renew": lambda config: config.renew("k", 600),
    "update": lambda config: config.update("k", pytest.fail),
    "pop": lambda config: config.pop("k"),
    "popitem": lambda config: config.popitem(),
    "setdefault": lambda config: config.setdefault("new", 2),
}
SYNC_WRITES = {
    "assignment": lambda config: config.__setitem__("k", 2),
    "put_async": lambda config: config.put_async("k", 2),
    "compare_and_set_async": lambda config: config.compare_and_set_async("new", 2, revision=coord.ABSENT),
    "delete_async": lambda config: config.delete_async("k"),
}


@pytest.fixture
def here():
    with coord.Node(registry=None, options=STEADY) as node:
        node.config["k"] = 1
        yield node


def refusal():
    return pytest.raises(RuntimeError, match="transaction that is still empty")


@pytest.mark.parametrize("name", WRITES | SYNC_WRITES)
def test_a_direct_write_raises_before_it_writes(here, name):
    before = here.config.entries(linearizable=True)
    with refusal(), here.config.transaction() as change:
        change.require_exists("k")
        (WRITES | SYNC_WRITES)[name](here.config)
    assert here.config.entries(linearizable=True) == before
    here.config["k"] = 3


@pytest.mark.parametrize("name", WRITES)
def test_an_async_direct_write_raises_before_it_writes(here, name):
    async def main():
        config = coord.aio.Coordinator(here).config
        with refusal():
            async with config.transaction():
                await asyncio.gather(WRITES[name](config))
        assert here.config.entries(linearizable=True) == before
        await config.put("k", 3)

    before = here.config.entries(linearizable=True)
    asyncio.run(main())


def test_a_write_is_allowed_after_a_change_or_the_commit(here):
    with here.config.transaction() as change:
        change.put("a", 1)
        here.config["b"] = 1
    with here.config.transaction() as change:
        change.commit()
        here.config["c"] = 1
    prepared = here.config.transaction()
    prepared.put("d", 1)
    with prepared:
        here.config["e"] = 1
    assert here.config.keys() == list("abcdek")


def test_other_work_in_the_block_is_unaffected(here):
    @here.once("bill", key="may")
    def bill():
        here.config["billed"] = True
        with refusal(), here.config.transaction():
            here.config["k"] = 2

    with coord.Node(registry=None, options=STEADY) as other, here.config.transaction():
        assert here.counter("c").add() == 1
        with here.lock("audit"):
            bill()
        assert here.config.setdefault("k", 2) == 1
        with here.config.transaction() as inner:
            inner.put("inner", 1)
        other.config["k"] = 2
        with refusal():
            here.config["k"] = 2
    assert dict(here.config) == {"billed": True, "inner": 1, "k": 1}


def test_other_async_work_is_unaffected(here):
    async def main():
        handle, has_ended = coord.aio.Coordinator(here), asyncio.Event()

        @handle.once("bill", key="may")
        async def bill():
            await handle.config.put("billed", True)

        async def write_later():
            await has_ended.wait()
            await handle.config.put("later", 1)

        earlier = asyncio.create_task(handle.config.update("earlier", lambda _: 1))
        async with handle.config.transaction():
            later = asyncio.create_task(write_later())
            assert await handle.counter("c").add() == 1
            assert await handle.config.setdefault("k", 2) == 1
            await bill()
            await earlier
        has_ended.set()
        await later

    asyncio.run(main())
    assert here.config.keys() == ["billed", "earlier", "k", "later"]


def test_another_thread_is_unaffected(here):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()  # on some builds, a new thread inherits the context
        with here.config.transaction():
            pool.submit(here.config.put, "k", 2).result()
    assert here.config["k"] == 2


def test_a_simulated_event_is_unaffected():
    with Group(members=1, virtual=True) as group:
        config = group.leader().config
        group.after(0.5, config.put, "k", 2)
        with config.transaction():
            group.run(1.0)
            with refusal():
                config["k"] = 3
        assert config["k"] == 2


def test_another_process_id_is_unaffected(here, monkeypatch):
    with here.config.transaction():
        monkeypatch.setattr(direct_writes, "os", SimpleNamespace(getpid=lambda: os.getpid() + 1))
        here.config["k"] = 2
    assert here.config["k"] == 2


def test_a_block_that_ends_in_another_context_or_never_refuses_no_later_write(here):
    change = here.config.transaction().__enter__()
    contextvars.Context().run(change.__exit__, None, None, None)
    here.config["k"] = 2
    here.config.transaction().__enter__()
    here.config["k"] = 3
    assert here.config["k"] == 3


INHERITING = """
import asyncio, coord, coord.aio

async def main(handle):
    earlier = asyncio.create_task(write(handle, has_counted := asyncio.Event()))
    async with handle.config.transaction():
        await handle.counter("c").add()
        has_counted.set()
        await earlier

async def write(handle, has_counted):
    await has_counted.wait()
    await handle.config.update("k", lambda _: 1)

with coord.Node(registry=None, options=coord.Options(default_timeout=60)) as node:
    asyncio.run(main(coord.aio.Coordinator(node)))
"""


def test_a_pool_thread_does_not_inherit_the_block_that_started_it():
    """The option is the default of free-threaded builds."""
    subprocess.run([sys.executable, "-X", "thread_inherit_context=1", "-c", INHERITING], check=True)
