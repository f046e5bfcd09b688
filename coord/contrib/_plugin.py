"""The steps that all plugins share."""

import coord.aio
from coord._coordinator.coordinator import Coordinator
from coord._features.calls.caller import Caller, caller_of
from coord._logs.logs import Log
from coord._process import frameworks, server
from coord._process.who_serves import Evidence

_log = Log("coord.host")

Handle = Coordinator | coord.aio.Coordinator


def restartable(here: Handle) -> Coordinator:
    """Return the synchronous form of `here`. Raises TypeError if a plugin could not start it in any process."""
    sync = here.sync if isinstance(here, coord.aio.Coordinator) else here
    if not isinstance(sync, Coordinator) or not caller_of(sync).lifecycle.is_restartable:
        raise TypeError(f"This plugin cannot use {here!r}. Pass the result of coord.from_env or coord.open.")
    return sync


def asynchronous(here: Handle) -> coord.aio.Coordinator:
    return here if isinstance(here, coord.aio.Coordinator) else coord.aio.Coordinator(here)


def serve_in_background(caller: Caller, evidence: Evidence = Evidence.STARTED) -> None:
    """Make this process serve. Connects and retries on a thread, so that the application runs without the group."""
    caller.serving.request(evidence)
    caller.lifecycle.reopen()
    caller.lifecycle.connect_soon()


def check_sigterm(caller: Caller) -> None:
    """Warn if SIGTERM kills this worker immediately, as under waitress and Hypercorn."""
    if not caller.declares_work or caller.serving.wanted is False or frameworks.is_test_run():
        return
    if not server.handles_sigterm():
        _log.warning(
            "%s runs background work in a process that does not handle SIGTERM, so a shutdown may interrupt that work. "
            "Set COORD_SERVE=0 for the server, and run `coord worker` beside it. If the server has only one process, "
            "you can pass stop_on_sigterm=True to from_env instead.",
            caller.name,
        )
