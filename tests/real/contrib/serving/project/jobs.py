"""Jobs that use both databases. With the Django plugin, they rely on it to import them and close their connections."""

import os

from asgiref.sync import sync_to_async
from django.contrib.sessions.models import Session
from django.db import connections

from real.contrib.serving.application import PLUGINS, here
from real.contrib.serving.notes import note


def query():
    Session.objects.count()  # fails unless the migration has finished
    connections["other"].ensure_connection()


@here.schedule("query", 1)
def query_in_a_thread():
    query()
    if not PLUGINS:
        connections.close_all()
    note("checked", "sync")


if PLUGINS and os.environ.get("ASYNC"):
    from coord.contrib.django import async_here

    @async_here.schedule("query/async", 1)
    async def query_in_a_task():
        await Session.objects.acount()
        await sync_to_async(query)()
        note("checked", "async")
