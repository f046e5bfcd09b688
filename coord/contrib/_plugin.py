"""The steps that all plugins share."""

from __future__ import annotations

import coord.aio
from coord._features.calls.caller import Caller, caller_of
from coord._features.coordinator import Coordinator

Handle = Coordinator | coord.aio.Coordinator


def restartable(here: Handle) -> Coordinator:
    """Return the synchronous form of `here`. Raises TypeError if a plugin could not start it in any process."""
    sync = here.sync if isinstance(here, coord.aio.Coordinator) else here
    if not isinstance(sync, Coordinator) or caller_of(sync).starter is None:
        raise TypeError(f"This plugin cannot use {here!r}. Pass the result of coord.from_env or coord.open.")
    return sync


def serve_in_background(caller: Caller) -> None:
    """Make this process serve. Connects and retries on a thread, so that the application runs without the group."""
    caller.serving.request()
    if caller.starter is not None:
        caller.starter.reopen()
        caller.starter.connect_soon()
