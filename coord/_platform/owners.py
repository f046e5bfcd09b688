"""Identifies the running task, greenlet or thread, without importing asyncio or greenlet."""

import sys
import threading


def is_on_event_loop() -> bool:
    """Return whether an asyncio event loop runs in this thread."""
    try:
        sys.modules["asyncio"].get_running_loop()
    except KeyError, AttributeError, RuntimeError:  # another thread may still be importing asyncio
        return False
    return True


def current_owner() -> object:
    """Return the running asyncio task if there is one, and otherwise the running greenlet or thread."""
    # Another thread may still be importing these modules, so their functions can be missing.
    if (current_task := getattr(sys.modules.get("asyncio"), "current_task", None)) is not None:
        try:
            if (task := current_task()) is not None:
                return task
        except RuntimeError:
            pass  # no event loop is running
    getcurrent = getattr(sys.modules.get("greenlet"), "getcurrent", None)
    # A thread's main greenlet counts as the thread, which it was before the import of greenlet.
    if getcurrent is not None and (greenlet := getcurrent()).parent is not None:
        return greenlet
    return threading.current_thread()
