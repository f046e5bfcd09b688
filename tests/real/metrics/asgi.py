"""The application of `real.contrib.asgi`, with its own `/metrics`. The response is JSON, to identify the worker."""

import json
import os

from prometheus_client import generate_latest

from real.contrib import asgi


async def application(scope, receive, send):
    if scope.get("path") != "/metrics":
        await asgi.application(scope, receive, send)
        return
    body = json.dumps({"pid": os.getpid(), "page": generate_latest().decode()}).encode()
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": body})
