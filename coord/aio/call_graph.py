"""Reads asyncio's call graph, to find which tasks await a future."""

import asyncio
from typing import Any


def waiters_of(future: asyncio.Future[Any]) -> dict[Any, list[asyncio.Future[Any]]]:
    """Return the tasks that await `future`, each with the futures on the way that it awaits directly."""
    try:
        graph = asyncio.capture_call_graph(future, limit=0)
    except RecursionError:  # asyncio does not detect tasks that await each other
        return {}
    waiters: dict[Any, list[asyncio.Future[Any]]] = {}
    graphs = [] if graph is None else [graph]
    for graph in graphs:
        graphs += graph.awaited_by
        for waiter in graph.awaited_by:
            waiters.setdefault(waiter.future, []).append(graph.future)
    return waiters


def has_stopped_waiting(task: object, futures: list[asyncio.Future[Any]]) -> bool:
    """Return whether `task`, whose work is ending, no longer awaits one of `futures`.

    Every real wait has ended with the work. A link that remains in the call graph leads to a background task: that of
    a task group around the work, or of a `gather` or `shield` whose result was never awaited.
    """
    return any(future not in waiters_of(future).get(task, ()) for future in futures)


def is_in_as_completed(task: Any) -> bool:
    """Return whether `task` is waiting in `as_completed`, the only real wait whose links outlast an exception."""
    graph = asyncio.capture_call_graph(task)
    iterator: type = type(asyncio.as_completed(()))
    return graph is not None and any(
        entry.frame.f_code.co_qualname.startswith(f"{iterator.__qualname__}.") for entry in graph.call_stack
    )
