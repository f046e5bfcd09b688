"""Makes each kind of background work fail, and prints the breadcrumbs and tags of the resulting Sentry events.

The argument is the data directory. The events stay in memory.
"""

import asyncio
import contextlib
import logging
import sys

import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from sentry_sdk.integrations.threading import ThreadingIntegration

import coord
import coord.aio

events = []


class InMemory(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        if (event := envelope.get_event()) and "exception" in event:
            events.append(event)


integrations = [LoggingIntegration(event_level=logging.ERROR), ThreadingIntegration()]
sentry_sdk.init("http://key@127.0.0.1:1/1", transport=InMemory, integrations=integrations, default_integrations=False)
logging.basicConfig(level=logging.INFO, handlers=[logging.NullHandler()])
here = coord.aio.open(data_dir=sys.argv[1], registry=None, lazy=True, mode="thread")


@here.wrap_work
@contextlib.contextmanager
def isolated(work):
    with sentry_sdk.isolation_scope() as scope:
        scope.set_tag("kind", work.kind)
        yield


def fail(name):
    sentry_sdk.set_tag(name, "yes")
    logging.getLogger("app").info(name)
    raise KeyError(name)


async def fail_async(name):
    fail(name)


async def async_job():
    fail("async-job")


async def main():
    with sentry_sdk.isolation_scope() as request:
        request.set_tag("user", "alice")
        here.sync.schedule("a", 1)(lambda: fail("job"))
        here.schedule("b", 1)(async_job)
        here.sync.on_leader(lambda leadership: fail("hook"))
        here.shards("c", count=1).on_assigned(lambda shard: fail_async("shard"))
        await here.start()
        watch = here.sync.config.watch("k", callback=lambda event: fail("watch"))  # noqa: F841
        await here.config.put("k", 1)
    while len({event["exception"]["values"][0]["value"] for event in events}) < 5:
        await asyncio.sleep(0.01)
    await here.stop()


asyncio.run(main())
for event in events:
    crumbs = [crumb["message"] for crumb in event["breadcrumbs"]["values"] if crumb["category"] == "app"]
    print(*crumbs, *(f"{key}={value}" for key, value in sorted(event["tags"].items())))
