"""Creates coord's own threads."""

import threading
from collections.abc import Callable
from contextvars import Context
from typing import Any


def new_thread(
    target: Callable[..., object], *, name: str, args: tuple[Any, ...] = (), daemon: bool = True
) -> threading.Thread:
    """Return a thread that has not started, and will run in an empty context.

    On free-threaded Python, a thread would otherwise copy the context of the request or job that happens to start it,
    and would keep that context's objects, log fields and trace for as long as it runs.
    """
    return threading.Thread(target=target, name=name, args=args, daemon=daemon, context=Context())
