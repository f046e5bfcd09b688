"""Support for green threads. Under gevent and eventlet, `threading` starts greenlets instead of threads.

A waiting greenlet yields to the others, so a client works under gevent as it does on a thread. However, a CPU-bound
greenlet stalls all the others. A member must not stall, so under gevent it runs in its own process.

This module must not import gevent or eventlet, so that applications that do not use them never load them.
"""

from collections.abc import Callable

from coord._platform.modules import imported
from coord.errors import ConfigurationError


def is_gevent_patched() -> bool:
    """Return whether gevent has monkey-patched `threading`."""
    gevent = imported("gevent.monkey")
    return gevent is not None and bool(gevent.is_module_patched("threading"))


def may_patch_later() -> bool:
    """Return whether gevent is imported but has not patched `threading`, as in a new gevent worker of gunicorn."""
    return imported("gevent") is not None and not is_gevent_patched()


def on_this_hub(function: Callable[[], object]) -> Callable[[], bool]:
    """Wrap `function` so that another native thread can call it safely under gevent.

    If gevent has patched `threading` by the time of the call, `function` runs in a greenlet of the current thread.
    Without the wrapper, any greenlets that it started would die with the other thread.
    That requires gevent to have been imported by now. Otherwise, the wrapper skips the call and returns False.
    """
    gevent = imported("gevent")
    was_patched = is_gevent_patched()
    hub = None if gevent is None or was_patched else gevent.get_hub()

    def call() -> bool:
        if was_patched or not is_gevent_patched():
            function()
        elif gevent is not None and hub is not None:
            hub.loop.run_callback_threadsafe(gevent.spawn, function)
        else:
            return False
        return True

    return call


def refuse_eventlet() -> None:
    """Raise ConfigurationError if eventlet has patched threads. eventlet is unmaintained and untested with coord."""
    eventlet = imported("eventlet.patcher")
    if eventlet is not None and eventlet.is_monkey_patched("thread"):
        raise ConfigurationError(
            "eventlet has monkey-patched the threads of this process, which coord does not support. Nothing was "
            "started. Use gevent or threads instead."
        )
