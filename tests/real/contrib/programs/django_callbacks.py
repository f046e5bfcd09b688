"""Breaks the database connection in each call of a callback, and checks that the next call gets a new connection."""

import asyncio
import queue
import sys
import threading

import django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import Error, connection, transaction

results = queue.Queue()


def use_and_break(*arguments):
    try:
        with connection.cursor() as cursor:
            cursor.execute("SELECT 1")
        connection.connection.close()  # Django does not notice this, as when a server drops the connection
    except Error as error:
        results.put(repr(error))
    else:
        results.put("fresh")
    return 1


def expect_fresh():
    result = results.get(timeout=60)
    assert result == "fresh", result


settings.configure(
    BASE_DIR=".",
    COORD={"data_dir": "shared"},
    INSTALLED_APPS=["coord.contrib.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}},
)
django.setup()

from coord.contrib.django import async_here, here  # noqa: E402


def watch():
    here.config["a/1"] = here.config["a/2"] = 1
    here.config.watch("a/", callback=use_and_break, initial=True)  # both events arrive together
    expect_fresh()
    expect_fresh()


def observation():
    election = here.election("a")
    election.observe(callback=use_and_break)
    expect_fresh()
    with election.lead():
        expect_fresh()


def party():
    party = here.party("a")
    party.watch(use_and_break)
    expect_fresh()
    with party:
        expect_fresh()


def future():
    for _ in range(2):
        here.config.put_async("a", 1).add_done_callback(use_and_break)
        expect_fresh()


async def async_watch():
    async def callback(event):
        await sync_to_async(use_and_break)()

    await async_here.config.watch("a", callback=callback, initial=False)
    for value in range(2):
        await async_here.config.put("a", value)
        await asyncio.to_thread(expect_fresh)


async def call():
    for _ in range(10):  # consecutive calls usually share a thread
        await async_here.call(use_and_break)
        expect_fresh()


async def update():
    for _ in range(10):
        await async_here.config.update("a", use_and_break, default=0)
        expect_fresh()


suspended = threading.Event()


def steps_of_term(term):
    use_and_break()
    suspended.set()
    yield
    use_and_break()


async def async_steps_of_term(term):
    await sync_to_async(use_and_break)()
    suspended.set()
    yield
    await sync_to_async(use_and_break)()


def end_term():
    assert suspended.wait(60)  # an earlier stop would cancel an async function before its `yield`
    here.stop()
    expect_fresh()
    expect_fresh()


def leader():
    here.on_leader(steps_of_term)
    end_term()


def shard():
    here.shards("a", count=1).on_assigned(steps_of_term)
    end_term()


async def async_leader():
    async_here.on_leader(async_steps_of_term)
    await asyncio.to_thread(end_term)


async def async_shard():
    async_here.shards("a", count=1).on_assigned(async_steps_of_term)
    await asyncio.to_thread(end_term)


def callers_transaction():
    def insert(*arguments):
        connection.cursor().execute("INSERT INTO rows VALUES (1)")

    connection.cursor().execute("CREATE TABLE rows (value)")
    written = here.config.put_async("a", 1)
    written.result()
    here.stop()
    with transaction.atomic():
        insert()
        written.add_done_callback(insert)  # after a stop, it runs on this thread
        insert()
    assert connection.cursor().execute("SELECT count(*) FROM rows").fetchone() == (3,)


with here:
    if (steps := globals()[sys.argv[1]]()) is not None:
        asyncio.run(steps)
