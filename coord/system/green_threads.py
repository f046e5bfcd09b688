"""Hosts with green threads: under gevent and eventlet, `threading` starts greenlets instead of threads.

A greenlet that waits lets the others go on, so a client works among gevent's as it does on a thread. But while one
greenlet computes, all others stand still, and a member must not: with gevent it has a process of its own.

What must not live here: anything of gevent or eventlet; a host that does not use them never imports them.
"""

from __future__ import annotations

import sys
from collections.abc import Callable

from coord.errors import ConfigurationError


def instead_of_threads() -> bool:
    """Whether gevent has replaced threads by now."""
    gevent = sys.modules.get("gevent.monkey")
    return gevent is not None and bool(gevent.is_module_patched("threading"))


def on_this_hub(function: Callable[[], None]) -> Callable[[], None]:
    """Wrap `function` for a call from another native thread. If gevent has replaced threads by the time of that call,
    `function` runs in a greenlet of the present thread: greenlets that it starts would end with the other thread.

    gunicorn's gevent worker imports gevent before the fork, and applies the patches after it."""
    gevent = sys.modules.get("gevent")
    if gevent is None or instead_of_threads():
        return function
    hub = gevent.get_hub()

    def call() -> None:
        if instead_of_threads():
            hub.loop.run_callback_threadsafe(gevent.spawn, function)
        else:
            function()

    return call


def refuse_eventlet() -> None:
    """ConfigurationError if eventlet has replaced threads: it is no longer maintained, and untested with `coord`."""
    eventlet = sys.modules.get("eventlet.patcher")
    if eventlet is not None and eventlet.is_monkey_patched("thread"):
        raise ConfigurationError(
            "eventlet has replaced the threads of this process, and coord does not work without; nothing was started. "
            "Use gevent or threads instead"
        )
