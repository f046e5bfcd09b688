"""A minimal WSGI application that counts its requests and can acquire a lock."""

import json
import os
from collections.abc import Callable, Iterable
from typing import Any

from real.contrib.coordination import here

lock = here.lock("x", fenced=True)


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> Iterable[bytes]:
    path = environ["PATH_INFO"]
    answer: dict[str, Any] = {"pid": os.getpid(), "count": here.config.update("count", _one_more, default=0)}
    if path == "/hold":
        # Shorter than gunicorn's request timeout.
        answer["hold"] = bool(lock.acquire(timeout=25.0))
    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps(answer).encode()]


def _one_more(count: int) -> int:
    return count + 1
