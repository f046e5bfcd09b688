"""The entry point for uvicorn."""

from coord.contrib.asgi import with_lifespan
from serving.application import here, note


async def without_lifespan(scope, receive, send):
    raise ValueError("this application handles nothing")


app = with_lifespan(without_lifespan, here)
note("worker")
